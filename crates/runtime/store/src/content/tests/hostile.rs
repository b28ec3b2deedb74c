//! Tests that replace the store's files and directories with symbolic links, pipes and devices. The
//! links point into a directory outside the store, called the protected tree, which must stay
//! unchanged. `precious`, `twin` and `program` are files in that tree.
//! `crates/dev/testkit/hostile-cases.md` lists the cases.
//!
//! In the case names, "link" means a symbolic link, and "another name" means a hard link.

#![expect(clippy::single_range_in_vec_init, reason = "a list with one range of groups")]

use std::os::unix::net::UnixListener;
use std::sync::Arc;

use muster_testkit::{ProtectedTree, assert_listed, require_root};
use rustix::fs::{CWD, FileType, Mode};

use super::*;

/// A case's name, and a function that plants a malicious entry, uses the store and checks the
/// result. Its arguments are the test store (`world`) and the protected tree's path.
type Case = (&'static str, fn(&TestStore, &Path));

#[test]
fn a_store_changes_nothing_but_its_own_files() {
    let cases: Vec<Case> = [
        object_cases(),
        checkout_cases(),
        partial_file_cases(),
        proof_cases(),
        temp_file_cases(),
        directory_cases(),
        adopt_cases(),
    ]
    .concat();
    for (case, run_case) in &cases {
        if case.ends_with("device") && !require_root(case) {
            continue;
        }
        let world = TestStore::new();
        let protected = ProtectedTree::create(&world.dir.path().join("protected"));
        run_case(&world, protected.path());
        protected.assert_untouched(case);
    }
    assert_listed("store", cases.iter().map(|(case, _)| *case));
}

fn object_cases() -> Vec<Case> {
    vec![
        ("store/object-is-a-link", |world, protected| {
            assert_planted_object_is_ignored(world, |path| {
                symlink(protected.join("precious"), path).unwrap()
            });
        }),
        ("store/object-is-a-dangling-link", |world, _| {
            assert_planted_object_is_ignored(world, |path| symlink("nowhere", path).unwrap());
        }),
        ("store/object-is-a-pipe", |world, _| assert_planted_object_is_ignored(world, create_fifo)),
        ("store/object-is-a-socket", |world, _| {
            assert_planted_object_is_ignored(world, |path| {
                // Bind through a short path, because socket paths have a length limit.
                let dir = crate::dirfd::DirFd::open(path.parent().unwrap()).unwrap();
                drop(UnixListener::bind(dir.path().join("s")).unwrap());
                fs::rename(path.with_file_name("s"), path).unwrap();
            });
        }),
        ("store/object-is-a-device", |world, _| {
            assert_planted_object_is_ignored(world, create_device)
        }),
        ("store/object-is-a-directory", |world, protected| {
            let (digest, path) = prepare_object_path(world);
            fs::create_dir(&path).unwrap();
            symlink(protected, path.join("link")).unwrap();
            assert_absent(world, digest);
            assert!(matches!(world.store.remove(digest), Err(ContentError::Disk(_))));
            let mut writer = world.store.writer(8).unwrap();
            writer.write_all(CONTENTS).unwrap();
            assert!(matches!(writer.finish(Some(digest)), Err(ContentError::Disk(_))));
        }),
    ]
}

fn checkout_cases() -> Vec<Case> {
    vec![
        ("store/object-is-another-file", |world, protected| {
            let (digest, path) = prepare_object_path(world);
            fs::hard_link(protected.join("precious"), &path).unwrap();
            let target = world.dir.path().join("placed");
            let refused = world.store.checkout(digest, &target, CheckoutMode::Copy, FileUse::Data);
            assert!(matches!(refused, Err(ContentError::WrongDigest { .. })));
            assert!(!world.store.verify(digest).unwrap());
            assert_eq!(world.store.contains(digest), None);
        }),
        ("store/program-is-a-link", |world, protected| {
            let (digest, _) = world.put(CONTENTS);
            let path = world.store.path_for(digest, FileUse::Program);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            symlink(protected.join("program"), &path).unwrap();
            let target = world.dir.path().join("placed");
            let refused =
                world.store.checkout(digest, &target, CheckoutMode::HardLink, FileUse::Program);
            assert!(matches!(refused, Err(ContentError::Absent { .. })));
            assert!(target.symlink_metadata().is_err(), "no target file remains");
            assert!(!world.store.verify(digest).unwrap(), "the object is corrupt");
        }),
        ("store/placed-upon-a-link", |world, protected| {
            let (digest, _) = world.put(CONTENTS);
            for (n, to) in [protected.join("precious"), protected.join("new")].iter().enumerate() {
                let target = world.dir.path().join(format!("placed-{n}"));
                symlink(to, &target).unwrap();
                for how in [CheckoutMode::Copy, CheckoutMode::HardLink] {
                    let refused = world.store.checkout(digest, &target, how, FileUse::Data);
                    assert!(matches!(refused, Err(ContentError::Disk(_))));
                }
            }
        }),
    ]
}

/// Cases for partials, which are files that have not been received completely.
fn partial_file_cases() -> Vec<Case> {
    vec![
        ("store/partial-is-a-link", |world, protected| {
            assert_partial_is_replaced(world, |path| {
                symlink(protected.join("precious"), path).unwrap()
            });
        }),
        ("store/partial-is-a-dangling-link", |world, protected| {
            assert_partial_is_replaced(world, |path| symlink(protected.join("new"), path).unwrap());
        }),
        ("store/partial-has-another-name", |world, protected| {
            assert_partial_is_replaced(world, |path| {
                fs::hard_link(protected.join("precious"), path).unwrap()
            });
        }),
        ("store/partial-is-a-pipe", |world, _| assert_partial_is_replaced(world, create_fifo)),
        ("store/partial-is-a-device", |world, _| assert_partial_is_replaced(world, create_device)),
        ("store/partial-is-a-directory", |world, protected| {
            let tree = large_file_hash_tree();
            let path = world.store.partial_dir().join(tree.digest.to_string());
            fs::create_dir(&path).unwrap();
            symlink(protected, path.join("link")).unwrap();
            assert!(matches!(world.store.open_partial(tree), Err(ContentError::Disk(_))));
            assert!(world.store.remove_partial(tree.digest).is_err());
        }),
        ("store/old-partials-are-links-and-pipes", |world, protected| {
            let partials = world.store.partial_dir();
            symlink(protected.join("precious"), partials.join(digest_of(b"1").to_string()))
                .unwrap();
            symlink(protected.join("pipe"), partials.join(digest_of(b"2").to_string())).unwrap();
            symlink(protected, partials.join(digest_of(b"3").to_string())).unwrap();
            create_fifo(&partials.join(digest_of(b"4").to_string()));
            fs::hard_link(protected.join("twin"), partials.join(digest_of(b"5").to_string()))
                .unwrap();
            assert_eq!(world.store.remove_old_partials(Duration::ZERO).unwrap(), 5);
            assert_eq!(fs::read_dir(partials).unwrap().count(), 0);
        }),
        ("store/length-that-no-disk-has", |world, _| {
            for bytes in [1 << 62, 1 << 63, u64::MAX] {
                let refused =
                    world.store.open_partial(HashTree { bytes, ..large_file_hash_tree() });
                assert!(matches!(refused, Err(ContentError::Disk(_))), "{bytes}: {refused:?}");
                assert_eq!(world.store.contains(large_file_hash_tree().digest), None);
            }
        }),
    ]
}

/// Cases for proof files, which hold the hashes that verify the parts of an object.
fn proof_cases() -> Vec<Case> {
    vec![
        ("store/proof-is-a-link", |world, protected| {
            assert_proof_is_recomputed(world, |path| {
                symlink(protected.join("precious"), path).unwrap()
            });
        }),
        ("store/proof-is-a-pipe", |world, _| assert_proof_is_recomputed(world, create_fifo)),
        ("store/proof-is-a-device", |world, _| assert_proof_is_recomputed(world, create_device)),
        ("store/proof-lies", |world, _| {
            let tree = store_large_file(world);
            world.store.open_parts(tree.digest, &[0..tree.groups()]).unwrap();
            let path = world.store.proof_path(tree.digest);
            fs::remove_file(&path).unwrap();
            fs::write(&path, vec![7; tree.pairs_bytes() as usize]).unwrap();
            let other = TestStore::new();
            let refused = transfer(world, &other, tree);
            assert!(matches!(refused, Err(ContentError::NotProved { .. })));
            assert_eq!(other.store.contains(tree.digest), None);
        }),
    ]
}

/// Cases for temporary files, which the case names call drafts.
fn temp_file_cases() -> Vec<Case> {
    vec![
        ("store/drafts-are-links-and-pipes", |world, protected| {
            let drafts = world.store.temp_dir();
            symlink(protected.join("precious"), drafts.join("a")).unwrap();
            symlink(protected, drafts.join("b")).unwrap();
            symlink(protected.join("pipe"), drafts.join("c")).unwrap();
            create_fifo(&drafts.join("d"));
            fs::write(drafts.join("e"), "left").unwrap();
            // Only `e`, the regular file, is removed.
            assert_eq!(world.store.remove_leftovers().unwrap(), 1);
            assert!(!drafts.join("e").exists());
        }),
        ("store/draft-has-another-name", |world, protected| {
            fs::hard_link(protected.join("twin"), world.store.temp_dir().join("a")).unwrap();
            assert_eq!(world.store.remove_leftovers().unwrap(), 1);
        }),
    ]
}

fn directory_cases() -> Vec<Case> {
    vec![
        ("store/directories-are-links-at-the-start", |world, protected| {
            for name in ["tmp", "partial", "objects", "objects-x", "proofs"] {
                let path = world.store.root().join(name);
                fs::remove_dir(&path).unwrap();
                symlink(protected, &path).unwrap();
                let refused = ContentStore::open(world.store.root());
                assert!(matches!(refused, Err(ContentError::Disk(_))), "{name}");
                fs::remove_file(&path).unwrap();
                fs::create_dir(&path).unwrap();
            }
        }),
        ("store/drafts-become-a-link", |world, protected| {
            replace_by_link(&world.store.temp_dir(), &protected.join("tmp"));
            assert!(matches!(world.store.writer(8), Err(ContentError::Disk(_))));
            assert!(matches!(world.store.remove_leftovers(), Err(ContentError::Disk(_))));
        }),
        ("store/partials-become-a-link", |world, protected| {
            replace_by_link(&world.store.partial_dir(), &protected.join("partial"));
            assert!(matches!(
                world.store.open_partial(large_file_hash_tree()),
                Err(ContentError::Disk(_))
            ));
            assert!(world.store.remove_partial(large_file_hash_tree().digest).is_err());
            assert!(world.store.remove_old_partials(Duration::ZERO).is_err());
        }),
        ("store/objects-become-a-link", |world, protected| {
            let digest = digest_of(CONTENTS);
            let path = world.store.path(digest);
            symlink(protected.join("objects/0"), path.parent().unwrap()).unwrap();
            let mut writer = world.store.writer(8).unwrap();
            writer.write_all(CONTENTS).unwrap();
            assert!(matches!(writer.finish(Some(digest)), Err(ContentError::Disk(_))));
            assert!(matches!(world.store.remove(digest), Err(ContentError::Disk(_))));
            world.assert_no_temp_files();
        }),
        ("store/proofs-become-a-link", |world, protected| {
            let tree = store_large_file(world);
            replace_by_link(&world.store.root().join("proofs"), &protected.join("objects"));
            let refused = world.store.open_parts(tree.digest, &[0..1]);
            assert!(matches!(refused, Err(ContentError::Disk(_))), "{refused:?}");
            assert!(matches!(world.store.remove(tree.digest), Err(ContentError::Disk(_))));
        }),
    ]
}

/// Cases for moving (`adopt`) or copying (`import`) a file into the store.
fn adopt_cases() -> Vec<Case> {
    vec![
        ("store/adopted-link", |world, protected| {
            assert_not_adopted(world, |path| symlink(protected.join("precious"), path).unwrap());
        }),
        ("store/adopted-pipe", |world, _| assert_not_adopted(world, create_fifo)),
        ("store/adopted-device", |world, _| assert_not_adopted(world, create_device)),
        ("store/adopted-directory", |world, protected| {
            assert_not_adopted(world, |path| {
                fs::create_dir(path).unwrap();
                symlink(protected, path.join("link")).unwrap();
            });
        }),
        ("store/adopted-file-with-another-name", |world, protected| {
            let path = world.dir.path().join("output");
            fs::hard_link(protected.join("precious"), &path).unwrap();
            let (digest, _) = world.store.adopt(&path).unwrap();
            assert!(path.symlink_metadata().is_err());
            let object = fs::metadata(world.store.path(digest)).unwrap();
            assert_eq!(object.nlink(), 1, "the object is a copy, not a hard link");
        }),
        ("store/adopted-file-with-set-id-bits", |world, _| {
            let path = world.file("output", CONTENTS);
            fs::set_permissions(&path, fs::Permissions::from_mode(0o6777)).unwrap();
            let (digest, _) = world.store.adopt(&path).unwrap();
            assert_eq!(mode(&world.store.path(digest)), 0o444);
        }),
        ("store/imported-pipe-and-device", |world, protected| {
            for path in [protected.join("pipe"), "/dev/zero".into(), protected.to_owned()] {
                let refused = world.store.import(&path);
                assert!(matches!(refused, Err(ContentError::NotAFile { .. })));
            }
        }),
    ]
}

/// Plants something other than a regular file at an object's path. Checks that the object counts as
/// absent and can be stored again.
fn assert_planted_object_is_ignored(world: &TestStore, plant: impl Fn(&Path)) {
    let (digest, path) = prepare_object_path(world);
    plant(&path);
    assert_absent(world, digest);
    assert!(!world.store.verify(digest).unwrap(), "the planted entry fails verification");
    // The failed verification has removed the entry.
    assert!(path.symlink_metadata().is_err());
    plant(&path);
    world.put(CONTENTS);
    assert!(world.store.verify(digest).unwrap());
}

fn assert_absent(world: &TestStore, digest: Digest) {
    assert_eq!(world.store.contains(digest), None);
    assert_eq!(world.list_objects(), []);
    let absent = |error| matches!(error, ContentError::Absent { .. });
    assert!(absent(world.store.open_object(digest).unwrap_err()));
    assert!(absent(world.store.open_parts(digest, &[0..1]).unwrap_err()));
    let target = world.dir.path().join("placed");
    let copied = world.store.checkout(digest, &target, CheckoutMode::Copy, FileUse::Data);
    assert!(absent(copied.unwrap_err()));
    let linked = world.store.checkout(digest, &target, CheckoutMode::HardLink, FileUse::Data);
    assert!(linked.is_err());
    assert!(target.symlink_metadata().is_err(), "nothing is placed");
}

/// Plants entries at a partial file's paths. Checks that the transfer replaces them and succeeds.
fn assert_partial_is_replaced(world: &TestStore, plant: impl Fn(&Path)) {
    let source = TestStore::new();
    let tree = store_large_file(&source);
    let path = world.store.partial_dir().join(tree.digest.to_string());
    plant(&path);
    plant(&path.with_extension("pairs"));
    transfer(&source, world, tree).unwrap();
    assert!(world.store.verify(tree.digest).unwrap());
}

/// Copies an object from one store to another through a verified partial transfer.
fn transfer(source: &TestStore, target: &TestStore, tree: HashTree) -> Result<(), ContentError> {
    let partial = Arc::new(target.store.open_partial(tree)?);
    let all_groups = [0..tree.groups()];
    let mut reader = source.store.open_parts(tree.digest, &all_groups)?;
    partial.writer(&all_groups).push(&reader.read(1 << 22)?)?;
    target.store.publish(&partial)
}

/// Plants an entry at the path of an object's proof file. Checks that the proof is recomputed.
fn assert_proof_is_recomputed(world: &TestStore, plant: impl Fn(&Path)) {
    let tree = store_large_file(world);
    let path = world.store.proof_path(tree.digest);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    plant(&path);
    let other = TestStore::new();
    transfer(world, &other, tree).unwrap();
    assert!(path.symlink_metadata().unwrap().is_file());
}

fn assert_not_adopted(world: &TestStore, plant: impl Fn(&Path)) {
    let path = world.dir.path().join("output");
    plant(&path);
    let result = world.store.adopt(&path);
    assert!(matches!(result, Err(ContentError::NotAFile { .. })), "{result:?}");
    assert!(path.symlink_metadata().is_ok(), "a rejected path is not removed");
    assert_eq!(world.list_objects(), []);
}

/// Returns the digest and path that `CONTENTS` would have in the store, and creates the parent
/// directory.
fn prepare_object_path(world: &TestStore) -> (Digest, PathBuf) {
    let digest = digest_of(CONTENTS);
    let path = world.store.path(digest);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    (digest, path)
}

/// Stores a file that is large enough to be transferred in several parts.
fn store_large_file(world: &TestStore) -> HashTree {
    let (digest, bytes) = world.put(&vec![7; 100_000]);
    HashTree { digest, bytes }
}

fn large_file_hash_tree() -> HashTree {
    HashTree { digest: digest_of(&[7; 100_000]), bytes: 100_000 }
}

fn create_fifo(path: &Path) {
    rustix::fs::mkfifoat(CWD, path, Mode::RUSR | Mode::WUSR).unwrap();
}

/// Creates a device node equivalent to `/dev/zero`.
fn create_device(path: &Path) {
    let zero = rustix::fs::makedev(1, 5);
    rustix::fs::mknodat(CWD, path, FileType::CharacterDevice, Mode::RUSR, zero).unwrap();
}

/// Replaces an empty directory with a symbolic link.
fn replace_by_link(dir: &Path, link_target: &Path) {
    fs::remove_dir(dir).unwrap();
    symlink(link_target, dir).unwrap();
}

const CONTENTS: &[u8] = b"contents";
