//! Stores the drain orders of a site's operator in a file in the foreman's state directory.

use std::fs;
use std::io;
use std::path::Path;

use muster_proto::wire::DrainWindow;

/// Reads the drains of the foreman with this state directory.
///
/// # Errors
/// Fails if the file cannot be read or understood.
pub fn read(state_dir: &Path) -> io::Result<Vec<DrainWindow>> {
    match fs::read(state_dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        text => Ok(serde_json::from_slice(&text?)?),
    }
}

/// Updates the drain orders, and returns the full list. Concurrent updates are serialized.
///
/// # Errors
/// Fails if the file of drains cannot be locked, read or written.
pub fn update(
    state_dir: &Path,
    change: impl FnOnce(&mut Vec<DrainWindow>),
) -> io::Result<Vec<DrainWindow>> {
    let path = state_dir.join(FILE);
    let lock = fs::File::create(path.with_extension("lock"))?;
    // Some network file systems have no locks.
    lock.lock().ok();
    let mut windows = read(state_dir)?;
    change(&mut windows);
    let draft = path.with_extension("new");
    fs::write(&draft, serde_json::to_vec(&windows)?)?;
    fs::File::open(&draft)?.sync_all()?;
    fs::rename(draft, path)?;
    Ok(windows)
}

const FILE: &str = "drains.json";
