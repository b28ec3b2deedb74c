//! The async interface through which transfers use the content store, and report store events to
//! the daemon's state machine.
//!
//! The store thread performs lookups, small writes and removals in request order. A lookup
//! therefore never finds a file that an earlier request is about to remove.
//!
//! Large files are received and sent on other threads, but a file is still never removed while it
//! is being fetched:
//!
//! - Each fetch starts with a lookup on the store thread, and so waits for all earlier removals.
//! - If a removal is requested during a fetch, the fetch queue postpones it until the fetch ends.

mod jobs;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, Weak};
use std::{io, thread};

use muster_host::clock::wall_ms;
use muster_host::runtime::{DropOn, limits, spawn_blocking};
use muster_proto::machine::StoreEvent;
use muster_proto::sync::Locked as _;
use muster_proto::{Digest, Peer};
use muster_store::content::{Availability, FileUse, HashTree};
use muster_store::{ContentError, ContentStore, FetchClaim, HostShare, ShareResult};
use tokio::sync::{Notify, mpsc, oneshot};

use self::jobs::{Job, run_jobs};
use super::SitePeers;
use super::fetch::LocalSource;
use super::parts::{IncomingParts, PartsSource};
use super::url_source::UrlSources;
use crate::host_share::entry_name;
use crate::open_files::OutgoingFile;
use crate::serve::RequestError;
use crate::store_threads::StoreThreads;

pub(crate) use jobs::store_result;

/// A handle to the store and its thread. The thread exits when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct StoreHandle {
    store: Arc<ContentStore>,
    jobs: mpsc::Sender<Job>,
    threads: Arc<StoreThreads>,
    /// Large files that are arriving. An entry is live as long as a transfer uses it.
    incoming_parts: Arc<Mutex<BTreeMap<Digest, Weak<IncomingParts>>>>,
    events: Arc<StoreEvents>,
    /// Access to the other stores on this host and site, if sharing is enabled.
    host_share: Option<Arc<HostShare>>,
    /// Whether the store belongs to a worker. A worker hard-links stored files into sandboxes, and
    /// waits for files that another worker is fetching.
    is_worker: bool,
    /// The other workers of the site, if the store belongs to a worker.
    site_peers: Option<Arc<SitePeers>>,
    url_sources: Arc<UrlSources>,
    /// Whether large files are downloaded from their source URLs.
    uses_url_sources: bool,
    /// This process's own source of files, such as a site's datasets. It is tried before any peer.
    own_source: Option<Arc<dyn LocalSource>>,
}

/// Events that the state machine has not collected yet.
#[derive(Debug, Default)]
struct StoreEvents {
    /// Requested files that the store lacks, with the peers that are waiting to hear whether each
    /// file will arrive.
    missing: Mutex<BTreeMap<Digest, Vec<WaitingPeer>>>,
    /// Large files that have started to arrive.
    started: Mutex<BTreeSet<Digest>>,
    /// Files that users have announced as inputs of the tasks that they are about to submit. Each
    /// file is paired with the number of the user's connection.
    announced: Mutex<BTreeSet<(Digest, u64)>>,
    /// Events that are passed to the state machine unchanged.
    reported: Mutex<Vec<StoreEvent>>,
    changed: Notify,
}

/// A peer that has requested a file that the store does not have.
#[derive(Debug)]
pub struct WaitingPeer {
    pub peer: Peer,
    /// Tells the request handler whether the file is being fetched.
    pub answer: oneshot::Sender<bool>,
}

/// The result of looking for a file in the other stores on this host.
#[derive(Debug)]
pub(super) enum HostLookup {
    /// The file was found, and is now in this process's store.
    Stored,
    /// Another process on this host is fetching the file.
    Wait,
    /// The caller must fetch the file. The claim, if any, is a lock that makes other workers on the
    /// host wait instead of fetching the file too.
    Fetch(Option<DropOn<FetchClaim>>),
}

/// The result of storing a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreResult {
    /// The file was verified and stored.
    Stored,
    /// The file does not match its digest.
    WrongContents,
    /// The disk is full or failed.
    DiskFailed,
}

impl StoreHandle {
    /// Starts the store's thread. Call this once per process.
    ///
    /// # Errors
    /// Fails if a thread cannot be started.
    pub fn start(store: Arc<ContentStore>) -> io::Result<StoreHandle> {
        let (jobs, receiver) = mpsc::channel(JOBS_MAX);
        let thread_store = Arc::clone(&store);
        let builder = thread::Builder::new().name("store".to_owned());
        let threads = Arc::new(StoreThreads::new(store.root()));
        let disk = threads.disk.clone();
        builder.spawn(move || run_jobs(&thread_store, &disk, receiver))?;
        Ok(StoreHandle {
            threads,
            store,
            jobs,
            incoming_parts: Arc::default(),
            events: Arc::default(),
            host_share: None,
            is_worker: false,
            site_peers: None,
            url_sources: Arc::default(),
            uses_url_sources: false,
            own_source: None,
        })
    }

    /// Shares files with other stores of this host.
    ///
    /// A worker waits for files that other workers are fetching. A master or foreman must not wait,
    /// because it may be the source that those workers are fetching from.
    #[must_use]
    pub fn with_host_share(self, host_share: Option<HostShare>, is_worker: bool) -> StoreHandle {
        StoreHandle { host_share: host_share.map(Arc::new), is_worker, ..self }
    }

    /// Enables exchanging large files with other workers of the site.
    #[must_use]
    pub fn with_site_peers(mut self, site_peers: SitePeers) -> StoreHandle {
        self.site_peers = Some(Arc::new(site_peers));
        self
    }

    /// Sets whether large files are downloaded from their URLs.
    #[must_use]
    pub fn with_url_sources(self, uses_url_sources: bool) -> StoreHandle {
        StoreHandle { uses_url_sources, ..self }
    }

    /// Makes fetches look for files in `source` before asking a peer.
    #[must_use]
    pub fn with_local_source(mut self, source: Arc<dyn LocalSource>) -> StoreHandle {
        self.own_source = Some(source);
        self
    }

    pub(super) fn own_source(&self) -> Option<&Arc<dyn LocalSource>> {
        self.own_source.as_ref()
    }

    pub(super) fn uses_url_sources(&self) -> bool {
        self.uses_url_sources
    }

    pub(super) fn url_sources(&self) -> &UrlSources {
        &self.url_sources
    }

    pub(super) fn site_peers(&self) -> Option<&SitePeers> {
        self.site_peers.as_deref()
    }

    /// Looks for a large file in the other stores on this host, if sharing is enabled.
    pub(super) async fn look_up_on_host(&self, wanted: HashTree) -> HostLookup {
        let Some(host_share) = self.host_share.clone() else {
            return HostLookup::Fetch(None);
        };
        let store = Arc::clone(&self.store);
        let share_result =
            self.threads.open(move || host_share.copy_or_claim(&store, wanted)).await;
        match share_result.map(DropOn::into_inner) {
            Ok(ShareResult::Stored) => HostLookup::Stored,
            Ok(ShareResult::Claimed(claim)) => {
                HostLookup::Fetch(Some(self.threads.drop_on_pool(claim)))
            }
            Ok(ShareResult::InProgress(renewed_ms))
                if self.is_worker && wall_ms() < renewed_ms + CLAIM_AGE_MS_MAX =>
            {
                HostLookup::Wait
            }
            Ok(ShareResult::InProgress(_)) => HostLookup::Fetch(None),
            Err(error) => {
                tracing::warn!(digest = %wanted.digest, why = %error, "the stores of this host cannot be searched");
                HostLookup::Fetch(None)
            }
        }
    }

    /// Returns, for each file in `wanted`, whether the store has the file. If `peer` runs on the
    /// same host, first tries to copy missing small files from the peer's store.
    ///
    /// # Errors
    /// Fails if the store's thread has exited.
    pub async fn find_local(&self, peer: &Peer, wanted: Vec<HashTree>) -> io::Result<Vec<bool>> {
        let peer_store = self.host_share.clone();
        let peer_store = peer_store.map(|host_share| (host_share, entry_name(peer)));
        self.request(|answer| Job::FindLocal(wanted, peer_store, answer)).await
    }

    /// Returns for each of `digests` whether the store has it.
    ///
    /// # Errors
    /// Fails if the store's thread has exited.
    pub async fn contains(&self, digests: Vec<Digest>) -> io::Result<Vec<bool>> {
        self.request(|answer| Job::Contains(digests, answer)).await
    }

    /// Verifies and stores small files. Returns one result per file, in order.
    pub async fn store_small(&self, files: Vec<(Digest, Vec<u8>)>) -> Vec<StoreResult> {
        let count = files.len();
        let stored = self.request(|answer| Job::Store(files, answer)).await;
        stored.unwrap_or_else(|_| vec![StoreResult::DiskFailed; count])
    }

    /// Starts receiving a large file in parts, or joins a transfer that is in progress.
    ///
    /// # Errors
    /// See [`ContentStore::open_partial`].
    pub(super) async fn open_incoming(
        &self,
        tree: HashTree,
    ) -> Result<Arc<IncomingParts>, ContentError> {
        if let Some(incoming) = self.find_incoming(tree.digest) {
            return Ok(incoming);
        }
        let store = Arc::clone(&self.store);
        let partial = self.threads.open(move || store.open_partial(tree).map(Arc::new)).await?;
        let incoming = Arc::new(IncomingParts::new(partial));
        let mut incoming_parts = self.incoming_parts.locked();
        incoming_parts.retain(|_, incoming| incoming.strong_count() > 0);
        incoming_parts.insert(tree.digest, Arc::downgrade(&incoming));
        Ok(incoming)
    }

    /// Returns how many bytes of an incoming file have arrived.
    pub(super) fn received_bytes(&self, digest: Digest) -> u64 {
        self.find_incoming(digest).map_or(0, |incoming| incoming.received_bytes())
    }

    fn find_incoming(&self, digest: Digest) -> Option<Arc<IncomingParts>> {
        self.incoming_parts.locked().get(&digest)?.upgrade()
    }

    /// Publishes a large file, making it visible in the store, once all its parts have arrived.
    ///
    /// # Errors
    /// See [`ContentStore::publish`].
    pub(super) async fn publish(&self, incoming: &Arc<IncomingParts>) -> Result<(), ContentError> {
        let digest = incoming.partial().tree().digest;
        let published = self.request(|answer| Job::Publish(Arc::clone(incoming), answer));
        published.await??;
        self.incoming_parts.locked().remove(&digest);
        if self.is_worker {
            // Make sure that the file is marked as verified, so that tasks and other stores on the
            // host need not hash it.
            let store = Arc::clone(&self.store);
            let verification = self.threads.run_long(move || {
                store.ensure_verified(digest, FileUse::Data).inspect_err(|_| {
                    // The file was modified while it arrived. `verify` deletes a corrupt file.
                    // If the deletion fails, the file's next use detects the damage.
                    let _ = store.verify(digest);
                })
            });
            verification.await??;
        }
        Ok(())
    }

    /// Removes a partial file after a disk error, to free its space. Resuming it would be unsafe
    /// anyway, because a network file system may have lost parts that we recorded as written.
    pub(super) async fn discard_parts(&self, digest: Digest) {
        self.incoming_parts.locked().remove(&digest);
        let store = Arc::clone(&self.store);
        if let Err(error) = self.threads.run(move || Ok(store.remove_partial(digest)?)).await {
            tracing::warn!(%digest, why = %error, "a partial file could not be removed");
        }
    }

    /// Starts reading parts of a large file. Returns `None` if the file is neither stored nor
    /// arriving.
    ///
    /// # Errors
    /// Fails if a file cannot be opened or read.
    pub(super) async fn open_parts(
        &self,
        digest: Digest,
        ranges: Vec<Range<u64>>,
    ) -> io::Result<Option<PartsSource>> {
        let store = Arc::clone(&self.store);
        let wanted = ranges.clone();
        match self.threads.open(move || store.open_parts(digest, &wanted)).await {
            Ok(reader) => Ok(Some(PartsSource { reader, progress: None })),
            Err(ContentError::Absent { .. }) => {
                if let Some(incoming) = self.find_incoming(digest) {
                    return Ok(Some(PartsSource::incoming(self, &incoming, &ranges)));
                }
                // Check again, because the file may have been published between the two lookups.
                let is_stored = self.contains(vec![digest]).await?;
                if is_stored == [true] {
                    return Box::pin(self.open_parts(digest, ranges)).await;
                }
                Ok(None)
            }
            Err(ContentError::WrongDigest { .. }) => {
                tracing::warn!(%digest, "removed a corrupt file from the content store");
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Verifies a file that a peer has reported as corrupt, and removes it if the peer is right.
    /// Returns whether the file is intact.
    pub(super) async fn verify(&self, digest: Digest, peer: &Peer) -> Result<bool, RequestError> {
        let store = Arc::clone(&self.store);
        match self.threads.run_long(move || store.verify(digest)).await {
            Ok(Ok(true)) => Ok(true),
            Ok(Ok(false) | Err(ContentError::Absent { .. })) => {
                tracing::warn!(%digest, "removed a corrupt file from the content store");
                self.may_arrive(digest, peer).await
            }
            Ok(Err(error)) => Err(self.refuse_unreadable(digest, &error.into())),
            Err(error) => Err(self.refuse_unreadable(digest, &error)),
        }
    }

    /// Records a read error, and returns the refusal that tells the peer to ask again later.
    pub(super) fn refuse_unreadable(&self, digest: Digest, error: &io::Error) -> RequestError {
        self.store.note_unreadable(digest, Some(error));
        RequestError::UNREADABLE
    }

    /// Handles a request for a file that was not found. Returns whether to look for it again, or
    /// else that it is lost. The state machine knows of a loss before this returns.
    ///
    /// # Errors
    /// Fails if the file may be in a part of the store that cannot be read.
    pub(super) async fn may_arrive(
        &self,
        digest: Digest,
        peer: &Peer,
    ) -> Result<bool, RequestError> {
        let store = Arc::clone(&self.store);
        match self.threads.run(move || Ok(store.availability(digest))).await {
            Ok(Availability::Present) => Ok(true),
            Ok(Availability::Lost) => Ok(self.is_being_fetched(digest, peer).await),
            Ok(Availability::Unreadable) | Err(_) => {
                if self.is_being_fetched(digest, peer).await {
                    return Ok(true);
                }
                self.store.note_unreadable(digest, None);
                Err(RequestError::UNREADABLE)
            }
        }
    }

    /// Reports that `peer` has requested a missing file. Returns whether the file is being fetched
    /// from a different peer. Fetches from `peer` are excluded, because two peers that wait for
    /// each other would deadlock.
    async fn is_being_fetched(&self, digest: Digest, peer: &Peer) -> bool {
        let (answer, answer_receiver) = oneshot::channel();
        let peer = peer.clone();
        let register = || {
            let mut missing = self.events.missing.locked();
            let waiting = missing.entry(digest).or_default();
            waiting.push(WaitingPeer { peer, answer });
        };
        register();
        self.events.changed.notify_one();
        // If the event loop has ended, nothing is fetched.
        answer_receiver.await.unwrap_or(false)
    }

    /// Reports that the first bytes of a large file have arrived and can be served.
    pub(super) fn report_started(&self, digest: Digest) {
        self.events.started.locked().insert(digest);
        self.events.changed.notify_one();
    }

    /// Reports that a user is about to submit tasks that use these files.
    pub(super) fn report_announced(&self, digests: &[Digest], connection_number: u64) {
        self.events
            .announced
            .locked()
            .extend(digests.iter().map(|digest| (*digest, connection_number)));
        self.events.changed.notify_one();
    }

    /// Returns the files that users have announced since the last call, each with the number of the
    /// user's connection.
    pub fn take_announced(&self) -> BTreeSet<(Digest, u64)> {
        std::mem::take(&mut self.events.announced.locked())
    }

    /// Returns the underlying content store.
    pub fn contents(&self) -> &Arc<ContentStore> {
        &self.store
    }

    /// Returns the threads that read and write the store.
    pub fn threads(&self) -> &Arc<StoreThreads> {
        &self.threads
    }

    /// Passes an event to the state machine.
    pub fn report(&self, event: StoreEvent) {
        self.events.reported.locked().push(event);
        self.events.changed.notify_one();
    }

    /// Wakes the event loop without an event, so that it looks for stalled disks.
    pub fn wake(&self) {
        self.events.changed.notify_one();
    }

    /// Returns the events that were reported since the last call.
    pub fn take_reported(&self) -> Vec<StoreEvent> {
        std::mem::take(&mut self.events.reported.locked())
    }

    /// Waits until there is an event of any kind; cancel safe.
    pub async fn wait_for_event(&self) {
        self.events.changed.notified().await;
    }

    /// Returns the large files that have started to arrive since the last call.
    pub fn take_started(&self) -> BTreeSet<Digest> {
        std::mem::take(&mut self.events.started.locked())
    }

    /// Returns the missing files that were requested since the last call, with the peers that are
    /// waiting to hear whether each file will arrive.
    pub fn take_missing(&self) -> BTreeMap<Digest, Vec<WaitingPeer>> {
        std::mem::take(&mut self.events.missing.locked())
    }

    /// Opens files from the start of `digests`: at least one file, and up to about `bytes` bytes.
    ///
    /// # Errors
    /// Fails if the process has no file descriptor left.
    pub async fn open_files(
        &self,
        digests: Vec<Digest>,
        bytes: u64,
    ) -> io::Result<Vec<OutgoingFile>> {
        let store = Arc::clone(&self.store);
        let threads = Arc::clone(&self.threads);
        let opened = self.threads.open(move || {
            let mut pack = Vec::new();
            let mut total_bytes = 0;
            for digest in digests {
                let file = match threads.disk.watch(|| OutgoingFile::open(&store, &threads, digest))
                {
                    Ok(file) => file,
                    // `open` waits for a free descriptor and tries again.
                    Err(ContentError::Disk(error)) if limits::lacks_descriptors(&error) => {
                        return Err(error.into());
                    }
                    Err(error) => {
                        store.note_unreadable(digest, Some(&error.into()));
                        OutgoingFile::Unreadable
                    }
                };
                total_bytes += file.bytes();
                pack.push(file);
                if total_bytes >= bytes {
                    break;
                }
            }
            Ok(pack)
        });
        Ok(opened.await?.into_inner())
    }

    /// Asks the store thread to forget (remove) files, without waiting. Missing files are ignored.
    /// Returns `digests` if the thread's queue is full.
    pub fn try_forget(&self, digests: Vec<Digest>) -> Result<(), Vec<Digest>> {
        match self.jobs.try_send(Job::Forget(digests)) {
            Err(mpsc::error::TrySendError::Full(Job::Forget(digests))) => Err(digests),
            // Ignore a closed queue, because the next request reports that the thread has exited.
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Waits until [`StoreHandle::try_forget`] may succeed; cancel safe.
    pub async fn wait_for_queue_space(&self) {
        self.jobs.reserve().await.ok();
    }

    async fn request<T>(&self, job: impl FnOnce(oneshot::Sender<T>) -> Job) -> io::Result<T> {
        let thread_exited = || io::Error::other("the content store's thread has ended");
        let (answer, answer_receiver) = oneshot::channel();
        self.jobs.send(job(answer)).await.map_err(|_| thread_exited())?;
        answer_receiver.await.map_err(|_| thread_exited())
    }
}

/// Runs blocking disk IO on the runtime's general thread pool.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Another process's claim to fetch a file is ignored if it has not been renewed for this long.
const CLAIM_AGE_MS_MAX: u64 = 15_000;
/// The capacity of the store thread's job queue. A job holds at most one batch of small files.
const JOBS_MAX: usize = 64;
