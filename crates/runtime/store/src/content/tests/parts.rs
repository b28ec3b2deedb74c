//! Tests for files that are transferred in parts. A part is a range of groups. It is sent with its
//! proof.
#![expect(clippy::single_range_in_vec_init, reason = "a list with one range of groups")]

use std::io::Write;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::sync::Arc;

use muster_proto::wire::bulk::GROUP_BYTES;

use super::*;

/// File lengths around the boundaries of BLAKE3's 1 KiB chunks and of the 16 KiB groups.
const LENGTHS: [usize; 9] = [
    0,
    1,
    1_024,
    GROUP_BYTES as usize - 1,
    GROUP_BYTES as usize,
    GROUP_BYTES as usize + 1,
    3 * GROUP_BYTES as usize + 5_000,
    (1 << 20) + 1,
    (3 << 20) - 77,
];

#[test]
fn out_of_order_parts_complete_files_of_any_length() {
    for length in LENGTHS {
        let source = TestStore::new();
        let target = TestStore::new();
        let bytes = pattern(length);
        let tree = source.store_bytes(&bytes);
        let partial = Arc::new(target.store.open_partial(tree).unwrap());
        let reserved_bytes = || target.store.reserved_bytes.load(Ordering::Relaxed);
        assert_eq!(reserved_bytes(), tree.bytes, "space is reserved for the whole file");
        let groups = tree.groups();
        // Send the file in thirds, starting with the last third. Skip thirds that are empty.
        let boundaries = [groups, groups * 2 / 3, groups / 3, 0];
        for bounds in boundaries.windows(2).filter(|bounds| bounds[1] < bounds[0]) {
            let ranges = [bounds[1]..bounds[0]];
            let encoded = source.encode_parts(tree, &ranges);
            receive(&partial, &ranges, &encoded).unwrap();
        }
        assert_eq!(partial.missing(), []);
        assert_eq!(reserved_bytes(), 0, "the reservation is released");
        target.store.publish(&partial).unwrap();
        assert_eq!(fs::read(target.store.path(tree.digest)).unwrap(), bytes);
        assert!(target.store.verify(tree.digest).unwrap());
        // The hash pairs were received too, so the contents can be served at once.
        let all_groups = [0..groups];
        assert_eq!(target.encode_parts(tree, &all_groups), source.encode_parts(tree, &all_groups));
        assert!(target.store.remove(tree.digest).unwrap());
        assert_eq!(target.count_files(), 0, "length {length}");
    }
}

#[test]
fn separately_received_data_and_proofs_complete_the_file() {
    for length in LENGTHS {
        let source = TestStore::new();
        let target = TestStore::new();
        let bytes = pattern(length);
        let tree = source.store_bytes(&bytes);
        let partial = Arc::new(target.store.open_partial(tree).unwrap());
        let mut rest = &bytes[..];
        for groups in [0..tree.groups() / 3, tree.groups() / 3..tree.groups()] {
            let reader =
                source.store.open_parts(tree.digest, std::slice::from_ref(&groups)).unwrap();
            let pairs = reader.pairs().unwrap().unwrap();
            let mut interleaver = ProofInterleaver::new(tree, &groups, pairs);
            let (mut encoded, _) = interleaver.add(&[]);
            while !interleaver.is_done() {
                let (stream, consumed) = interleaver.add(&rest[..rest.len().min(10_001)]);
                encoded.extend(stream);
                rest = &rest[consumed..];
            }
            assert_eq!(encoded, source.encode_parts(tree, std::slice::from_ref(&groups)));
            receive(&partial, &[groups], &encoded).unwrap();
        }
        assert_eq!(rest, []);
        target.store.publish(&partial).unwrap();
        assert_eq!(fs::read(target.store.path(tree.digest)).unwrap(), bytes);
    }
}

#[test]
fn contents_whose_proofs_are_missing_are_refused() {
    let source = TestStore::new();
    let target = TestStore::new();
    let bytes = pattern(3 * GROUP_BYTES as usize);
    let tree = source.store_bytes(&bytes);
    let partial = Arc::new(target.store.open_partial(tree).unwrap());
    let (encoded, _) = ProofInterleaver::new(tree, &(0..3), Vec::new()).add(&bytes);
    let error = receive(&partial, &[0..3], &encoded).unwrap_err();
    assert!(matches!(error, ContentError::NotProved { .. }));
}

#[test]
fn corrupt_group_is_rejected_and_earlier_groups_are_kept() {
    let source = TestStore::new();
    let target = TestStore::new();
    let tree = source.store_bytes(&pattern(40 * GROUP_BYTES as usize));
    let partial = Arc::new(target.store.open_partial(tree).unwrap());
    let mut encoded = source.encode_parts(tree, &[0..40]);
    // Flip a bit halfway through the 40 groups, so about 20 groups verify before the error.
    let middle = encoded.len() / 2;
    encoded[middle] ^= 1;
    let error = receive(&partial, &[0..40], &encoded).unwrap_err();
    assert!(matches!(error, ContentError::NotProved { .. }));
    let missing = partial.missing();
    assert!(missing[0].start >= 18 && missing[0].start <= 20, "{missing:?}");
    assert!(target.store.publish(&partial).is_err());
    assert_eq!(target.store.contains(tree.digest), None);

    for invalid_stream in [vec![], vec![0; 5_000], encoded[..700].to_vec()] {
        let fixture = TestStore::new();
        let partial = Arc::new(fixture.store.open_partial(tree).unwrap());
        receive(&partial, &[0..40], &invalid_stream).unwrap_err();
        assert_eq!(partial.missing(), [0..40]);
    }
}

#[test]
fn interrupted_transfer_resumes_with_the_missing_groups() {
    let source = TestStore::new();
    let target = TestStore::new();
    let bytes = pattern(100 * GROUP_BYTES as usize + 9);
    let tree = source.store_bytes(&bytes);
    let partial = Arc::new(target.store.open_partial(tree).unwrap());
    let second_open = target.store.open_partial(tree);
    assert!(
        matches!(second_open, Err(ContentError::Busy { .. })),
        "a partial file cannot be opened twice"
    );
    for range in [10..20, 50..101] {
        let ranges = [range];
        let encoded = source.encode_parts(tree, &ranges);
        receive(&partial, &ranges, &encoded).unwrap();
    }
    // Damage a group that was already written, so that it has to be sent again.
    let offset = 60 * GROUP_BYTES + 5;
    partial.contents().write_all_at(b"spoiled", offset).unwrap();
    drop(partial);
    assert_eq!(
        target.store.remove_leftovers().unwrap(),
        0,
        "the partial file is kept for the next transfer"
    );

    let partial = Arc::new(target.store.open_partial(tree).unwrap());
    let missing = partial.missing();
    assert_eq!(missing, [0..10, 20..50, 60..61]);
    let encoded = source.encode_parts(tree, &missing);
    assert!(encoded.len() < 42 * GROUP_BYTES as usize, "only the 41 missing groups are sent");
    receive(&partial, &missing, &encoded).unwrap();
    target.store.publish(&partial).unwrap();
    assert_eq!(fs::read(target.store.path(tree.digest)).unwrap(), bytes);
}

#[test]
fn partial_file_is_replaced_on_length_mismatch_and_removed_when_old() {
    let source = TestStore::new();
    let target = TestStore::new();
    let tree = source.store_bytes(&pattern(10 * GROUP_BYTES as usize));
    let wrong_length = HashTree { bytes: 5, ..tree };
    drop(target.store.open_partial(wrong_length).unwrap());
    let partial = Arc::new(target.store.open_partial(tree).unwrap());
    assert_eq!(partial.missing(), [0..10]);
    drop(partial);
    target.store.remove_partial(tree.digest).unwrap();
    assert_eq!(target.count_files(), 0);
    target.store.remove_partial(tree.digest).unwrap();

    let partial = Arc::new(target.store.open_partial(tree).unwrap());
    assert_eq!(
        target.store.remove_old_partials(Duration::ZERO).unwrap(),
        0,
        "an open partial file is not removed"
    );
    drop(partial);
    assert_eq!(target.store.remove_old_partials(Duration::ZERO).unwrap(), 1);
    assert_eq!(target.count_files(), 0);
}

#[test]
fn partial_contents_are_served_before_the_rest_arrives() {
    let source = TestStore::new();
    let target = TestStore::new();
    let tree = source.store_bytes(&pattern(64 * GROUP_BYTES as usize));
    let partial = Arc::new(target.store.open_partial(tree).unwrap());
    let mut reader = PartsReader::partial(Arc::clone(&partial), &[0..64]);
    assert_eq!(reader.read(1 << 20).unwrap(), [], "no group has arrived yet");
    let mut served = Vec::new();
    for range in [0..30, 40..64, 30..40] {
        let ranges = [range];
        let encoded = source.encode_parts(tree, &ranges);
        receive(&partial, &ranges, &encoded).unwrap();
        served.extend(reader.read(4 << 20).unwrap());
    }
    assert!(reader.is_done());
    assert_eq!(served, source.encode_parts(tree, &[0..64]));
}

#[test]
fn corrupt_contents_are_found_at_the_first_request_for_parts() {
    let fixture = TestStore::new();
    let tree = fixture.store_bytes(&pattern(5 * GROUP_BYTES as usize));
    let path = fixture.store.path(tree.digest);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    let mut file = OpenOptions::new().write(true).open(&path).unwrap();
    file.write_all(b"rot").unwrap();
    let error = fixture.store.open_parts(tree.digest, &[0..5]).unwrap_err();
    assert!(matches!(error, ContentError::WrongDigest { .. }));
    assert_eq!(fixture.store.corrupt_found(), 1);
    assert_eq!(fixture.store.contains(tree.digest), None);
    let second_error = fixture.store.open_parts(tree.digest, &[0..5]).unwrap_err();
    assert!(matches!(second_error, ContentError::Absent { .. }));
}

/// Writes a stream in pieces of uneven size, as a network would deliver it.
fn receive(
    partial: &Arc<Partial>,
    ranges: &[std::ops::Range<u64>],
    encoded: &[u8],
) -> Result<(), ContentError> {
    let mut writer = partial.writer(ranges);
    let (_, mut progress) = writer.push(&[])?;
    let mut remaining = encoded;
    let mut length = 1;
    while !remaining.is_empty() {
        let (piece, rest) = remaining.split_at(length.min(remaining.len()));
        (_, progress) = writer.push(piece)?;
        (remaining, length) = (rest, length * 3 % 70_001);
    }
    match progress {
        WriteProgress::Complete => Ok(()),
        WriteProgress::Incomplete => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
    }
}

/// Returns deterministic test data that varies from group to group.
fn pattern(length: usize) -> Vec<u8> {
    let byte = |index: usize| (index / 7 % 251) as u8 ^ (index >> 12) as u8;
    (0..length).map(byte).collect()
}

impl TestStore {
    fn store_bytes(&self, bytes: &[u8]) -> HashTree {
        let mut writer = self.store.writer(u64::MAX).unwrap();
        writer.write_all(bytes).unwrap();
        let (digest, bytes) = writer.finish(None).unwrap();
        HashTree { digest, bytes }
    }

    fn encode_parts(&self, tree: HashTree, ranges: &[std::ops::Range<u64>]) -> Vec<u8> {
        let mut reader = self.store.open_parts(tree.digest, ranges).unwrap();
        let mut encoded = Vec::new();
        while !reader.is_done() {
            encoded.extend(reader.read(1).unwrap());
        }
        encoded
    }

    /// Counts the files in all subdirectories of the store.
    fn count_files(&self) -> usize {
        let root = fs::read_dir(&self.store.root).unwrap();
        let paths = root.map(|entry| entry.unwrap().path());
        let mut dirs: Vec<PathBuf> = paths.filter(|path| path.is_dir()).collect();
        let mut files = 0;
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(dir).unwrap() {
                let entry = entry.unwrap();
                if entry.file_type().unwrap().is_dir() {
                    dirs.push(entry.path());
                } else {
                    files += 1;
                }
            }
        }
        files
    }
}
