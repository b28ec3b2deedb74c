//! The format number of a state directory or a backup.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use muster_store::publish::write_file;
use muster_store::{Durability, FileError};

use crate::MigrateError;

/// The format that this release writes.
pub const FORMAT: u32 = 8;
/// The file that holds a state directory's format number, in decimal.
pub const FORMAT_FILE: &str = "format";

/// A format that this release can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The data is from an earlier release, or there is no data yet.
    Older,
    Current,
}

impl Format {
    /// Reads the format of a state directory, which need not exist.
    ///
    /// # Errors
    /// Fails if the format is newer, or its file cannot be read.
    pub fn of_dir(dir: &Path) -> Result<Format, MigrateError> {
        let path = dir.join(FORMAT_FILE);
        let text = match fs::read_to_string(&path) {
            Err(error)
                if [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory]
                    .contains(&error.kind()) =>
            {
                String::new()
            }
            read => read.map_err(|source| FileError::new(&path, source))?,
        };
        // A power cut can leave a new file empty, or filled with zeros.
        let number = text.trim_matches('\0').trim();
        if number.is_empty() {
            return Ok(Format::Older);
        }
        let invalid = |_| FileError::new(&path, io::Error::other("this is not a format number"));
        Format::of_number(dir, number.parse().map_err(invalid)?)
    }

    /// Classifies the format number of the directory or backup at `path`.
    ///
    /// # Errors
    /// Fails if the format is newer.
    pub fn of_number(path: &Path, format: u32) -> Result<Format, MigrateError> {
        match format {
            ..FORMAT => Ok(Format::Older),
            FORMAT => Ok(Format::Current),
            _ => Err(MigrateError::Newer { path: path.to_owned(), format }),
        }
    }
}

/// Marks a directory as being in the current format. The mark is not synced, because a lost mark
/// only repeats the migration.
pub(crate) fn write_number(dir: &Path) -> Result<(), FileError> {
    let path = dir.join(FORMAT_FILE);
    write_file(&path, Durability::Unsynced, |file| file.write_all(format!("{FORMAT}\n").as_bytes()))
        .map_err(|source| FileError::new(&path, source))
}
