//! Tests of files that are transferred in parts.
#![expect(
    clippy::single_range_in_vec_init,
    reason = "a list with one range of groups"
)]

use std::io::Write;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::sync::Arc;

use muster_proto::wire::bulk::GROUP_BYTES;

use super::*;

/// Lengths around every boundary of a tree of groups.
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
fn parts_of_any_length_arrive_in_any_order_and_make_the_whole() {
    for length in LENGTHS {
        let (source, target) = (World::new(), World::new());
        let bytes = pattern(length);
        let tree = source.keep(&bytes);
        let partial = Arc::new(target.store.open_partial(tree).unwrap());
        let reserved_bytes = || target.store.reserved_bytes.load(Ordering::Relaxed);
        assert_eq!(reserved_bytes(), tree.bytes, "there is room for all of it");
        let groups = tree.groups();
        let cuts = [groups, groups * 2 / 3, groups / 3, 0];
        for run in cuts.windows(2).filter(|run| run[1] < run[0]) {
            let ranges = [run[1]..run[0]];
            let sent = source.sent(tree, &ranges);
            take(&partial, &ranges, &sent).unwrap();
        }
        assert_eq!(partial.missing(), []);
        assert_eq!(reserved_bytes(), 0, "others may have the room");
        target.store.publish(&partial).unwrap();
        assert_eq!(fs::read(target.store.path(tree.digest)).unwrap(), bytes);
        assert!(target.store.verify(tree.digest).unwrap());
        // The hash pairs were received too, so the contents can be served at once.
        let all = [0..groups];
        assert_eq!(target.sent(tree, &all), source.sent(tree, &all));
        assert!(target.store.remove(tree.digest).unwrap());
        assert_eq!(target.files(), 0, "length {length}");
    }
}

#[test]
fn separately_received_data_and_proofs_complete_the_file() {
    for length in LENGTHS {
        let (source, target) = (World::new(), World::new());
        let bytes = pattern(length);
        let tree = source.keep(&bytes);
        let partial = Arc::new(target.store.open_partial(tree).unwrap());
        let mut rest = &bytes[..];
        for groups in [0..tree.groups() / 3, tree.groups() / 3..tree.groups()] {
            let reader = source
                .store
                .open_parts(tree.digest, std::slice::from_ref(&groups))
                .unwrap();
            let pairs = reader.pairs().unwrap().unwrap();
            let mut interleaver = ProofInterleaver::new(tree, &groups, pairs);
            let (mut sent, _) = interleaver.add(&[]);
            while !interleaver.is_done() {
                let (stream, seen) = interleaver.add(&rest[..rest.len().min(10_001)]);
                sent.extend(stream);
                rest = &rest[seen..];
            }
            assert_eq!(sent, source.sent(tree, std::slice::from_ref(&groups)));
            take(&partial, &[groups], &sent).unwrap();
        }
        assert_eq!(rest, []);
        target.store.publish(&partial).unwrap();
        assert_eq!(fs::read(target.store.path(tree.digest)).unwrap(), bytes);
    }
}

#[test]
fn contents_whose_proofs_are_missing_are_refused() {
    let (source, target) = (World::new(), World::new());
    let bytes = pattern(3 * GROUP_BYTES as usize);
    let tree = source.keep(&bytes);
    let partial = Arc::new(target.store.open_partial(tree).unwrap());
    let (sent, _) = ProofInterleaver::new(tree, &(0..3), Vec::new()).add(&bytes);
    let refused = take(&partial, &[0..3], &sent).unwrap_err();
    assert!(matches!(refused, ContentError::NotProved { .. }));
}

#[test]
fn corrupt_group_is_rejected_and_earlier_groups_are_kept() {
    let (source, target) = (World::new(), World::new());
    let tree = source.keep(&pattern(40 * GROUP_BYTES as usize));
    let partial = Arc::new(target.store.open_partial(tree).unwrap());
    let mut sent = source.sent(tree, &[0..40]);
    let middle = sent.len() / 2;
    sent[middle] ^= 1;
    let refused = take(&partial, &[0..40], &sent).unwrap_err();
    assert!(matches!(refused, ContentError::NotProved { .. }));
    let missing = partial.missing();
    assert!(
        missing[0].start >= 18 && missing[0].start <= 20,
        "{missing:?}"
    );
    assert!(target.store.publish(&partial).is_err());
    assert_eq!(target.store.contains(tree.digest), None);

    for liar in [vec![], vec![0; 5_000], sent[..700].to_vec()] {
        let world = World::new();
        let partial = Arc::new(world.store.open_partial(tree).unwrap());
        take(&partial, &[0..40], &liar).unwrap_err();
        assert_eq!(partial.missing(), [0..40]);
    }
}

#[test]
fn interrupted_transfer_resumes_with_the_missing_groups() {
    let (source, target) = (World::new(), World::new());
    let bytes = pattern(100 * GROUP_BYTES as usize + 9);
    let tree = source.keep(&bytes);
    let partial = Arc::new(target.store.open_partial(tree).unwrap());
    let second = target.store.open_partial(tree);
    assert!(
        matches!(second, Err(ContentError::Busy { .. })),
        "one at a time"
    );
    for range in [10..20, 50..101] {
        let ranges = [range];
        let sent = source.sent(tree, &ranges);
        take(&partial, &ranges, &sent).unwrap();
    }
    // A group that was already written is damaged.
    let place = 60 * GROUP_BYTES + 5;
    partial.contents().write_all_at(b"spoiled", place).unwrap();
    drop(partial);
    assert_eq!(
        target.store.remove_leftovers().unwrap(),
        0,
        "it is kept for the next"
    );

    let partial = Arc::new(target.store.open_partial(tree).unwrap());
    let missing = partial.missing();
    assert_eq!(missing, [0..10, 20..50, 60..61]);
    let sent = source.sent(tree, &missing);
    assert!(
        sent.len() < 42 * GROUP_BYTES as usize,
        "nothing is sent again"
    );
    take(&partial, &missing, &sent).unwrap();
    target.store.publish(&partial).unwrap();
    assert_eq!(fs::read(target.store.path(tree.digest)).unwrap(), bytes);
}

#[test]
fn partial_contents_of_another_length_are_replaced_and_old_ones_removed() {
    let (source, target) = (World::new(), World::new());
    let tree = source.keep(&pattern(10 * GROUP_BYTES as usize));
    let liar = HashTree { bytes: 5, ..tree };
    drop(target.store.open_partial(liar).unwrap());
    let partial = Arc::new(target.store.open_partial(tree).unwrap());
    assert_eq!(partial.missing(), [0..10]);
    drop(partial);
    target.store.remove_partial(tree.digest).unwrap();
    assert_eq!(target.files(), 0);
    target.store.remove_partial(tree.digest).unwrap();

    let partial = Arc::new(target.store.open_partial(tree).unwrap());
    assert_eq!(
        target.store.remove_old_partials(Duration::ZERO).unwrap(),
        0,
        "another process receives it"
    );
    drop(partial);
    assert_eq!(target.store.remove_old_partials(Duration::ZERO).unwrap(), 1);
    assert_eq!(target.files(), 0);
}

#[test]
fn partial_contents_are_served_before_the_rest_arrives() {
    let (source, target) = (World::new(), World::new());
    let tree = source.keep(&pattern(64 * GROUP_BYTES as usize));
    let partial = Arc::new(target.store.open_partial(tree).unwrap());
    let mut reader = PartsReader::partial(Arc::clone(&partial), &[0..64]);
    assert_eq!(reader.read(1 << 20).unwrap(), [], "nothing is here");
    let mut served = Vec::new();
    for range in [0..30, 40..64, 30..40] {
        let ranges = [range];
        let sent = source.sent(tree, &ranges);
        take(&partial, &ranges, &sent).unwrap();
        served.extend(reader.read(4 << 20).unwrap());
    }
    assert!(reader.is_done());
    assert_eq!(served, source.sent(tree, &[0..64]));
}

#[test]
fn corrupt_contents_are_found_at_the_first_request_for_parts() {
    let world = World::new();
    let tree = world.keep(&pattern(5 * GROUP_BYTES as usize));
    let path = world.store.path(tree.digest);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    let mut file = OpenOptions::new().write(true).open(&path).unwrap();
    file.write_all(b"rot").unwrap();
    let refused = world.store.open_parts(tree.digest, &[0..5]).unwrap_err();
    assert!(matches!(refused, ContentError::WrongDigest { .. }));
    assert_eq!(world.store.corrupt_found(), 1);
    assert_eq!(world.store.contains(tree.digest), None);
    let gone = world.store.open_parts(tree.digest, &[0..5]).unwrap_err();
    assert!(matches!(gone, ContentError::Absent { .. }));
}

/// Writes a stream in pieces of uneven size, as a network would deliver it.
fn take(
    partial: &Arc<Partial>,
    ranges: &[std::ops::Range<u64>],
    sent: &[u8],
) -> Result<(), ContentError> {
    let mut writer = partial.writer(ranges);
    let (_, mut brought) = writer.push(&[])?;
    let (mut left, mut length) = (sent, 1);
    while !left.is_empty() {
        let (now, later) = left.split_at(length.min(left.len()));
        (_, brought) = writer.push(now)?;
        (left, length) = (later, length * 3 % 70_001);
    }
    match brought {
        WriteProgress::Complete => Ok(()),
        WriteProgress::Incomplete => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
    }
}

fn pattern(length: usize) -> Vec<u8> {
    let byte = |at: usize| (at / 7 % 251) as u8 ^ (at >> 12) as u8;
    (0..length).map(byte).collect()
}

impl World {
    fn keep(&self, bytes: &[u8]) -> HashTree {
        let mut writer = self.store.writer(u64::MAX).unwrap();
        writer.write_all(bytes).unwrap();
        let (digest, bytes) = writer.finish(None).unwrap();
        HashTree { digest, bytes }
    }

    fn sent(&self, tree: HashTree, ranges: &[std::ops::Range<u64>]) -> Vec<u8> {
        let mut reader = self.store.open_parts(tree.digest, ranges).unwrap();
        let mut sent = Vec::new();
        while !reader.is_done() {
            sent.extend(reader.read(1).unwrap());
        }
        sent
    }

    /// Counts the files in all subdirectories of the store.
    fn files(&self) -> usize {
        let root = fs::read_dir(&self.store.root).unwrap();
        let parts = root.map(|entry| entry.unwrap().path());
        let mut dirs: Vec<PathBuf> = parts.filter(|part| part.is_dir()).collect();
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
