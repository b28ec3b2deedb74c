//! The threads on which transfers read and write a store, and the budget of concurrent transfers.
//!
//! Neither limit depends on the number of peers. When hundreds of results are ready together, most
//! of them wait at their workers.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use muster_store::ContentError;
use muster_transport::runtime::stalls::Disk;
use muster_transport::runtime::{DropOn, ThreadPool, limits};
use tokio::sync::Semaphore;
use tokio::time::sleep;

/// The threads of one store.
#[derive(Debug)]
pub struct StoreThreads {
    /// The store's file system.
    pub disk: Disk,
    pool: ThreadPool,
    finished_jobs: AtomicU64,
    /// One permit for each large file that is being received.
    pub(crate) downloads: Semaphore,
    /// One permit for each stream that sends parts of a large file.
    pub(crate) uploads: Semaphore,
    /// One permit for each byte of small files that nearby peers are sending into memory.
    pub(crate) pack_bytes: Semaphore,
}

impl StoreThreads {
    pub(crate) fn new(root: &Path) -> StoreThreads {
        StoreThreads {
            disk: Disk::of(root),
            pool: ThreadPool::new("disk", THREADS),
            finished_jobs: AtomicU64::new(0),
            downloads: Semaphore::new(limits::transfers_max()),
            uploads: Semaphore::new(2 * limits::transfers_max()),
            pack_bytes: Semaphore::new(PACK_BYTES_MAX),
        }
    }

    /// Runs a few reads or writes. The disk counts as stalled if they take several seconds.
    ///
    /// # Errors
    /// Returns the error of `work`.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let disk = self.disk.clone();
        self.run_long(move || disk.watch(work)).await?
    }

    /// Runs work whose time depends on the size of a file, such as hashing or syncing it.
    pub(crate) async fn run_long<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let result = self.pool.run(work).await?;
        self.finished_jobs.fetch_add(1, Relaxed);
        Ok(result)
    }

    /// Opens files, and tries again while the process has no free descriptor.
    pub(crate) async fn open<T: Send + 'static>(
        &self,
        open: impl FnOnce() -> Result<T, ContentError> + Clone + Send + 'static,
    ) -> Result<DropOn<T>, ContentError> {
        loop {
            let (open, pool) = (open.clone(), self.pool.clone());
            match self
                .run_long(move || open().map(|files| pool.own(files)))
                .await?
            {
                Err(ContentError::Disk(error)) if limits::lacks_descriptors(&error) => {
                    limits::note_refusal(&error)
                }
                opened => return opened,
            }
            sleep(limits::RETRY_PAUSE).await;
        }
    }

    /// Wraps a value with open files, so that these threads close them.
    pub(crate) fn own<T: Send + 'static>(&self, value: T) -> DropOn<T> {
        self.pool.own(value)
    }

    /// Completes when the disk has stalled and no transfer has made progress for [`BUSY_TIMEOUT`].
    pub(crate) async fn wait_for_stall(&self) {
        loop {
            let before = self.finished_jobs.load(Relaxed);
            sleep(BUSY_TIMEOUT).await;
            if self.finished_jobs.load(Relaxed) == before && self.disk.is_stalled() {
                return;
            }
        }
    }
}

/// Blocks and repeats `work` while the process has no free descriptor.
pub(crate) fn with_descriptors<T>(
    work: impl Fn() -> Result<T, ContentError>,
) -> Result<T, ContentError> {
    loop {
        match work() {
            Err(ContentError::Disk(error)) if limits::lacks_descriptors(&error) => {
                limits::pause_after(&error)
            }
            result => return result,
        }
    }
}

/// How long a request waits for the disk or a permit. The peer is then told to retry, well before
/// it would consider the transfer stalled.
pub(crate) const BUSY_TIMEOUT: Duration = Duration::from_secs(10);

const THREADS: usize = 6;

const PACK_BYTES_MAX: usize = 64 << 20;
