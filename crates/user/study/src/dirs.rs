//! Locates the user's key, state and scratch directories, following the XDG base directory
//! specification.

use std::path::PathBuf;
use std::sync::OnceLock;
use std::{env, fs};

use muster_migrate::{Format, MigrateError, account};
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_store::{DiskHashCache, FileError};

pub use muster_store::create_private;

/// Returns the key directory: the selected site's, or else `MUSTER_KEYS`, or else
/// `$XDG_CONFIG_HOME/muster`.
pub fn keys() -> Result<PathBuf, DirError> {
    let keys = SELECTED_KEYS.get().cloned().or_else(|| path_from_env("MUSTER_KEYS"));
    let keys = keys.map_or_else(default_keys, Ok)?;
    static OPENED: OnceLock<PathBuf> = OnceLock::new();
    if OPENED.get() != Some(&keys) {
        account::open(&keys)?;
        OPENED.get_or_init(|| keys.clone());
    }
    Ok(keys)
}

/// Makes [`keys`] return `dir` for the rest of this process. Only the first call has an effect.
pub fn select_keys(dir: PathBuf) {
    SELECTED_KEYS.get_or_init(|| dir);
}

static SELECTED_KEYS: OnceLock<PathBuf> = OnceLock::new();

/// Returns the default key directory, ignoring `MUSTER_KEYS`.
pub fn default_keys() -> Result<PathBuf, DirError> {
    Ok(base("XDG_CONFIG_HOME", ".config")?.join("muster"))
}

/// Returns the directory for persistent state: `MUSTER_STATE`, or else `$XDG_STATE_HOME/muster`.
/// An existing directory is made private, and migrated. A missing directory is left to
/// [`create_private`], so that a command that only reads creates nothing.
pub fn state() -> Result<PathBuf, DirError> {
    let state = path_from_env("MUSTER_STATE").map_or_else(default_state, Ok)?;
    // A retry asks thousands of times.
    static OPENED: OnceLock<PathBuf> = OnceLock::new();
    if OPENED.get() != Some(&state) && state.is_dir() {
        let format = Format::of_dir(&state);
        if let Err(error @ MigrateError::Newer { .. }) = format {
            return Err(error.into());
        }
        create_private(&state)
            .map_err(|source| DirError::NotPrivate(FileError::new(&state, source)))?;
        if !matches!(format, Ok(Format::Current)) {
            account::open(&state)?;
        }
        OPENED.get_or_init(|| state.clone());
    }
    Ok(state)
}

/// Returns the default state directory, ignoring `MUSTER_STATE`.
pub fn default_state() -> Result<PathBuf, DirError> {
    Ok(base("XDG_STATE_HOME", ".local/state")?.join("muster"))
}

/// Returns `MUSTER_SCRATCH` as an absolute path, if it is set.
pub fn scratch_from_env() -> Option<PathBuf> {
    std::path::absolute(path_from_env("MUSTER_SCRATCH")?).ok()
}

/// Returns this user's subdirectory of the shared scratch directory `base`.
pub fn user_subdirectory(base: &std::path::Path) -> PathBuf {
    base.join(format!("muster-{}", rustix::process::geteuid().as_raw()))
}

/// Creates and returns this user's directory below `MUSTER_SCRATCH`, if that is set.
///
/// # Errors
/// Fails if the directory cannot be used.
pub fn scratch() -> Result<Option<PathBuf>, FileError> {
    let Some(dir) = scratch_from_env().map(|base| user_subdirectory(&base)) else {
        return Ok(None);
    };
    let add_context = |error: std::io::Error| {
        std::io::Error::new(
            error.kind(),
            format!("{error}; this directory comes from MUSTER_SCRATCH"),
        )
    };
    muster_store::claim_private(&dir).map_err(|error| FileError::new(&dir, add_context(error)))?;
    Ok(Some(dir))
}

/// Returns the directory for caches, sandboxes and other large files: [`scratch`], or else [`state`].
///
/// # Errors
/// Fails if the directory cannot be used, or there is no home directory.
pub fn data() -> Result<PathBuf, CommandError> {
    Ok(scratch()?.map_or_else(state, Ok)?)
}

/// Lists the temporary directories of running and killed commands, in both the state and the
/// scratch directory.
pub fn command_dirs() -> impl Iterator<Item = PathBuf> {
    let bases = state().into_iter().chain(scratch().ok().flatten());
    bases
        .flat_map(|base| fs::read_dir(base.join("runs")).into_iter().flatten().flatten())
        .map(|entry| entry.path())
}

/// Opens the on-disk hash cache for large files. Without a state directory, nothing is cached.
pub fn digests() -> DiskHashCache {
    let open_cache = || {
        let state = state().ok()?;
        create_private(&state).ok()?;
        Some(DiskHashCache::open(state.join("digests")))
    };
    open_cache().unwrap_or_default()
}

/// Deletes the hash cache. Called when a file did not match its cached digest.
pub fn forget_digests() {
    if let Ok(state) = state() {
        // Ignore errors, because the cache may not exist.
        let _removed = fs::remove_file(state.join("digests"));
    }
}

/// The reason why the user has no state or key directory.
#[derive(Debug, thiserror::Error)]
pub enum DirError {
    #[error("there is no home directory: set HOME, or MUSTER_KEYS and MUSTER_STATE")]
    NoHome,
    #[error("{0} (MUSTER_STATE chooses the state directory)")]
    NotPrivate(FileError),
    #[error(transparent)]
    Migrate(#[from] MigrateError),
}

impl Diagnostic for DirError {
    fn code(&self) -> &'static str {
        if let DirError::Migrate(error) = self { error.code() } else { "MU0101" }
    }
}

/// Returns the XDG directory in `variable`, or `below_home` in the home directory. Relative values
/// are ignored, as the specification requires.
fn base(variable: &str, below_home: &str) -> Result<PathBuf, DirError> {
    if let Some(base) = path_from_env(variable).filter(|base| base.is_absolute()) {
        return Ok(base);
    }
    let home = path_from_env("HOME").ok_or(DirError::NoHome)?;
    Ok(home.join(below_home))
}

fn path_from_env(variable: &str) -> Option<PathBuf> {
    env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from)
}
