//! The thread pool for transfers' disk IO, and the limits on concurrent transfers.
//!
//! Neither the pool size nor the limits grow with the number of peers. If hundreds of workers have
//! results at once, most of the files stay on the workers until their turn comes.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use muster_host::runtime::stalls::Disk;
use muster_host::runtime::{DropOn, ThreadPool, limits};
use muster_store::ContentError;
use tokio::sync::Semaphore;
use tokio::time::sleep;

/// One store's IO threads and transfer limits.
#[derive(Debug)]
pub struct StoreThreads {
    /// Detects stalls of the store's file system.
    pub disk: Disk,
    pool: ThreadPool,
    finished_jobs: AtomicU64,
    /// One permit for each large file that is being received.
    pub(crate) downloads: Semaphore,
    /// One permit for each stream that sends parts of a large file.
    pub(crate) uploads: Semaphore,
    /// The memory budget for small files that are being received from low-latency peers, at one
    /// permit per byte.
    pub(crate) small_file_memory: Semaphore,
}

impl StoreThreads {
    pub(crate) fn new(root: &Path) -> StoreThreads {
        StoreThreads {
            disk: Disk::of(root),
            pool: ThreadPool::new("disk", THREADS),
            finished_jobs: AtomicU64::new(0),
            downloads: Semaphore::new(limits::transfers_max()),
            uploads: Semaphore::new(2 * limits::transfers_max()),
            small_file_memory: Semaphore::new(SMALL_FILE_MEMORY_BYTES),
        }
    }

    /// Runs a short IO operation. If the operation takes several seconds, the disk counts as
    /// stalled.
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

    /// Runs an operation that may legitimately take long, such as hashing or syncing a large file,
    /// without stall detection.
    pub async fn run_long<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let result = self.pool.run(work).await?;
        self.finished_jobs.fetch_add(1, Relaxed);
        Ok(result)
    }

    /// Runs `open` on the pool, retrying while the process is out of file descriptors.
    pub(crate) async fn open<T: Send + 'static>(
        &self,
        open: impl FnOnce() -> Result<T, ContentError> + Clone + Send + 'static,
    ) -> Result<DropOn<T>, ContentError> {
        loop {
            let open = open.clone();
            let pool = self.pool.clone();
            match self.run_long(move || open().map(|files| pool.drop_on_pool(files))).await? {
                Err(ContentError::Disk(error)) if limits::lacks_descriptors(&error) => {
                    limits::warn_limit_reached(&error)
                }
                result => return result,
            }
            sleep(limits::RETRY_PAUSE).await;
        }
    }

    /// Wraps a value that holds open files, so that it is dropped on the pool instead of the
    /// caller's thread.
    pub(crate) fn drop_on_pool<T: Send + 'static>(&self, value: T) -> DropOn<T> {
        self.pool.drop_on_pool(value)
    }

    /// Completes when the disk has stalled and no IO job has finished for [`BUSY_TIMEOUT`].
    pub(crate) async fn wait_for_stall(&self) {
        loop {
            let jobs_before = self.finished_jobs.load(Relaxed);
            sleep(BUSY_TIMEOUT).await;
            if self.finished_jobs.load(Relaxed) == jobs_before && self.disk.is_stalled() {
                return;
            }
        }
    }
}

/// Runs `work`, sleeping and retrying while the process is out of file descriptors.
pub(crate) fn retry_on_descriptor_shortage<T>(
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

const SMALL_FILE_MEMORY_BYTES: usize = 64 << 20;
