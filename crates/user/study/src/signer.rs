//! Signs the data that this computer stores at a master, and verifies the data when it is read
//! back.
//!
//! A master is not trusted with the user's files, so a path or command line that it returns is used
//! only if this computer signed it.

use std::fs;
use std::io::{self, Write};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use muster_proto::diagnostic::CommandError;
use muster_proto::os_text;
use muster_proto::os_text::local_path;
use muster_proto::submit::{OutputDir, Signature, SubmitKey};
use muster_store::FileError;
use tempfile::NamedTempFile;

use crate::dirs;

/// The signing key, which is stored in this computer's state directory.
#[derive(Clone)]
pub struct Signer([u8; blake3::KEY_LEN]);

impl Signer {
    /// Reads the signing key, or creates it.
    pub fn open() -> Result<Signer, CommandError> {
        if let Some(signer) = Signer::read() {
            return Ok(signer);
        }
        let dir = dirs::state()?.join("submitted");
        let create = || {
            dirs::create_private(&dir)?;
            let mut temp_file = NamedTempFile::new_in(&dir)?;
            temp_file.write_all(&random::<{ blake3::KEY_LEN }>()?)?;
            temp_file.as_file().sync_all()?;
            // Never overwrite: if two commands race, both use the key that was written first.
            temp_file.persist_noclobber(dir.join(FILE_NAME)).ok();
            Signer::read().ok_or(io::Error::from(io::ErrorKind::InvalidData))
        };
        Ok(create().map_err(|source| FileError::new(dir.join(FILE_NAME), source))?)
    }

    /// Reads the signing key, if this computer has one.
    pub fn read() -> Option<Signer> {
        let path = dirs::state().ok()?.join("submitted").join(FILE_NAME);
        fs::read(path).ok()?.try_into().ok().map(Signer)
    }

    /// Returns `bytes` prefixed with their signature.
    pub fn seal(&self, bytes: &[u8]) -> Vec<u8> {
        [&self.sign(&[b"note", bytes]).0, bytes].concat()
    }

    /// Verifies the result of `seal`, and returns the original bytes if this computer signed them.
    pub fn unseal<'a>(&self, sealed: &'a [u8]) -> Option<&'a [u8]> {
        let (signature, bytes) = sealed.split_first_chunk()?;
        (self.sign(&[b"note", bytes]) == Signature(*signature)).then_some(bytes)
    }

    /// Signs the output directory `path`, which is relative to the working directory `base`.
    pub fn output_dir(&self, base: &Path, path: String) -> Arc<OutputDir> {
        let base = os_text::encode(base.as_os_str().as_encoded_bytes()).into_owned();
        let signature = self.sign(&[b"dir", base.as_bytes(), path.as_bytes()]);
        Arc::new(OutputDir { base, path, signature })
    }

    /// Returns whether this computer signed `dir`.
    pub fn has_signed(&self, dir: &OutputDir) -> bool {
        self.sign(&[b"dir", dir.base.as_bytes(), dir.path.as_bytes()]) == dir.signature
    }

    fn sign(&self, parts: &[&[u8]]) -> Signature {
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        for part in parts {
            hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
        }
        let mut signature = [0; 16];
        hasher.finalize_xof().fill(&mut signature);
        Signature(signature)
    }
}

impl std::fmt::Debug for Signer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Signer")
    }
}

/// Returns the local path of an output directory.
///
/// If this computer did not sign `dir`, the path must stay below the current directory. An absolute
/// path or a path with `..` then gives `None`.
pub fn locate(dir: &OutputDir, signer: Option<&Signer>) -> Option<PathBuf> {
    let path = local_path(&dir.path);
    if signer.is_some_and(|signer| signer.has_signed(dir)) {
        return Some(local_path(&dir.base).join(path));
    }
    let stays_inside = |part| matches!(part, Component::Normal(_) | Component::CurDir);
    path.components().all(stays_inside).then(|| Path::new(".").join(&path))
}

/// Generates the random `SubmitKey` that identifies a new submit. It is not used for signing.
///
/// # Errors
/// Fails if the system's random number generator fails.
pub fn random_key() -> io::Result<SubmitKey> {
    random().map(SubmitKey)
}

fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}

const FILE_NAME: &str = "secret";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_signing_computer_uses_a_path_outside_the_current_directory() {
        let signer = Signer([1; 32]);
        let other_signer = Signer([2; 32]);
        for (path, trusted_path, untrusted_path) in [
            ("out/1", "/data/out/1", Some("./out/1")),
            ("../out", "/data/../out", None),
            ("/data", "/data", None),
        ] {
            let dir = signer.output_dir(Path::new("/data"), path.to_owned());
            assert_eq!(locate(&dir, Some(&signer)), Some(trusted_path.into()));
            assert_eq!(locate(&dir, Some(&other_signer)), untrusted_path.map(PathBuf::from));
            // Changing the path invalidates the signature.
            let path = "/etc".to_owned();
            assert_eq!(locate(&OutputDir { path, ..OutputDir::clone(&dir) }, Some(&signer)), None);
        }
        let sealed = signer.seal(b"line");
        assert_eq!(
            [signer.unseal(&sealed), other_signer.unseal(&sealed)],
            [Some(&b"line"[..]), None]
        );
    }
}
