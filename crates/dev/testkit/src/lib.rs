//! Test helpers: skips, golden files, sample values, small disks, reserved ports, and
//! `ProtectedTree`.
//!
//! A hostile case is a security test with malicious input, for example a symbolic link that leads
//! out of Muster's directories. The test creates a `ProtectedTree` outside those directories, and
//! checks afterwards that the tree is unchanged. The tree contains secrets, programs, symbolic
//! links, pipes, hard links, and directories named like those that Muster cleans up.
//!
//! `crates/dev/testkit/hostile-cases.md` lists the hostile cases, and [`assert_listed`] checks that the
//! tests match that list.

mod disk;
pub mod golden;
mod ports;
mod program;
pub mod samples;
mod skips;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Mode, Timespec, Timestamps, XattrFlags};

pub use crate::disk::SmallDisk;
pub use crate::ports::{reserve_address, reserve_port};
pub use crate::program::{built_program, enter_test_home};
pub use crate::skips::{require_program, require_root, require_unprivileged, skip};

/// A directory tree that a test must not change, with a record of its initial state.
#[derive(Debug)]
pub struct ProtectedTree {
    root: PathBuf,
    initial_states: BTreeMap<PathBuf, EntryState>,
}

/// The state of one file or directory.
#[derive(Debug, PartialEq, Eq)]
struct EntryState {
    /// The file type and the permission bits.
    mode: u32,
    /// The user ID and group ID.
    owner: (u32, u32),
    inode: u64,
    hard_link_count: u64,
    bytes: u64,
    /// The modification time, as seconds and nanoseconds.
    mtime: (i64, i64),
    device: u64,
    /// The contents of a file, or the target of a symbolic link.
    contents: Vec<u8>,
    /// One extended attribute, where the file system has them.
    attribute: Option<Vec<u8>>,
}

/// The contents of the file `precious` in the protected tree.
pub const PRECIOUS: &str = "not for tasks\n";

impl ProtectedTree {
    /// Creates the tree at `root`, which must not exist.
    ///
    /// # Panics
    /// Panics if any part of the tree cannot be created.
    pub fn create(root: &Path) -> Self {
        let dir = |name: &str, mode| {
            let mut builder = DirBuilder::new();
            let path = root.join(name);
            builder.recursive(true).mode(mode).create(&path).expect("a directory");
            fs::set_permissions(path, Permissions::from_mode(mode))
                .expect("the permissions are set");
        };
        let file = |name: &str, contents: &str, mode| {
            let path = root.join(name);
            fs::write(&path, contents).expect("a file");
            fs::set_permissions(path, Permissions::from_mode(mode))
                .expect("the permissions are set");
        };
        // Reuse the names of a worker's slot and store directories, so that a stray clean-up would
        // hit them.
        for name in
            ["", "inner/deep", "box", "0/box", "copies", "slots", "tmp", "partial", "objects/0"]
        {
            dir(name, 0o750);
            file(&Path::new(name).join("kept").to_string_lossy(), "kept", 0o600);
        }
        dir("shared", 0o1777);
        file("precious", PRECIOUS, 0o640);
        file("program", "#!/bin/sh\n", 0o4755);
        file("read-only", "as it is", 0o444);
        file("empty", "", 0o600);
        file("box/out", "an output", 0o600);
        file("twin", "two names", 0o600);
        fs::hard_link(root.join("twin"), root.join("inner/twin"))
            .expect("the hard link is created");
        symlink("precious", root.join("link")).expect("a link");
        symlink("inner", root.join("way")).expect("a link");
        symlink("nowhere", root.join("store-gone")).expect("a link");
        let pipe = root.join("pipe");
        rustix::fs::mkfifoat(CWD, pipe, Mode::RUSR | Mode::WUSR).expect("a pipe");
        // Ignore errors, because some file systems do not support extended attributes.
        let _ =
            rustix::fs::setxattr(root.join("precious"), ATTRIBUTE, b"tagged", XattrFlags::empty());
        let mut protected = Self { root: root.to_owned(), initial_states: BTreeMap::new() };
        protected.backdate();
        protected.initial_states = protected.snapshot();
        protected
    }

    /// Returns the path of the tree.
    pub fn path(&self) -> &Path {
        &self.root
    }

    /// Checks that the tree is unchanged.
    ///
    /// # Panics
    /// Panics if the tree has changed. The message names the change and the `case`.
    pub fn assert_untouched(&self, case: &str) {
        let current = self.snapshot();
        for (path, initial_state) in &self.initial_states {
            assert_eq!(
                current.get(path),
                Some(initial_state),
                "{case}: {} of the protected tree",
                path.display()
            );
        }
        let new: Vec<_> =
            current.keys().filter(|path| !self.initial_states.contains_key(*path)).collect();
        assert!(new.is_empty(), "{case}: the protected tree has {new:?}");
    }

    /// Backdates all files, so that an age-based clean-up would remove them and any write shows.
    fn backdate(&self) {
        let old = Timespec { tv_sec: 1_000_000_000, tv_nsec: 123_456_789 };
        let times = Timestamps { last_access: old, last_modification: old };
        for path in self.paths() {
            rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)
                .expect("the timestamps are set");
        }
    }

    /// Returns all paths, including the root.
    fn paths(&self) -> Vec<PathBuf> {
        let mut paths = vec![self.root.clone()];
        let mut next_index = 0;
        while next_index < paths.len() {
            let is_dir =
                fs::symlink_metadata(&paths[next_index]).is_ok_and(|metadata| metadata.is_dir());
            if is_dir {
                let entries = fs::read_dir(&paths[next_index]).expect("a directory");
                let children = entries.map(|entry| entry.expect("an entry").path());
                paths.extend(children.collect::<Vec<_>>());
            }
            next_index += 1;
        }
        paths
    }

    fn snapshot(&self) -> BTreeMap<PathBuf, EntryState> {
        let paths = self.paths().into_iter();
        paths.map(|path| (path.clone(), read_entry_state(&path))).collect()
    }
}

fn read_entry_state(path: &Path) -> EntryState {
    let metadata = fs::symlink_metadata(path).expect("the entry exists");
    let contents = if metadata.is_file() {
        fs::read(path).expect("the file is readable")
    } else if metadata.is_symlink() {
        let target = fs::read_link(path).expect("the link is readable");
        target.into_os_string().into_encoded_bytes()
    } else {
        Vec::new()
    };
    let mut attribute = [0; 64];
    let length = rustix::fs::lgetxattr(path, ATTRIBUTE, &mut attribute);
    EntryState {
        mode: metadata.mode(),
        owner: (metadata.uid(), metadata.gid()),
        inode: metadata.ino(),
        hard_link_count: metadata.nlink(),
        bytes: metadata.size(),
        mtime: (metadata.mtime(), metadata.mtime_nsec()),
        device: metadata.rdev(),
        contents,
        attribute: length.ok().map(|length| attribute[..length].to_vec()),
    }
}

/// The extended attribute that is set on the file `precious`.
const ATTRIBUTE: &str = "user.muster.test";

/// The document that lists every hostile case.
const HOSTILE_CASES: &str = include_str!("../hostile-cases.md");

/// Checks that `hostile-cases.md` lists exactly the cases `names` for `area`, in the same order.
///
/// # Panics
/// Panics if the two lists differ.
pub fn assert_listed<'a>(area: &str, names: impl IntoIterator<Item = &'a str>) {
    let names: Vec<&str> = names.into_iter().collect();
    let prefix = format!("{area}/");
    let listed: Vec<&str> =
        listed_cases().map(|(_, name)| name).filter(|name| name.starts_with(&prefix)).collect();
    assert_eq!(
        names, listed,
        "the cases of {area} here, and in crates/dev/testkit/hostile-cases.md"
    );
    println!("{} cases of {area}", names.len());
}

/// Returns the number and the name of each case in `hostile-cases.md`.
fn listed_cases() -> impl Iterator<Item = (usize, &'static str)> {
    HOSTILE_CASES.lines().filter_map(|line| {
        let (number, rest) = line.strip_prefix("| ")?.split_once(" | `")?;
        Some((number.parse().ok()?, rest.split_once('`')?.0))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn listed_cases_are_numbered_unique_and_at_least_75() {
        let numbers: Vec<usize> = listed_cases().map(|(number, _)| number).collect();
        assert_eq!(numbers, (1..=numbers.len()).collect::<Vec<_>>());
        assert!(numbers.len() >= 75, "{} cases", numbers.len());
        let names: BTreeSet<&str> = listed_cases().map(|(_, name)| name).collect();
        assert_eq!(names.len(), numbers.len(), "the case names are unique");
    }

    #[test]
    fn protected_tree_detects_every_change() {
        type Mutation = fn(&Path);
        let mutations: [(&str, Mutation); 8] = [
            ("a write of the same length", |root| {
                fs::write(root.join("box/kept"), "tpek").expect("written")
            }),
            ("a time", |root| {
                let old = fs::read(root.join("empty")).expect("a file");
                fs::write(root.join("empty"), old).expect("written");
            }),
            ("a mode", |root| {
                let mode = Permissions::from_mode(0o640);
                fs::set_permissions(root.join("tmp/kept"), mode).expect("a mode");
            }),
            ("another name", |root| {
                fs::hard_link(root.join("twin"), root.join("../third")).expect("a name")
            }),
            ("a new file", |root| fs::write(root.join("inner/new"), "").expect("a file")),
            ("a file less", |root| fs::remove_file(root.join("objects/0/kept")).expect("removed")),
            ("a link", |root| {
                fs::remove_file(root.join("way")).expect("removed");
                symlink("box", root.join("way")).expect("a link");
            }),
            ("a replaced file", |root| {
                fs::copy(root.join("precious"), root.join("copy")).expect("a copy");
                fs::rename(root.join("copy"), root.join("precious")).expect("renamed");
            }),
        ];
        for (case, mutate) in mutations {
            let base =
                std::env::temp_dir().join(format!("muster-protected-{}", std::process::id()));
            fs::create_dir(&base).expect("a directory");
            let protected = ProtectedTree::create(&base.join("protected"));
            protected.assert_untouched(case);
            mutate(protected.path());
            let result = std::panic::catch_unwind(|| protected.assert_untouched(case));
            fs::remove_dir_all(&base).expect("removed");
            assert!(result.is_err(), "the change is detected: {case}");
        }
    }
}
