//! Replays the redo log that a daemon of release 0.5 or earlier leaves after a crash.
//!
//! Those releases made small files durable by appending a second copy to log files named
//! `redo-NAME`.
//!
//! An entry consists of a digest, a four-byte little-endian length and the file's bytes. The digest
//! also serves as the entry's checksum.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::Path;

use muster_proto::Digest;
use muster_store::{ContentError, ContentStore, Durability};

/// Restores and syncs the files in the redo log of the daemon with the state directory `dir`, and
/// removes the log. The release that wrote the log does the same at its start.
///
/// This also restores files that the daemon had already deleted. These files are deleted again
/// later, because no journal record refers to them.
pub(crate) fn replay(dir: &Path) -> Result<(), ContentError> {
    let root = dir.join("files");
    if !root.is_dir() {
        return Ok(());
    }
    for entry in fs::read_dir(&root)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(PREFIX) && entry.file_type()?.is_file() {
            let store = ContentStore::open(&root.canonicalize()?)?;
            replay_file(&store.with_durability(Durability::Synced), &entry.path())?;
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn replay_file(store: &ContentStore, path: &Path) -> Result<(), ContentError> {
    let mut log = BufReader::new(File::open(path)?);
    let mut digests = BTreeSet::new();
    while let Some((digest, contents)) = read_entry(&mut log)? {
        // Skip an entry that was torn by the crash. This is safe, because no journal record
        // refers to it yet.
        if blake3::hash(&contents).as_bytes() != &digest.0 {
            continue;
        }
        if !store.verify(digest).unwrap_or(false) {
            let mut writer = store.writer(contents.len() as u64)?;
            writer.write_all(&contents)?;
            writer.finish(Some(digest))?;
        }
        digests.insert(digest);
    }
    store.make_durable(&digests)
}

/// Reads the next entry. Returns `None` at the end of the log or at a truncated entry.
fn read_entry(log: &mut impl Read) -> io::Result<Option<(Digest, Vec<u8>)>> {
    let mut read = || {
        let mut digest = [0; 32];
        let mut length = [0; 4];
        log.read_exact(&mut digest)?;
        log.read_exact(&mut length)?;
        let length = u64::from(u32::from_le_bytes(length));
        if length > FILE_BYTES_MAX {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut contents = vec![0; length as usize];
        log.read_exact(&mut contents)?;
        Ok::<_, io::Error>((Digest(digest), contents))
    };
    match read() {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        entry => entry.map(Some),
    }
}

/// The file name prefix of the log's files.
const PREFIX: &str = "redo-";
/// The maximum size of a file in the log.
const FILE_BYTES_MAX: u64 = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests guarantee X10 in `docs/reference/guarantees.md`.
    #[test]
    fn x10_truncated_redo_log_restores_complete_entries() {
        let entry = |contents: &[u8; 3]| {
            [&blake3::hash(contents).as_bytes()[..], &[3, 0, 0, 0], contents].concat()
        };
        let full_log = [b"one", b"two"].map(entry).concat();
        for length in 0..=full_log.len() {
            let dir = tempfile::tempdir().unwrap();
            let store = ContentStore::open(&dir.path().join("files")).unwrap();
            let path = dir.path().join("files/redo-1");
            // Cut the log at `length` and add a few zeros. Only its 0, 1 or 2 complete entries
            // count.
            fs::write(&path, [&full_log[..length], &[0; 7]].concat()).unwrap();

            replay(dir.path()).unwrap();

            assert_eq!(store.list().count(), 2 * length / full_log.len());
            assert!(!path.exists());
        }
    }
}
