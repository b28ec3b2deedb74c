//! Finds local files that a task mentions on standard error and that were not uploaded.

use std::collections::{BTreeMap, BTreeSet};

use muster_describe::command_files::Listings;
use muster_describe::notes::TaskFacts;
use muster_describe::syntax::Syntax;
use muster_history::paths::local_path;
use muster_proto::outcome::RunResult;
use muster_store::glob::is_pattern;

use super::Occurrences;

/// The local files that tasks complained about because they were not uploaded.
#[derive(Debug, Default)]
pub(super) struct UnsentFiles {
    /// Cached listings, keyed by the directory from which tasks were submitted.
    listings: BTreeMap<String, Listings>,
    files: Occurrences,
    /// Local directories in which a task tried to create a file. For example, writing `out/a.txt`
    /// fails because the directory `out` was not uploaded.
    directories: Occurrences,
}

impl UnsentFiles {
    /// Searches a task's error messages for local files and directories that it did not get.
    pub(super) fn add(&mut self, run_result: &RunResult, stderr: &str, task: &dyn TaskFacts) {
        let Some(directory) = task.directory().filter(|_| !stderr.is_empty()) else {
            return;
        };
        let listings = self.listings.entry(directory.to_owned());
        let listings = listings.or_insert_with(|| Listings::below(directory));
        let mentions: BTreeSet<Mention<'_>> = stderr.lines().flat_map(mentions).collect();
        let found = mentions.iter().flat_map(|mention| mention.local_paths(listings));
        let mut paths = Vec::from_iter(found.collect::<BTreeSet<String>>());
        let locally_absent = mentions
            .iter()
            .filter(|mention| mention.is_delimited && mention.text.contains(['.', '/']));
        let locally_absent =
            locally_absent.filter(|mention| listings.metadata(mention.text).is_none());
        let locally_absent =
            Vec::from_iter(locally_absent.map(|mention| mention.text.trim_start_matches("./")));
        if !locally_absent.is_empty() {
            paths.extend(find_next_to_inputs(&task.outside_inputs(), &locally_absent, listings));
        }
        // If no local file was found, look for local parent directories of the missing paths.
        let parents = locally_absent.iter().filter_map(|path| Some(path.rsplit_once('/')?.0));
        let parents =
            parents.filter(|parent| !parent.starts_with(['/', '.']) && !parent.is_empty());
        let parents =
            parents.filter(|parent| listings.metadata(parent).is_some_and(|found| found.is_dir()));
        let mut parents = Vec::from_iter(parents.map(str::to_owned).filter(|_| paths.is_empty()));
        // Ignore files that the task wrote itself.
        let is_written = |path: &str| {
            let mut names = run_result.file_names().map(|name| name.as_str());
            names.any(|name| {
                name.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            })
        };
        for (occurrences, paths) in
            [(&mut self.files, &mut paths), (&mut self.directories, &mut parents)]
        {
            paths.retain(|path| !is_written(path));
            if !paths.is_empty() {
                task.retain_unsent(paths);
            }
            if !paths.is_empty() {
                occurrences.add(std::mem::take(paths));
            }
        }
    }

    pub(super) fn describe(&self, syntax: Syntax) -> Vec<String> {
        let patterns = self.directories.names.iter().map(|name| format!("{name}/*"));
        let directories = (self.directories.tasks > 0).then(|| {
            format!(
                "the sandbox of {} has no directory {}; if the task writes there, add {} or {}",
                self.directories.tasks(),
                self.directories.names(),
                syntax.option("output", &Vec::from_iter(patterns)),
                syntax.in_place()
            )
        });
        self.describe_files(syntax).into_iter().chain(directories).collect()
    }

    fn describe_files(&self, syntax: Syntax) -> Option<String> {
        let names = Vec::from_iter(self.files.names.iter().cloned());
        let inputs = if names.len() > muster_describe::syntax::NAMES_SHOWN_MAX {
            generalize_to_patterns(&names)
        } else {
            names
        };
        (self.files.tasks > 0).then(|| {
            format!(
                "not sent, but named in the messages of {}: {}; add {} or {}",
                self.files.tasks(),
                self.files.names(),
                syntax.option("input", &inputs),
                syntax.in_place()
            )
        })
    }
}

/// Looks for `names` next to inputs from outside the current directory. A task sees those inputs
/// under their base names, so its messages lack the directory.
fn find_next_to_inputs(inputs: &[String], names: &[&str], listings: &Listings) -> BTreeSet<String> {
    let directories = inputs.iter().filter_map(|input| Some(input.rsplit_once('/')?.0));
    let directories = BTreeSet::from_iter(directories).into_iter();
    let paths = directories.flat_map(|dir| names.iter().map(move |name| format!("{dir}/{name}")));
    paths
        .filter(|path| listings.metadata(path).is_some_and(|metadata| metadata.is_file()))
        .collect()
}

/// Returns one pattern per directory and extension, such as `data/*.txt`. `names` is only a sample
/// of the unsent files, and the patterns are meant to cover the rest too.
fn generalize_to_patterns(names: &[String]) -> Vec<String> {
    let pattern = |name: &String| {
        let (directory, base) = name.split_at(name.rfind('/').map_or(0, |offset| offset + 1));
        let extension = base.rsplit_once('.').filter(|(stem, _)| !stem.is_empty());
        extension.map_or(name.clone(), |(_, extension)| format!("{directory}*.{extension}"))
    };
    Vec::from_iter(names.iter().map(pattern).collect::<BTreeSet<String>>())
}

/// A part of a message that may be a path.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Mention<'a> {
    text: &'a str,
    /// Whether the message delimits the text, as in `cat: NAME: No such file` or `cannot open
    /// 'NAME'`.
    is_delimited: bool,
}

impl Mention<'_> {
    /// Returns the local files that the mention refers to.
    fn local_paths(&self, listings: &Listings) -> Vec<String> {
        let text = self.text.trim_start_matches("./").trim_end_matches('/');
        // A plain word such as "data" is taken as a file name only if the message delimits it.
        let is_path = self.is_delimited || text.contains(['.', '/']);
        if !is_path || !text.contains(char::is_alphanumeric) {
            return Vec::new();
        }
        let exists = |path: &&str| {
            let found = listings.metadata(path);
            found.is_some_and(|metadata| {
                metadata.is_file() || metadata.is_dir() && self.is_delimited
            })
        };
        if text.starts_with('/') {
            // A sandbox's path ends in `box` or `box/here`, so convert `/tmp/x/box/a.txt` to
            // `a.txt`. Ignore an absolute path that exists locally. It cannot be in the task's
            // sandbox, which is on another host or has been deleted.
            let name = text.split_once("/box/").map(|(_, rest)| rest.trim_start_matches("here/"));
            let found = name.filter(|name| exists(name) && !local_path(text).exists());
            return Vec::from_iter(found.map(str::to_owned));
        }
        if exists(&text) {
            return vec![text.to_owned()];
        }
        // Expand globs, because a shell passes a glob on unchanged if it matches nothing.
        if self.is_delimited && is_pattern(text) && !text.contains(' ') {
            return listings.matches(text);
        }
        Vec::new()
    }
}

/// Returns the parts of a line that may be paths.
fn mentions(line: &str) -> Vec<Mention<'_>> {
    const QUOTES: [char; 7] = ['\'', '"', '`', '‘', '’', '“', '”'];
    let is_delimiter = |character: char| {
        character.is_whitespace() || QUOTES.contains(&character) || ":;,=()[]<>".contains(character)
    };
    let words: Vec<&str> =
        line.split(is_delimiter).map(|word| word.trim_end_matches(['.', '!'])).collect();
    let mention = |is_delimited| move |text| Mention { text, is_delimited };
    let mut candidates: Vec<Mention<'_>> = words.iter().copied().map(mention(false)).collect();
    if reports_missing_file(line) {
        let quoted = line.split(QUOTES).skip(1);
        let between_colons = line.split(": ").map(str::trim);
        // In `cat: a.txt: No such file`, skip the program's name. In `a.txt: No such file`, which
        // has only one colon, keep the first part.
        let between_colons = between_colons.skip(usize::from(line.matches(": ").count() > 1));
        let last = words.iter().rfind(|word| !word.is_empty()).copied();
        let before_colons = line.split(": ").skip(1).filter_map(|part| part.rsplit(' ').next());
        let delimited = quoted.chain(between_colons).chain(before_colons).chain(last);
        candidates.extend(delimited.map(mention(true)));
    }
    candidates
}

/// Returns the lines that report something missing.
pub(super) fn missing_file_lines(bytes: &[u8]) -> String {
    let text = muster_proto::os_text::encode(bytes);
    text.lines().filter(|line| reports_missing_file(line)).flat_map(|line| [line, "\n"]).collect()
}

/// Returns whether a line contains one of the usual phrases for a missing file.
fn reports_missing_file(line: &str) -> bool {
    const PHRASES: [&str; 9] = [
        "no such",
        "not found",
        "not exist",
        "n't exist",
        "missing",
        "cannot",
        "can't",
        "could not",
        "unable to",
    ];
    let line = line.to_ascii_lowercase();
    PHRASES.iter().any(|phrase| line.contains(phrase))
        || line.contains("fail") && line.contains("open")
}
