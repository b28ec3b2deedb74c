//! The user's directories, by the XDG rules.

use std::path::PathBuf;
use std::{env, fs};

use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_store::{DiskHashCache, FileError};

pub use muster_store::create_private;

/// Returns the key directory: that of the selected site, or `MUSTER_KEYS`, or
/// `muster` in the configuration directory.
///
/// # Errors
/// Fails if there is no home directory.
pub fn keys() -> Result<PathBuf, NoHome> {
    match super::site_keys::selected()
        .map(|site| site.dir())
        .or_else(|| directory("MUSTER_KEYS"))
    {
        Some(keys) => Ok(keys),
        None => default_keys(),
    }
}

/// Returns the directory of the keys without `MUSTER_KEYS`.
///
/// # Errors
/// Fails if there is no home directory.
pub fn default_keys() -> Result<PathBuf, NoHome> {
    Ok(base("XDG_CONFIG_HOME", ".config")?.join("muster"))
}

/// Returns the directory for state that outlives a command: `MUSTER_STATE`, or `muster` in the state directory.
///
/// # Errors
/// Fails if there is no home directory.
pub fn state() -> Result<PathBuf, NoHome> {
    match directory("MUSTER_STATE") {
        Some(state) => Ok(state),
        None => default_state(),
    }
}

/// Returns the state directory without `MUSTER_STATE`.
///
/// # Errors
/// Fails if there is no home directory.
pub fn default_state() -> Result<PathBuf, NoHome> {
    Ok(base("XDG_STATE_HOME", ".local/state")?.join("muster"))
}

/// Returns the directory that `MUSTER_SCRATCH` names.
pub fn named_scratch() -> Option<PathBuf> {
    std::path::absolute(directory("MUSTER_SCRATCH")?).ok()
}

/// Returns this user's directory below a scratch directory, which other users and programs share.
pub fn own_below(base: &std::path::Path) -> PathBuf {
    base.join(format!("muster-{}", rustix::process::geteuid().as_raw()))
}

/// Creates and returns this user's directory below `MUSTER_SCRATCH`, if that is set.
///
/// # Errors
/// Fails if the directory cannot be used.
pub fn scratch() -> Result<Option<PathBuf>, FileError> {
    let Some(dir) = named_scratch().map(|base| own_below(&base)) else {
        return Ok(None);
    };
    let explain = |error: std::io::Error| {
        std::io::Error::new(
            error.kind(),
            format!("{error}; this directory comes from MUSTER_SCRATCH"),
        )
    };
    muster_store::claim_private(&dir).map_err(|error| FileError::new(&dir, explain(error)))?;
    Ok(Some(dir))
}

/// Returns the directory for caches, sandboxes and other large files: [`scratch`], or else [`state`].
///
/// # Errors
/// Fails if the directory cannot be used, or there is no home directory.
pub fn data() -> Result<PathBuf, CommandError> {
    Ok(scratch()?.map_or_else(state, Ok)?)
}

/// Lists the directories of running and killed commands, begun with `MUSTER_SCRATCH` or without.
pub fn command_dirs() -> impl Iterator<Item = PathBuf> {
    let bases = state().into_iter().chain(scratch().ok().flatten());
    bases
        .flat_map(|base| {
            fs::read_dir(base.join("runs"))
                .into_iter()
                .flatten()
                .flatten()
        })
        .map(|entry| entry.path())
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
