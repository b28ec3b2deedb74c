//! Tells the user, before the first task starts, which files in the current directory are uploaded
//! to the tasks' sandboxes.
//!
//! The notice is based only on the directory listing, and does not guess what a program will open.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;

use muster_history::paths::local_path;
use muster_history::sent_files::SentFiles;
use muster_proto::limits::SANDBOX_FILES_MAX;
use muster_proto::os_text;
use muster_proto::text::quantity::counted;
use muster_store::glob::{ExcludedPaths, is_tool_directory};

use crate::command_files::DeclaredOutputs;
use crate::sandbox_path::is_current_dir;
use crate::syntax::{Syntax, format_list, printable};

/// The declared files of a run, from which the notice is built.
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
        f.debug_struct("SandboxNotice").field("shared", &self.shared).finish_non_exhaustive()
    }
}

impl SandboxNotice<'_> {
    /// Returns the notice as one line, or `None` if there is nothing to report.
    pub fn describe(mut self) -> Option<String> {
        let mut reader = DirectoryReader {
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
        let shared_clause = if self.shared.is_empty() {
            String::new()
        } else {
            format!(" with {}", format_list(&self.shared))
        };
        Some(format!(
            "Tasks run in sandboxes{shared_clause}. Not sent: {}. If tasks need these, use {}",
            printable(&names.join(", ")),
            self.syntax.catch_all_options()
        ))
    }

    /// Collects the entries below `prefix` that are neither inputs nor outputs. Returns whether it
    /// also found an input or output.
    fn find_unsent(
        &self,
        reader: &mut DirectoryReader,
        prefix: &str,
        unsent: &mut Vec<String>,
    ) -> bool {
        let mut has_declared = false;
        for path in reader.list(prefix) {
            let name = &path[prefix.len()..];
            if is_tool_directory(name) || name.starts_with(".muster") || name.starts_with(".git") {
                continue;
            }
            let inputs = (self.sent)();
            let outputs = (self.outputs)();
            if inputs.covers(&path) || outputs.covers(&path) {
                has_declared = true;
                continue;
            }
            match local_path(&path).metadata() {
                Ok(metadata) if metadata.is_dir() => {
                    let directory = format!("{path}/");
                    let len_before = unsent.len();
                    let should_descend =
                        inputs.overlaps(&path) || outputs.may_have_output_in(&path);
                    // If nothing in the directory is sent, report `dir/` instead of each entry.
                    if should_descend
                        && (self.find_unsent(reader, &directory, unsent)
                            || unsent.len() == len_before)
                    {
                        has_declared = true;
                    } else {
                        unsent.truncate(len_before);
                        unsent.push(directory);
                    }
                }
                Ok(metadata) if metadata.is_file() && !is_stdout_or_stderr(&metadata) => {
                    unsent.push(path)
                }
                Ok(_) | Err(_) => {}
            }
        }
        has_declared
    }

    /// Describes an upload of the whole directory (`--input .`). Names the entries that the user
    /// may want to exclude because they are large or private.
    fn describe_whole_directory(&self, reader: &mut DirectoryReader) -> String {
        let mut notable_entries = Vec::new();
        let mut files = 0;
        let mut bytes = 0;
        for path in reader.list("") {
            let len_before = notable_entries.len();
            let (count, size) = reader.measure(&path, &mut notable_entries);
            // `measure` has already listed the private entries below `path`, such as a `.venv`.
            // List `path` itself only if the rest of it is large.
            if size - notable_entries[len_before..].iter().map(|(_, size)| size).sum::<u64>()
                >= LARGE_BYTES
            {
                notable_entries.push((path, size));
            }
            (files, bytes) = (files + count, bytes + size);
        }
        let text =
            format!("Sending this directory: {}, {}.", counted(files, "file"), format_size(bytes));
        if notable_entries.is_empty() {
            return text;
        }
        notable_entries
            .sort_by_key(|(path, size)| (*size >= LARGE_BYTES, path.matches('/').count()));
        let rest = if notable_entries.len() > NAMES_MAX { ", ..." } else { "" };
        notable_entries.truncate(NAMES_MAX);
        let names = Vec::from_iter(
            notable_entries
                .iter()
                .map(|(path, size)| format!("{} ({})", printable(path), format_size(*size))),
        );
        let paths = Vec::from_iter(notable_entries.into_iter().map(|(path, _)| path));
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
struct DirectoryReader {
    excluded: ExcludedPaths,
    entries_left: usize,
}

impl DirectoryReader {
    /// Returns the paths in a directory that are not excluded. `prefix` is empty or ends in a
    /// slash.
    fn list(&mut self, prefix: &str) -> Vec<String> {
        let entries =
            fs::read_dir(local_path(&format!("./{prefix}"))).into_iter().flatten().flatten();
        let mut paths = Vec::from_iter(entries.take(self.entries_left).map(|entry| {
            format!("{prefix}{}", os_text::encode(entry.file_name().as_encoded_bytes()))
        }));
        self.entries_left -= paths.len();
        paths.retain(|path| !self.excluded.covers(path));
        paths.sort();
        paths
    }

    /// Returns the file count and total size of `path`. Adds virtual environments and entries that
    /// may hold secrets to `private`.
    fn measure(&mut self, path: &str, private: &mut Vec<(String, u64)>) -> (u64, u64) {
        let local = local_path(path);
        let len_before = private.len();
        // A symbolic link within the directory is uploaded as a link, so it adds no size.
        let is_inner_link = path.contains('/')
            && local
                .read_link()
                .is_ok_and(|target| target.is_relative() && !target.starts_with(".."));
        let Some(metadata) = local.metadata().ok().filter(|_| !is_inner_link) else {
            return (0, 0);
        };
        let (mut files, mut bytes) = if metadata.is_file() { (1, metadata.len()) } else { (0, 0) };
        if metadata.is_dir() {
            for child in self.list(&format!("{path}/")) {
                let (count, size) = self.measure(&child, private);
                (files, bytes) = (files + count, bytes + size);
            }
        }
        let name = path.rsplit('/').next().unwrap_or(path);
        let is_environment = metadata.is_dir()
            && ["pyvenv.cfg", "conda-meta"].iter().any(|marker| local.join(marker).exists());
        if is_environment || PRIVATE_NAMES.contains(&name) || name.starts_with(".env.") {
            private.truncate(len_before);
            private.push((path.to_owned(), bytes));
        }
        (files, bytes)
    }
}

/// Collapses many similar names into a pattern such as `*.csv (40)`, so that they do not crowd out
/// a single `config.ini`.
fn abbreviate(paths: Vec<String>) -> Vec<String> {
    let mut kinds = BTreeMap::<String, Vec<String>>::new();
    for path in paths {
        let (directory, name) =
            path.split_at(path.trim_end_matches('/').rfind('/').map_or(0, |offset| offset + 1));
        let kind = match name
            .rsplit_once('.')
            .filter(|(stem, _)| !stem.is_empty() && !name.ends_with('/'))
        {
            Some((_, extension)) => format!("*.{extension}"),
            None => format!(
                "{}*",
                name.split(|letter: char| letter.is_ascii_digit()).next().unwrap_or(name)
            ),
        };
        kinds.entry(format!("{directory}{kind}")).or_default().push(path);
    }
    let mut names = Vec::from_iter(kinds.into_iter().flat_map(|(kind, paths)| {
        if paths.len() > SAME_KIND_MAX { vec![format!("{kind} ({})", paths.len())] } else { paths }
    }));
    names.sort_by_key(|name| (name.matches('/').count(), name.starts_with('.'), name.clone()));
    names
}

/// Returns whether this process's stdout or stderr is redirected to `file`.
fn is_stdout_or_stderr(file: &Metadata) -> bool {
    let streams = [rustix::fs::fstat(std::io::stdout()), rustix::fs::fstat(std::io::stderr())];
    streams
        .iter()
        .flatten()
        .any(|stream| (stream.st_dev, stream.st_ino) == (file.dev(), file.ino()))
}

fn format_size(bytes: u64) -> String {
    let unit =
        [(30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter().find(|(shift, _)| bytes >> shift > 0);
    unit.map_or_else(
        || counted(bytes, "byte"),
        |(shift, name)| format!("{:.1} {name}", bytes as f64 / (1_u64 << shift) as f64),
    )
}

const PRIVATE_NAMES: [&str; 9] =
    [".git", ".env", ".envrc", ".venv", "venv", ".Renviron", ".ssh", ".aws", ".netrc"];
/// Entries of at least this size are mentioned as large.
const LARGE_BYTES: u64 = 50 << 20;
const LISTED_ENTRIES_MAX: usize = 100_000;
const NAMES_MAX: usize = 12;
/// Above this count, files with the same extension are shown as a pattern.
const SAME_KIND_MAX: usize = 3;
