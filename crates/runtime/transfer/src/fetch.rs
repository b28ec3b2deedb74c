//! Fetches files from a peer into this process's content store, over the peer's bulk connection.
//!
//! Small files are requested together and written in packs. A peer may also push small files before
//! they are requested; see `push`. Large files are handled by `parts`.

use std::sync::Arc;
use std::time::Duration;

use muster_host::tasks::BoxFuture;
use muster_proto::machine::FetchResult;
use muster_proto::task::FileRef;
use muster_proto::wire::bulk::{ABSENT, BulkRequest, PUSHED};
use muster_proto::{Digest, Peer, Role};
use muster_store::content::HashTree;
use muster_transport::endpoint::{Link, RateLimiter};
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
/// A file is not requested if the store already has it, or can copy it from the peer's store on the
/// same host. Files that arrived before an interruption are kept.
///
/// `report` is called with files that are stored before the batch is complete. If `report` returns
/// true, these files are removed from `batch` and get no result.
pub async fn fetch(
    connections: &ConnectionPool,
    store: &StoreHandle,
    peer: &Peer,
    batch: &mut FetchBatch,
    report: ReportStored<'_>,
) -> Vec<FetchResult> {
    let results = fetch_all(connections, store, peer, &batch.wanted, report).await;
    batch.window_bytes = connections.window_bytes(peer);
    let mut is_unreported = results.iter().map(Option::is_some);
    batch.wanted.retain(|_| is_unreported.next().unwrap_or(true));
    results.into_iter().flatten().collect()
}

/// A callback that reports stored files while the rest of their batch is still arriving. It returns
/// false if it cannot take the report now.
pub type ReportStored<'a> = &'a mut (dyn FnMut(Vec<Digest>) -> bool + Send);

/// A source of files that is tried before the peer, such as datasets that are already present at a
/// site.
pub trait LocalSource: std::fmt::Debug + Send + Sync {
    /// Verifies a file and copies it into the store. Returns whether this succeeded.
    fn import(self: Arc<Self>, file: FileRef) -> BoxFuture<'static, bool>;
}

async fn import_from_local_source(store: &StoreHandle, file: FileRef) -> bool {
    match store.own_source() {
        Some(source) => Arc::clone(source).import(file).await,
        None => false,
    }
}

/// Returns one result per file, with `None` for files that were already reported through `report`.
async fn fetch_all(
    connections: &ConnectionPool,
    store: &StoreHandle,
    peer: &Peer,
    wanted: &[FileRef],
    report: ReportStored<'_>,
) -> Vec<Option<FetchResult>> {
    let mut results = vec![Some(FetchResult::Failed); wanted.len()];
    let trees =
        wanted.iter().map(|FileRef { digest, bytes }| HashTree { digest: *digest, bytes: *bytes });
    let Ok(is_local) = store.find_local(peer, trees.collect()).await else {
        return results;
    };
    let mut missing = Vec::new();
    for (index, is_local) in is_local.into_iter().enumerate() {
        if is_local || import_from_local_source(store, wanted[index]).await {
            results[index] = Some(FetchResult::Stored);
        } else {
            missing.push(index);
        }
    }
    if missing.is_empty() {
        return results;
    }
    if let [index] = missing[..]
        && wanted[index].bytes > SMALL_BYTES
    {
        results[index] = Some(parts::fetch(connections, store, peer, wanted[index]).await);
    } else if let Some(link) = connections.wait_for(peer, CONNECTION_TIMEOUT).await {
        let mut fetch = SmallFileFetch {
            store,
            wanted,
            results: &mut results,
            report,
            pack_bytes_max: if link.is_distant() { DISTANT_PACK_BYTES } else { PACK_BYTES },
            pack: Pack::default(),
        };
        if let Err(error) = fetch.run_with_retries(&link, missing, connections.pushes(peer)).await {
            tracing::warn!(%peer, why = %error, "a transfer was interrupted");
        }
    }
    results
}

/// Returns the result for a file that `peer` cannot read. Nobody waits for a worker's disk, because
/// another worker can repeat the task.
pub(super) fn unreadable_at(peer: &Peer) -> FetchResult {
    if peer.role == Role::Worker { FetchResult::Failed } else { FetchResult::Unreadable }
}

/// Opens a stream with `request`, and sends nothing else on it.
pub async fn send_request(
    link: &Link,
    request: &BulkRequest,
) -> Result<(SendStream, RecvStream), TransferError> {
    let Streams { mut sending, receiving } = Streams::request(link, request).await?;
    sending.finish();
    Ok((sending.quic, receiving.quic))
}

/// Reads `bytes` bytes from the stream into `file`.
pub async fn receive(
    stream: &mut impl Source,
    bytes: u64,
    file: &mut IncomingFile,
) -> Result<(), ReceiveError> {
    let mut bytes_left = bytes;
    let mut chunk = Vec::new();
    while bytes_left > 0 || !chunk.is_empty() {
        let next_bytes = bytes_left.min(CHUNK_BYTES as u64);
        let unlimited = RateLimiter::default();
        // Write the previous chunk to disk while reading the next chunk.
        let (written, next_chunk) =
            tokio::join!(file.write(chunk), stream::read_small(stream, next_bytes, &unlimited));
        written.map_err(|_| ReceiveError::Disk)?;
        (bytes_left, chunk) = (bytes_left - next_bytes, next_chunk?);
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

/// The state of fetching one batch of small files.
struct SmallFileFetch<'a> {
    store: &'a StoreHandle,
    wanted: &'a [FileRef],
    results: &'a mut [Option<FetchResult>],
    report: ReportStored<'a>,
    /// How many bytes to accumulate before storing and reporting them.
    pack_bytes_max: u64,
    pack: Pack,
}

/// Small files that have arrived and are not written yet.
#[derive(Default)]
struct Pack {
    /// The index in `SmallFileFetch::wanted` of each entry of `files`.
    indices: Vec<usize>,
    files: Vec<(Digest, Vec<u8>)>,
    bytes: u64,
}

impl SmallFileFetch<'_> {
    /// Fetches and stores files within the memory budget, and retries as long as the peer is busy.
    /// If the peer cannot read a file, finds it by halving the request, and fetches the others.
    async fn run_with_retries(
        &mut self,
        link: &Link,
        missing: Vec<usize>,
        pushes: Option<Arc<Pushes>>,
    ) -> Result<(), ReceiveError> {
        let mut requests = vec![missing];
        while let Some(mut missing) = requests.pop() {
            // A distant (high-latency) link needs no memory reservation, because its packs are
            // small and its flow-control window already limits memory use.
            let bytes =
                if link.is_distant() { 0 } else { self.total_bytes(&missing).min(PACK_BYTES) };
            let permit = self.store.threads().small_file_memory.acquire_many(bytes as u32).await;
            let result = match &pushes {
                Some(pushes) => self.run_with_pushes(link, &missing, pushes).await,
                None => self.request_files(link, &missing).await.map(drop),
            };
            self.store_pack().await;
            drop(permit);
            missing.retain(|index| self.results[*index] == Some(FetchResult::Failed));
            match (result, &missing[..]) {
                (Err(ReceiveError::Stream(TransferError::BUSY)), _) => {
                    sleep(BUSY_PAUSE).await;
                    requests.push(missing);
                }
                (Err(ReceiveError::Stream(TransferError::DISK)), &[index]) => {
                    self.set_result(index, unreadable_at(link.peer()));
                }
                (Err(ReceiveError::Stream(TransferError::DISK)), [_, _, ..]) => {
                    requests.push(missing.split_off(missing.len() / 2));
                    requests.push(missing);
                }
                (result, _) => result?,
            }
        }
        Ok(())
    }

    fn total_bytes(&self, indices: &[usize]) -> u64 {
        indices.iter().map(|index| self.wanted[*index].bytes.min(SMALL_BYTES)).sum()
    }

    /// Requests the files, and at the same time waits for the peer to push them. The request is
    /// needed because the peer may push only some of the files.
    async fn run_with_pushes(
        &mut self,
        link: &Link,
        missing: &[usize],
        pushes: &Pushes,
    ) -> Result<(), ReceiveError> {
        let digests = self.digests(missing);
        // The peer has these files, so never push them back.
        pushes.record_transfers(&digests);
        // `pushed` pairs the index of each pushed file with the sequence number of the push to wait
        // for. If all files are pushed before the request is answered, there is nothing to wait
        // for, and the number is 0.
        let pushed = tokio::select! {
            biased;
            () = pushes.wait_for_files(&digests) => missing.iter().map(|index| (*index, 0)).collect(),
            pushed = self.request_files(link, missing) => pushed?,
        };
        let mut not_received = Vec::new();
        let mut are_pushes_arriving = true;
        for (index, push_number) in pushed {
            // After one push has stalled, stop waiting for the others. The files are requested
            // again below, which reports the error.
            are_pushes_arriving =
                are_pushes_arriving && pushes.wait_for_push(push_number).await.is_ok();
            match pushes.take(self.wanted[index].digest) {
                Some(contents) => self.add_to_pack(index, contents).await,
                None => not_received.push(index),
            }
        }
        if !not_received.is_empty() {
            self.request_files(link, &not_received).await?;
        }
        Ok(())
    }

    fn digests(&self, indices: &[usize]) -> Vec<Digest> {
        indices.iter().map(|index| self.wanted[*index].digest).collect()
    }

    /// Requests the files at the indexes in `missing`. If the peer has already pushed a file, it
    /// answers with the number of that push instead of the contents. Returns (file index, push
    /// number) for each such file.
    async fn request_files(
        &mut self,
        link: &Link,
        missing: &[usize],
    ) -> Result<Vec<(usize, u64)>, ReceiveError> {
        let bytes = self.total_bytes(missing);
        let _credit = link.is_distant().then(|| link.window().reserve_receive(bytes));
        let request = BulkRequest::Get(self.digests(missing));
        let (mut sending, mut receiving) = send_request(link, &request).await?;
        let mut pushed = Vec::new();
        for index in missing {
            let bytes = stream::read_length(&mut receiving).await?;
            // `ABSENT` and `PUSHED` are markers that the peer sends in place of a length.
            if bytes == ABSENT {
                self.set_result(*index, FetchResult::Absent);
            } else if bytes == PUSHED {
                pushed.push((*index, stream::read_length(&mut receiving).await?));
            } else if bytes > self.wanted[*index].bytes || bytes > SMALL_BYTES {
                stream::refuse(&mut sending, &mut receiving, RefusalReason::Protocol);
                return Err(TransferError::Protocol.into());
            } else {
                let contents =
                    stream::read_small(&mut receiving, bytes, link.rate_limiter()).await?;
                self.add_to_pack(*index, contents).await;
            }
        }
        Ok(pushed)
    }

    async fn add_to_pack(&mut self, index: usize, contents: Vec<u8>) {
        self.pack.indices.push(index);
        self.pack.bytes += contents.len() as u64;
        self.pack.files.push((self.wanted[index].digest, contents));
        if self.pack.bytes > self.pack_bytes_max {
            self.store_pack().await;
            self.report_stored();
        }
    }

    fn report_stored(&mut self) {
        let is_stored = |index: &usize| self.results[*index] == Some(FetchResult::Stored);
        let stored_indices: Vec<usize> = (0..self.results.len()).filter(is_stored).collect();
        let digests = self.digests(&stored_indices);
        if (self.report)(digests) {
            stored_indices.into_iter().for_each(|index| self.results[index] = None);
        }
    }

    /// Stores the small files gathered so far.
    async fn store_pack(&mut self) {
        let pack = std::mem::take(&mut self.pack);
        if pack.files.is_empty() {
            return;
        }
        for (index, stored_result) in
            pack.indices.into_iter().zip(self.store.store_small(pack.files).await)
        {
            self.record_result(index, stored_result);
        }
    }

    /// Sets a file's result unless it was already reported. A file may arrive both as a response
    /// and as a push.
    fn set_result(&mut self, index: usize, result: FetchResult) {
        if let Some(entry) = &mut self.results[index] {
            *entry = result;
        }
    }

    fn record_result(&mut self, index: usize, stored_result: StoreResult) {
        let digest = self.wanted[index].digest;
        match stored_result {
            StoreResult::Stored => self.set_result(index, FetchResult::Stored),
            StoreResult::WrongContents => {
                tracing::warn!(%digest, "a received file does not match its digest")
            }
            StoreResult::DiskFailed => {
                tracing::warn!(%digest, "cannot store a received file");
                self.set_result(index, FetchResult::DiskFull);
            }
        }
    }
}

/// The pack size on high-latency links. It is small (20 ms at 100 Mbit/s), so that tasks can start
/// as soon as their files arrive.
const DISTANT_PACK_BYTES: u64 = 256 << 10;
/// How long a fetch waits for a bulk connection. Reconnecting takes at most 2 seconds.
pub(super) const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait before retrying a request that the peer refused as busy.
pub const BUSY_PAUSE: Duration = Duration::from_secs(1);
