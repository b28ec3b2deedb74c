//! Tests that plant malicious entries under the file names that Muster uses in a state directory.
//! Muster must not follow them into another directory, called the protected tree.
//! `crates/dev/testkit/hostile-cases.md` lists the cases.

use std::fs;
use std::os::unix::fs::symlink;

use muster_testkit::{ProtectedTree, assert_listed};
use rustix::fs::{CWD, Mode};

use super::*;
use crate::journal::{Journal, Limits};

/// A case's name, a function that plants the entry, and whether locking should still succeed. The
/// function gets the state directory and the protected tree.
type Case = (&'static str, fn(&Path, &Path), bool);

#[test]
fn hostile_state_entries_cannot_modify_other_files() {
    let lock_cases: [Case; 6] = [
        (
            "state/lock-is-a-link",
            |dir, protected| symlink(protected.join("precious"), dir.join("lock")).unwrap(),
            false,
        ),
        (
            "state/lock-is-a-dangling-link",
            |dir, protected| symlink(protected.join("new"), dir.join("lock")).unwrap(),
            false,
        ),
        (
            "state/lock-is-a-pipe",
            |dir, _| {
                rustix::fs::mkfifoat(CWD, dir.join("lock"), Mode::RUSR | Mode::WUSR).unwrap();
            },
            false,
        ),
        ("state/lock-is-a-directory", |dir, _| fs::create_dir(dir.join("lock")).unwrap(), false),
        ("state/lock-is-a-device", |dir, _| symlink("/dev/null", dir.join("lock")).unwrap(), false),
        (
            "state/lock-has-another-name",
            |dir, protected| fs::hard_link(protected.join("precious"), dir.join("lock")).unwrap(),
            true,
        ),
    ];
    for (case, plant, can_lock) in lock_cases {
        let dir = tempfile::tempdir().unwrap();
        let protected = ProtectedTree::create(&dir.path().join("protected"));
        plant(dir.path(), protected.path());
        match DirLock::acquire(dir.path()) {
            Ok(_) => assert!(can_lock, "{case}"),
            Err(error) => {
                let is_not_a_file = matches!(error, LockError::NotAFile { .. });
                assert!(is_not_a_file && !can_lock, "{case}: {error}");
            }
        }
        fs::remove_file(dir.path().join("lock")).ok();
        protected.assert_untouched(case);
    }
    let journal_case = "state/unfinished-journal-is-links";
    assert_journal_replaces_symlinks(journal_case);
    assert_listed("state", lock_cases.iter().map(|(case, ..)| *case).chain([journal_case]));
}

/// Checks that a journal is created normally although there are symbolic links at the paths of its
/// temporary files.
fn assert_journal_replaces_symlinks(case: &str) {
    let dir = tempfile::tempdir().unwrap();
    let protected = ProtectedTree::create(&dir.path().join("protected"));
    let [reference_dir, state] = ["model", "state"].map(|name| dir.path().join(name));
    fs::create_dir(&state).unwrap();
    // Create a reference journal to learn the file names. For each file NAME, plant a link at
    // `NAME.tmp` that points to the protected file `precious`.
    drop(Journal::open(&reference_dir, Limits::default(), |_, _| {}).unwrap());
    let mut link_count = 0;
    for entry in fs::read_dir(&reference_dir).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if name != LOCK_FILE {
            let name = state.join(format!("{name}.tmp"));
            symlink(protected.path().join("precious"), name).unwrap();
            link_count += 1;
        }
    }
    assert!(link_count >= 2, "a journal has at least two files");
    drop(Journal::open(&state, Limits::default(), |_, _| {}).unwrap());
    let names = |dir: &Path| {
        let entries = fs::read_dir(dir).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        names
    };
    assert_eq!(
        names(&state),
        names(&reference_dir),
        "the journal has the same files as the reference journal"
    );
    protected.assert_untouched(case);
}
