//! Fetches files from a peer into this process's content store.

use std::sync::Arc;
use std::time::Duration;

use muster_proto::machine::FetchResult;
use muster_proto::task::FileRef;
use muster_proto::wire::bulk::{ABSENT, BulkRequest, PUSHED};
use muster_proto::{Digest, Peer};
use muster_store::content::HashTree;
use muster_transport::endpoint::{Link, RateLimiter};
use muster_transport::tasks::BoxFuture;
use quinn::{RecvStream, SendStream};
use tokio::time::sleep;

use super::carrier::{Source, Streams};
use super::fetch_queue::FetchBatch;
use super::push::Pushes;
use super::store_handle::{StoreHandle, StoreResult};
use super::stream::{self, RefusalReason, TransferError};
use super::{CHUNK_BYTES, ConnectionPool, PACK_BYTES, SMALL_BYTES, parts};
use crate::open_files::IncomingFile;

/// Fetches a batch of files from `peer` over one stream of its bulk connection. Returns one result
/// per file, in order.
///
/// Files that are already in the store, or in the peer's store on the same host, are not requested.
/// Files that arrived before an interruption are kept. Files that `report` has accepted are removed
/// from the batch.
pub async fn fetch(
    connections: &ConnectionPool,
    store: &StoreHandle,
    peer: &Peer,
    batch: &mut FetchBatch,
    report: ReportStored<'_>,
) -> Vec<FetchResult> {
    let ends = fetch_all(connections, store, peer, &batch.wanted, report).await;
    batch.window_bytes = connections.window_bytes(peer);
    let mut is_left = ends.iter().map(Option::is_some);
    batch.wanted.retain(|_| is_left.next().unwrap_or(true));
    ends.into_iter().flatten().collect()
}

/// A callback for files that are stored while the rest of their batch is still arriving. Returns
/// whether it accepts them.
pub type ReportStored<'a> = &'a mut (dyn FnMut(Vec<Digest>) -> bool + Send);

/// A local source of files that is tried before a peer, namely the data that a site offers.
pub trait LocalSource: std::fmt::Debug + Send + Sync {
    /// Verifies a file and copies it into the store. Returns whether this succeeded.
    fn import(self: Arc<Self>, file: FileRef) -> BoxFuture<'static, bool>;
}

async fn import_own(store: &StoreHandle, file: FileRef) -> bool {
    match store.own_source() {
        Some(source) => Arc::clone(source).import(file).await,
        None => false,
    }
}

/// Returns the result of each file, or `None` if `report` has already accepted the file.
async fn fetch_all(
    connections: &ConnectionPool,
    store: &StoreHandle,
    peer: &Peer,
    wanted: &[FileRef],
    report: ReportStored<'_>,
) -> Vec<Option<FetchResult>> {
    let mut ends = vec![Some(FetchResult::Failed); wanted.len()];
    let shapes = wanted.iter().map(|FileRef { digest, bytes }| HashTree {
        digest: *digest,
        bytes: *bytes,
    });
    let Ok(held) = store.find_local(peer, shapes.collect()).await else {
        return ends;
    };
    let mut missing = Vec::new();
    for (at, held) in held.into_iter().enumerate() {
        if held || import_own(store, wanted[at]).await {
            ends[at] = Some(FetchResult::Stored);
        } else {
            missing.push(at);
        }
    }
    if missing.is_empty() {
        return ends;
    }
    if let [at] = missing[..]
        && wanted[at].bytes > SMALL_BYTES
    {
        ends[at] = Some(parts::fetch(connections, store, peer, wanted[at]).await);
    } else if let Some(link) = connections.wait_for(peer, CONNECTION_TIMEOUT).await {
        let mut fetch = SmallFileFetch {
            store,
            wanted,
            ends: &mut ends,
            report,
            pack_bytes_max: if link.is_distant() {
                DISTANT_PACK_BYTES
            } else {
                PACK_BYTES
            },
            pack: Pack::default(),
        };
        if let Err(error) = fetch
            .run_with_retries(&link, missing, connections.pushes(peer))
            .await
        {
            tracing::warn!(%peer, why = %error, "a transfer was interrupted");
        }
    }
    ends
}

/// Opens a stream with `request`, and sends nothing else on it.
pub async fn send_request(
    link: &Link,
    request: &BulkRequest,
) -> Result<(SendStream, RecvStream), TransferError> {
    let Streams {
        mut sending,
        receiving,
    } = Streams::request(link, request).await?;
    sending.finish();
    Ok((sending.quic, receiving.quic))
}

/// Reads `bytes` bytes from the stream into `file`.
pub async fn receive(
    stream: &mut impl Source,
    bytes: u64,
    file: &mut IncomingFile,
) -> Result<(), ReceiveError> {
    let (mut left, mut chunk) = (bytes, Vec::new());
    while left > 0 || !chunk.is_empty() {
        let (next_bytes, unlimited) = (left.min(CHUNK_BYTES as u64), RateLimiter::default());
        let (written, next) = tokio::join!(
            file.write(chunk),
            stream::read_small(stream, next_bytes, &unlimited)
        );
        written.map_err(|_| ReceiveError::Disk)?;
        (left, chunk) = (left - next_bytes, next?);
    }
    Ok(())
}

/// The reason why a received file was not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReceiveError {
    #[error(transparent)]
    Stream(#[from] TransferError),
    #[error("the received bytes do not match the digest")]
    WrongContents,
    #[error("the disk is full or failed")]
    Disk,
}

/// A request for small files.
struct SmallFileFetch<'a> {
    store: &'a StoreHandle,
    wanted: &'a [FileRef],
    ends: &'a mut [Option<FetchResult>],
    report: ReportStored<'a>,
    /// The bytes that are gathered before they are stored and reported.
    pack_bytes_max: u64,
    pack: Pack,
}

/// Small files that have arrived and are not written yet.
#[derive(Default)]
struct Pack {
    indices: Vec<usize>,
    files: Vec<(Digest, Vec<u8>)>,
    bytes: u64,
}

impl SmallFileFetch<'_> {
    /// Fetches and stores files within the memory budget, and retries as long as the peer is busy.
    async fn run_with_retries(
        &mut self,
        link: &Link,
        mut missing: Vec<usize>,
        pushes: Option<Arc<Pushes>>,
    ) -> Result<(), ReceiveError> {
        loop {
            // Files from a distant peer need no budget, because they are stored in small portions
            // and limited by the link's window.
            let bytes = if link.is_distant() {
                0
            } else {
                self.bytes_of(&missing).min(PACK_BYTES)
            };
            let permit = self
                .store
                .threads()
                .pack_bytes
                .acquire_many(bytes as u32)
                .await;
            let fetched = match &pushes {
                Some(pushes) => self.run_with_pushes(link, &missing, pushes).await,
                None => self.run(link, &missing).await.map(drop),
            };
            self.store_pack().await;
            drop(permit);
            if fetched != Err(TransferError::BUSY.into()) {
                return fetched;
            }
            missing.retain(|at| self.ends[*at] == Some(FetchResult::Failed));
            sleep(BUSY_PAUSE).await;
        }
    }

    fn bytes_of(&self, indices: &[usize]) -> u64 {
        indices
            .iter()
            .map(|at| self.wanted[*at].bytes.min(SMALL_BYTES))
            .sum()
    }

    /// Accepts the files that the peer pushes. Also requests all files, because it is unknown which
    /// files the peer will push.
    async fn run_with_pushes(
        &mut self,
        link: &Link,
        missing: &[usize],
        pushes: &Pushes,
    ) -> Result<(), ReceiveError> {
        let digests = self.digests(missing);
        // The peer has these files, so never push them back.
        pushes.note_transfers(&digests);
        let pushed = tokio::select! {
            biased;
            () = pushes.wait_for_files(&digests) => missing.iter().map(|at| (*at, 0)).collect(),
            pushed = self.run(link, missing) => pushed?,
        };
        let (mut dropped, mut is_pushing) = (Vec::new(), true);
        for (at, number) in pushed {
            // If the pushes have stalled, a second request shows why.
            is_pushing = is_pushing && pushes.wait_for_push(number).await.is_ok();
            match pushes.take(self.wanted[at].digest) {
                Some(contents) => self.add_to_pack(at, contents).await,
                None => dropped.push(at),
            }
        }
        if !dropped.is_empty() {
            self.run(link, &dropped).await?;
        }
        Ok(())
    }

    fn digests(&self, indices: &[usize]) -> Vec<Digest> {
        indices.iter().map(|at| self.wanted[*at].digest).collect()
    }

    /// Requests files. Returns the files that the peer has pushed instead, with their push numbers.
    async fn run(
        &mut self,
        link: &Link,
        missing: &[usize],
    ) -> Result<Vec<(usize, u64)>, ReceiveError> {
        let bytes = self.bytes_of(missing);
        let _credit = link.is_distant().then(|| link.window().receive(bytes));
        let request = BulkRequest::Get(self.digests(missing));
        let (mut sending, mut receiving) = send_request(link, &request).await?;
        let mut pushed = Vec::new();
        for at in missing {
            let bytes = stream::read_length(&mut receiving).await?;
            if bytes == ABSENT {
                self.set_result(*at, FetchResult::Absent);
            } else if bytes == PUSHED {
                pushed.push((*at, stream::read_length(&mut receiving).await?));
            } else if bytes > self.wanted[*at].bytes || bytes > SMALL_BYTES {
                stream::refuse(&mut sending, &mut receiving, RefusalReason::Protocol);
                return Err(TransferError::Protocol.into());
            } else {
                let contents =
                    stream::read_small(&mut receiving, bytes, link.rate_limiter()).await?;
                self.add_to_pack(*at, contents).await;
            }
        }
        Ok(pushed)
    }

    async fn add_to_pack(&mut self, at: usize, contents: Vec<u8>) {
        self.pack.indices.push(at);
        self.pack.bytes += contents.len() as u64;
        self.pack.files.push((self.wanted[at].digest, contents));
        if self.pack.bytes > self.pack_bytes_max {
            self.store_pack().await;
            self.report_stored();
        }
    }

    fn report_stored(&mut self) {
        let is_stored = |at: &usize| self.ends[*at] == Some(FetchResult::Stored);
        let stored: Vec<usize> = (0..self.ends.len()).filter(is_stored).collect();
        let digests = self.digests(&stored);
        if (self.report)(digests) {
            stored.into_iter().for_each(|at| self.ends[at] = None);
        }
    }

    /// Stores the small files gathered so far.
    async fn store_pack(&mut self) {
        let pack = std::mem::take(&mut self.pack);
        if pack.files.is_empty() {
            return;
        }
        for (at, stored) in pack
            .indices
            .into_iter()
            .zip(self.store.store_small(pack.files).await)
        {
            self.record_result(at, stored);
        }
    }

    /// Sets a file's result unless it was already reported. A file may arrive both as a response
    /// and as a push.
    fn set_result(&mut self, at: usize, result: FetchResult) {
        if let Some(end) = &mut self.ends[at] {
            *end = result;
        }
    }

    fn record_result(&mut self, at: usize, stored: StoreResult) {
        let digest = self.wanted[at].digest;
        match stored {
            StoreResult::Stored => self.set_result(at, FetchResult::Stored),
            StoreResult::WrongContents => {
                tracing::warn!(%digest, "a received file does not match its digest")
            }
            StoreResult::DiskFailed => {
                tracing::warn!(%digest, "cannot store a received file");
                self.set_result(at, FetchResult::DiskFull);
            }
        }
    }
}

/// Files from a distant peer are stored and reported after this many bytes, so that their tasks can
/// proceed. This takes 20 ms at 100 Mbit/s.
const DISTANT_PACK_BYTES: u64 = 256 << 10;
/// The time that a fetch waits for a bulk connection. Dialling again takes 2 seconds at most.
pub(super) const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause before a busy peer is asked again.
pub const BUSY_PAUSE: Duration = Duration::from_secs(1);
