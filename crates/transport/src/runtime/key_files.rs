//! Reads and writes the small files of a key directory without blocking a daemon's event loop.
//!
//! Commands and daemons share the code that needs these files. A command accesses them directly. A
//! daemon writes them in the background, and uses their last contents while it reads them again.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::timeout;

use super::{PerProcess, ThreadPool, is_daemon_loop, lock};

#[derive(Default)]
struct CachedFile {
    text: Option<String>,
    is_being_read: bool,
}

/// Returns the pool for key directories. It has one thread, so writes keep their order.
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

/// Returns the text of a file. On a daemon's event loop, only the first call for a path waits for
/// the disk. Later calls return what the previous call has read.
pub fn read(path: &Path) -> Option<String> {
    if is_daemon_loop()
        && let Some(cached) = lock(&CACHE).get_mut(path)
    {
        let path = path.to_owned();
        cached.is_being_read = cached.is_being_read || pool().try_spawn(move || drop(load(&path)));
        return cached.text.clone();
    }
    load(path)
}

/// Returns the current text of a file, or its last known text if the disk does not answer soon.
pub async fn read_fresh(path: PathBuf) -> Option<String> {
    let known = lock(&CACHE)
        .get(&path)
        .and_then(|cached| cached.text.clone());
    match known {
        Some(known) => run_briefly(move || load(&path))
            .await
            .unwrap_or(Some(known)),
        None => pool().run(move || load(&path)).await.ok()?,
    }
}

/// Runs `work` in the pool, and returns `None` if the disk does not answer soon.
pub async fn run_briefly<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    timeout(PATIENCE, pool().run(work)).await.ok()?.ok()
}

fn load(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok();
    lock(&CACHE).insert(
        path.to_owned(),
        CachedFile {
            text: text.clone(),
            is_being_read: false,
        },
    );
    text
}

/// The last known contents of each file. There are only a few files per key directory.
static CACHE: Mutex<BTreeMap<PathBuf, CachedFile>> = Mutex::new(BTreeMap::new());

const PATIENCE: Duration = Duration::from_millis(200);
