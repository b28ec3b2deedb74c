//! Hashes and copies large files with several threads, because one thread cannot saturate memory
//! bandwidth.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::thread::available_parallelism;

use blake3::hazmat::ChainingValue;
use muster_proto::wire::bulk::GROUP_BYTES;
use rustix::fs::{SeekFrom, copy_file_range, ioctl_ficlone, seek};
use rustix::io::Errno;

use super::tree_hasher::{GROUPED_FILE_SIZES, TreeHash, TreeHasher};
use super::{ContentError, READ_BYTES};
use crate::helper_threads::in_parallel;
use crate::sparse::{HOLE_BYTES_MIN, write_sparse_at};

/// A thread-safe callback that receives a piece of a file and its offset.
pub(super) type OnPiece<'a> = &'a (dyn Fn(&[u8], u64) -> Result<(), ContentError> + Sync);

/// A callback that receives the pieces of a file range in order, with their offsets.
type OnPieceInOrder<'a> = dyn FnMut(&[u8], u64) -> Result<(), ContentError> + 'a;

/// Returns whether a file of this length should be hashed in parallel.
pub(super) fn is_worthwhile(bytes: u64) -> bool {
    bytes >= PARALLEL_BYTES_MIN && GROUPED_FILE_SIZES.contains(&bytes)
}

/// Hashes the first `bytes` of a file, and passes each piece to `on_piece`, in any order and from
/// several threads.
///
/// # Errors
/// Returns any error from `on_piece`, or an IO error such as `UnexpectedEof`.
pub(super) fn hash(
    file: &File,
    bytes: u64,
    on_piece: OnPiece<'_>,
) -> Result<TreeHash, ContentError> {
    let groups = for_each_range(bytes, &|range| hash_range(file, range, on_piece))?;
    Ok(TreeHash::from_groups(&groups.concat()))
}

/// Copies the first `bytes` of a file to an empty file. Uses a reflink where the file system
/// supports it, and keeps a sparse file sparse.
///
/// # Errors
/// Returns any IO error, including `UnexpectedEof`.
pub(crate) fn copy(from: &File, to: &File, bytes: u64) -> Result<(), ContentError> {
    if ioctl_ficlone(to, from).is_ok() {
        return Ok(());
    }
    if bytes > HOLE_BYTES_MIN as u64
        && seek(from, SeekFrom::Hole(0)).is_ok_and(|offset| offset < bytes)
    {
        read_pieces(from, 0..bytes, &mut |piece, offset| {
            Ok(write_sparse_at(to, piece, offset).map(drop)?)
        })?;
        return Ok(to.set_len(bytes)?);
    }
    let copy_range = |range| copy_range(from, to, range);
    if bytes < PARALLEL_BYTES_MIN {
        return copy_range(0..bytes);
    }
    for_each_range(bytes, &copy_range).map(drop)
}

fn copy_range(from: &File, to: &File, range: Range<u64>) -> Result<(), ContentError> {
    let mut read_at = range.start;
    let mut write_at = range.start;
    while read_at < range.end {
        let bytes_left = usize::try_from(range.end - read_at).unwrap_or(usize::MAX);
        match copy_file_range(from, Some(&mut read_at), to, Some(&mut write_at), bytes_left) {
            Ok(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno @ (Errno::NOSPC | Errno::DQUOT | Errno::FBIG | Errno::IO)) => {
                return Err(io::Error::from(errno).into());
            }
            // Fall back to reading and writing, because `copy_file_range` does not work between
            // some file systems.
            Err(_) => {
                let write = |piece: &[u8], offset| Ok(to.write_all_at(piece, offset)?);
                return read_pieces(from, read_at..range.end, &mut |piece, offset| {
                    write(piece, offset)
                });
            }
        }
    }
    Ok(())
}

/// Splits `0..bytes` into one range per thread, runs `work` on each range, and returns the results
/// in order.
fn for_each_range<T: Send>(
    bytes: u64,
    work: &(dyn Fn(Range<u64>) -> Result<T, ContentError> + Sync),
) -> Result<Vec<T>, ContentError> {
    let threads = available_parallelism().map_or(1, |cores| cores.get().min(THREADS_MAX));
    let range_bytes = bytes.div_ceil(threads as u64).next_multiple_of(GROUP_BYTES);
    let ranges = (0..bytes).step_by(range_bytes as usize);
    let ranges = ranges.map(|from| from..(from + range_bytes).min(bytes));
    in_parallel(&Vec::from_iter(ranges), threads, |range| work(range.clone())).into_iter().collect()
}

/// Reads a file range and returns the hash of each group.
fn hash_range(
    file: &File,
    range: Range<u64>,
    on_piece: OnPiece<'_>,
) -> Result<Vec<ChainingValue>, ContentError> {
    let mut tree_hasher = TreeHasher::from_offset(range.start);
    read_pieces(file, range, &mut |piece, offset| {
        tree_hasher.update(piece);
        on_piece(piece, offset)
    })?;
    Ok(tree_hasher.into_groups())
}

fn read_pieces(
    file: &File,
    range: Range<u64>,
    on_piece: &mut OnPieceInOrder<'_>,
) -> Result<(), ContentError> {
    let mut piece = vec![0; READ_BYTES];
    let mut offset = range.start;
    while offset < range.end {
        let read_length = (range.end - offset).min(READ_BYTES as u64) as usize;
        match file.read_at(&mut piece[..read_length], offset) {
            Ok(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            Ok(count) => {
                on_piece(&piece[..count], offset)?;
                offset += count as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// The minimum file size for using several threads. Hashing this much takes a hundred times longer
/// than starting the threads.
const PARALLEL_BYTES_MIN: u64 = 16 << 20;
/// The maximum number of threads per file. More threads would be limited by memory bandwidth, and
/// would slow down the work on other files.
const THREADS_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::{ContentStore, SourceFile};
    use super::*;

    #[test]
    fn parallel_import_matches_sequential_write() {
        let dir = tempfile::tempdir().unwrap();
        let [parallel_store, sequential_store] =
            ["a", "b"].map(|name| ContentStore::open(&dir.path().join(name)).unwrap());
        let path = dir.path().join("file");
        let threshold = PARALLEL_BYTES_MIN as usize;
        for bytes in [threshold, threshold + 1, threshold + 3 * GROUP_BYTES as usize + 7] {
            let contents: Vec<u8> = (0..bytes).map(|offset| (offset / 999) as u8).collect();
            fs::write(&path, &contents).unwrap();
            let (digest, size) = parallel_store.import(&path).unwrap();
            assert_eq!(size, bytes as u64);
            assert_eq!(digest.0, *blake3::hash(&contents).as_bytes());
            assert!(fs::read(parallel_store.path(digest)).unwrap() == contents);
            let mut writer = sequential_store.writer(size).unwrap();
            writer.write_all(&contents).unwrap();
            writer.finish(Some(digest)).unwrap();
            let hash_trees = [&parallel_store, &sequential_store]
                .map(|store| fs::read(store.proof_path(digest)).unwrap());
            assert!(hash_trees[0] == hash_trees[1], "{bytes} bytes");
            assert!(parallel_store.verify(digest).unwrap());
        }
    }

    #[test]
    fn truncation_during_read_is_reported_as_a_change() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContentStore::open(dir.path()).unwrap();
        let path = dir.path().join("file");
        fs::write(&path, vec![7; PARALLEL_BYTES_MIN as usize]).unwrap();
        let mut source = SourceFile::open(&path, rustix::fs::OFlags::empty()).unwrap();
        File::options().write(true).open(&path).unwrap().set_len(PARALLEL_BYTES_MIN - 1).unwrap();
        let mut writer = store.writer(PARALLEL_BYTES_MIN).unwrap();
        for result in [source.copy_to(&mut writer, &|| ()), source.hash_without_check().map(drop)] {
            assert!(matches!(result, Err(ContentError::Changed { .. })), "{result:?}");
        }
    }
}
