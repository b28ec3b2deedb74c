//! Moves existing keys aside when a host joins a federation or restores a backup.
//!
//! A host that joined by invitation has only its own credentials, and not the signing key.

use std::fs;
use std::path::{Path, PathBuf};

use muster_host::clock::wall_ms;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_session::FileError;
use muster_study::dirs;
use muster_transport::keys::JoinedHost;

use crate::notice::{Notice, notify};

/// The key directory holds a federation's signing key that daemons on this host have used.
#[derive(Debug, thiserror::Error)]
#[error(
    "this host has keys of its own in {}, and processes that use them. Add --replace to move the \
     old keys aside and install the new ones, or choose another directory with --keys",
    .0.display()
)]
struct KeysInUse(PathBuf);

impl Diagnostic for KeysInUse {
    fn code(&self) -> &'static str {
        "MU0104"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

/// Checks that the keys in `dir` may be replaced. A signing key that daemons have used is replaced
/// only if `force` (the option `--replace`) is set.
pub fn check_replaceable(dir: &Path, force: bool) -> Result<(), CommandError> {
    if !dir.join("authority.key").exists() {
        // Without a signing key, any keys here come from an invitation. They may always be
        // replaced, so only check that they are readable.
        JoinedHost::open(dir)?;
        return Ok(());
    }
    let state = dirs::state()?;
    let is_used = ["masters", "foremen", "workers", "catalog", "catalogs"]
        .iter()
        .any(|name| state.join(name).exists());
    if is_used && !force {
        return Err(KeysInUse(dir.to_owned()).into());
    }
    Ok(())
}

/// Moves the key directory aside by adding a timestamp to its name.
pub fn set_aside(dir: &Path) -> Result<(), CommandError> {
    let backup_dir = dir.with_extension(format!("until-{}", wall_ms() / 1_000));
    fs::rename(dir, &backup_dir).map_err(|source| FileError::new(dir, source))?;
    notify(&Notice::KeysSetAside { dir: backup_dir.display().to_string() });
    Ok(())
}

/// Moves the keys into a subdirectory of `dir`. Running workers hide `dir` from their tasks, so the
/// old keys stay hidden too.
pub fn set_aside_within(dir: &Path) -> Result<(), CommandError> {
    let backups_dir = dir.join("replaced");
    let backup_dir = backups_dir.join(wall_ms().to_string());
    let result = dirs::create_private(&backup_dir).and_then(|()| {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.path() != backups_dir {
                fs::rename(entry.path(), backup_dir.join(entry.file_name()))?;
            }
        }
        Ok(())
    });
    result.map_err(|source| FileError::new(dir, source))?;
    notify(&Notice::KeysSetAside { dir: backup_dir.display().to_string() });
    Ok(())
}
