//! Stores drain orders in the foreman's state directory. A site's operator issues them to keep
//! tasks off hosts during a time window, for example for maintenance.

use std::fs;
use std::io;
use std::path::Path;

use muster_proto::wire::DrainWindow;
use muster_store::publish::{Durability, write_bytes};

/// Reads the drain orders from `state_dir`.
///
/// # Errors
/// Fails if the file cannot be read or parsed.
pub fn read(state_dir: &Path) -> io::Result<Vec<DrainWindow>> {
    match fs::read(state_dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        text => Ok(serde_json::from_slice(&text?)?),
    }
}

/// Updates the drain orders, and returns the full list. Concurrent updates are serialized if the
/// file system supports locks.
///
/// # Errors
/// Fails if the lock file cannot be created, or the orders cannot be read or written.
pub fn update(
    state_dir: &Path,
    change: impl FnOnce(&mut Vec<DrainWindow>),
) -> io::Result<Vec<DrainWindow>> {
    let path = state_dir.join(FILE);
    let lock = fs::File::create(path.with_extension("lock"))?;
    // Continue without the lock if it fails, because some network file systems do not support
    // locking.
    lock.lock().ok();
    let mut windows = read(state_dir)?;
    change(&mut windows);
    write_bytes(&path, Durability::Synced, serde_json::to_vec(&windows)?)?;
    Ok(windows)
}

const FILE: &str = "drains.json";
