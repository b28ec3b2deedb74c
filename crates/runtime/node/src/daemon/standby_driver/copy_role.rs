//! `role.json`, which records whether a master's state directory belongs to a primary, to a
//! standby, or to a primary that has been replaced.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use muster_host::random_number;
use muster_proto::{CopyId, MirrorId};
use serde::{Deserialize, Serialize};

use crate::daemon::{DaemonError, state};

/// The role of a state directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::daemon) enum CopyRole {
    /// A primary that has no standby able to take over. Such a primary may start without asking the
    /// catalog.
    #[default]
    Alone,
    /// A primary whose standby may be in sync, or may have taken over.
    Paired,
    /// A standby's copy. The mirror id identifies the stream of journal records that the copy
    /// follows. It is `None` if the initial snapshot was interrupted.
    Mirror(Option<MirrorId>),
    /// A primary that has been replaced; the string gives the reason. It must not start again: each
    /// start raises a master's epoch, and the master with the highest epoch wins, so the old
    /// primary could displace the new primary.
    Replaced(String),
}

/// The role file and its contents. A directory without the file is [`CopyRole::Alone`].
#[derive(Debug)]
pub(in crate::daemon) struct RoleFile {
    dir: PathBuf,
    stored: RoleFileContents,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct RoleFileContents {
    role: CopyRole,
    /// Fingerprint of the journal directory's inode. It changes if someone copies the state
    /// directory, so that the copy is not mistaken for the original.
    location: u64,
    /// Makes `copy_id` unique even if `location` is equal on two hosts. Chosen at random whenever a
    /// snapshot of the primary's state is installed.
    nonce: u64,
    /// Whether the last start used `--take-over`. A service passes the same options on every
    /// restart, so a repeated `--take-over` is ignored if a standby may have taken over since.
    #[serde(default)]
    took_over: bool,
}

impl RoleFile {
    /// Reads the role file in the state directory `dir`.
    pub fn load(dir: &Path) -> Result<RoleFile, DaemonError> {
        let path = dir.join(FILE_NAME);
        let result = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let mut stored: RoleFileContents = match result {
            Err(error) if error.kind() == io::ErrorKind::NotFound => RoleFileContents::default(),
            result => result.map_err(|source| DaemonError::State { path, source })?,
        };
        let location = state::journal_location(dir).unwrap_or_default();
        // A directory that was copied by hand loses its mirror id, so that a standby starts over
        // with a snapshot. It also loses its `took_over` flag, so that `--take-over` works on the
        // copy.
        if stored.location != location && matches!(stored.role, CopyRole::Mirror(_)) {
            stored.role = CopyRole::Mirror(None);
        }
        stored.took_over &= stored.location == location;
        stored.location = location;
        Ok(RoleFile { dir: dir.to_owned(), stored })
    }

    pub fn role(&self) -> &CopyRole {
        &self.stored.role
    }

    /// Returns the id by which the catalog knows this directory.
    pub fn copy_id(&self) -> CopyId {
        CopyId(self.stored.location ^ self.stored.nonce)
    }

    /// Returns `false` if the journal directory has been removed or replaced since the file was
    /// loaded.
    pub fn is_in_place(&self) -> bool {
        state::journal_location(&self.dir).is_ok_and(|location| location == self.stored.location)
    }

    /// Changes the role durably.
    pub fn set(&mut self, role: CopyRole) -> io::Result<()> {
        self.store(RoleFileContents { role, ..self.stored })
    }

    /// Returns whether the last start used `--take-over`.
    pub fn took_over(&self) -> bool {
        self.stored.took_over
    }

    /// Records whether this start uses `--take-over`.
    pub fn set_took_over(&mut self, took_over: bool) -> io::Result<()> {
        self.store(RoleFileContents { took_over, ..self.stored.clone() })
    }

    /// Records that a snapshot is about to replace the journal. This gives the directory a new
    /// `CopyId`.
    pub fn begin_snapshot(&mut self) -> io::Result<()> {
        self.store(RoleFileContents {
            role: CopyRole::Mirror(None),
            nonce: random_number(),
            ..self.stored
        })
    }

    fn store(&mut self, new: RoleFileContents) -> io::Result<()> {
        if new != self.stored {
            state::write_durably(&self.dir, FILE_NAME, &(serde_json::to_string(&new)? + "\n"))?;
            self.stored = new;
        }
        Ok(())
    }
}

const FILE_NAME: &str = "role.json";
