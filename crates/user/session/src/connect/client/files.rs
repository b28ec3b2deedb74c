//! Uploads files to a master and downloads files from it, with retries.
//!
//! Transfers use the bulk connection, which is separate from the control connection for requests.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use muster_host::clock::Clock;
use muster_proto::limits::{DIGESTS_PER_REQUEST_MAX, PEER_FETCH_BYTES_MIN};
use muster_proto::sync::Locked as _;
use muster_proto::task::FileRef;
use muster_proto::wire::CloseCode;
use muster_proto::wire::bulk::BulkRequest;
use muster_proto::{Digest, Role, SourceUrl};
use muster_store::Durability;
use muster_transfer::RefusalReason;
use muster_transfer::carrier::Source as _;
use muster_transfer::fetch::send_request;
use muster_transfer::stream::{self, TransferError};
use muster_transport::Backoff;
use muster_transport::endpoint::{Link, LinkKind};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::connect::check_dial_error;
use super::local_store::LocalStore;
use super::master_address::MasterAddress;
use super::receive_files::Download;
use super::send_files::{Uploads, send_missing};
use super::write_files::path_of;
use super::{ClientError, ClientOptions};
use crate::places::UnplacedCause::{Lost, NotWritten, Unreadable};
use crate::places::{ResultFile, ResultPlaces, UnplacedResult};

/// A client's bulk connection, opened on the first transfer and reopened when it breaks.
#[derive(Debug)]
pub(super) struct FileTransfers {
    pub options: ClientOptions,
    pub address: Arc<MasterAddress>,
    /// Uploaded files whose tasks the master has not acknowledged yet. The master copies a file to
    /// its standby only once the tasks are submitted, so these files must be uploaded again after a
    /// failover.
    unsubmitted: std::sync::Mutex<BTreeMap<Digest, PathBuf>>,
    clock: Clock,
    /// The bulk connection, and the master's file store if the master is on this host.
    connection: Mutex<Option<(Link, Option<LocalStore>)>>,
    pub uploads: Uploads,
}

impl FileTransfers {
    pub(super) fn new(options: ClientOptions, address: Arc<MasterAddress>) -> FileTransfers {
        FileTransfers {
            options,
            address,
            unsubmitted: std::sync::Mutex::default(),
            clock: Clock::start(),
            connection: Mutex::new(None),
            uploads: Uploads::default(),
        }
    }

    /// Returns the number of file bytes uploaded so far.
    pub(super) fn sent_bytes(&self) -> u64 {
        self.uploads.sent_bytes.load(Ordering::Relaxed)
    }

    /// Uploads the `files` that the master does not have.
    pub(super) async fn put(&self, files: &[(Digest, PathBuf)]) -> Result<(), ClientError> {
        if self.address.can_move() {
            self.unsubmitted.locked().extend(files.iter().cloned());
        }
        self.send(files).await
    }

    /// Uploads the unsubmitted files again after a failover has moved the master.
    pub(super) async fn resend_unsubmitted(&self) {
        let files: Vec<(Digest, PathBuf)> = self.unsubmitted.locked().clone().into_iter().collect();
        if let Err(ClientError::File { .. } | ClientError::InputChanged { .. }) =
            self.send(&files).await
        {
            for file in files.chunks(1) {
                // Send the files one by one, so that a missing or changed file does not block the
                // rest. Its tasks fail later with a missing input.
                self.send(file).await.ok();
            }
        }
    }

    /// Returns the `digests` that no acknowledged submit refers to.
    pub(super) fn unsubmitted_among(&self, digests: impl Iterator<Item = Digest>) -> Vec<Digest> {
        let unsubmitted = self.unsubmitted.locked();
        if unsubmitted.is_empty() {
            Vec::new()
        } else {
            digests.filter(|digest| unsubmitted.contains_key(digest)).collect()
        }
    }

    /// Records that an acknowledged submit refers to these files, so they need no upload after a
    /// failover.
    pub(super) fn mark_submitted(&self, digests: &[Digest]) {
        let mut unsubmitted = self.unsubmitted.locked();
        digests.iter().for_each(|digest| drop(unsubmitted.remove(digest)));
    }

    async fn send(&self, files: &[(Digest, PathBuf)]) -> Result<(), ClientError> {
        for batch in files.chunks(DIGESTS_PER_REQUEST_MAX) {
            let mut tries_left = TRIES_MAX;
            loop {
                // Each try asks which files are missing, and so continues where the last try ended.
                let (link, local_store) = self.connect().await?;
                // The byte offset at which the last interrupted upload was resumed.
                let resume_offset_before = self.uploads.resumed_at.load(Ordering::Relaxed);
                match send_missing(&link, local_store, batch, &self.uploads).await {
                    Ok(()) => break,
                    Err(failure) => tries_left = back_off_or_fail(failure, tries_left).await?,
                }
                // If this try resumed at a new offset, the upload is making progress, so reset the
                // retry budget.
                if self.uploads.resumed_at.load(Ordering::Relaxed) != resume_offset_before {
                    tries_left = TRIES_MAX;
                }
            }
        }
        Ok(())
    }

    /// Sends the master the source URLs of large files, so that sites can download them directly.
    pub(super) async fn put_source_urls(
        &self,
        sources: &[(FileRef, SourceUrl)],
    ) -> Result<(), ClientError> {
        let is_large = |(file, _): &&(FileRef, SourceUrl)| file.bytes >= PEER_FETCH_BYTES_MIN;
        for (file, url) in sources.iter().filter(is_large) {
            let request = BulkRequest::PutSourceUrl(file.digest, url.clone());
            let mut tries_left = TRIES_MAX;
            loop {
                let (link, _) = self.connect().await?;
                let exchange = async {
                    let (_sending, mut answer) = send_request(&link, &request).await?;
                    stream::read_exact(&mut answer, &mut [0]).await
                };
                match exchange.await {
                    // Ignore a refusal, because the URL is only a hint.
                    Ok(()) | Err(TransferError::Refused(_)) => break,
                    Err(error) => tries_left = back_off_or_fail(error.into(), tries_left).await?,
                }
            }
        }
        Ok(())
    }

    /// Downloads `files` below `root`, and stops at the first error.
    pub(super) async fn get(&self, root: &Path, files: &[ResultFile]) -> Result<(), ClientError> {
        let places = Arc::default();
        let mut download = Download::new(root, &places, files, Durability::Unsynced).await?;
        self.receive(&mut download).await
    }

    /// Downloads task results below `root`. A result that is missing or cannot be written is
    /// recorded in `places`, and the download continues.
    pub(super) async fn get_results(
        &self,
        root: &Path,
        places: &Arc<ResultPlaces>,
        files: &[ResultFile],
        durability: Durability,
    ) -> Result<(), ClientError> {
        let record_failure = |file: &ResultFile, cause, error: &dyn ToString| {
            let path = root.join(path_of(&file.target.name));
            let error = error.to_string();
            let result = UnplacedResult { task: file.task, path, file: file.clone(), cause, error };
            places.note(|notes| notes.unplaced.push(result));
        };
        let mut download = match Download::new(root, places, files, durability).await {
            Ok(download) => download,
            Err(ClientError::File { source, .. }) => {
                files.iter().for_each(|file| record_failure(file, NotWritten, &source));
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        while let Err(error) = self.receive(&mut download).await {
            match (error, download.skip()) {
                (ClientError::File { source, .. }, Some(file)) => {
                    record_failure(file, NotWritten, &source);
                }
                (ClientError::Transfer(TransferError::DISK), Some(file)) => {
                    record_failure(file, Unreadable, &UNREADABLE);
                }
                (ClientError::ContentMissing { .. }, Some(file)) => {
                    record_failure(file, Lost, &LOST)
                }
                // A file that was truncated at the master arrives with the wrong length, which is a
                // protocol error.
                (
                    ClientError::Transfer(
                        TransferError::Protocol
                        | TransferError::Refused(RefusalReason::WrongContents),
                    ),
                    Some(file),
                ) => {
                    if self.is_damaged_at_master(file.digest()).await? {
                        record_failure(file, Lost, &LOST);
                    } else {
                        record_failure(file, Unreadable, &UNREADABLE);
                    }
                }
                (error @ ClientError::Transfer(_), Some(file)) if !places.stops_at_errors => {
                    record_failure(file, NotWritten, &error)
                }
                (error, _) => return Err(error),
            }
        }
        Ok(())
    }

    /// Makes the master check a file that has arrived damaged, so that it records the loss.
    async fn is_damaged_at_master(&self, digest: Digest) -> Result<bool, ClientError> {
        let (link, _) = self.connect().await?;
        let exchange = async {
            let (_sending, mut answer) = send_request(&link, &BulkRequest::Verify(digest)).await?;
            // Use no timeout, because the master reads the whole file.
            let mut is_intact = Vec::new();
            answer.read_arrived(1, &mut is_intact).await.map(|_| is_intact)
        };
        Ok(exchange.await.is_ok_and(|is_intact| is_intact == [0]))
    }

    /// Receives the remaining files of a download, up to the first that cannot be written.
    async fn receive(&self, download: &mut Download<'_>) -> Result<(), ClientError> {
        let mut tries_left = TRIES_MAX;
        while download.remaining() > 0 {
            if download.move_direct_outputs().await? {
                continue;
            }
            let progress_before = (download.remaining(), download.resume_offset());
            let (link, local_store) = self.connect().await?;
            match download.receive_some(&link, local_store).await {
                Ok(()) => download.widen_requests(),
                Err(TransferFailure::Permanent(ClientError::Transfer(TransferError::DISK)))
                    if download.narrow_requests() => {}
                Err(failure) => tries_left = back_off_or_fail(failure, tries_left).await?,
            }
            if (download.remaining(), download.resume_offset()) != progress_before {
                tries_left = TRIES_MAX;
            }
        }
        Ok(())
    }

    pub(super) async fn close(&self) {
        if let Some((link, _)) = self.connection.lock().await.take() {
            link.finish(CloseCode::Done).await;
        }
    }

    /// Returns the bulk connection, and dials it first unless it is open. If the master is on this
    /// host, also returns the master's file store.
    async fn connect(&self) -> Result<(Link, Option<LocalStore>), ClientError> {
        let mut connection = self.connection.lock().await;
        if let Some((link, local_store)) = connection.as_ref()
            // The link is still open if waiting for it to close times out.
            && timeout(Duration::ZERO, link.closed()).await.is_err()
        {
            return Ok((link.clone(), local_store.clone()));
        }
        let started = self.clock.now();
        let mut backoff = Backoff::default();
        loop {
            let address = self.address.get();
            match backoff
                .dial(address, &self.options.credentials, LinkKind::Bulk, &[Role::Master])
                .await
            {
                // The master moved while this link was being dialled.
                Ok(link) if !self.address.set_bulk_link(address, &link) => {
                    link.close(CloseCode::Done)
                }
                Ok(link) => {
                    let ClientOptions { share_dir, credentials, .. } = &self.options;
                    let store =
                        share_dir.open_master_store(credentials, link.peer(), address.port());
                    return Ok(connection
                        .insert((
                            link,
                            store.map(|store| {
                                LocalStore::new(store.with_durability(self.options.durability))
                            }),
                        ))
                        .clone());
                }
                Err(error) => check_dial_error(&self.address, self.clock, started, error)?,
            }
            sleep(backoff.next_wait()).await;
        }
    }
}

/// The reason why a transfer failed.
pub(super) enum TransferFailure {
    /// The connection failed; a new one may work.
    Connection(TransferError),
    /// Another try would fail as well.
    Permanent(ClientError),
}

impl From<TransferError> for TransferFailure {
    fn from(error: TransferError) -> TransferFailure {
        match error {
            TransferError::BUSY | TransferError::Stalled | TransferError::ConnectionLost => {
                TransferFailure::Connection(error)
            }
            TransferError::Refused(_) | TransferError::Protocol => {
                TransferFailure::Permanent(error.into())
            }
        }
    }
}

impl From<ClientError> for TransferFailure {
    fn from(error: ClientError) -> TransferFailure {
        TransferFailure::Permanent(error)
    }
}

/// Counts a failure, waits with exponential back-off, and returns the remaining tries.
///
/// # Errors
/// Returns the failure if it is permanent or no retry is left.
async fn back_off_or_fail(failure: TransferFailure, tries_left: u32) -> Result<u32, ClientError> {
    // The master is only waiting for its disk, so retry without using up a try.
    if matches!(failure, TransferFailure::Connection(TransferError::BUSY)) {
        sleep(muster_transfer::fetch::BUSY_PAUSE).await;
        return Ok(tries_left);
    }
    match failure {
        TransferFailure::Connection(cause) if tries_left > 1 => {
            tracing::debug!(why = %cause, "a transfer was interrupted; trying again");
            sleep(INITIAL_RETRY_DELAY * (1 << (TRIES_MAX - tries_left))).await;
            Ok(tries_left - 1)
        }
        TransferFailure::Connection(cause) => Err(cause.into()),
        TransferFailure::Permanent(error) => Err(error),
    }
}

/// Returns a function that adds `path` to an IO error.
pub(super) fn file_error(path: &Path) -> impl FnOnce(io::Error) -> ClientError {
    let path = path.to_owned();
    move |source| ClientError::File { path, source: Arc::new(source) }
}

/// Maximum number of tries for a transfer whose connection opens but then fails. Failures to
/// connect are limited by the reconnect timeout instead.
const TRIES_MAX: u32 = 12;
/// The delay before the first retry. It doubles each time, so that the total exceeds the time that
/// a standby needs to take over.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(20);

const LOST: &str = "its file at the master is missing or damaged";
const UNREADABLE: &str = "the master cannot read its file for now; `muster status` has the details";
