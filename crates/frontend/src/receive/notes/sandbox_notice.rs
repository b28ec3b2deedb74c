//! Tells the user, before the first task starts, which files in the current directory are uploaded.
//!
//! It states facts from the directory's listing, and does not guess what a program will open.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;

use muster_executor::glob::{ExcludedPaths, is_tool_directory};
use muster_proto::limits::SANDBOX_FILES_MAX;
use muster_proto::os_text;
use muster_proto::text::quantity::counted;

use super::{Syntax, list, shown};
use crate::describe::command_files::{DeclaredOutputs, SentFiles};
use crate::describe::sandbox_path::{is_current_dir, local_path};

/// The files of the tasks of one command.
pub struct SandboxNotice<'a> {
    pub syntax: Syntax,
    /// The inputs that all tasks get.
    pub shared: Vec<String>,
    /// Returns the inputs of all tasks.
    pub sent: &'a dyn Fn() -> &'a SentFiles,
    /// Returns the outputs of all tasks.
    pub outputs: &'a dyn Fn() -> &'a DeclaredOutputs,
    /// The patterns of `--exclude-input`.
    pub excluded: &'a [String],
}

impl std::fmt::Debug for SandboxNotice<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SandboxNotice")
            .field("shared", &self.shared)
            .finish_non_exhaustive()
    }
}

impl SandboxNotice<'_> {
    /// Returns the notice as one line, unless there is nothing to say.
    pub fn describe(mut self) -> Option<String> {
        let mut reader = Reader {
            excluded: ExcludedPaths::new(self.excluded),
            entries_left: SANDBOX_FILES_MAX as usize,
        };
        if self.shared.iter().any(|name| is_current_dir(name)) {
            return Some(self.describe_whole_directory(&mut reader));
        }
        reader.entries_left = LISTED_ENTRIES_MAX;
        let mut unsent = Vec::new();
        self.find_unsent(&mut reader, "", &mut unsent);
        let mut names = abbreviate(unsent);
        if names.is_empty() {
            return None;
        }
        let rest = names.split_off(names.len().min(NAMES_MAX));
        names.extend((!rest.is_empty()).then(|| format!("and {} more", rest.len())));
        self.shared.sort();
        self.shared.dedup();
        let with = if self.shared.is_empty() {
            String::new()
        } else {
            format!(" with {}", list(&self.shared))
        };
        Some(format!(
            "Tasks run in sandboxes{with}. Not sent: {}. If tasks need these, use {}",
            shown(&names.join(", ")),
            self.syntax.recipes()
        ))
    }

    /// Collects the entries below `prefix` that are neither inputs nor outputs. Returns whether it
    /// also found an input or output.
    fn find_unsent(&self, reader: &mut Reader, prefix: &str, unsent: &mut Vec<String>) -> bool {
        let mut has_declared = false;
        for path in reader.list(prefix) {
            let name = &path[prefix.len()..];
            if is_tool_directory(name) || name.starts_with(".muster") || name.starts_with(".git") {
                continue;
            }
            let (sent, outputs) = ((self.sent)(), (self.outputs)());
            if sent.covers(&path) || outputs.covers(&path) {
                has_declared = true;
                continue;
            }
            match local_path(&path).metadata() {
                Ok(found) if found.is_dir() => {
                    let (directory, before) = (format!("{path}/"), unsent.len());
                    let is_entered = sent.overlaps(&path) || outputs.may_be_below(&path);
                    if is_entered
                        && (self.find_unsent(reader, &directory, unsent) || unsent.len() == before)
                    {
                        has_declared = true;
                    } else {
                        unsent.truncate(before);
                        unsent.push(directory);
                    }
                }
                Ok(found) if found.is_file() && !is_own_stream(&found) => unsent.push(path),
                Ok(_) | Err(_) => {}
            }
        }
        has_declared
    }

    fn describe_whole_directory(&self, reader: &mut Reader) -> String {
        let (mut parts, mut files, mut bytes) = (Vec::new(), 0, 0);
        for path in reader.list("") {
            let before = parts.len();
            let (count, size) = reader.measure(&path, &mut parts);
            if size - parts[before..].iter().map(|(_, size)| size).sum::<u64>() >= LARGE_BYTES {
                parts.push((path, size));
            }
            (files, bytes) = (files + count, bytes + size);
        }
        let text = format!(
            "Sending this directory: {}, {}.",
            counted(files, "file"),
            format_size(bytes)
        );
        if parts.is_empty() {
            return text;
        }
        parts.sort_by_key(|(path, size)| (*size >= LARGE_BYTES, path.matches('/').count()));
        let rest = if parts.len() > NAMES_MAX { ", ..." } else { "" };
        parts.truncate(NAMES_MAX);
        let names = Vec::from_iter(
            parts
                .iter()
                .map(|(path, size)| format!("{} ({})", shown(path), format_size(*size))),
        );
        let paths = Vec::from_iter(parts.into_iter().map(|(path, _)| path));
        let option = match self.syntax {
            Syntax::CommandLine => self.syntax.option("exclude-input", &paths),
            Syntax::Python => format!("exclude_input={paths:?}"),
        };
        format!(
            "{text} Large or private: {}{rest}. If tasks do not need these, add {option}",
            names.join(", ")
        )
    }
}

/// Reads a bounded number of directory entries.
struct Reader {
    excluded: ExcludedPaths,
    entries_left: usize,
}

impl Reader {
    /// Returns the paths in a directory that are not excluded. `prefix` is empty or ends in a slash.
    fn list(&mut self, prefix: &str) -> Vec<String> {
        let entries = fs::read_dir(local_path(&format!("./{prefix}")))
            .into_iter()
            .flatten()
            .flatten();
        let mut paths = Vec::from_iter(entries.take(self.entries_left).map(|entry| {
            format!(
                "{prefix}{}",
                os_text::encode(entry.file_name().as_encoded_bytes())
            )
        }));
        self.entries_left -= paths.len();
        paths.retain(|path| !self.excluded.covers(path));
        paths.sort();
        paths
    }

    /// Returns the number and the size of the files at a path, and collects its private parts.
    fn measure(&mut self, path: &str, private: &mut Vec<(String, u64)>) -> (u64, u64) {
        let (place, before) = (local_path(path), private.len());
        // A symbolic link within the directory is uploaded as a link, so it adds no size.
        let is_inner_link = path.contains('/')
            && place
                .read_link()
                .is_ok_and(|target| target.is_relative() && !target.starts_with(".."));
        let Some(found) = place.metadata().ok().filter(|_| !is_inner_link) else {
            return (0, 0);
        };
        let (mut files, mut bytes) = if found.is_file() {
            (1, found.len())
        } else {
            (0, 0)
        };
        if found.is_dir() {
            for below in self.list(&format!("{path}/")) {
                let (count, size) = self.measure(&below, private);
                (files, bytes) = (files + count, bytes + size);
            }
        }
        let name = path.rsplit('/').next().unwrap_or(path);
        let is_environment = found.is_dir()
            && ["pyvenv.cfg", "conda-meta"]
                .iter()
                .any(|mark| place.join(mark).exists());
        if is_environment || PRIVATE_NAMES.contains(&name) || name.starts_with(".env.") {
            private.truncate(before);
            private.push((path.to_owned(), bytes));
        }
        (files, bytes)
    }
}

/// Writes many files of one kind as a pattern, so that they do not hide a single `config.ini`.
fn abbreviate(paths: Vec<String>) -> Vec<String> {
    let mut kinds = BTreeMap::<String, Vec<String>>::new();
    for path in paths {
        let (directory, name) =
            path.split_at(path.trim_end_matches('/').rfind('/').map_or(0, |at| at + 1));
        let kind = match name
            .rsplit_once('.')
            .filter(|(stem, _)| !stem.is_empty() && !name.ends_with('/'))
        {
            Some((_, extension)) => format!("*.{extension}"),
            None => format!(
                "{}*",
                name.split(|letter: char| letter.is_ascii_digit())
                    .next()
                    .unwrap_or(name)
            ),
        };
        kinds
            .entry(format!("{directory}{kind}"))
            .or_default()
            .push(path);
    }
    let mut names = Vec::from_iter(kinds.into_iter().flat_map(|(kind, paths)| {
        if paths.len() > SAME_KIND_MAX {
            vec![format!("{kind} ({})", paths.len())]
        } else {
            paths
        }
    }));
    names.sort_by_key(|name| {
        (
            name.matches('/').count(),
            name.starts_with('.'),
            name.clone(),
        )
    });
    names
}

/// Returns whether this command's standard output or standard error goes to a file.
fn is_own_stream(file: &Metadata) -> bool {
    let streams = [
        rustix::fs::fstat(std::io::stdout()),
        rustix::fs::fstat(std::io::stderr()),
    ];
    streams
        .iter()
        .flatten()
        .any(|stream| (stream.st_dev, stream.st_ino) == (file.dev(), file.ino()))
}

fn format_size(bytes: u64) -> String {
    let unit = [(30, "GiB"), (20, "MiB"), (10, "KiB")]
        .into_iter()
        .find(|(shift, _)| bytes >> shift > 0);
    unit.map_or_else(
        || counted(bytes, "byte"),
        |(shift, name)| format!("{:.1} {name}", bytes as f64 / (1_u64 << shift) as f64),
    )
}

const PRIVATE_NAMES: [&str; 9] = [
    ".git",
    ".env",
    ".envrc",
    ".venv",
    "venv",
    ".Renviron",
    ".ssh",
    ".aws",
    ".netrc",
];
/// The size from which a part of the directory is named.
const LARGE_BYTES: u64 = 50 << 20;
const LISTED_ENTRIES_MAX: usize = 100_000;
const NAMES_MAX: usize = 12;
/// Above this count, files with the same extension are shown as a pattern.
const SAME_KIND_MAX: usize = 3;
