//! Tests downloading a result when a symbolic link, pipe, device or directory is already at its
//! path. The user's symbolic links are followed where the target is usable. Each case also has a
//! *protected* directory next to the results directory, and the download must never change it.
//! `crates/dev/testkit/hostile-cases.md` lists the cases.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::os::unix::net::UnixListener;

use muster_proto::task::FileRef;
use muster_testkit::{ProtectedTree, assert_listed, require_root};
use rustix::fs::{FileType, mkfifoat, mknodat};

use super::*;

/// A test case: its name, a set-up function, the result's file name, and the expected behaviour.
/// The set-up function gets the results directory and the protected directory.
type Case = (&'static str, fn(&Path, &Path), &'static str, Expected);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    /// A new file is written.
    Written,
    /// The result is written to the target of the user's symbolic link, and the link is kept.
    Followed,
    /// The result is refused, and the directory is unchanged.
    Refused,
}

#[test]
fn hostile_entries_cannot_redirect_a_result_into_protected_files() {
    let cases: Vec<Case> = [link_cases(), special_file_cases(), parent_directory_cases()].concat();
    for &(case, set_up, name, expected) in &cases {
        if case.ends_with("device") && !require_root(case) {
            continue;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let protected = ProtectedTree::create(&dir.path().join("protected"));
        let results = dir.path().join("results");
        fs::create_dir(&results).expect("a directory");
        set_up(&results, protected.path());
        let paths_before = list_paths(&results);
        let target = results.join(name);
        match write_result_file(&results, name) {
            Ok(result) if expected == Expected::Followed => {
                assert_eq!(result, WriteResult::Written, "{case}");
                assert_eq!(list_paths(&results), paths_before, "{case}: the link stays");
                assert_eq!(fs::read(&target).expect("a file"), RESULT_CONTENTS, "{case}");
            }
            Ok(result) => {
                assert_eq!((result, expected), (WriteResult::Written, Expected::Written), "{case}");
                let metadata = fs::symlink_metadata(&target).expect("a file");
                assert!(metadata.is_file() && metadata.nlink() == 1, "{case}");
                assert_eq!(
                    // Setuid, setgid, sticky, and write access for the group and for others.
                    metadata.mode() & 0o7022,
                    0,
                    "{case}: no unexpected permission"
                );
                assert_eq!(fs::read(&target).expect("a file"), RESULT_CONTENTS, "{case}");
            }
            Err(error) => {
                assert_eq!(expected, Expected::Refused, "{case}: {error}");
                assert_eq!(list_paths(&results), paths_before, "{case}: no temporary file is left");
            }
        }
        protected.assert_untouched(case);
    }
    check_temp_files();
    assert_listed("client", cases.iter().map(|(case, ..)| *case).chain(TEMP_FILE_CASES));
}

fn link_cases() -> Vec<Case> {
    vec![
        (
            "client/link-to-a-file",
            |dir, _| {
                fs::write(dir.join("../kept"), "old").expect("a file");
                symlink("../kept", dir.join("out")).expect("a link");
            },
            "out",
            Expected::Followed,
        ),
        (
            "client/link-to-nothing",
            |dir, _| symlink("../new", dir.join("out")).expect("a link"),
            "out",
            Expected::Followed,
        ),
        (
            "client/link-to-a-directory",
            |dir, protected| symlink(protected, dir.join("out")).expect("a link"),
            "out",
            Expected::Refused,
        ),
        (
            "client/link-to-itself",
            |dir, _| symlink("out", dir.join("out")).expect("a link"),
            "out",
            Expected::Refused,
        ),
        (
            "client/another-name-of-a-file",
            |dir, protected| {
                fs::hard_link(protected.join("precious"), dir.join("out")).expect("a name")
            },
            "out",
            Expected::Written,
        ),
    ]
}

fn special_file_cases() -> Vec<Case> {
    vec![
        (
            "client/read-only-file",
            |dir, _| {
                fs::write(dir.join("out"), "old").expect("a file");
                let mode = std::os::unix::fs::PermissionsExt::from_mode(0o4000);
                fs::set_permissions(dir.join("out"), mode).expect("a mode");
            },
            "out",
            Expected::Written,
        ),
        (
            "client/pipe",
            |dir, _| mkfifoat(CWD, dir.join("out"), Mode::RWXU).expect("a pipe"),
            "out",
            Expected::Written,
        ),
        (
            "client/socket",
            |dir, _| drop(UnixListener::bind(dir.join("out")).expect("a socket")),
            "out",
            Expected::Written,
        ),
        (
            "client/device",
            |dir, _| {
                let dev_zero = rustix::fs::makedev(1, 5);
                mknodat(CWD, dir.join("out"), FileType::CharacterDevice, Mode::RWXU, dev_zero)
                    .expect("a device");
            },
            "out",
            Expected::Written,
        ),
        (
            "client/directory",
            |dir, protected| {
                fs::create_dir(dir.join("out")).expect("a directory");
                symlink(protected, dir.join("out/link")).expect("a link");
            },
            "out",
            Expected::Refused,
        ),
    ]
}

/// Cases in which a parent directory of the result is a link, a pipe or a file.
fn parent_directory_cases() -> Vec<Case> {
    vec![
        (
            "client/way-through-a-link",
            |dir, _| {
                fs::create_dir(dir.join("../scratch")).expect("a directory");
                symlink("../scratch", dir.join("d")).expect("a link");
            },
            "d/out",
            Expected::Followed,
        ),
        (
            "client/way-through-a-link-upwards",
            |dir, _| symlink("..", dir.join("d")).expect("a link"),
            "d/out",
            Expected::Followed,
        ),
        (
            "client/way-through-a-deeper-link",
            |dir, _| {
                fs::create_dir(dir.join("d")).expect("a directory");
                symlink("../..", dir.join("d/e")).expect("a link");
            },
            "d/e/inner/out",
            Expected::Followed,
        ),
        (
            "client/way-through-a-link-to-nothing",
            |dir, _| symlink("../new", dir.join("d")).expect("a link"),
            "d/out",
            Expected::Refused,
        ),
        (
            "client/way-through-a-pipe",
            |dir, _| mkfifoat(CWD, dir.join("d"), Mode::RWXU).expect("a pipe"),
            "d/out",
            Expected::Refused,
        ),
        (
            "client/way-through-another-result",
            |dir, _| fs::write(dir.join("d"), "a result").expect("a file"),
            "d/out",
            Expected::Refused,
        ),
    ]
}

/// Names of the cases that `check_temp_files` covers, in order.
const TEMP_FILE_CASES: [&str; 3] = [
    "client/wrong-contents-over-a-link",
    "client/way-turned-while-written",
    "client/drafts-have-names-of-chance",
];

/// Checks the temporary file to which a result is written before it gets its final name.
fn check_temp_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let protected = ProtectedTree::create(&dir.path().join("protected"));
    let results = dir.path().join("results");
    let root = DownloadDir::open(&results, &Arc::default(), muster_store::Durability::Synced)
        .expect("a root");

    // 1. A file with the wrong contents never replaces an existing link.
    let mut file = root.create_file(&result("d/out", false)).expect("a temporary file");
    symlink("elsewhere", results.join("d/out")).expect("a link");
    file.write(b"forged").expect("written");
    let write_result = file.finish(digest(RESULT_CONTENTS)).expect("finished");
    assert_eq!(write_result, WriteResult::DigestMismatch);
    assert!(results.join("d/out").is_symlink(), "the existing symbolic link is kept");
    protected.assert_untouched(TEMP_FILE_CASES[0]);

    // 2. Swapping the parent directory for a link during the write does not redirect the file.
    let mut file = root.create_file(&result("d/out", true)).expect("a temporary file");
    file.write(RESULT_CONTENTS).expect("written");
    fs::rename(results.join("d"), results.join("e")).expect("renamed");
    symlink(protected.path(), results.join("d")).expect("a link");
    assert_eq!(file.finish(digest(RESULT_CONTENTS)).expect("finished"), WriteResult::Written);
    assert_eq!(fs::read(results.join("e/out")).expect("a file"), RESULT_CONTENTS);
    protected.assert_untouched(TEMP_FILE_CASES[1]);

    // 3. Temporary names all differ, and a task cannot give such a name to an output.
    let files = [false; 8]
        .map(|is_executable| root.create_file(&result("out", is_executable)).expect("a file"));
    let mut names: Vec<&str> = files.iter().map(|file| file.temp_name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), 8);
    assert!(root.create_file(&result(names[0], false)).is_err(), "{names:?}");
    protected.assert_untouched(TEMP_FILE_CASES[2]);
}

fn write_result_file(root: &Path, name: &str) -> io::Result<WriteResult> {
    let mut file = DownloadDir::open(root, &Arc::default(), muster_store::Durability::Synced)?
        .create_file(&result(name, true))?;
    file.write(RESULT_CONTENTS)?;
    file.finish(digest(RESULT_CONTENTS))
}

fn result(name: &str, executable: bool) -> ResultFile {
    let digest = digest(RESULT_CONTENTS);
    let bytes = RESULT_CONTENTS.len() as u64;
    ResultFile::plain(&DownloadTarget {
        name: RelPath::new(name).expect("a name"),
        file: FileRef { digest, bytes },
        executable,
    })
}

fn digest(bytes: &[u8]) -> Digest {
    Digest(*blake3::hash(bytes).as_bytes())
}

/// Lists all paths below `dir`, sorted.
fn list_paths(dir: &Path) -> Vec<String> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let entry = entry.expect("an entry");
        names.push(entry.path().to_string_lossy().into_owned());
        if entry.file_type().expect("a kind").is_dir() {
            names.extend(list_paths(&entry.path()));
        }
    }
    names.sort();
    names
}

const RESULT_CONTENTS: &[u8] = b"a result";
