//! Tests for files that change while they are being collected or removed. A task's processes are
//! dead by then, so the tests make the changes from another thread. The protected tree must stay
//! untouched.

use std::os::fd::AsFd;
use std::os::unix::fs::symlink;
use std::sync::atomic::{AtomicBool, Ordering};

use muster_store::content::ContentError;
use muster_store::remove_tree;
use muster_testkit::{ProtectedTree, assert_listed};

use super::*;
use crate::collect_outputs::{self, OutputSources};
use crate::staged_files::StagedFiles;

/// A modification that runs in a loop. Its arguments are the sandbox and the protected tree.
type Change = fn(&Path, &Path);

#[test]
fn a_file_that_changes_while_it_is_collected_is_stored_whole_or_not_at_all() {
    // (case name, declared output, concurrent change, reasons why the output may be missing)
    let cases: [(&str, &str, Change, &[MissingReason]); 5] = [
        ("race/link-for-file", "out", swap_file_and_symlink, &[MissingReason::Link]),
        ("race/pipe-for-file", "out", swap_file_and_fifo, &[MissingReason::SpecialFile]),
        ("race/directory-for-file", "out/kept", swap_file_and_directory, &[MissingReason::Absent]),
        (
            "race/link-for-directory",
            "d/precious",
            swap_directory_and_symlink,
            &[MissingReason::Link, MissingReason::Absent],
        ),
        ("race/file-that-grows", "out", append_to_file, &[MissingReason::Absent]),
    ];
    let root = create_test_dir("race");
    let protected = ProtectedTree::create(&root.join("protected"));
    let store = ContentStore::open(&root.join("store")).expect("a store");
    for (case, output, change, expected_reasons) in cases {
        let dir = root.join("box");
        fs::create_dir(&dir).expect("a directory");
        let seen_collected_and_missing = collect_while_changing(
            &store,
            &dir,
            protected.path(),
            output,
            change,
            expected_reasons,
        );
        assert_eq!(
            seen_collected_and_missing,
            [true, true],
            "{case}: the output was seen both collected and missing"
        );
        protected.assert_untouched(case);
        remove_tree::remove_tree(&dir).expect("removed");
    }
    let removal_cases = [
        remove_while_changing(&root, &protected, "race/swept-while-filled", create_entries),
        remove_while_changing(
            &root,
            &protected,
            "race/swept-while-turned",
            swap_directory_and_symlink,
        ),
    ];
    let cases = cases.iter().map(|(case, ..)| *case);
    // `hostile-cases.md` must list exactly these case names.
    assert_listed("race", cases.chain(removal_cases));
    remove_tree::remove_tree(&root).expect("removed");
}

/// Collects `output` repeatedly while `change` runs. Returns whether it was ever collected as a
/// file, and whether it was ever missing for one of `expected_reasons`.
fn collect_while_changing(
    store: &ContentStore,
    dir: &Path,
    protected: &Path,
    output: &str,
    change: Change,
    expected_reasons: &[MissingReason],
) -> [bool; 2] {
    let execution = with_outputs(sh("true"), &[output]);
    let dir_file = fs::File::open(dir).expect("a directory");
    // [was ever collected, was ever missing for an expected reason]
    let mut seen_collected_and_missing = [false; 2];
    run_concurrently(
        || change(dir, protected),
        || {
            for _ in 0..ROUNDS_MAX {
                let staged = StagedFiles::default();
                let sources = OutputSources {
                    store,
                    work: dir_file.as_fd(),
                    slot: dir_file.as_fd(),
                    staged: &staged,
                };
                match collect_outputs::collect(
                    sources,
                    &execution,
                    &ExitReason::Exited(0),
                    &mut None,
                ) {
                    Ok(collected) => {
                        for output in &collected.outputs {
                            assert_has_test_contents(store, output.file.digest);
                            seen_collected_and_missing[0] = true;
                        }
                        for missing in collected.missing {
                            seen_collected_and_missing[1] |=
                                expected_reasons.contains(&missing.reason);
                            let is_allowed = expected_reasons.contains(&missing.reason)
                                || missing.reason == MissingReason::Absent;
                            assert!(is_allowed, "{missing:?}");
                        }
                    }
                    // The entry was changed between two checks.
                    Err(ExitReason::CollectingFailed { .. }) => {
                        seen_collected_and_missing[1] |= expected_reasons.is_empty()
                    }
                    Err(reason) => panic!("{reason:?}"),
                }
                if seen_collected_and_missing == [true, true] {
                    break;
                }
            }
        },
    );
    seen_collected_and_missing
}

/// Asserts that a stored output contains only data written by a [`Change`]. If the output does not
/// match its digest, verification must remove it from the store.
fn assert_has_test_contents(store: &ContentStore, digest: Digest) {
    match store.open_object(digest) {
        Ok(mut file) => {
            let mut contents = String::new();
            file.read_to_string(&mut contents).expect("text");
            assert_eq!(contents.replace(CONTENTS, ""), "");
        }
        Err(ContentError::Absent { .. }) => {}
        Err(error) => panic!("{error}"),
    }
    if matches!(store.verify(digest), Ok(false)) {
        assert!(store.contains(digest).is_none());
    }
}

/// Empties a directory repeatedly while `change` runs in it, and checks that a final removal leaves
/// nothing behind. Returns the name `case`.
fn remove_while_changing(
    root: &Path,
    protected: &ProtectedTree,
    case: &'static str,
    change: Change,
) -> &'static str {
    let dir = root.join("box");
    fs::create_dir(&dir).expect("a directory");
    let dir_file = fs::File::open(&dir).expect("a directory");
    run_concurrently(
        || change(&dir, protected.path()),
        || {
            for _ in 0..300 {
                // Ignore errors, because the writer may outpace the removal. The call only has to
                // return.
                let _ = remove_tree::remove_contents(dir_file.as_fd());
            }
        },
    );
    remove_tree::remove_contents(dir_file.as_fd()).expect("empty");
    assert_eq!(fs::read_dir(&dir).expect("a directory").count(), 0, "{case}");
    protected.assert_untouched(case);
    remove_tree::remove_tree(&dir).expect("removed");
    case
}

/// Runs `work` while another thread calls `change` in a loop.
fn run_concurrently(change: impl Fn() + Sync, work: impl FnOnce()) {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                change();
            }
        });
        // Stop the other thread even if an assertion fails, because the scope waits for it.
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_done.store(true, Ordering::Relaxed);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
}

fn swap_file_and_symlink(dir: &Path, protected: &Path) {
    // Errors are ignored, because the collector may move these files at any time.
    let _ = fs::write(dir.join("f"), CONTENTS);
    let _ = fs::rename(dir.join("f"), dir.join("out"));
    let _ = symlink(protected.join("precious"), dir.join("l"));
    let _ = fs::rename(dir.join("l"), dir.join("out"));
}

fn swap_file_and_fifo(dir: &Path, _: &Path) {
    let _ = fs::write(dir.join("f"), CONTENTS);
    let _ = fs::rename(dir.join("f"), dir.join("out"));
    let _ = rustix::fs::mkfifoat(rustix::fs::CWD, dir.join("p"), rustix::fs::Mode::RWXU);
    let _ = fs::rename(dir.join("p"), dir.join("out"));
}

fn swap_file_and_directory(dir: &Path, _: &Path) {
    let _ = fs::create_dir(dir.join("out"));
    let _ = fs::write(dir.join("out/kept"), CONTENTS);
    let _ = fs::rename(dir.join("out"), dir.join("o"));
    let _ = fs::write(dir.join("out"), CONTENTS);
    let _ = fs::remove_file(dir.join("out"));
    let _ = fs::rename(dir.join("o"), dir.join("out"));
}

fn swap_directory_and_symlink(dir: &Path, protected: &Path) {
    let _ = fs::create_dir(dir.join("d"));
    let _ = fs::write(dir.join("d/precious"), CONTENTS);
    let _ = fs::rename(dir.join("d"), dir.join("e"));
    let _ = symlink(protected, dir.join("d"));
    let _ = fs::remove_file(dir.join("d"));
    let _ = fs::rename(dir.join("e"), dir.join("d"));
}

fn append_to_file(dir: &Path, _: &Path) {
    use std::fs::File;
    let open_result = File::options().append(true).create(true).open(dir.join("out"));
    if let Ok(mut file) = open_result {
        let _ = file.write_all(CONTENTS.as_bytes());
    }
}

fn create_entries(dir: &Path, protected: &Path) {
    for name in ["a", "b", "c"] {
        let _ = fs::create_dir_all(dir.join(name).join("d/e"));
        let _ = symlink(protected, dir.join(name).join("d/l"));
        let _ = fs::write(dir.join(name).join("f"), CONTENTS);
    }
}

/// The contents of the files in these tests, possibly repeated.
const CONTENTS: &str = "mine\n";

/// The maximum number of collection attempts, far more than a test normally needs.
const ROUNDS_MAX: u32 = 200_000;
