//! Tests for segments. The main test compares them with an in-memory map under random disk errors
//! and power cuts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::Path;

use muster_proto::Digest;
use muster_proto::sync::Locked as _;
use rustix::io::Errno;

use super::CompactionNeed;
use crate::content::segment_format::{HEADER_BYTES, digest_of, list_segments, segment_path};
use crate::content::{ContentStore, SmallFiles};
use crate::disk::fault::{self, Plan};
use crate::publish::Durability;

#[test]
fn x10_segments_equal_a_map_under_faults_and_power_cuts() {
    for seed in 0..40_u64 {
        let dir = tempfile::tempdir().unwrap();
        let mut random = blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
        let mut random_below = |bound: u8| {
            let mut byte = [0];
            random.fill(&mut byte);
            byte[0] % bound
        };
        let mut store = open(dir.path());
        let mut stored = BTreeMap::new();
        let mut durable = BTreeSet::new();
        for step in 0..80 {
            let files =
                Vec::from_iter((0..=random_below(4)).map(|_| sample_file(random_below(24))));
            let digests = BTreeSet::from_iter(files.iter().map(|(digest, _)| *digest));
            // Make one random disk call fail, or all calls from that call onwards.
            let plan =
                [Plan::Once, Plan::From][usize::from(random_below(2))](random_below(16).into());
            let errno = [Errno::IO, Errno::NOSPC][usize::from(random_below(2))];
            // Store (0-2), sync (3-4), remove (5), compact (6-7) or cut the power (8).
            // `fault::with` returns the operation's result and the number of disk calls.
            match random_below(9) {
                0..3 if fault::with(plan, errno, || store.store_all(&files)).0.is_ok() => {
                    stored.extend(files)
                }
                3..5 if fault::with(plan, errno, || store.make_durable(&digests)).0.is_ok() => {
                    durable
                        .extend(digests.into_iter().filter(|digest| stored.contains_key(digest)));
                }
                5 => {
                    for digest in &digests {
                        store.remove(*digest).unwrap();
                        stored.remove(digest);
                        durable.remove(digest);
                    }
                }
                6..8 => drop(fault::with(plan, errno, || store.compact(CompactionNeed::Urgent))),
                8 => {
                    cut_power(&store);
                    store = open(dir.path());
                    stored.retain(|digest, _| durable.contains(digest));
                }
                _ => {}
            }
            for (digest, contents) in &stored {
                assert!(
                    store.read_small(*digest).unwrap().as_ref() == Some(contents),
                    "seed {seed}, step {step}"
                );
            }
        }
        let store = open(dir.path());
        while store.compact(CompactionNeed::Urgent).unwrap() {}
        let live_bytes: u64 =
            store.list().map(|file| file.unwrap().size + HEADER_BYTES as u64).sum();
        assert_eq!(segment_bytes(dir.path()), live_bytes, "seed {seed}");
    }
}

#[test]
fn x5_corrupt_byte_loses_only_its_own_entry() {
    let dir = tempfile::tempdir().unwrap();
    let files = [b"one", b"two", b"six"].map(|contents| (digest_of(contents), contents.to_vec()));
    open(dir.path()).store_all(&files).unwrap();
    // Each entry has 43 bytes: a 40-byte header (the magic `MSe1`, the length and the digest) and
    // three bytes of contents.
    let path = segment_path(dir.path(), 1);
    let segment = fs::read(&path).unwrap();
    assert_eq!(segment[..43], [b"MSe1\x03\0\0\0", &files[0].0.0[..], b"one"].concat());

    for offset in 0..segment.len() {
        let mut damaged = segment.clone();
        damaged[offset] ^= 1;
        fs::write(&path, damaged).unwrap();
        let store = open(dir.path());
        for (number, (digest, _)) in files.iter().enumerate() {
            assert_eq!(store.has_intact(*digest), number != offset / 43);
        }
    }
}

#[test]
fn batch_costs_one_write_and_one_sync() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.store_all(&[sample_file(1)]).unwrap();
    let files = Vec::from_iter((0..100).map(|number| (digest_of(&[number]), vec![number])));
    let add = || {
        store.store_all(&files).unwrap();
        store.make_durable(&files.iter().map(|(digest, _)| *digest).collect()).unwrap();
    };

    // Count the disk calls, with a fault that never fires. Adding the same files again needs none.
    let calls = [add, add].map(|add| fault::with(Plan::Once(u32::MAX), Errno::IO, add).1);

    assert_eq!(calls, [2, 0]);
}

#[test]
fn x10_contents_are_written_again_after_a_failed_sync_or_a_purge() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let digests = BTreeSet::from([sample_file(1).0]);
    store.store_all(&[sample_file(1)]).unwrap();

    assert!(fault::with(Plan::Once(0), Errno::IO, || store.make_durable(&digests)).0.is_err());
    store.make_durable(&digests).unwrap();
    // The retry has moved the object from segment 1 to the new segment 2.
    assert_eq!(list_segments(dir.path()).unwrap(), [2]);

    // A purge of the disk deletes the segment. The store still has the file open, so the next
    // compaction can copy the object out of it.
    fs::remove_file(segment_path(dir.path(), 2)).unwrap();
    store.compact(CompactionNeed::Periodic).unwrap();
    assert!(open(dir.path()).has_intact(sample_file(1).0));
}

#[test]
fn slot_finds_an_input_that_compactions_have_moved() {
    let dir = tempfile::tempdir().unwrap();
    // The worker owns the store. A slot is told an input's location only once, before the
    // compactions move the input.
    let worker = open(dir.path());
    let slot = ContentStore::open(dir.path()).unwrap();
    worker.store_all(&[1, 2, 3].map(sample_file)).unwrap();
    let (digest, contents) = sample_file(2);
    slot.begin_attempt(&[(digest, worker.locate(digest).unwrap())], 0);

    for other in [1, 3] {
        worker.remove(sample_file(other).0).unwrap();
        assert!(worker.compact(CompactionNeed::Urgent).unwrap());
    }

    assert_eq!(slot.read_small(digest).unwrap(), Some(contents));
}

#[test]
fn owner_finds_small_file_written_by_older_client() {
    let dir = tempfile::tempdir().unwrap();
    let master = open(dir.path());
    let client = ContentStore::open(dir.path()).unwrap();
    let digest = sample_file(1).0;

    // The client does not own the store, so it writes a separate file instead of a segment entry.
    master.expect_separate(digest);
    client.store_all(&[sample_file(1)]).unwrap();

    assert!(master.may_have(digest) && master.has_intact(digest));
    assert_eq!(segment_bytes(dir.path()), 0);
    assert!(!master.remove_small(digest) && master.remove(digest).unwrap());
}

/// Opens the store as its owner. Only the owner writes segments.
fn open(dir: &Path) -> ContentStore {
    ContentStore::open(dir)
        .unwrap()
        .with_durability(Durability::Synced)
        .into_owned(SmallFiles::InSegments)
}

/// Returns the digest and contents of a file whose size grows with `number`.
fn sample_file(number: u8) -> (Digest, Vec<u8>) {
    let contents = vec![number; usize::from(number).pow(3) * 5];
    (digest_of(&contents), contents)
}

/// Simulates a power cut by discarding all unsynced bytes.
fn cut_power(store: &ContentStore) {
    for (number, segment) in &store.segments.as_ref().unwrap().index.locked().segments {
        let file = File::options().write(true).open(segment_path(store.root(), *number)).unwrap();
        file.set_len(segment.synced_bytes.min(segment.bytes)).unwrap();
    }
}

fn segment_bytes(dir: &Path) -> u64 {
    list_segments(dir)
        .unwrap()
        .into_iter()
        .map(|number| segment_path(dir, number).metadata().unwrap().len())
        .sum()
}
