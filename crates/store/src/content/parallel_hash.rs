//! Hashes and copies large files with several threads, because one thread is slower than memory.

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

/// Processes a piece of a file at an offset.
pub(super) type Each<'a> = &'a (dyn Fn(&[u8], u64) -> Result<(), ContentError> + Sync);

/// Processes the pieces of a range, one after the other.
type EachInOrder<'a> = dyn FnMut(&[u8], u64) -> Result<(), ContentError> + 'a;

/// Returns whether a file of this length is hashed in parallel.
pub(super) fn is_worthwhile(bytes: u64) -> bool {
    bytes >= PARALLEL_BYTES_MIN && GROUPED_FILE_SIZES.contains(&bytes)
}

/// Hashes the first `bytes` of a file, and passes each piece to `each`, in any order and from several threads.
///
/// # Errors
/// Returns any error from `each`, or an IO error such as `UnexpectedEof`.
pub(super) fn hash(file: &File, bytes: u64, each: Each<'_>) -> Result<TreeHash, ContentError> {
    let groups = for_each_range(bytes, &|range| read(file, range, each))?;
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
    if bytes > HOLE_BYTES_MIN as u64 && seek(from, SeekFrom::Hole(0)).is_ok_and(|at| at < bytes) {
        read_pieces(from, 0..bytes, &mut |piece, at| {
            Ok(write_sparse_at(to, piece, at).map(drop)?)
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
    let (mut read_at, mut write_at) = (range.start, range.start);
    while read_at < range.end {
        let left = usize::try_from(range.end - read_at).unwrap_or(usize::MAX);
        match copy_file_range(from, Some(&mut read_at), to, Some(&mut write_at), left) {
            Ok(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno @ (Errno::NOSPC | Errno::DQUOT | Errno::FBIG | Errno::IO)) => {
                return Err(io::Error::from(errno).into());
            }
            // `copy_file_range` is not supported between some file systems.
            Err(_) => {
                let write = |piece: &[u8], at| Ok(to.write_all_at(piece, at)?);
                return read_pieces(from, read_at..range.end, &mut |piece, at| write(piece, at));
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
    in_parallel(&Vec::from_iter(ranges), threads, |range| {
        work(range.clone())
    })
    .into_iter()
    .collect()
}

/// Reads a range and returns the hashes of its groups.
fn read(
    file: &File,
    range: Range<u64>,
    each: Each<'_>,
) -> Result<Vec<ChainingValue>, ContentError> {
    let mut tree_hasher = TreeHasher::from_offset(range.start);
    read_pieces(file, range, &mut |piece, at| {
        tree_hasher.update(piece);
        each(piece, at)
    })?;
    Ok(tree_hasher.into_groups())
}

fn read_pieces(
    file: &File,
    range: Range<u64>,
    each: &mut EachInOrder<'_>,
) -> Result<(), ContentError> {
    let mut piece = vec![0; READ_BYTES];
    let mut at = range.start;
    while at < range.end {
        let most = (range.end - at).min(READ_BYTES as u64) as usize;
        match file.read_at(&mut piece[..most], at) {
            Ok(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            Ok(count) => {
                each(&piece[..count], at)?;
                at += count as u64;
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
/// Threads per file. More would exceed the bandwidth of memory, and other files need threads as well.
const THREADS_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::{ContentStore, SourceFile};
    use super::*;

    #[test]
    fn a_large_file_is_copied_whole_and_has_the_digest_and_pairs_that_it_has_in_one_go() {
        let dir = tempfile::tempdir().unwrap();
        let [shared, other] =
            ["a", "b"].map(|name| ContentStore::open(&dir.path().join(name)).unwrap());
        let path = dir.path().join("file");
        let least = PARALLEL_BYTES_MIN as usize;
        for bytes in [least, least + 1, least + 3 * GROUP_BYTES as usize + 7] {
            let contents: Vec<u8> = (0..bytes).map(|at| (at / 999) as u8).collect();
            fs::write(&path, &contents).unwrap();
            let (digest, size) = shared.import(&path).unwrap();
            assert_eq!(size, bytes as u64);
            assert_eq!(digest.0, *blake3::hash(&contents).as_bytes());
            assert!(fs::read(shared.path(digest)).unwrap() == contents);
            let mut writer = other.writer(size).unwrap();
            writer.write_all(&contents).unwrap();
            writer.finish(Some(digest)).unwrap();
            let pairs = [&shared, &other].map(|store| fs::read(store.proof_path(digest)).unwrap());
            assert!(pairs[0] == pairs[1], "{bytes} bytes");
            assert!(shared.verify(digest).unwrap());
        }
    }

    #[test]
    fn truncation_during_read_is_reported_as_a_change() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContentStore::open(dir.path()).unwrap();
        let path = dir.path().join("file");
        fs::write(&path, vec![7; PARALLEL_BYTES_MIN as usize]).unwrap();
        let mut source = SourceFile::open(&path, rustix::fs::OFlags::empty()).unwrap();
        File::options()
            .write(true)
            .open(&path)
            .unwrap()
            .set_len(PARALLEL_BYTES_MIN - 1)
            .unwrap();
        let mut writer = store.writer(PARALLEL_BYTES_MIN).unwrap();
        for read in [
            source.copy_to(&mut writer, &|| ()),
            source.hash_without_check().map(drop),
        ] {
            assert!(
                matches!(read, Err(ContentError::Changed { .. })),
                "{read:?}"
            );
        }
    }
}
