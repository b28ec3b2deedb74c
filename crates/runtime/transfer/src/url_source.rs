//! Downloads large files from URLs, to keep the traffic off a site's link to the master.
//!
//! The user provides a file's URL when submitting. A foreman asks its master for the URL and for
//! the proofs, and then downloads the file with `curl`. Each group is verified on arrival and can
//! be served before the rest has arrived. If the download is corrupt or slow, the remaining groups
//! come from the master.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::ops::Range;
use std::process::ChildStdout;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_host::tasks::BoxFuture;
use muster_proto::limits::URL_BYTES_MAX;
use muster_proto::machine::FetchResult;
use muster_proto::sync::Locked as _;
use muster_proto::wire::bulk::{
    BulkRequest, GROUP_BYTES, PROOF_BYTES_MAX, PROOF_GROUPS_MAX, decode_source_url,
};
use muster_proto::{Digest, Peer, SourceUrl};
use muster_store::ContentError;
use muster_store::content::ProofInterleaver;
use muster_transport::endpoint::Link;
use tokio::time::{Instant, sleep, timeout};

use super::ConnectionPool;
use super::fetch::{CONNECTION_TIMEOUT, send_request};
use super::parts::{self, IncomingParts, POLL_INTERVAL};
use super::store_handle::{StoreHandle, blocking};
use super::stream::{self, TransferError};
use crate::curl::Curl;

/// On a master, the URLs that users have provided. On a foreman, the state of its downloads. Losing
/// an entry is harmless, because the file can always come from the master.
#[derive(Debug, Default)]
pub(super) struct UrlSources {
    urls: Mutex<BTreeMap<Digest, SourceUrl>>,
    states: Mutex<BTreeMap<Digest, DownloadState>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DownloadState {
    Running,
    /// The download has failed and is not retried.
    Failed,
}

impl UrlSources {
    pub(super) fn put(&self, digest: Digest, source_url: SourceUrl) {
        insert_bounded(&mut self.urls.locked(), digest, source_url);
    }

    pub(super) fn get(&self, digest: Digest) -> Option<SourceUrl> {
        self.urls.locked().get(&digest).cloned()
    }

    /// Registers a download. Returns the existing state as an error if a download of this file is
    /// running or has failed.
    fn begin(&self, digest: Digest) -> Result<DownloadGuard<'_>, DownloadState> {
        let mut states = self.states.locked();
        match states.get(&digest) {
            Some(state) => Err(*state),
            None => {
                insert_bounded(&mut states, digest, DownloadState::Running);
                Ok(DownloadGuard { url_sources: self, digest, has_failed: false })
            }
        }
    }
}

/// A download in progress, which ends when this is dropped.
struct DownloadGuard<'a> {
    url_sources: &'a UrlSources,
    digest: Digest,
    has_failed: bool,
}

impl Drop for DownloadGuard<'_> {
    fn drop(&mut self) {
        let mut states = self.url_sources.states.locked();
        states.remove(&self.digest);
        if self.has_failed {
            insert_bounded(&mut states, self.digest, DownloadState::Failed);
        }
    }
}

fn insert_bounded<T>(map: &mut BTreeMap<Digest, T>, digest: Digest, value: T) {
    if map.len() >= URLS_MAX {
        map.clear();
    }
    map.insert(digest, value);
}

/// Asks `master` for the file's URL, and downloads the missing parts from there. Returns `None` if
/// the rest has to come from the master.
pub(super) fn download<'a>(
    connections: &'a ConnectionPool,
    master: &'a Peer,
    store: &'a StoreHandle,
    incoming: &'a Arc<IncomingParts>,
) -> BoxFuture<'a, Option<FetchResult>> {
    Box::pin(async move {
        let digest = incoming.partial().tree().digest;
        let mut guard = loop {
            match store.url_sources().begin(digest) {
                Ok(guard) => break guard,
                Err(DownloadState::Failed) => return None,
                // A fetch on another link is already downloading the file, so wait for its result.
                Err(DownloadState::Running) => sleep(POLL_INTERVAL).await,
            }
            if store.contains(vec![digest]).await.ok()? == [true] {
                return Some(FetchResult::Stored);
            }
        };
        let link = connections.wait_for(master, CONNECTION_TIMEOUT).await?;
        let source_url = match ask_source_url(&link, digest).await {
            Ok(source_url) => source_url?,
            Err(cause) => {
                tracing::debug!(why = %cause, "the master returned no URL for the contents");
                return None;
            }
        };
        let mut download = Download {
            source_url,
            connections,
            master,
            link,
            store,
            incoming,
            is_first_write: true,
            received_bytes: 0,
            waited: Duration::ZERO,
        };
        let failure = match download.run().await {
            Ok(()) => match store.publish(incoming).await {
                Ok(()) => return Some(FetchResult::Stored),
                Err(error) => DownloadError::Store(error),
            },
            Err(download_error) => download_error,
        };
        let Download { source_url, received_bytes: received, .. } = download;
        match failure {
            DownloadError::Store(ContentError::NotProved { .. }) => {
                tracing::warn!(%source_url, %digest,
                    "the file at a URL does not match its digest; fetching the file from the master"
                );
            }
            DownloadError::Store(cause) => {
                tracing::warn!(why = %cause, "cannot store a large file");
                return Some(FetchResult::DiskFull);
            }
            DownloadError::Curl(cause) => {
                tracing::info!(%source_url, %digest, received, why = %cause, "a download from a URL failed; fetching the rest from the master");
            }
            DownloadError::NoProof => {
                tracing::info!(%source_url, %digest, received, "the master returned no proof for the contents of a URL");
            }
        }
        guard.has_failed = true;
        None
    })
}

async fn ask_source_url(master: &Link, digest: Digest) -> Result<Option<SourceUrl>, TransferError> {
    let (_sending, mut answer) = send_request(master, &BulkRequest::SourceUrl(digest)).await?;
    let bytes = stream::read_framed(&mut answer, URL_BYTES_MAX).await?;
    Ok(decode_source_url(&bytes))
}

/// The download of one file from its URL.
struct Download<'a> {
    source_url: SourceUrl,
    connections: &'a ConnectionPool,
    /// The master, which provides the proofs.
    master: &'a Peer,
    /// The most recent connection to the master.
    link: Link,
    store: &'a StoreHandle,
    incoming: &'a Arc<IncomingParts>,
    is_first_write: bool,
    received_bytes: u64,
    /// Time spent waiting for data.
    waited: Duration,
}

/// The reason why a download has stopped.
enum DownloadError {
    /// The server or the network failed, or is slower than the master would be.
    Curl(io::Error),
    /// The data failed verification or could not be written.
    Store(ContentError),
    /// The master does not provide the proofs.
    NoProof,
}

impl Download<'_> {
    /// Downloads the missing parts, and gives up if the master would probably be faster. After an
    /// interruption, `curl` is restarted for the rest.
    async fn run(&mut self) -> Result<(), DownloadError> {
        let mut restarts_left = RESTARTS_MAX;
        while let Some(gap) = self.incoming.partial().missing().into_iter().next() {
            let before = self.received_bytes;
            match self.download_range(gap).await {
                // Restart only a download that made progress and was not too slow.
                Err(DownloadError::Curl(cause))
                    if restarts_left > 0
                        && self.received_bytes > before
                        && cause.kind() != io::ErrorKind::TimedOut =>
                {
                    restarts_left -= 1;
                }
                result => result?,
            }
        }
        Ok(())
    }

    /// Downloads the consecutive missing groups in `gap` with one `curl` process.
    ///
    /// The writer that verifies the data expects the format that a peer sends, in which hashes and
    /// data alternate. This function builds that format from the master's proofs and the output of
    /// `curl`, for one section of up to `PROOF_GROUPS_MAX` groups at a time.
    async fn download_range(&mut self, gap: Range<u64>) -> Result<(), DownloadError> {
        let tree = self.incoming.partial().tree();
        let mut process = None;
        let mut chunk = Vec::new();
        for first in gap.clone().step_by(PROOF_GROUPS_MAX as usize) {
            let section = first..gap.end.min(first + u64::from(PROOF_GROUPS_MAX));
            let proof = self.request_proof(&section).await.ok_or(DownloadError::NoProof)?;
            let mut interleaver = ProofInterleaver::new(tree, &section, proof);
            let mut writer =
                self.store.threads().drop_on_pool(self.incoming.partial().writer(&[section]));
            while !interleaver.is_done() {
                if chunk.is_empty() {
                    let (curl, output) = match process.take() {
                        Some(process) => process,
                        None => self.start_curl(gap.start).await?,
                    };
                    let output = self.read(output, &mut chunk).await?;
                    if chunk.is_empty() {
                        let result = blocking(move || curl.finish()).await;
                        let unexpected_eof = || io::ErrorKind::UnexpectedEof.into();
                        return Err(DownloadError::Curl(
                            result.err().unwrap_or_else(unexpected_eof),
                        ));
                    }
                    process = Some((curl, output));
                }
                let (interleaved, consumed_bytes) = interleaver.add(&chunk);
                chunk.drain(..consumed_bytes);
                let push_result =
                    self.store.threads().run(move || Ok((writer.push(&interleaved), writer))).await;
                let written;
                (written, writer) =
                    push_result.map_err(|error| DownloadError::Store(error.into()))?;
                let (written, _) = written.map_err(DownloadError::Store)?;
                self.incoming.record_received(written, &mut self.is_first_write, self.store);
            }
        }
        Ok(())
    }

    /// Starts `curl` at the byte offset of `group`.
    async fn start_curl(&self, group: u64) -> Result<(Curl, ChildStdout), DownloadError> {
        let bytes = self.incoming.partial().tree().bytes;
        let url = self.source_url.clone();
        let from = group * GROUP_BYTES;
        // Dropping the `Curl` kills the process, which also ends any read of its output.
        let curl = blocking(move || Curl::restricted(&url, from, bytes)).await;
        curl.map_err(DownloadError::Curl)
    }

    /// Reads the next bytes from `curl` into `chunk`, leaving it empty at the end of the output.
    /// Fails if the download is too slow.
    async fn read(
        &mut self,
        mut output: ChildStdout,
        chunk: &mut Vec<u8>,
    ) -> Result<ChildStdout, DownloadError> {
        let rate_limiter = self.link.rate_limiter();
        let bytes_max = rate_limiter.chunk_bytes(CHUNK_BYTES);
        let start = Instant::now();
        let read = blocking(move || {
            let mut chunk = Vec::with_capacity(bytes_max);
            (&mut output).take(bytes_max as u64).read_to_end(&mut chunk)?;
            Ok((output, chunk))
        });
        let too_slow = || DownloadError::Curl(io::ErrorKind::TimedOut.into());
        let read = timeout(GRACE_PERIOD, read).await.map_err(|_| too_slow())?;
        let output;
        (output, *chunk) = read.map_err(DownloadError::Curl)?;
        self.received_bytes += chunk.len() as u64;
        self.waited += start.elapsed();
        // Allow the grace period, plus the time that these bytes take at the minimum rate.
        if self.waited > GRACE_PERIOD + Duration::from_secs(self.received_bytes / BYTES_PER_S_MIN) {
            return Err(too_slow());
        }
        rate_limiter.wait_after_receive(chunk.len()).await;
        Ok(output)
    }

    /// Requests the proof for the groups in `section`. Retries because the master may have to hash
    /// the whole file first, or the connection may break.
    async fn request_proof(&mut self, section: &Range<u64>) -> Option<Vec<u8>> {
        let request = BulkRequest::Proof {
            digest: self.incoming.partial().tree().digest,
            groups: parts::to_wire_groups(section),
        };
        for _ in 0..PROOF_REQUESTS_MAX {
            self.link = self.connections.wait_for(self.master, CONNECTION_TIMEOUT).await?;
            let response = async {
                let (_sending, mut answer) = send_request(&self.link, &request).await?;
                stream::read_framed(&mut answer, PROOF_BYTES_MAX).await
            };
            match response.await {
                Ok(proof) => return Some(proof).filter(|proof| !proof.is_empty()),
                Err(TransferError::ConnectionLost | TransferError::Stalled) => {}
                Err(TransferError::Refused(_) | TransferError::Protocol) => return None,
            }
        }
        None
    }
}

/// The capacity of each map in `UrlSources`. A full map is cleared.
const URLS_MAX: usize = 10_000;
/// The maximum size of one read from `curl`.
const CHUNK_BYTES: usize = 1 << 20;
/// The minimum download rate. Below it, fetching from the master is probably faster, assuming that
/// the master's link has at least 100 Mbit/s.
const BYTES_PER_S_MIN: u64 = 4 << 20;
/// The grace period before the minimum rate applies, because connections take a while to reach full
/// speed.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The maximum number of times that `curl` is restarted after an interruption.
const RESTARTS_MAX: u32 = 10;
/// The maximum number of attempts to get a proof.
const PROOF_REQUESTS_MAX: u32 = 5;
