//! Heuristics for how a command uses files and variables: what it redirects to, executes and reads.
//!
//! When a run is resumed, the module `task_versions` uses them to decide which tasks are out of
//! date.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;

use muster_proto::RelPath;
use muster_proto::os_text::local_path;
use muster_proto::text::script::Redirection;

use super::Ensemble;
use crate::arguments::{CommandWord, Row};

impl Ensemble {
    /// Returns the non-empty outputs to which the task at `position` appends with `>>`. They still hold
    /// the lines of an earlier attempt. In place, an undeclared file counts as a log instead.
    ///
    /// A file is omitted if the command mentions it before the `>>`, and so may reset it, as in `rm
    /// -f out; ./solve >> out`. The list is empty for a task with checkpoints, which is meant to
    /// continue its outputs.
    pub fn appended_outputs(&self, position: u64) -> Vec<String> {
        if self.settings.checkpoint {
            return Vec::new();
        }
        let mut mentioned = BTreeSet::new();
        let is_first_mention = |word: &CommandWord| mentioned.insert(word.text.clone());
        let has_contents =
            |path: &String| local_path(path).metadata().is_ok_and(|file| file.len() > 0);
        let is_sent = |path: &str| self.in_place().is_none() && RelPath::new(path).is_ok();
        (self.words_at(position).into_iter().filter(is_first_mention))
            .filter(|word| word.redirection == Some(Redirection::Append))
            .map(|word| word.text)
            .filter(|path| (self.is_declared_output(path) || is_sent(path)) && has_contents(path))
            .collect()
    }

    pub fn has_outputs(&self) -> bool {
        !self.outputs.is_empty()
    }

    /// Returns whether an output has exactly this name.
    pub fn has_output_named(&self, path: &str) -> bool {
        self.declared_outputs().has_name(path)
    }

    /// Returns the files to which the task at `position` redirects, each with its redirection. After
    /// `cd dir`, the target `out` is listed both as `out` and as `dir/out`.
    pub fn redirections(&self, position: u64) -> Vec<(String, Redirection)> {
        let words = self.words_at(position);
        let entered = split_at_cd(&words);
        let after_cd = entered.into_iter().flat_map(|(directory, rest)| {
            let directory = directory.trim_end_matches('/');
            rest.iter().map(move |word| (format!("{directory}/"), word))
        });
        let words = words.iter().map(|word| (String::new(), word)).chain(after_cd);
        let target = |(prefix, word): (String, &CommandWord)| {
            let redirection = word.redirection.filter(|_| is_written(word))?;
            let path = [&prefix, &word.text].map(|part| part.trim_start_matches("./")).concat();
            Some((path, redirection))
        };
        words.filter_map(target).collect()
    }

    /// Returns the directory of the first `cd` in a task's command, and the rest of the command's
    /// words up to the next `cd`.
    pub(crate) fn entered_directory(&self, position: u64) -> Option<(String, Vec<CommandWord>)> {
        let words = self.words_at(position);
        split_at_cd(&words).map(|(directory, rest)| (directory.to_owned(), rest.to_vec()))
    }

    fn words_at(&self, position: u64) -> Vec<CommandWord> {
        let row = self.sources.row(position);
        row.map_or_else(Vec::new, |row| self.command_pattern.all_words(&row))
    }

    /// Returns whether `path` is executable, or is a script that the command passes to an
    /// interpreter.
    pub fn executes(&self, path: &str) -> bool {
        let is_interpreter =
            |word: &str| {
                let name = word.rsplit('/').next().unwrap_or(word);
                INTERPRETERS.contains(&name.trim_end_matches(|character: char| {
                    character.is_ascii_digit() || character == '.'
                }))
            };
        let mut words = self.command_pattern.all_words(&Row::empty());
        words.retain(|word| !word.text.starts_with('-'));
        local_path(path)
            .metadata()
            .is_ok_and(|metadata| metadata.is_file() && metadata.mode() & 0o111 != 0)
            || words.windows(2).any(|pair| is_interpreter(&pair[0].text) && pair[1].text == path)
    }

    /// Returns the name and the path of each program that the command finds in the `PATH`.
    pub(super) fn programs_in_path(&self) -> Vec<(String, std::path::PathBuf)> {
        let words = self.command_pattern.shared_words();
        let first = self.command.first().cloned();
        let names = words.into_iter().filter(|word| word.begins_command).map(|word| word.text);
        let search_path =
            self.settings.exported.get("PATH").map(|path| local_path(path).into_os_string());
        let search_path = search_path.or_else(|| env::var_os("PATH")).unwrap_or_default();
        let names =
            BTreeSet::from_iter(names.chain(first).filter(|name| !name.contains(['/', ' '])));
        let find = |name: String| {
            let mut paths = env::split_paths(&search_path).map(|dir| dir.join(local_path(&name)));
            let path = paths.find(|path| path.is_file())?;
            Some((name, path))
        };
        names.into_iter().filter_map(find).collect()
    }

    /// Returns what the command takes from the user's environment. The key `$NAME` has the value of
    /// a variable that it reads, and `NAME()` has the body of an exported bash function that it
    /// calls.
    pub fn exported_values(&self) -> BTreeMap<String, OsString> {
        // A retry has recorded variables. They leave out secrets and the variables of the host.
        let exported = &self.settings.exported;
        let exported_now = LazyCell::new(crate::task_options::exported_variables);
        let value_of = |name: &str| match exported.get(name) {
            Some(value) => Some(local_path(value).into_os_string()),
            None => env::var_os(name)
                .filter(|_| exported.is_absent() || exported_now.get(name).is_none()),
        };
        let variables = self.command_pattern.unassigned_variables().into_iter();
        let variables = variables.filter(|name| {
            self.settings.environment.iter().all(|(declared_name, _)| declared_name != name)
        });
        let mut values = BTreeMap::from_iter(
            variables.filter_map(|name| Some((format!("${name}"), value_of(&name)?))),
        );
        // A library's `map` call may pass inputs that are not files, such as bytes in memory. Add
        // their digest, so that a change in them is detected like a change in a variable.
        if let Some(map) = self.map.as_ref().filter(|map| !map.other_inputs.is_empty()) {
            values.insert("an input from the script".to_owned(), map.other_inputs.clone().into());
        }
        // Search the bodies of the functions too, because they may call other functions.
        let mut pending_code = self.command.clone();
        while let Some(text) = pending_code.pop() {
            for name in
                text.split(|character: char| !character.is_alphanumeric() && character != '_')
            {
                if let Some(body) = value_of(&format!("BASH_FUNC_{name}%%"))
                    && values.insert(format!("{name}()"), body.clone()).is_none()
                {
                    pending_code.push(body.to_string_lossy().into_owned());
                }
            }
        }
        values
    }
}

fn is_written(word: &CommandWord) -> bool {
    word.redirection.is_some_and(|redirection| redirection != Redirection::Read)
}

/// Returns the operand of the first `cd`, and the words from there to the next `cd`.
fn split_at_cd(words: &[CommandWord]) -> Option<(&str, &[CommandWord])> {
    let (directory, rest) = words.split(|word| word.text == "cd").nth(1)?.split_first()?;
    // An operand that is known only at run time is missing from the words.
    (!directory.begins_command).then_some((&directory.text, rest))
}

const INTERPRETERS: [&str; 11] =
    ["sh", "bash", "zsh", "source", "python", "perl", "Rscript", "julia", "ruby", "lua", "octave"];
