//! Small JSON files in the state directory that only their owner may read.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use muster_session::FileError;
use muster_store::Durability;
use muster_store::publish::write_file;
use muster_study::dirs;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Atomically replaces a file with `value` serialised as JSON. The file gets mode 600.
pub fn write(path: &Path, value: &impl Serialize) -> Result<(), FileError> {
    let text = serde_json::to_string_pretty(value).map_err(io::Error::from);
    text.and_then(|text| write_text(path, &(text + "\n")))
        .map_err(|source| FileError::new(path, source))
}

/// Like `replace`, and makes the file's directory private.
pub fn write_text(path: &Path, text: &str) -> io::Result<()> {
    path.parent().map(dirs::create_private).transpose()?;
    replace(path, text)
}

/// Atomically replaces a file with `text`. The file gets mode 600.
pub(crate) fn replace(path: &Path, text: &str) -> io::Result<()> {
    write_file(path, Durability::Synced, |file| {
        file.set_permissions(Permissions::from_mode(0o600))?;
        file.write_all(text.as_bytes())
    })
}

/// Reads a JSON file. Returns `None` if it does not exist.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, FileError> {
    match fs::read(path).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(|source| FileError::new(path, source)),
    }
}

/// Removes a file, if it exists.
pub fn remove(path: &Path) -> Result<(), FileError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(FileError::new(path, error)),
        Ok(()) | Err(_) => Ok(()),
    }
}
