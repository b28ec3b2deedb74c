//! The user's directories, by the XDG rules.

use std::env;
use std::fs;
use std::path::PathBuf;

use muster_proto::diagnostic::Diagnostic;
use muster_store::DiskHashCache;
pub use muster_store::create_private;

/// Returns the directory of the user's personal authority: `MUSTER_KEYS`, or `muster` in the configuration directory.
///
/// # Errors
/// There is no home directory.
pub fn keys() -> Result<PathBuf, NoHome> {
    match directory("MUSTER_KEYS") {
        Some(keys) => Ok(keys),
        None => default_keys(),
    }
}

/// Returns the directory of the keys without `MUSTER_KEYS`.
///
/// # Errors
/// There is no home directory.
pub fn default_keys() -> Result<PathBuf, NoHome> {
    Ok(base("XDG_CONFIG_HOME", ".config")?.join("muster"))
}

/// Returns the directory for state that outlives a command: `MUSTER_STATE`, or `muster` in the state directory.
///
/// # Errors
/// There is no home directory.
pub fn state() -> Result<PathBuf, NoHome> {
    match directory("MUSTER_STATE") {
        Some(state) => Ok(state),
        None => Ok(base("XDG_STATE_HOME", ".local/state")?.join("muster")),
    }
}

/// Opens the cache of digests of large files. Without a state directory, nothing is cached.
pub fn digests() -> DiskHashCache {
    let remembered = || {
        let state = state().ok()?;
        create_private(&state).ok()?;
        Some(DiskHashCache::open(state.join("digests")))
    };
    remembered().unwrap_or_default()
}

/// Removes the cache of digests: a file did not match its cached digest.
pub fn forget_digests() {
    if let Ok(state) = state() {
        // The cache may not exist.
        let _removed = fs::remove_file(state.join("digests"));
    }
}

/// The environment names no home directory.
#[derive(Debug, thiserror::Error)]
#[error("there is no home directory: set HOME, or MUSTER_KEYS and MUSTER_STATE")]
pub struct NoHome;

impl Diagnostic for NoHome {
    fn code(&self) -> &'static str {
        "MU0101"
    }
}

/// Returns a base directory of XDG, which ignores relative paths.
fn base(variable: &str, below_home: &str) -> Result<PathBuf, NoHome> {
    if let Some(base) = directory(variable).filter(|base| base.is_absolute()) {
        return Ok(base);
    }
    let home = directory("HOME").ok_or(NoHome)?;
    Ok(home.join(below_home))
}

fn directory(variable: &str) -> Option<PathBuf> {
    env::var_os(variable)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}
