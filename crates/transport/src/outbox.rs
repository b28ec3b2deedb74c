//! The outgoing frames of one link, and the task that sends them.

use std::mem;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use muster_proto::limits::LINK_QUEUE_BYTES_MAX;
use muster_proto::wire::{CloseCode, Frame};
use quinn::SendStream;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::endpoint::Link;
use crate::frames::trust_for;

/// The bytes that wait on one link. The event loop appends; the link's writer takes them all at once.
#[derive(Debug)]
pub struct LinkOutbox {
    state: Mutex<State>,
    wake: Notify,
    /// The version of the protocol that the peer understands.
    version: u16,
}

#[derive(Debug, Default)]
struct State {
    waiting: Vec<u8>,
    /// Bytes that the writer has taken and not yet passed to the transport.
    in_flight: usize,
    closing: Option<CloseCode>,
}

/// The queue of the link is full: its peer reads too slowly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overflow;

impl LinkOutbox {
    /// The version of the protocol that the peer understands.
    pub fn version(&self) -> u16 {
        self.version
    }

    /// Creates an outbox for a link that speaks `version`.
    pub fn new(version: u16) -> LinkOutbox {
        LinkOutbox {
            state: Mutex::default(),
            wake: Notify::default(),
            version,
        }
    }

    /// Encodes `frame` for the peer.
    pub fn encode(&self, frame: &Frame, bytes: &mut Vec<u8>) {
        frame.encode_for(self.version, bytes);
    }

    /// Appends `frame`. [`LinkOutbox::flush`] wakes the writer, once for many frames.
    pub fn push(&self, frame: &Frame) -> Result<(), Overflow> {
        self.append(|waiting| self.encode(frame, waiting))
    }

    /// Appends encoded frames.
    pub fn push_encoded(&self, bytes: &[u8]) -> Result<(), Overflow> {
        self.append(|waiting| waiting.extend_from_slice(bytes))
    }

    /// Wakes the writer.
    pub fn flush(&self) {
        self.wake.notify_one();
    }

    /// Makes the writer send the queued frames and then close the link with `code`.
    pub fn close(&self, code: CloseCode) {
        self.with(|state| state.closing = Some(code));
        self.flush();
    }

    /// Returns whether everything has been passed to the transport.
    pub fn is_empty(&self) -> bool {
        self.with(|state| state.waiting.is_empty() && state.in_flight == 0)
    }

    fn append(&self, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), Overflow> {
        self.with(|state| {
            write(&mut state.waiting);
            if state.waiting.len() + state.in_flight > LINK_QUEUE_BYTES_MAX {
                return Err(Overflow);
            }
            Ok(())
        })
    }

    fn next_step(&self, bytes: &mut Vec<u8>) -> WriterStep {
        bytes.clear();
        bytes.shrink_to(BUFFER_BYTES_KEPT);
        self.with(|state| {
            mem::swap(&mut state.waiting, bytes);
            state.in_flight = bytes.len();
            match state.closing {
                _ if !bytes.is_empty() => WriterStep::Send,
                Some(code) => WriterStep::Close(code),
                None => WriterStep::Wait,
            }
        })
    }

    fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        // A panic cannot leave the state half changed, so a poisoned lock is still consistent.
        change(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

enum WriterStep {
    Send,
    Wait,
    Close(CloseCode),
}

/// Sends the frames of `outbox` until the link has ended or is to be closed.
pub async fn run_writer(outbox: &LinkOutbox, stream: SendStream, link: Link) {
    tokio::select! {
        () = write_frames(outbox, stream, &link) => {}
        () = link.close_when_revoked() => {}
    }
}

async fn write_frames(outbox: &LinkOutbox, mut stream: SendStream, link: &Link) {
    let mut bytes = Vec::new();
    let mut trust_changes = link.trusted().changes();
    loop {
        match outbox.next_step(&mut bytes) {
            WriterStep::Send => {
                // A new list precedes all frames that were made after it.
                if trust_changes.has_changed().unwrap_or(false) {
                    trust_changes.mark_unchanged();
                    bytes.splice(
                        ..0,
                        trust_for(outbox.version, link.trusted()).unwrap_or_default(),
                    );
                }
                if stream.write_all(&bytes).await.is_err() {
                    return;
                }
            }
            WriterStep::Wait => tokio::select! {
                () = outbox.wake.notified() => {}
                Ok(()) = trust_changes.changed() => {
                    if let Some(trust) = trust_for(outbox.version, link.trusted())
                        && stream.write_all(&trust).await.is_err()
                    {
                        return;
                    }
                }
            },
            WriterStep::Close(code) => {
                // Closing discards what the peer has not acknowledged, so the writer waits briefly.
                if stream.finish().is_ok() {
                    timeout(FLUSH_TIMEOUT, stream.stopped()).await.ok();
                }
                link.close(code);
                return;
            }
        }
    }
}

/// The time that a closing link waits for the peer to acknowledge everything.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
/// Memory that an idle link keeps for its next frames.
const BUFFER_BYTES_KEPT: usize = 16 << 10;
