//! Opens Muster's state, scratch and key directories, and keeps other users out of them.
//!
//! Files inside these directories need no particular mode, because nobody else can reach them.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::{env, io};

/// Creates a directory and its missing parents with mode 700, or makes an existing directory
/// private.
///
/// The user may have named a directory that also serves other purposes, such as a home directory.
/// Its mode is never changed. It is accepted only if other users cannot reach it.
///
/// # Errors
/// Fails if the directory cannot be created, belongs to another user, or is open to other users
/// and not Muster's own.
pub fn create_private(dir: &Path) -> io::Result<()> {
    create_missing(dir)?;
    let metadata = dir.metadata()?;
    if metadata.uid() != user() {
        return Err(io::Error::other(
            "the directory belongs to another user; choose a directory of your own",
        ));
    }
    if metadata.mode() & 0o077 == 0 {
        Ok(())
    } else if is_dedicated(dir)? {
        fs::set_permissions(dir, Permissions::from_mode(metadata.mode() & 0o7700))
    } else if is_below_private(dir)? {
        Ok(())
    } else {
        Err(io::Error::other(
            "other users can access the directory, and it is not only Muster's; choose a new \
             subdirectory, or close the directory with `chmod go-rwx`",
        ))
    }
}

/// Like [`create_private`], in a location that other users can write to. Missing parents are created
/// with the usual mode, because other users share them.
///
/// # Errors
/// Fails like [`create_private`], and if `dir` is a symbolic link.
pub fn claim_private(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir.parent().unwrap_or(dir))?;
    create_missing(dir)?;
    let metadata = dir.symlink_metadata()?;
    if !metadata.is_dir() || metadata.uid() != user() {
        return Err(io::Error::other(
            "the directory is a symbolic link, or belongs to another user",
        ));
    }
    create_private(dir)
}

/// Creates a directory and its parents with mode 700, and leaves an existing directory alone. This
/// is for the subdirectories of a directory that [`create_private`] has opened.
pub fn create_missing(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Returns whether a directory serves only Muster, judging by its name or else its entries.
fn is_dedicated(dir: &Path) -> io::Result<bool> {
    let home = env::var_os("HOME").and_then(|home| fs::canonicalize(home).ok());
    if home == Some(dir.canonicalize()?) || dir.metadata()?.mode() & STICKY != 0 {
        return Ok(false);
    }
    let name = dir.file_name().and_then(OsStr::to_str).unwrap_or_default();
    if name == "muster" || name.starts_with(&format!("muster-{}", user())) {
        return Ok(true);
    }
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let name = name.to_string_lossy();
        if !OWN_NAMES.split_whitespace().any(|own| own == name)
            && !OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether an ancestor of `dir` belongs to this user, and other users cannot enter it.
fn is_below_private(dir: &Path) -> io::Result<bool> {
    let is_private = |ancestor: &Path| {
        ancestor.metadata().is_ok_and(|found| found.uid() == user() && found.mode() & 0o011 == 0)
    };
    Ok(dir.canonicalize()?.ancestors().any(is_private))
}

fn user() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// The entries of the state directory, a daemon's directory, a pool's job directory or the key
/// directory. The list need not be complete, because Muster makes a directory private before it
/// writes to it.
const OWN_NAMES: &str = "added-sites append.lock catalogs digests factories failed foremen in-place \
    job-logs kept last last-key last-origin last-run.jsonl masters nodes own passwords projects queues \
    records repeated restored-deployment.json results runs services sites sources ssh startup-variables \
    state-dirs stores streams submitted tunnel-port workers \
    events.jsonl files format identity.pem jobs journal lock owner pools port python site.toml slots \
    addresses authority.key authority.pem catalog contacts invitations members roles trust";
const OWN_PREFIXES: [&str; 4] = ["made-", "map-", "muster-", ".nfs"];
/// The mode bit of a directory that is meant to be shared, such as `/tmp`.
const STICKY: u32 = 0o1000;
