//! Tells executables apart.

use std::io;
use std::path::Path;
use std::sync::OnceLock;

use muster_proto::wire::WIRE_VERSION;
use muster_session::FileError;
use serde::{Deserialize, Serialize};

/// The identity of an executable. Copies of an executable are the same build.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    pub wire_version: u16,
    pub digest: String,
}

impl Build {
    /// Returns the build that this process runs.
    pub fn current() -> Result<&'static Build, FileError> {
        static CURRENT: OnceLock<Build> = OnceLock::new();
        if let Some(build) = CURRENT.get() {
            return Ok(build);
        }
        let path = Path::new("/proc/self/exe");
        let digest = digest_of(path).map_err(|source| FileError::new(path, source))?;
        Ok(CURRENT.get_or_init(|| Build { wire_version: WIRE_VERSION, digest }))
    }
}

/// Returns the [`Build::digest`] of an executable.
pub(crate) fn digest_of(path: &Path) -> io::Result<String> {
    let file = std::fs::File::open(path)?;
    Ok(blake3::Hasher::new().update_reader(file)?.finalize().to_hex().to_string())
}
