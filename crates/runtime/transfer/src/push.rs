//! Sends (pushes) small files to a master or foreman over a high-latency link before they are
//! requested.
//!
//! A process that receives tasks or results will request their files a moment later. The sender
//! saves a round trip by sending them at once, on one stream of the bulk connection. The receiver
//! keeps pushed files in memory, and writes a file to disk only when its state machine requests the
//! file.
//!
//! Pushes are numbered in sequence. If the receiver requests a file that was sent as push 7, the
//! sender answers "see push 7" instead of sending the file twice. The receiver waits for push 7. If
//! it has already evicted that file from memory, it repeats the request, and this time gets the
//! file's contents.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use muster_proto::Digest;
use muster_proto::limits::PUSHED_BYTES_MAX;
use muster_proto::sync::Locked as _;
use muster_proto::task::FileRef;
use muster_proto::wire::bulk::{ABSENT, BulkRequest};
use muster_transport::endpoint::Link;
use quinn::{RecvStream, SendStream};
use tokio::sync::Notify;

use crate::open_files::OutgoingFile;
use crate::store_handle::StoreHandle;
use crate::stream::{self, TransferError};
use crate::{PACK_BYTES, PACK_FILES, STALL_TIMEOUT};

/// The push state of one bulk connection, in both directions.
#[derive(Debug, Default)]
pub struct Pushes {
    outgoing: Mutex<Outgoing>,
    queued: Notify,
    incoming: Mutex<Incoming>,
    arrived: Notify,
}

#[derive(Debug, Default)]
struct Outgoing {
    /// Files that the peer is known to have or to be receiving, which are therefore not pushed
    /// again. The value is the push number if the file was pushed and has not been requested yet.
    peer_files: BTreeMap<Digest, Option<u64>>,
    peer_files_by_age: VecDeque<Digest>,
    queue: VecDeque<FileRef>,
    queued_bytes: u64,
    last_push_number: u64,
    is_closed: bool,
}

#[derive(Debug, Default)]
struct Incoming {
    files: BTreeMap<Digest, Vec<u8>>,
    /// Recent pushes and their memory use, oldest first. Includes files that were already taken
    /// from `files`.
    by_age: VecDeque<(Digest, u64)>,
    bytes: u64,
    last_push_number: u64,
    is_closed: bool,
}

impl Pushes {
    /// Queues the small files in `files` that the peer is not known to have, until the queue is
    /// full.
    pub fn push(&self, files: impl IntoIterator<Item = FileRef>) {
        let mut outgoing = self.outgoing.locked();
        for file in files.into_iter().filter(|file| file.bytes <= PUSHED_BYTES_MAX) {
            if outgoing.is_closed || outgoing.queued_bytes >= PACK_BYTES {
                break;
            }
            if !outgoing.peer_files.contains_key(&file.digest) {
                outgoing.last_push_number += 1;
                let number = Some(outgoing.last_push_number);
                outgoing.remember(file.digest, number);
                outgoing.queued_bytes += file.bytes + FILE_OVERHEAD_BYTES;
                outgoing.queue.push_back(file);
                self.queued.notify_one();
            }
        }
    }

    /// Records that the peer has these files, or is receiving them. For each file that was pushed,
    /// returns the push number and then forgets that number. A second request for the file
    /// therefore finds `None`, and is answered with the contents.
    pub(super) fn record_transfers(&self, digests: &[Digest]) -> Vec<Option<u64>> {
        let mut outgoing = self.outgoing.locked();
        let is_open = !outgoing.is_closed;
        let numbers = digests.iter().map(|digest| outgoing.remember(*digest, None));
        numbers.map(|number| number.filter(|_| is_open)).collect()
    }

    /// Sends queued files until the connection or the stream fails.
    pub(super) async fn send(&self, link: &Link, store: &StoreHandle) {
        self.queued.notified().await;
        if let Ok((mut sending, _receiving)) = link.open().await {
            // Give pushes priority over responses, which carry files for later tasks. This fails
            // only if the stream has ended.
            sending.set_priority(2).ok();
            let Err(error) = self.send_queued(&mut sending, link, store).await;
            tracing::debug!(peer = %link.peer(), why = %error, "files are pushed no longer");
        }
        self.outgoing.locked().is_closed = true;
    }

    async fn send_queued(
        &self,
        sending: &mut SendStream,
        link: &Link,
        store: &StoreHandle,
    ) -> Result<std::convert::Infallible, TransferError> {
        stream::write(sending, &BulkRequest::Push.encode()).await?;
        loop {
            let digests = self.outgoing.locked().take_batch();
            if digests.is_empty() {
                self.queued.notified().await;
                continue;
            }
            let files = store.open_files(digests.clone(), u64::MAX).await;
            let mut files = files.unwrap_or_default().into_iter();
            // A push is a digest, a length and the contents. A file that cannot be sent gets the
            // length `ABSENT`, so that the receiver's count of pushes stays in step.
            let mut bytes = Vec::new();
            for digest in digests {
                bytes.extend(digest.0);
                match files.next() {
                    Some(OutgoingFile::Small(contents))
                        if contents.len() as u64 <= PUSHED_BYTES_MAX =>
                    {
                        bytes.extend((contents.len() as u64).to_le_bytes());
                        bytes.extend(contents);
                    }
                    Some(_) | None => bytes.extend(ABSENT.to_le_bytes()),
                }
            }
            stream::write_owned(sending, bytes, link.rate_limiter()).await?;
        }
    }

    /// Receives the peer's pushes until their stream ends.
    pub(super) async fn receive(
        &self,
        receiving: &mut RecvStream,
        link: &Link,
    ) -> Result<(), TransferError> {
        let Err(error) = self.receive_files(receiving, link).await;
        self.incoming.locked().is_closed = true;
        self.arrived.notify_waiters();
        Err(error)
    }

    async fn receive_files(
        &self,
        receiving: &mut RecvStream,
        link: &Link,
    ) -> Result<std::convert::Infallible, TransferError> {
        loop {
            let mut digest = Digest([0; 32]);
            // Read without a timeout, because the stream is idle whenever there is nothing to push.
            let read_result = receiving.read_exact(&mut digest.0).await;
            read_result.map_err(|_| TransferError::ConnectionLost)?;
            let contents = match stream::read_length(receiving).await? {
                ABSENT => None,
                bytes if bytes > PUSHED_BYTES_MAX => return Err(TransferError::Protocol),
                bytes => Some(stream::read_small(receiving, bytes, link.rate_limiter()).await?),
            };
            self.incoming.locked().add(digest, contents);
            self.arrived.notify_waiters();
        }
    }

    /// Takes the unverified contents of a pushed file, if it has arrived.
    pub(super) fn take(&self, digest: Digest) -> Option<Vec<u8>> {
        self.incoming.locked().files.remove(&digest)
    }

    /// Waits until all these files have arrived; cancel safe.
    pub(super) async fn wait_for_files(&self, mut digests: &[Digest]) {
        loop {
            let arrived = self.arrived.notified();
            while let [first, rest @ ..] = digests
                && self.incoming.locked().files.contains_key(first)
            {
                digests = rest;
            }
            if digests.is_empty() {
                return;
            }
            arrived.await;
        }
    }

    /// Waits until the push with this number has arrived or the push stream has ended.
    ///
    /// # Errors
    /// Fails if no push arrives before the timeout.
    pub(super) async fn wait_for_push(&self, number: u64) -> Result<(), TransferError> {
        loop {
            let arrived = self.arrived.notified();
            if self.incoming.locked().has_received_or_closed(number) {
                return Ok(());
            }
            stream::with_timeout(STALL_TIMEOUT, arrived).await?;
        }
    }
}

impl Outgoing {
    /// Sets a file's entry in `peer_files` to `number`. Returns its previous push number.
    fn remember(&mut self, digest: Digest, number: Option<u64>) -> Option<u64> {
        let previous = self.peer_files.insert(digest, number);
        if previous.is_none() {
            self.peer_files_by_age.push_back(digest);
        }
        if self.peer_files.len() > PEER_FILES_MAX
            && let Some(oldest) = self.peer_files_by_age.pop_front()
        {
            self.peer_files.remove(&oldest);
        }
        previous.flatten()
    }

    fn take_batch(&mut self) -> Vec<Digest> {
        // Keep batches small, so that sending starts sooner.
        let count = self.queue.len().min(PACK_FILES / 8);
        let files: Vec<FileRef> = self.queue.drain(..count).collect();
        self.queued_bytes -= files.iter().map(|file| file.bytes + FILE_OVERHEAD_BYTES).sum::<u64>();
        files.into_iter().map(|file| file.digest).collect()
    }
}

impl Incoming {
    /// Counts a push and caches its contents, evicting the oldest files if necessary.
    fn add(&mut self, digest: Digest, contents: Option<Vec<u8>>) {
        self.last_push_number += 1;
        let Some(contents) = contents else { return };
        let bytes = contents.len() as u64 + FILE_OVERHEAD_BYTES;
        self.files.insert(digest, contents);
        self.by_age.push_back((digest, bytes));
        self.bytes += bytes;
        while self.bytes > KEPT_BYTES_MAX
            && let Some((oldest, bytes)) = self.by_age.pop_front()
        {
            self.files.remove(&oldest);
            self.bytes -= bytes;
        }
    }

    fn has_received_or_closed(&self, number: u64) -> bool {
        self.last_push_number >= number || self.is_closed
    }
}

/// The number of files that a connection remembers, to avoid pushing a file twice. The limit is
/// high because a site may fetch inputs long before their tasks are assigned, in order to keep
/// working while its master is unreachable.
const PEER_FILES_MAX: usize = 65_536;
/// The memory limit for pushed files that have not been requested: one full send queue, and as much
/// again in flight.
const KEPT_BYTES_MAX: u64 = 2 * PACK_BYTES;
/// The estimated memory overhead per file.
const FILE_OVERHEAD_BYTES: u64 = 128;

#[cfg(test)]
mod tests {
    use super::*;

    fn file(n: u8, bytes: u64) -> FileRef {
        let digest = Digest([n; 32]);
        FileRef { digest, bytes }
    }

    #[test]
    fn a_small_file_is_pushed_once_and_its_second_request_gets_the_contents() {
        let pushes = Pushes::default();
        let small = file(1, 10);
        let large = file(2, PUSHED_BYTES_MAX + 1);
        let sent = file(3, 10);
        pushes.record_transfers(&[sent.digest]);

        pushes.push([small, large, sent, small]);

        assert_eq!(pushes.outgoing.locked().take_batch(), [small.digest]);
        let requested = [small.digest, large.digest, small.digest];
        // `small` was push 1, `large` was never pushed, and the second `small` gets no number.
        assert_eq!(pushes.record_transfers(&requested), [Some(1), None, None]);
    }

    #[test]
    fn unrequested_pushes_use_bounded_memory() {
        let mut incoming = Incoming::default();

        for n in 0..=u8::MAX {
            incoming.add(file(n, 0).digest, Some(vec![0; PUSHED_BYTES_MAX as usize]));
        }

        let cached_bytes: usize = incoming.files.values().map(Vec::len).sum();
        assert!((1..=KEPT_BYTES_MAX).contains(&(cached_bytes as u64)), "{cached_bytes}");
        assert!(incoming.files.contains_key(&file(u8::MAX, 0).digest));
        assert!(incoming.has_received_or_closed(256) && !incoming.has_received_or_closed(257));
    }
}
