//! Recognises container images.

use std::fs::File;
use std::io::{self, Read};

/// Returns whether a file is an Apptainer or Singularity image rather than an archive.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn is_image(file: File) -> io::Result<bool> {
    let mut header = Vec::new();
    file.take(64).read_to_end(&mut header)?;
    let has_magic = header.windows(SIF_MAGIC.len()).any(|part| part == SIF_MAGIC);
    Ok(has_magic || header.starts_with(SQUASHFS_MAGIC))
}

const SIF_MAGIC: &[u8] = b"SIF_MAGIC";
const SQUASHFS_MAGIC: &[u8] = b"hsqs";
