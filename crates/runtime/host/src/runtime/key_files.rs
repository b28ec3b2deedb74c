//! Reads and writes the small files of a key directory without blocking a daemon's event loop.
//!
//! Commands and daemons share the code that uses these files. In a command, the functions here
//! access the disk directly. In a daemon, writes happen in the background, and reads return cached
//! contents while the cache is refreshed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use muster_proto::sync::Locked as _;
use tokio::time::timeout;

use super::{PerProcess, ThreadPool, is_daemon_loop};

#[derive(Default)]
struct CachedFile {
    text: Option<String>,
    is_being_read: bool,
}

/// Returns the thread pool for key files. It has one thread, so writes stay in order.
pub fn pool() -> ThreadPool {
    static POOL: PerProcess<ThreadPool> = PerProcess::new(|| ThreadPool::new("key files", 1));
    POOL.with(|pool| pool.clone())
}

/// Saves data that the process can recover if the write is lost. A daemon writes in the background,
/// and logs a failure instead of returning it.
///
/// # Errors
/// Outside a daemon's event loop, returns the error of `write`.
pub fn save<E: std::fmt::Display>(
    write: impl FnOnce() -> Result<(), E> + Send + 'static,
) -> Result<(), E> {
    if !is_daemon_loop() {
        return write();
    }
    pool().try_spawn(|| {
        write().unwrap_or_else(|error| tracing::warn!(%error, "cannot update the key directory"))
    });
    Ok(())
}

/// Returns a file's contents. On a daemon's event loop, only the first call for a path blocks.
/// Later calls return the cached contents and start a background refresh.
pub fn read(path: &Path) -> Option<String> {
    if is_daemon_loop()
        && let Some(cached) = CACHE.locked().get_mut(path)
    {
        let path = path.to_owned();
        cached.is_being_read = cached.is_being_read || pool().try_spawn(move || drop(load(&path)));
        return cached.text.clone();
    }
    load(path)
}

/// Returns a file's current contents, or its cached contents if the read takes longer than
/// `DISK_TIMEOUT`.
pub async fn read_fresh(path: PathBuf) -> Option<String> {
    let cached_text = CACHE.locked().get(&path).and_then(|cached| cached.text.clone());
    match cached_text {
        Some(cached_text) => run_briefly(move || load(&path)).await.unwrap_or(Some(cached_text)),
        None => pool().run(move || load(&path)).await.ok()?,
    }
}

/// Runs `work` in the pool. Returns `None` if it takes longer than `DISK_TIMEOUT`.
pub async fn run_briefly<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    timeout(DISK_TIMEOUT, pool().run(work)).await.ok()?.ok()
}

fn load(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok();
    CACHE.locked().insert(path.to_owned(), CachedFile { text: text.clone(), is_being_read: false });
    text
}

/// The last known contents of each file. Entries are never evicted, because a key directory has
/// only a few files.
static CACHE: Mutex<BTreeMap<PathBuf, CachedFile>> = Mutex::new(BTreeMap::new());

const DISK_TIMEOUT: Duration = Duration::from_millis(200);
