//! Tests for site storage that is backed by a directory.
//!
//! The site in these tests offers one directory, `data`. An import copies a file from there into
//! the content store, and a write saves a task's output there.

use std::fs;
use std::os::unix::fs::symlink;

use muster_proto::rng::Rng;
use muster_proto::task::DataPlace;
use muster_proto::wire::WriteData;
use muster_proto::{Epoch, MasterId, TaskId};

use super::*;

#[test]
fn imports_stay_inside_the_offered_directory() {
    let site = Site::new();
    fs::write(site.path("../secret"), "a key").unwrap();
    fs::write(site.path("x"), "a genome").unwrap();
    symlink("x", site.path("latest")).unwrap();
    symlink("../secret", site.path("out")).unwrap();
    let import = |path| {
        site.storage
            .import(&RelPath::new(path).unwrap(), None, &AtomicBool::new(false))
            .map(|file| file.bytes)
    };

    // "a genome" has 8 bytes.
    assert_eq!([import("data/x"), import("data/latest")], [Ok(8), Ok(8)]);
    assert_eq!(import("others/x"), Err(DataUnavailable::NotOffered));
    // `*` asks for a whole directory. `x` is not a directory, `y` is missing, and the link `out`
    // leads outside, which also makes `data/*` fail.
    for path in ["data", "data/*", "data/x/*", "data/y/*", "data/y", "data/out", "data/x/y"] {
        assert_eq!(import(path), Err(DataUnavailable::NoFile), "{path}");
    }
}

#[test]
fn archiving_fails_if_a_file_size_differs_from_the_listing() {
    let site = Site::new();
    // These files report a size of 0 but are not empty.
    let backend = Directory { root: "/proc/sys/kernel".into(), writer: String::new() };

    let result = archive::import(
        &backend,
        Path::new("random"),
        &site.storage.store,
        None,
        &AtomicBool::new(false),
    );

    assert_eq!(result, Err(DataUnavailable::NoFile));
}

#[test]
fn writes_do_not_follow_symlinks() {
    let site = Site::new();
    fs::create_dir(site.path("../outside")).unwrap();
    symlink("../outside", site.path("dir")).unwrap();
    symlink("../outside/file", site.path("file")).unwrap();

    assert_eq!(site.write("dir/x", "a", 1, "text"), Err(WriteFailure::BadPath));
    assert_eq!(site.write("file", "a", 1, "text"), Err(WriteFailure::ForeignFile));
    assert_eq!(fs::read_dir(site.path("../outside")).unwrap().count(), 0);
}

/// Applies random operations, and compares the files with a model. The people `a` and `b` write
/// through Muster, while `editor` and `rm` change files directly. Each group of ten tasks counts as
/// one submission.
#[test]
fn only_a_later_submission_by_the_same_person_replaces_a_file() {
    let site = Site::new();
    let mut rng = Rng::new(1);
    // Maps each file name to its last write: (actor, task, contents).
    let mut model: BTreeMap<&str, (&str, u64, String)> = BTreeMap::new();
    for task in 1..300 {
        let name = *rng.pick(&["x", "y", "z"]);
        let actor = *rng.pick(&["a", "a", "a", "b", "editor", "rm"]);
        let text = rng.below(4).to_string();
        // A write takes effect if the file is new, or if the same person wrote it in an earlier
        // submission. For example, task 20 replaces the file of task 19, but task 21 does not
        // replace the file of task 20.
        let takes_effect = model
            .get(name)
            .is_none_or(|last_write| last_write.0 == actor && last_write.1 / 10 < task / 10);
        if actor == "rm" {
            fs::remove_file(site.path(name)).ok();
            model.remove(name);
        } else if actor == "editor" {
            fs::write(site.path(name), "edited").unwrap();
            model.insert(name, (actor, task, "edited".to_owned()));
        } else {
            let result = site.write(name, actor, task, &text);
            if takes_effect {
                model.insert(name, (actor, task, text.clone()));
            }
            // A write succeeds exactly if the file ends up with the requested contents.
            assert_eq!(result.is_ok(), model[name].2 == text, "{task}: {result:?}");
        }
        assert_eq!(
            fs::read_to_string(site.path(name)).ok().as_ref(),
            model.get(name).map(|last_write| &last_write.2)
        );
        assert_eq!(fs::read_dir(site.path("")).unwrap().count(), model.len());
    }
}

struct Site {
    home: tempfile::TempDir,
    storage: SiteStorage,
}

impl Site {
    fn new() -> Site {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join("data")).unwrap();
        let offer = DataOffer {
            location: DataLocation::Directory(home.path().join("data")),
            is_writable: true,
        };
        let store = Arc::new(ContentStore::open(&home.path().join("store")).unwrap());
        let storage =
            SiteStorage::new(&[("data".to_owned(), offer)].into(), &store, home.path(), "head");
        Site { home, storage }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join("data").join(name)
    }

    fn write(
        &self,
        name: &str,
        person: &str,
        task: u64,
        text: &str,
    ) -> Result<StorageKind, WriteFailure> {
        let mut writer = self.storage.store.writer(text.len() as u64).unwrap();
        writer.write_all(text.as_bytes()).unwrap();
        let (digest, bytes) = writer.finish(None).unwrap();
        let version = FileVersion {
            file: FileRef { digest, bytes },
            master: MasterId(1),
            task: TaskId(task),
            // The last task of the submission, for example 29 for the tasks 20 to 29.
            last_task: TaskId(task / 10 * 10 + 9),
            order: (Epoch(1), task),
        };
        let frame = WriteData {
            ask: 1,
            master: MasterId(1),
            person: Some(person.to_owned()),
            place: DataPlace::parse(&format!("nd:data/{name}")).unwrap(),
            write: Some(Box::new(FileWrite {
                version,
                mode: 0o644,
                directory_mode: 0o755,
                sender_has_file: true,
                bucket: None,
            })),
            check: None,
        };
        self.storage
            .write(&WriteRequest { frame, project: "p".to_owned() }, &AtomicBool::new(false))
    }
}
