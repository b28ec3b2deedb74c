//! Files that change while they are collected or removed. No process of a task is alive then, so
//! the tests change them from outside.

use std::os::fd::AsFd;
use std::os::unix::fs::symlink;
use std::sync::atomic::{AtomicBool, Ordering};

use muster_store::content::ContentError;

use rustix::fs::Mode;

use super::super::super::collect_outputs::{self, OutputSources};
use super::super::super::remove_tree;
use super::super::super::staged_files::StagedFiles;
use super::*;

/// A change that is repeated in a directory. It also gets the protected tree.
type Change = fn(&Path, &Path);

#[test]
fn a_file_that_changes_while_it_is_collected_is_stored_whole_or_not_at_all() {
    let cases: [(&str, &str, Change, &[MissingReason]); 5] = [
        (
            "race/link-for-file",
            "out",
            link_for_file,
            &[MissingReason::Link],
        ),
        (
            "race/pipe-for-file",
            "out",
            pipe_for_file,
            &[MissingReason::SpecialFile],
        ),
        (
            "race/directory-for-file",
            "out/kept",
            directory_for_file,
            &[MissingReason::Absent],
        ),
        (
            "race/link-for-directory",
            "d/precious",
            link_for_directory,
            &[MissingReason::Link, MissingReason::Absent],
        ),
        (
            "race/file-that-grows",
            "out",
            file_that_grows,
            &[MissingReason::Absent],
        ),
    ];
    let root = scratch("race");
    let protected = ProtectedTree::create(&root.join("protected"));
    let store = ContentStore::open(&root.join("store")).expect("a store");
    for (case, output, change, expected_reasons) in cases {
        let dir = root.join("box");
        fs::create_dir(&dir).expect("a directory");
        let seen = collect_while(
            &store,
            &dir,
            protected.path(),
            output,
            change,
            expected_reasons,
        );
        assert_eq!(
            seen,
            [true, true],
            "{case}: both were met, files and what is none"
        );
        protected.assert_untouched(case);
        remove_tree::remove_tree(&dir).expect("removed");
    }
    let swept = [
        sweep_races(&root, &protected, "race/swept-while-filled", fill),
        sweep_races(
            &root,
            &protected,
            "race/swept-while-turned",
            link_for_directory,
        ),
    ];
    let cases = cases.iter().map(|(case, ..)| *case);
    assert_listed("race", cases.chain(swept));
    remove_tree::remove_tree(&root).expect("removed");
}

/// Collects `output` from `dir` until it was found both as a file and as something else. Returns which of the two
/// occurred.
fn collect_while(
    store: &ContentStore,
    dir: &Path,
    protected: &Path,
    output: &str,
    change: Change,
    expected_reasons: &[MissingReason],
) -> [bool; 2] {
    let run = outputs(sh("true"), &[output]);
    let opened = fs::File::open(dir).expect("a directory");
    let mut seen = [false; 2];
    beside(
        || change(dir, protected),
        || {
            for _ in 0..ROUNDS_MAX {
                let staged = StagedFiles::default();
                let sources = OutputSources {
                    store,
                    work: opened.as_fd(),
                    is_empty: false,
                    slot: opened.as_fd(),
                    staged: &staged,
                    umask: Mode::empty(),
                };
                match collect_outputs::collect(sources, &run, &ExitReason::Exited(0), None) {
                    Ok(collected) => {
                        for output in &collected.outputs {
                            assert_is_own(store, output.file.digest);
                            seen[0] = true;
                        }
                        for missing in collected.missing {
                            seen[1] |= expected_reasons.contains(&missing.reason);
                            let is_allowed = expected_reasons.contains(&missing.reason)
                                || missing.reason == MissingReason::Absent;
                            assert!(is_allowed, "{missing:?}");
                        }
                    }
                    // The entry was changed between two checks.
                    Err(ExitReason::CollectingFailed { .. }) => {
                        seen[1] |= expected_reasons.is_empty()
                    }
                    Err(reason) => panic!("{reason:?}"),
                }
                if seen == [true, true] {
                    break;
                }
            }
        },
    );
    seen
}

/// Checks contents in the store: they were written by a [`Change`] completely, or the store detects that they do not
/// match their digest.
fn assert_is_own(store: &ContentStore, digest: Digest) {
    match store.open_object(digest) {
        Ok(mut file) => {
            let mut contents = String::new();
            file.read_to_string(&mut contents).expect("text");
            assert_eq!(contents.replace(MINE, ""), "");
        }
        Err(ContentError::Absent { .. }) => {}
        Err(error) => panic!("{error}"),
    }
    if matches!(store.verify(digest), Ok(false)) {
        assert!(store.contains(digest).is_none());
    }
}

/// Empties a directory while `change` is repeated in it, and once more afterwards.
fn sweep_races(
    root: &Path,
    protected: &ProtectedTree,
    case: &'static str,
    change: Change,
) -> &'static str {
    let dir = root.join("box");
    fs::create_dir(&dir).expect("a directory");
    let opened = fs::File::open(&dir).expect("a directory");
    beside(
        || change(&dir, protected.path()),
        || {
            for _ in 0..300 {
                // The writer may be faster than the removal, which must return nevertheless.
                let _ = remove_tree::remove_contents(opened.as_fd());
            }
        },
    );
    remove_tree::remove_contents(opened.as_fd()).expect("empty");
    assert_eq!(
        fs::read_dir(&dir).expect("a directory").count(),
        0,
        "{case}"
    );
    protected.assert_untouched(case);
    remove_tree::remove_tree(&dir).expect("removed");
    case
}

/// Runs `work` while `change` is repeated.
fn beside(change: impl Fn() + Sync, work: impl FnOnce()) {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                change();
            }
        });
        work();
        is_over.store(true, Ordering::Relaxed);
    });
}

fn link_for_file(dir: &Path, protected: &Path) {
    // Errors are ignored, because the collector may move these files at any time.
    let _ = fs::write(dir.join("f"), MINE);
    let _ = fs::rename(dir.join("f"), dir.join("out"));
    let _ = symlink(protected.join("precious"), dir.join("l"));
    let _ = fs::rename(dir.join("l"), dir.join("out"));
}

fn pipe_for_file(dir: &Path, _: &Path) {
    let _ = fs::write(dir.join("f"), MINE);
    let _ = fs::rename(dir.join("f"), dir.join("out"));
    let _ = rustix::fs::mkfifoat(rustix::fs::CWD, dir.join("p"), rustix::fs::Mode::RWXU);
    let _ = fs::rename(dir.join("p"), dir.join("out"));
}

fn directory_for_file(dir: &Path, _: &Path) {
    let _ = fs::create_dir(dir.join("out"));
    let _ = fs::write(dir.join("out/kept"), MINE);
    let _ = fs::rename(dir.join("out"), dir.join("o"));
    let _ = fs::write(dir.join("out"), MINE);
    let _ = fs::remove_file(dir.join("out"));
    let _ = fs::rename(dir.join("o"), dir.join("out"));
}

fn link_for_directory(dir: &Path, protected: &Path) {
    let _ = fs::create_dir(dir.join("d"));
    let _ = fs::write(dir.join("d/precious"), MINE);
    let _ = fs::rename(dir.join("d"), dir.join("e"));
    let _ = symlink(protected, dir.join("d"));
    let _ = fs::remove_file(dir.join("d"));
    let _ = fs::rename(dir.join("e"), dir.join("d"));
}

fn file_that_grows(dir: &Path, _: &Path) {
    use std::fs::File;
    let options = File::options()
        .append(true)
        .create(true)
        .open(dir.join("out"));
    if let Ok(mut file) = options {
        let _ = file.write_all(MINE.as_bytes());
    }
}

fn fill(dir: &Path, protected: &Path) {
    for name in ["a", "b", "c"] {
        let _ = fs::create_dir_all(dir.join(name).join("d/e"));
        let _ = symlink(protected, dir.join(name).join("d/l"));
        let _ = fs::write(dir.join(name).join("f"), MINE);
    }
}

/// The contents of the files in these tests, possibly repeated.
const MINE: &str = "mine\n";

/// A limit on attempts, far above what is needed.
const ROUNDS_MAX: u32 = 200_000;
