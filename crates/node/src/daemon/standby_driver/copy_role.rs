//! The file that records the role of a master's state directory: primary, mirror, or replaced.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use muster_proto::{CopyId, MirrorId};
use serde::{Deserialize, Serialize};

use crate::daemon::{DaemonError, state};

/// The role of a state directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::daemon) enum CopyRole {
    /// A primary that no standby can have replaced, so it may start without the catalog.
    #[default]
    Alone,
    /// A primary whose standby may be in sync, or may have taken over.
    Paired,
    /// A standby's copy. The mirror id is `None` if a snapshot was interrupted.
    Mirror(Option<MirrorId>),
    /// A primary that has been replaced, with the reason. It must not restart, because it would
    /// outrank its successor.
    Replaced(String),
}

/// The role file and its contents. A directory without the file is [`CopyRole::Alone`].
#[derive(Debug)]
pub(in crate::daemon) struct RoleFile {
    dir: PathBuf,
    stored: Stored,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    role: CopyRole,
    /// Identifies the journal's directory, to tell a mirror from a copy of that mirror.
    location: u64,
    /// A new random value for each snapshot, because `location` may be equal on two hosts.
    nonce: u64,
    /// Whether the last start had `--take-over`. A service repeats that at each restart.
    #[serde(default)]
    took_over: bool,
}

impl RoleFile {
    /// Reads the file of a state directory.
    pub fn load(dir: &Path) -> Result<RoleFile, DaemonError> {
        let path = dir.join(FILE_NAME);
        let read = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let mut stored: Stored = match read {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Stored::default(),
            read => read.map_err(|source| DaemonError::State { path, source })?,
        };
        let location = state::journal_location(dir).unwrap_or_default();
        if stored.location != location && matches!(stored.role, CopyRole::Mirror(_)) {
            stored.role = CopyRole::Mirror(None);
        }
        stored.took_over &= stored.location == location;
        stored.location = location;
        Ok(RoleFile {
            dir: dir.to_owned(),
            stored,
        })
    }

    pub fn role(&self) -> &CopyRole {
        &self.stored.role
    }

    /// Returns the number by which the catalog knows this directory.
    pub fn copy_id(&self) -> CopyId {
        CopyId(self.stored.location ^ self.stored.nonce)
    }

    /// Whether the journal's directory is still the one that it was at the start.
    pub fn is_in_place(&self) -> bool {
        state::journal_location(&self.dir).is_ok_and(|location| location == self.stored.location)
    }

    /// Changes the role durably.
    pub fn set(&mut self, role: CopyRole) -> io::Result<()> {
        self.store(Stored {
            role,
            ..self.stored
        })
    }

    /// Whether the last start had `--take-over`.
    pub fn took_over(&self) -> bool {
        self.stored.took_over
    }

    /// Notes whether this start has `--take-over`.
    pub fn set_took_over(&mut self, took_over: bool) -> io::Result<()> {
        self.store(Stored {
            took_over,
            ..self.stored.clone()
        })
    }

    /// Notes that the journal is about to be replaced. The directory gets a new number.
    pub fn begin_snapshot(&mut self) -> io::Result<()> {
        self.store(Stored {
            role: CopyRole::Mirror(None),
            nonce: state::random_number(),
            ..self.stored
        })
    }

    fn store(&mut self, new: Stored) -> io::Result<()> {
        if new != self.stored {
            state::write_durably(&self.dir, FILE_NAME, &(serde_json::to_string(&new)? + "\n"))?;
            self.stored = new;
        }
        Ok(())
    }
}

const FILE_NAME: &str = "role.json";
