//! Moves existing keys aside when a host joins a federation or restores a backup.

use std::fs;
use std::path::{Path, PathBuf};

use muster_frontend::FileError;
use muster_frontend::records::dirs;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_transport::clock::wall_ms;
use muster_transport::keys::JoinedHost;

use crate::notice::{Notice, notify};

/// The directory has an authority that is in use.
#[derive(Debug, thiserror::Error)]
#[error(
    "this host has keys of its own in {}, and processes that use them. Add --replace to move the \
     old keys aside and install the new ones, or choose another directory with --keys",
    .0.display()
)]
struct HasKeys(PathBuf);

impl Diagnostic for HasKeys {
    fn code(&self) -> &'static str {
        "MU0104"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

/// Checks that the keys in `dir` may be replaced. An authority that no process has used is of no value.
pub fn check_replaceable(dir: &Path, is_wanted: bool) -> Result<(), CommandError> {
    if !dir.join("authority.key").exists() {
        // A host that has joined may be invited again.
        JoinedHost::open(dir)?;
        return Ok(());
    }
    let state = dirs::state()?;
    let is_used = ["masters", "foremen", "workers", "catalog", "catalogs"]
        .iter()
        .any(|name| state.join(name).exists());
    if is_used && !is_wanted {
        return Err(HasKeys(dir.to_owned()).into());
    }
    Ok(())
}

/// Renames the directory of this host's keys.
pub fn set_aside(dir: &Path) -> Result<(), CommandError> {
    let aside = dir.with_extension(format!("until-{}", wall_ms() / 1_000));
    fs::rename(dir, &aside).map_err(|source| FileError::new(dir, source))?;
    notify(&Notice::KeysSetAside {
        dir: aside.display().to_string(),
    });
    Ok(())
}

/// Moves the keys of a host that has joined into a directory below `dir`, which its running workers
/// hide from tasks.
pub fn set_aside_within(dir: &Path) -> Result<(), CommandError> {
    let all_former = dir.join("replaced");
    let aside = all_former.join(wall_ms().to_string());
    let moved = dirs::create_private(&aside).and_then(|()| {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.path() != all_former {
                fs::rename(entry.path(), aside.join(entry.file_name()))?;
            }
        }
        Ok(())
    });
    moved.map_err(|source| FileError::new(dir, source))?;
    notify(&Notice::KeysSetAside {
        dir: aside.display().to_string(),
    });
    Ok(())
}
