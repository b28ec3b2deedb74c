//! Tests that random scripts in random directories produce the same files with and without `muster
//! run`. The only allowed difference is that a task in a sandbox cannot delete the user's files.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use crate::fixture::{Fixture, is_soak, run_to_end};
use crate::rng::Rng;
use crate::wait::SOON;

/// Ordinary and awkward file names.
const NAMES: [&[u8]; 16] = [
    b"run1.dat",
    b"run 2.dat",
    b"-3",
    b"a=b",
    b"[draft]",
    b"{}",
    b"caf\xc3\xa9",
    b"caf\xe9",
    b"line\nbreak",
    b"don't",
    b"100%",
    b"$HOME",
    b"a:b",
    b"what?",
    b"*.txt",
    b"Makefile",
];

/// The entries below a directory, with their properties.
type Listing = BTreeMap<PathBuf, Entry>;

#[derive(Debug, PartialEq, Eq)]
enum Entry {
    File { mode: u32, contents: Vec<u8> },
    Directory { mode: u32 },
    Link(PathBuf),
}

fn list(root: &Path) -> Listing {
    let mut listing = Listing::new();
    let mut pending = vec![root.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(&dir).expect("a directory") {
            let path = entry.expect("an entry").path();
            let metadata = fs::symlink_metadata(&path).expect("the entry exists");
            let mode = metadata.mode() & 0o7777;
            let entry = if metadata.is_symlink() {
                Entry::Link(fs::read_link(&path).expect("a link"))
            } else if metadata.is_dir() {
                pending.push(path.clone());
                Entry::Directory { mode }
            } else {
                let contents = fs::read(&path).expect("a file");
                Entry::File { mode, contents }
            };
            let name = path.strip_prefix(root).expect("the path is below the root").to_owned();
            listing.insert(name, entry);
        }
    }
    listing
}

/// One random case: a directory, and a script that changes it.
struct Case<'a> {
    rng: &'a mut Rng,
    root: PathBuf,
    /// Existing files, relative to `root`.
    files: Vec<PathBuf>,
    directories: Vec<PathBuf>,
    names_generated: u32,
}

impl Case<'_> {
    fn pick<'b>(rng: &mut Rng, from: &'b [PathBuf]) -> &'b Path {
        &from[rng.below(from.len() as u64) as usize]
    }

    /// Fills `root` with random files, directories and symbolic links.
    fn fill(&mut self) {
        for (n, name) in NAMES.into_iter().enumerate() {
            let relative_path =
                Self::pick(self.rng, &self.directories).join(OsStr::from_bytes(name));
            let path = self.root.join(&relative_path);
            match self.rng.below(8) {
                0 | 1 => {
                    fs::create_dir(&path).expect("a directory");
                    self.directories.push(relative_path);
                }
                2 if !self.files.is_empty() => {
                    let target = Self::pick(self.rng, &self.files).file_name().expect("a name");
                    let sibling = path.with_file_name(target);
                    if sibling.exists() {
                        symlink(target, &path).expect("a link");
                    }
                }
                kind => {
                    let lines = (0..self.rng.below(5)).map(|line| format!("a {n} {line}\n"));
                    fs::write(&path, lines.collect::<String>()).expect("a file");
                    let mode = [0o644, 0o600, 0o755][kind as usize % 3];
                    fs::set_permissions(&path, PermissionsExt::from_mode(mode))
                        .expect("the test owns the file");
                    let seconds = 1_700_000_000 + self.rng.below(1_000_000);
                    let modified = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
                    let file = fs::File::open(&path).expect("a file");
                    file.set_modified(modified).expect("the test owns the file");
                    self.files.push(relative_path);
                }
            }
        }
    }

    /// Returns an unused path in a random directory.
    fn new_name(&mut self) -> PathBuf {
        self.names_generated += 1;
        let name = NAMES[self.rng.below(NAMES.len() as u64) as usize];
        let name = [name, format!(".{}", self.names_generated).as_bytes()].concat();
        Self::pick(self.rng, &self.directories).join(OsString::from_vec(name))
    }

    /// Returns a script of a few commands.
    fn script(&mut self) -> OsString {
        let mut script = Vec::new();
        for _ in 0..=self.rng.below(5) {
            let file = shell_quote(Self::pick(self.rng, &self.files));
            let other = shell_quote(Self::pick(self.rng, &self.files));
            let dir = shell_quote(Self::pick(self.rng, &self.directories));
            let new = shell_quote(&self.new_name());
            // `NEW` and `OTHER` are placeholders for the paths `new` and `other`.
            let parts: [&[u8]; 3] = match self.rng.below(13) {
                0 => [b"cp ", &file, b" NEW"],
                1 => [b"cp -p ", &file, b" NEW"],
                2 => [b"mv ", &file, b" NEW"],
                3 => [b"gzip -nk ", &file, b""],
                4 => [b"gzip -n ", &file, b""],
                5 => [b"sed -i s/a/b/ ", &file, b""],
                6 => [b"tar --sort=name --mtime=@0 -cf NEW ", &file, b""],
                7 => [b"mkdir NEW; cp ", &file, b" NEW"],
                8 => [b"mkdir -p NEW; ls ", &dir, b" > NEW/list"],
                9 => [b"ln ", &file, b" NEW"],
                10 => [b"touch ", &file, b" NEW"],
                11 => [b"sort ", &file, b" > NEW; chmod 700 NEW"],
                _ => [b"cat ", &file, b" >> OTHER"],
            };
            let line = replace_bytes(&parts.concat(), b"NEW", &new);
            script.extend(replace_bytes(&line, b"OTHER", &other));
            script.push(b'\n');
        }
        script.extend(b"true");
        OsString::from_vec(script)
    }
}

/// Quotes a path for a shell, and prepends `./` so that the path cannot be taken for an option.
fn shell_quote(name: &Path) -> Vec<u8> {
    let name = [b"./", name.as_os_str().as_bytes()].concat();
    [b"'", &*replace_bytes(&name, b"'", b"'\\''"), b"'"].concat()
}

fn replace_bytes(text: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        match rest.strip_prefix(from) {
            Some(after) => {
                out.extend(to);
                rest = after;
            }
            None => {
                out.push(rest[0]);
                rest = &rest[1..];
            }
        }
    }
    out
}

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.expect("cp runs").success());
}

fn shell(dir: &Path, script: &OsStr) {
    let output = Command::new("sh").arg("-c").arg(script).current_dir(dir).output();
    output.expect("sh runs");
}

#[test]
fn random_scripts_give_the_same_files_as_without_muster() {
    let fixture = Fixture::new();
    let mut rng = Rng::from_env_or(23);
    let cases = if is_soak() { 500 } else { 12 };
    for case in 0..cases {
        let dir = |kind: &str| fixture.path(&format!("{case}-{kind}"));
        let before = dir("before");
        let without_muster = dir("plain");
        fs::create_dir(&before).expect("a directory");
        let mut generator = Case {
            rng: &mut rng,
            root: before.clone(),
            files: Vec::new(),
            directories: vec![PathBuf::new()],
            names_generated: 0,
        };
        generator.fill();
        let script = generator.script();
        copy(&before, &without_muster);
        shell(&without_muster, &script);
        let original = list(&before);
        let expected = list(&without_muster);

        let in_place = dir("in-place");
        copy(&before, &in_place);
        let mut command = fixture.muster("run --quiet --in-place -- sh -c");
        run_to_end(
            {
                command.arg(&script).current_dir(&in_place);
                command
            },
            SOON,
        )
        .ended_with(0);
        assert_eq!(list(&in_place), expected, "in place: {script:?}");

        let sandbox = dir("sandbox");
        copy(&before, &sandbox);
        let mut command = fixture.muster("run --quiet --output *");
        for name in fs::read_dir(&sandbox).expect("a directory") {
            let mut option = OsString::from("--input=");
            option.push(name.expect("an entry").file_name());
            command.arg(option);
        }
        command.args(["--allow-unchanged", "--", "sh", "-c"]).arg(&script);
        command.current_dir(&sandbox);
        run_to_end(command, SOON).ended_with(0);
        let actual = list(&sandbox);
        for (name, entry) in &original {
            // A file that the script deleted in the sandbox must remain in the user's directory.
            let is_gone = !expected.contains_key(name);
            let expected_entry = expected.get(name).filter(|_| !is_gone).unwrap_or(entry);
            assert_eq!(actual.get(name), Some(expected_entry), "{name:?} after {script:?}");
        }
        for (name, entry) in &expected {
            assert_eq!(actual.get(name), Some(entry), "{name:?} after {script:?}");
        }
        let unexpected = actual
            .keys()
            .find(|name| !original.contains_key(*name) && !expected.contains_key(*name));
        assert_eq!(unexpected, None, "{script:?}");
    }
}
