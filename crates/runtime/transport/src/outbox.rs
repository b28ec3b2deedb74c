//! The outgoing frames of one link, and the task that sends them.

use std::mem;
use std::sync::Mutex;
use std::time::Duration;

use muster_proto::limits::LINK_QUEUE_BYTES_MAX;
use muster_proto::sync::Locked as _;
use muster_proto::wire::{CloseCode, Frame};
use quinn::SendStream;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::endpoint::{CloseReason, Link};
use crate::frames::encode_trust_frame;

/// The send queue of one link. The event loop appends frames, and the link's writer takes all
/// queued bytes at once.
#[derive(Debug, Default)]
pub struct LinkOutbox {
    state: Mutex<State>,
    wake: Notify,
    /// The code passed to `close`, once it has been called.
    closing: watch::Sender<Option<CloseCode>>,
}

#[derive(Debug, Default)]
struct State {
    queued: Vec<u8>,
    /// Bytes that the writer has taken and not yet passed to the transport.
    in_flight: usize,
}

/// The link's queue is full because its peer reads too slowly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overflow;

impl LinkOutbox {
    /// Queues `frame` without waking the writer. Call [`LinkOutbox::flush`] after a batch of
    /// frames.
    pub fn push(&self, frame: &Frame) -> Result<(), Overflow> {
        self.append(|queued| frame.encode(queued))
    }

    /// Appends encoded frames.
    pub fn push_encoded(&self, bytes: &[u8]) -> Result<(), Overflow> {
        self.append(|queued| queued.extend_from_slice(bytes))
    }

    /// Wakes the writer.
    pub fn flush(&self) {
        self.wake.notify_one();
    }

    /// Makes the writer send the queued frames and then close the link with `code`. If this is
    /// called several times, the first code is used.
    pub fn close(&self, code: CloseCode) {
        self.closing.send_modify(|closing| *closing = closing.or(Some(code)));
        self.flush();
    }

    /// Waits for the link to close after the peer has finished its stream. The peer usually closes
    /// the link itself. Otherwise the writer closes it once the peer has received the queued
    /// frames.
    pub async fn close_after_peer(&self, link: &Link) -> CloseReason {
        if timeout(PEER_CLOSE_TIMEOUT, link.closed()).await.is_err() {
            self.close(CloseCode::Done);
        }
        link.closed().await
    }

    async fn wait_for_close_request(&self) -> CloseCode {
        let mut closing = self.closing.subscribe();
        let code = closing.wait_for(Option::is_some).await.ok().and_then(|code| *code);
        code.expect("the outbox owns the sender")
    }

    /// Returns whether everything has been passed to the transport.
    pub fn is_empty(&self) -> bool {
        let state = self.state.locked();
        state.queued.is_empty() && state.in_flight == 0
    }

    fn append(&self, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), Overflow> {
        let mut state = self.state.locked();
        write(&mut state.queued);
        if state.queued.len() + state.in_flight > LINK_QUEUE_BYTES_MAX {
            return Err(Overflow);
        }
        Ok(())
    }

    /// Moves all queued bytes into `bytes`, and returns what the writer should do next.
    fn next_step(&self, bytes: &mut Vec<u8>) -> WriterStep {
        bytes.clear();
        bytes.shrink_to(BUFFER_BYTES_KEPT);
        // Read the close flag before taking the queue, so that no frame queued before the close is
        // missed.
        let closing = *self.closing.borrow();
        let mut state = self.state.locked();
        mem::swap(&mut state.queued, bytes);
        state.in_flight = bytes.len();
        match closing {
            _ if !bytes.is_empty() => WriterStep::Send,
            Some(_) => WriterStep::Finish,
            None => WriterStep::Wait,
        }
    }
}

enum WriterStep {
    Send,
    Wait,
    Finish,
}

/// Sends the frames of `outbox`, and closes the link after [`LinkOutbox::close`].
///
/// Closing a connection discards the data that the peer has not acknowledged. The writer therefore
/// delays the close until the peer has all frames, or has received nothing for `STALL_TIMEOUT`.
pub async fn run_writer(outbox: &LinkOutbox, stream: SendStream, link: Link) {
    let stalled = async {
        outbox.wait_for_close_request().await;
        link.wait_until_stalled(STALL_TIMEOUT).await;
    };
    let flushed = async {
        tokio::select! {
            () = write_frames(outbox, stream, &link) => {}
            () = stalled => tracing::debug!(peer = %link.peer(), "the peer does not read the last frames"),
        }
        outbox.wait_for_close_request().await
    };
    tokio::select! {
        // Do not close the link twice, which would overwrite the peer's close reason.
        code = flushed => if !link.is_closed() {
            link.close(code);
        },
        () = link.close_when_revoked() => {}
    }
}

async fn write_frames(outbox: &LinkOutbox, mut stream: SendStream, link: &Link) {
    let mut bytes = Vec::new();
    let mut trust_changes = link.trusted().changes();
    loop {
        match outbox.next_step(&mut bytes) {
            WriterStep::Send => {
                // If the list of trusted and revoked keys has changed, send it ahead of the frames,
                // which may have been queued after the change.
                if trust_changes.has_changed().unwrap_or(false) {
                    trust_changes.mark_unchanged();
                    bytes.splice(..0, encode_trust_frame(link.trusted()).unwrap_or_default());
                }
                if stream.write_all(&bytes).await.is_err() {
                    return;
                }
            }
            WriterStep::Wait => tokio::select! {
                () = outbox.wake.notified() => {}
                Ok(()) = trust_changes.changed() => {
                    if let Some(trust) = encode_trust_frame(link.trusted())
                        && stream.write_all(&trust).await.is_err()
                    {
                        return;
                    }
                }
            },
            WriterStep::Finish => {
                if stream.finish().is_ok() {
                    stream.stopped().await.ok();
                }
                return;
            }
        }
    }
}

/// How long a closing link waits for a peer that has stopped receiving. File transfers use the same
/// timeout.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// A shorter `STALL_TIMEOUT` for a process that is exiting, because a user or batch system is
/// waiting for it.
pub const EXIT_STALL_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a peer that has ended its stream gets to close the link with its own code.
const PEER_CLOSE_TIMEOUT: Duration = Duration::from_millis(600);
/// Buffer capacity that an idle link keeps for its next frames.
const BUFFER_BYTES_KEPT: usize = 16 << 10;
