//! Identifies the running `muster` executable, which pools pass on to their jobs.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::OnceLock;

use muster_pool::BatchSystem;
use muster_pool::systems::Program;
use muster_store::FileError;
use sha2::{Digest as _, Sha256};

/// The running executable, even after an upgrade has replaced its file.
pub(super) const EXECUTABLE: &str = "/proc/self/exe";

/// Describes the executable for the jobs of `system`.
pub(super) fn describe(system: &BatchSystem) -> Result<Program, FileError> {
    static VERSION: OnceLock<String> = OnceLock::new();
    let version = hash_once(&VERSION, |file| {
        Ok(blake3::Hasher::new().update_reader(file)?.finalize().to_hex()[..12].to_owned())
    })?;
    Ok(Program {
        version,
        machine: rustix::system::uname().machine().to_string_lossy().into_owned(),
        sha256: system.fetches_from_foreman().then(program_sha256).transpose()?,
    })
}

/// Returns the executable's SHA-256, in hexadecimal.
pub fn program_sha256() -> Result<String, FileError> {
    static SHA256: OnceLock<String> = OnceLock::new();
    hash_once(&SHA256, |mut file| {
        let mut bytes = Vec::new();
        io::Read::read_to_end(&mut file, &mut bytes)?;
        Ok(data_encoding::HEXLOWER.encode(&Sha256::digest(bytes)))
    })
}

fn hash_once(
    known: &OnceLock<String>,
    hash: fn(File) -> io::Result<String>,
) -> Result<String, FileError> {
    if let Some(known) = known.get() {
        return Ok(known.clone());
    }
    let text = File::open(EXECUTABLE).and_then(hash);
    let text = text.map_err(|source| FileError::new(Path::new(EXECUTABLE), source))?;
    Ok(known.get_or_init(|| text).clone())
}
