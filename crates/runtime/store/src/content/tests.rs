//! Tests of the content store, which holds objects named by their digest.
//!
//! `import` copies a file into the store, `adopt` moves a file into the store, and `checkout` links
//! or copies an object out of the store.

use std::os::unix::fs::symlink;
use std::process::Command;
use std::time::SystemTime;

use super::*;

mod hostile;
mod parts;

#[test]
fn object_appears_only_when_complete() {
    let fixture = TestStore::new();
    let mut writer = fixture.store.writer(100).unwrap();
    writer.write_all(b"hello ").unwrap();
    assert_eq!(fixture.list_objects(), []);
    writer.write_all(b"world").unwrap();
    let (digest, size) = writer.finish(Some(digest_of(b"hello world"))).unwrap();
    assert_eq!((digest, size), (digest_of(b"hello world"), 11));
    assert_eq!(fixture.store.contains(digest), Some(11));
    let mut text = String::new();
    fixture.store.open_object(digest).unwrap().read_to_string(&mut text).unwrap();
    assert_eq!(text, "hello world");
    assert_eq!(mode(&fixture.store.path(digest)), 0o444);
    fixture.assert_no_temp_files();
}

#[test]
fn wrong_bytes_never_become_visible() {
    let fixture = TestStore::new();
    let mut writer = fixture.store.writer(100).unwrap();
    writer.write_all(b"poison").unwrap();
    let error = writer.finish(Some(digest_of(b"medicine"))).unwrap_err();
    assert!(
        matches!(error, ContentError::WrongDigest { wanted, found } if wanted == digest_of(b"medicine") && found == digest_of(b"poison"))
    );
    assert_eq!(fixture.store.contains(digest_of(b"medicine")), None);
    assert_eq!(fixture.store.contains(digest_of(b"poison")), None);

    let mut writer = fixture.store.writer(6).unwrap();
    writer.write_all(b"poison").unwrap();
    assert!(matches!(writer.write_all(b"!"), Err(ContentError::TooLong { bytes_max: 6 })));
    drop(writer);
    assert_eq!(fixture.list_objects(), []);
    fixture.assert_no_temp_files();
}

#[test]
fn concurrent_writers_can_store_the_same_object() {
    let fixture = TestStore::new();
    let bytes = vec![5; 300_000];
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                let mut writer = fixture.store.writer(u64::MAX).unwrap();
                bytes.chunks(1_000).for_each(|piece| writer.write_all(piece).unwrap());
                writer.finish(Some(digest_of(&bytes))).unwrap();
                assert!(fixture.store.verify(digest_of(&bytes)).unwrap());
            });
        }
    });
    assert_eq!(fixture.list_objects(), [(digest_of(&bytes), 300_000)]);
    fixture.assert_no_temp_files();
}

#[test]
fn import_copies_and_adopt_moves() {
    let fixture = TestStore::new();
    let file = fixture.file("input", b"bytes of an input");
    symlink(&file, fixture.dir.path().join("alias")).unwrap();
    let stored = (digest_of(b"bytes of an input"), 17);
    assert_eq!(fixture.store.import(&file).unwrap(), stored);
    assert_eq!(
        fixture.store.import(&fixture.dir.path().join("alias")).unwrap(),
        stored,
        "import follows a symbolic link"
    );
    assert!(file.exists());
    assert_eq!(fixture.store.adopt(&file).unwrap(), stored);
    assert!(!file.exists());
    assert_eq!(fixture.list_objects(), [stored]);
    assert_eq!(mode(&fixture.store.path(stored.0)), 0o444);
    fixture.assert_no_temp_files();
}

#[test]
fn hard_linked_file_is_adopted_as_a_copy() {
    let fixture = TestStore::new();
    let file = fixture.file("output", b"shared");
    let other = fixture.dir.path().join("still writable elsewhere");
    fs::hard_link(&file, &other).unwrap();
    let (digest, _) = fixture.store.adopt(&file).unwrap();
    assert!(!file.exists());
    fs::write(&other, b"rewritten").unwrap();
    assert!(fixture.store.verify(digest).unwrap());
}

#[test]
fn only_regular_files_are_adopted() {
    let fixture = TestStore::new();
    let target = fixture.file("secret", b"of the host");
    let paths =
        ["link", "pipe", "dir", "socket", "device"].map(|name| fixture.dir.path().join(name));
    symlink(&target, &paths[0]).unwrap();
    assert!(Command::new("mkfifo").arg(&paths[1]).status().unwrap().success());
    fs::create_dir(&paths[2]).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(&paths[3]).unwrap();
    symlink("/dev/zero", &paths[4]).unwrap();
    for path in &paths {
        let error = fixture.store.adopt(path).unwrap_err();
        assert!(matches!(error, ContentError::NotAFile { .. }), "{error}");
        assert!(path.symlink_metadata().is_ok(), "a rejected path is not removed");
    }
    // Skip `link`, because `import` accepts a symbolic link to a regular file.
    for path in &paths[1..] {
        assert!(matches!(fixture.store.import(path), Err(ContentError::NotAFile { .. })));
    }
    assert!(matches!(fixture.store.adopt(Path::new("/nowhere")), Err(ContentError::Disk(_))));
    assert_eq!(fixture.list_objects(), []);
    fixture.assert_no_temp_files();
}

#[test]
fn a_file_that_changes_while_it_is_read_is_not_stored() {
    let fixture = TestStore::new();
    let changes: [fn(&Path); 4] = [
        |file| fs::write(file, b"longer than before").unwrap(),
        |file| fs::write(file, b"cut").unwrap(),
        |file| {
            File::options()
                .write(true)
                .open(file)
                .unwrap()
                .set_modified(std::time::UNIX_EPOCH)
                .unwrap()
        },
        // The replacement has the same contents and timestamp, but a different inode.
        |file| fs::rename(write_replacement(file), file).unwrap(),
    ];
    for change in changes {
        let file = fixture.file("input", b"before");
        let mut source = SourceFile::open(&file, OFlags::empty()).unwrap();
        change(&file);
        let mut writer = fixture.store.writer(source.stamp.size).unwrap();
        let copied = source
            .copy_to(&mut writer, &|| ())
            .and_then(|()| source.check_unchanged(&fs::metadata(&file).unwrap()));
        assert!(matches!(copied, Err(ContentError::Changed { .. })));
    }
    assert_eq!(fixture.list_objects(), []);
    fixture.assert_no_temp_files();
}

#[test]
fn import_by_digest_tolerates_new_mtime_but_not_new_contents() {
    let fixture = TestStore::new();
    let file = fixture.file("input", b"before");
    let digest = digest_of(b"before");
    // `import_as` calls this progress callback during the copy. It simulates another process that
    // marks the file as verified by changing its timestamp.
    let set_time = || {
        let file = File::options().write(true).open(&file).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
    };
    fixture.store.import_as(&file, digest, &set_time).unwrap();
    assert_eq!(fs::read(fixture.store.path(digest)).unwrap(), b"before");
    fixture.store.remove(digest).unwrap();
    let append = || fs::write(&file, b"before and after").unwrap();
    let copied = fixture.store.import_as(&file, digest, &append);
    assert!(matches!(copied, Err(ContentError::Changed { .. })));
    assert_eq!(fixture.list_objects(), []);
    fixture.assert_no_temp_files();
}

#[test]
fn file_replaced_during_adopt_is_moved_back() {
    let fixture = TestStore::new();
    let file = fixture.file("output", b"hashed");
    let mut source = SourceFile::open(&file, OFlags::NOFOLLOW).unwrap();
    let hashed = source.hash().unwrap();
    // `adopt` hashes a file, moves it to the temporary directory, and publishes it. This test
    // performs these steps itself, and replaces the file before the move.
    fs::rename(write_replacement(&file), &file).unwrap();
    let temp = random_path(&fixture.store.temp_dir()).expect("the system gives random bytes");
    fs::rename(&file, &temp).unwrap();
    assert!(matches!(
        fixture.store.publish_moved(source, temp, &hashed),
        Err(ContentError::Changed { .. })
    ));
    // The replacement, whose contents are "before", is back at the original path.
    assert_eq!(fs::read(&file).unwrap(), b"before");
    assert_eq!(fixture.list_objects(), []);
    fixture.assert_no_temp_files();
}

#[test]
fn removed_store_directories_are_recreated() {
    let fixture = TestStore::new();
    for removed in ["", "objects", "tmp"] {
        fixture.put(b"before");
        fs::remove_dir_all(fixture.store.root().join(removed)).unwrap();
        let stored = fixture.put(b"after");
        assert_eq!(fixture.store.contains(stored.0), Some(5), "{removed:?}");
    }
}

#[test]
fn full_disk_time_is_shared_between_store_handles() {
    let fixture = TestStore::new();
    let other = ContentStore::open(fixture.store.root()).unwrap();
    assert!(!other.was_full_since(0).unwrap());
    fixture.store.note_error(&rustix::io::Errno::NOSPC.into());
    let day_ms = 24 * 3_600 * 1_000;
    // Read the current time from a new file's timestamp.
    let metadata = fs::metadata(fixture.file("new", b"")).unwrap();
    let now_ms = metadata.mtime() as u64 * 1_000;
    assert!(other.was_full_since(now_ms - day_ms).unwrap());
    assert!(!other.was_full_since(now_ms + day_ms).unwrap());
}

#[test]
fn listing_skips_unrelated_files() {
    let fixture = TestStore::new();
    let mut objects: Vec<_> = (0..40_u8).map(|n| fixture.put(&vec![n; n.into()])).collect();
    fs::write(fixture.store.objects(FileUse::Data).join("00-notes"), b"not ours").unwrap();
    fs::write(fixture.store.path(objects[0].0).with_file_name("notes"), b"not ours").unwrap();
    objects.sort_unstable();
    assert_eq!(fixture.list_objects(), objects);
    assert!(fixture.store.remove(objects[3].0).unwrap());
    assert!(!fixture.store.remove(objects[3].0).unwrap());
    objects.remove(3);
    assert_eq!(fixture.list_objects(), objects);
    let reopened = ContentStore::open(&fixture.dir.path().join("store")).unwrap();
    assert_eq!(reopened.list().count(), 39);
}

#[test]
fn corrupt_contents_are_found_removed_and_counted() {
    let fixture = TestStore::new();
    let intact = fixture.put(b"sound").0;
    let corrupt = fixture.put(b"rotten").0;
    let truncated = fixture.put(b"short").0;
    fixture.overwrite(corrupt, b"rottem");
    fixture.overwrite(truncated, b"");
    assert!(fixture.store.verify(intact).unwrap());
    assert!(!fixture.store.verify(corrupt).unwrap());
    assert!(!fixture.store.verify(truncated).unwrap());
    assert_eq!(fixture.store.corrupt_found(), 2);
    assert_eq!(fixture.list_objects(), [(intact, 5)]);
    assert!(matches!(fixture.store.verify(corrupt), Err(ContentError::Absent { .. })));
    fixture.put(b"rotten");
    assert!(fixture.store.verify(corrupt).unwrap());
}

#[test]
fn contents_are_placed_as_links_or_copies() {
    let fixture = TestStore::new();
    let (digest, _) = fixture.put(b"an input");
    let [linked, copied] = ["linked", "copied"].map(|name| fixture.dir.path().join(name));
    fixture.store.checkout(digest, &linked, CheckoutMode::HardLink, FileUse::Data).unwrap();
    fixture.store.checkout(digest, &copied, CheckoutMode::Copy, FileUse::Data).unwrap();
    assert_eq!(inode(&linked), inode(&fixture.store.path(digest)));
    assert_eq!((mode(&linked), mode(&copied)), (0o444, 0o644));
    fs::write(&copied, b"written by the task").unwrap();
    assert!(fixture.store.verify(digest).unwrap(), "writing to a copy leaves the object intact");
    assert!(
        fixture.store.checkout(digest, &linked, CheckoutMode::HardLink, FileUse::Data).is_err(),
        "checkout does not overwrite an existing file"
    );
    assert!(fixture.store.checkout(digest, &copied, CheckoutMode::Copy, FileUse::Data).is_err());
    let absent = digest_of(b"absent");
    for usage in [FileUse::Data, FileUse::Program] {
        for checkout_mode in [CheckoutMode::HardLink, CheckoutMode::Copy] {
            let error = fixture
                .store
                .checkout(absent, &fixture.dir.path().join("x"), checkout_mode, usage)
                .unwrap_err();
            assert!(
                matches!(error, ContentError::Absent { digest } if digest == absent),
                "{error}"
            );
        }
    }
}

#[test]
fn corrupt_contents_are_not_copied_to_a_task() {
    let fixture = TestStore::new();
    let (digest, _) = fixture.put(b"good");
    fixture.overwrite(digest, b"evil");
    let target = fixture.dir.path().join("target");
    for (checkout_mode, usage) in [
        (CheckoutMode::Copy, FileUse::Data),
        (CheckoutMode::HardLink, FileUse::Data),
        (CheckoutMode::HardLink, FileUse::Program),
    ] {
        let error = fixture.store.checkout(digest, &target, checkout_mode, usage).unwrap_err();
        assert!(matches!(error, ContentError::WrongDigest { .. }), "{error}");
        assert!(!target.exists());
    }
    fixture.assert_no_temp_files();
}

/// A file that was verified for an earlier checkout is verified again after it has been modified
/// (guarantee X4).
#[test]
fn modified_object_is_verified_again_before_linking() {
    let fixture = TestStore::new();
    let (digest, _) = fixture.put(b"good");
    let before = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    let backdate = |usage| {
        let file = File::open(fixture.store.path_for(digest, usage)).unwrap();
        file.set_modified(before).unwrap();
    };
    let checkout = |name: &str, usage| {
        let target = fixture.dir.path().join(name);
        fixture.store.checkout(digest, &target, CheckoutMode::HardLink, usage)
    };
    for usage in [FileUse::Data, FileUse::Program] {
        checkout(&format!("{usage:?}-first"), usage).unwrap();
        // The changed timestamp makes the second checkout verify the file again. The third checkout
        // reuses that result. The fourth must not reuse it, because the file is overwritten first.
        backdate(usage);
        checkout(&format!("{usage:?}-second"), usage).unwrap();
        checkout(&format!("{usage:?}-third"), usage).unwrap();
        let path = fixture.store.path_for(digest, usage);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        fs::write(&path, b"evil").unwrap();
        let error = checkout(&format!("{usage:?}-fourth"), usage).unwrap_err();
        assert!(matches!(error, ContentError::WrongDigest { .. }), "{error}");
        fs::write(&path, b"good").unwrap();
    }
}

#[test]
fn executable_variant_is_created_once_and_removed_with_its_object() {
    let fixture = TestStore::new();
    let (digest, _) = fixture.put(b"#!/bin/sh\nexit 7\n");
    let [first, second, private_copy] =
        ["first", "second", "own"].map(|name| fixture.dir.path().join(name));
    fixture.store.checkout(digest, &first, CheckoutMode::HardLink, FileUse::Program).unwrap();
    fixture.store.checkout(digest, &second, CheckoutMode::HardLink, FileUse::Program).unwrap();
    fixture.store.checkout(digest, &private_copy, CheckoutMode::Copy, FileUse::Program).unwrap();
    assert_eq!(inode(&first), inode(&second));
    assert_eq!((mode(&first), mode(&private_copy)), (0o555, 0o755));
    assert_eq!(mode(&fixture.store.path(digest)), 0o444);
    assert!(fixture.store.verify(digest).unwrap());
    assert_eq!(fixture.list_objects().len(), 1, "the variant is not listed");
    assert!(fixture.store.remove(digest).unwrap());
    assert!(!fixture.store.path_for(digest, FileUse::Program).exists());
}

#[test]
fn only_temporary_files_of_dead_processes_are_removed() {
    let fixture = TestStore::new();
    let leftover = fixture.store.temp_dir().join("4000000000-7");
    fs::write(&leftover, b"half a file").unwrap();
    let mut writer = fixture.store.writer(10).unwrap();
    writer.write_all(b"alive").unwrap();
    let reopened = ContentStore::open(&fixture.dir.path().join("store")).unwrap();
    assert_eq!(reopened.remove_leftovers().unwrap(), 1);
    assert!(!leftover.exists());
    writer.finish(Some(digest_of(b"alive"))).unwrap();
    fixture.assert_no_temp_files();
}

struct TestStore {
    dir: tempfile::TempDir,
    store: ContentStore,
}

impl TestStore {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = ContentStore::open(&dir.path().join("store")).unwrap();
        Self { dir, store }
    }

    fn file(&self, name: &str, bytes: &[u8]) -> PathBuf {
        let path = self.dir.path().join(name);
        fs::write(&path, bytes).unwrap();
        path
    }

    /// Stores `bytes`, and returns the object's digest and length.
    fn put(&self, bytes: &[u8]) -> (Digest, u64) {
        let mut writer = self.store.writer(u64::MAX).unwrap();
        writer.write_all(bytes).unwrap();
        writer.finish(Some(digest_of(bytes))).unwrap()
    }

    /// Replaces an object's bytes, to simulate disk corruption.
    fn overwrite(&self, digest: Digest, bytes: &[u8]) {
        let path = self.store.path(digest);
        fs::remove_file(&path).unwrap();
        fs::write(&path, bytes).unwrap();
    }

    /// Returns the digest and length of each object, sorted.
    fn list_objects(&self) -> Vec<(Digest, u64)> {
        let mut objects: Vec<_> = self
            .store
            .list()
            .map(|file| file.unwrap())
            .map(|file| (file.digest, file.size))
            .collect();
        objects.sort_unstable();
        objects
    }

    fn assert_no_temp_files(&self) {
        assert_eq!(fs::read_dir(self.store.temp_dir()).unwrap().count(), 0);
    }
}

/// Writes "before" to a new file next to `file`, with the same modification time as `file`.
fn write_replacement(file: &Path) -> PathBuf {
    let path = file.with_extension("new");
    fs::write(&path, b"before").unwrap();
    let time = fs::metadata(file).unwrap().modified().unwrap();
    File::options().write(true).open(&path).unwrap().set_modified(time).unwrap();
    path
}

fn digest_of(bytes: &[u8]) -> Digest {
    Digest(*blake3::hash(bytes).as_bytes())
}

fn mode(path: &Path) -> u32 {
    path.symlink_metadata().unwrap().mode() & 0o7777
}

fn inode(path: &Path) -> u64 {
    path.symlink_metadata().unwrap().ino()
}
