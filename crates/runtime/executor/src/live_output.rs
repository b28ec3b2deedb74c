//! Reads the output of a task while the task is running.
//!
//! Because the task may change its files at any time, only regular files inside the slot are
//! opened, without following symbolic links or crossing mount points.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;

use muster_proto::limits::OUTPUT_CHUNK_BYTES_MAX;
use muster_proto::wire::OutputSource;
use muster_store::open_within::open_within;
use rustix::fs::{CWD, FileType, OFlags, ResolveFlags};

use super::sandbox::{SANDBOX_DIR, open_directory};
use super::streams::{STDERR_FILE, STDOUT_FILE};

/// Reads up to [`OUTPUT_CHUNK_BYTES_MAX`] bytes from `source` in the slot directory `slot`,
/// starting at offset `from`. Returns the offset, clamped to the file's length, and the bytes.
///
/// # Errors
/// Fails if the file is missing, is not a regular file, or cannot be read.
pub(super) fn read_output(
    slot: &Path,
    source: &OutputSource,
    from: u64,
) -> io::Result<(u64, Vec<u8>)> {
    let path = match source {
        OutputSource::Stdout => STDOUT_FILE.to_string_lossy().into_owned(),
        OutputSource::Stderr => STDERR_FILE.to_string_lossy().into_owned(),
        OutputSource::File(name) => format!("{}/{name}", SANDBOX_DIR.to_string_lossy()),
    };
    let slot = open_directory(CWD, slot)?;
    let resolve_flags = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    // Check the file type through `O_PATH` first, because really opening a pipe or a device could
    // have side effects.
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let path_fd = open_within(slot.as_fd(), path, flags, resolve_flags)?;
    let kind = rustix::fs::fstat(&path_fd)?.st_mode;
    if FileType::from_raw_mode(kind) != FileType::RegularFile {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let mut file = File::open(format!("/proc/self/fd/{}", path_fd.as_raw_fd()))?;
    let offset = from.min(file.metadata()?.len());
    file.seek(SeekFrom::Start(offset))?;
    let mut bytes = Vec::new();
    file.take(OUTPUT_CHUNK_BYTES_MAX as u64).read_to_end(&mut bytes)?;
    Ok((offset, bytes))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use muster_proto::RelPath;

    use super::*;

    fn file(name: &str) -> OutputSource {
        OutputSource::File(RelPath::new(name).expect("the name is a valid relative path"))
    }

    #[test]
    fn reads_a_bounded_chunk_from_the_requested_offset() {
        let slot = tempfile::tempdir().expect("a temporary directory is created");
        let contents: Vec<u8> = (0..OUTPUT_CHUNK_BYTES_MAX + 10).map(|n| n as u8).collect();
        // A slot stores its task's standard output in the file `out`.
        fs::write(slot.path().join(".stdout"), &contents).expect("the file is written");
        let read_from = |from| {
            read_output(slot.path(), &OutputSource::Stdout, from).expect("the output can be read")
        };
        assert_eq!(read_from(0), (0, contents[..OUTPUT_CHUNK_BYTES_MAX].to_vec()));
        assert_eq!(read_from(20), (20, contents[20..].to_vec()));
        let length = contents.len() as u64;
        assert_eq!(read_from(length), (length, Vec::new()));
        assert_eq!(read_from(u64::MAX), (length, Vec::new()));
    }

    #[test]
    fn rejects_symlinks_and_special_files() {
        let temp_dir = tempfile::tempdir().expect("a temporary directory is created");
        let secret = temp_dir.path().join("secret");
        fs::write(&secret, "secret").expect("the file is written");
        let slot = temp_dir.path().join("0");
        // In a slot, `box` is the sandbox and `err` holds the task's standard error.
        let sandbox = slot.join("box");
        fs::create_dir_all(sandbox.join("dir")).expect("the sandbox entry is created");
        fs::write(sandbox.join("dir/log"), "step 1").expect("the file is written");
        symlink(&secret, sandbox.join("link")).expect("the symbolic link is created");
        symlink(temp_dir.path(), sandbox.join("away")).expect("the symbolic link is created");
        symlink("dir", sandbox.join("near")).expect("the symbolic link is created");
        symlink(&secret, slot.join(".stderr")).expect("the symbolic link is created");
        rustix::fs::mkfifoat(CWD, sandbox.join("pipe"), rustix::fs::Mode::RWXU)
            .expect("the sandbox entry is created");
        let chunk = read_output(&slot, &file("dir/log"), 5).expect("the output can be read");
        assert_eq!(chunk, (5, b"1".to_vec()));
        for name in ["link", "away/secret", "near/log", "pipe", "dir", "none"] {
            assert!(read_output(&slot, &file(name), 0).is_err(), "reading {name} must fail");
        }
        assert!(
            read_output(&slot, &OutputSource::Stderr, 0).is_err(),
            "a stream that is a symbolic link must be rejected"
        );
    }
}
