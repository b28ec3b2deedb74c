//! Heuristics for how a command uses files and variables: what it redirects to, executes and reads.
//!
//! When a run is resumed, the module `task_versions` uses them to decide which tasks are out of
//! date.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;

use muster_history::paths::local_path;

use super::Ensemble;

impl Ensemble {
    /// Returns the targets of all `>` redirections in the first `CHECKED_ROWS_MAX` commands.
    pub(crate) fn redirected_paths(&self) -> BTreeSet<String> {
        let mut paths = BTreeSet::new();
        for row in self.first_rows() {
            let line = self.command_pattern.fill(&row).join(" ").replace(['\'', '"'], "");
            let targets = line
                .split('>')
                .skip(1)
                .filter_map(|rest| rest.trim_start().split([' ', ';', '&', '|', ')']).next());
            paths.extend(targets.map(str::to_owned));
        }
        paths
    }

    /// Returns the non-empty declared outputs to which the task at `position` appends with `>>`. A
    /// resume warns about these files, because they still hold the lines of an earlier attempt.
    ///
    /// A file is omitted if the command mentions it before the `>>`, and so may reset it, as in `rm
    /// -f out; ./solve >> out`. The list is empty for a task with checkpoints, which is meant to
    /// continue its outputs.
    pub fn appended_outputs(&self, position: u64) -> Vec<String> {
        if self.settings.checkpoint || !self.command.iter().any(|word| word.contains(">>")) {
            return Vec::new();
        }
        let line = self.given_command_of(position).join(" ").replace(['\'', '"'], "");
        let is_separator = |letter: char| letter.is_whitespace() || ";&|<>()".contains(letter);
        let targets = line.match_indices(">>").filter_map(|(offset, operator)| {
            let before = &line[..offset];
            let after = &line[offset + operator.len()..];
            let target = after.trim_start().split(is_separator).next()?;
            let is_first_mention = before.split(is_separator).all(|word| word != target);
            is_first_mention.then_some(target)
        });
        let has_contents =
            |path: &&str| local_path(path).metadata().is_ok_and(|file| file.len() > 0);
        targets
            .filter(|path| self.is_declared_output(path))
            .filter(has_contents)
            .map(str::to_owned)
            .collect()
    }

    pub fn has_outputs(&self) -> bool {
        !self.outputs.is_empty()
    }

    /// Returns whether an output has exactly this name.
    pub fn has_output_named(&self, path: &str) -> bool {
        self.declared_outputs().has_name(path)
    }

    /// Returns whether the task at `position` redirects to `path` with `operator`, such as `>>`.
    pub fn redirects(&self, position: u64, operator: &str, path: &str) -> bool {
        let line = self.given_command_of(position).join(" ").replace(['\'', '"'], "");
        let mut targets =
            line.split(operator).skip(1).map(|rest| rest.trim_start().trim_start_matches("./"));
        let is_path_character = |next: char| next.is_alphanumeric() || "._-/".contains(next);
        // After `cd dir`, the command refers to `dir/out` as `out`.
        let cd_target = self.entered_directory(position);
        let path_after_cd = cd_target.and_then(|(directory, _)| {
            path.strip_prefix(directory.trim_start_matches("./").trim_end_matches('/'))?
                .strip_prefix('/')
        });
        // Match whole paths only: `out` must not match the target `out.txt`.
        targets.any(|target| {
            [path]
                .into_iter()
                .chain(path_after_cd)
                .filter_map(|path| target.strip_prefix(path))
                .any(|rest| !rest.starts_with(is_path_character))
        })
    }

    /// Returns the directory of the first `cd` in a task's command, and the rest of the command's
    /// words up to the next `cd`.
    pub(crate) fn entered_directory(&self, position: u64) -> Option<(String, Vec<String>)> {
        let line = self.given_command_of(position).join(" ").replace(['\'', '"'], "");
        let words = line.split(|letter: char| letter.is_whitespace() || ";&|<>()".contains(letter));
        let mut rest = words
            .filter(|word| !word.is_empty())
            .skip_while(|word| *word != "cd")
            .skip(1)
            .map(str::to_owned);
        Some((rest.next()?, rest.take_while(|word| word != "cd").collect()))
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
        let words = self
            .command
            .iter()
            .flat_map(|word| word.split(|c: char| c.is_whitespace() || ";&|<>()'\"".contains(c)));
        let words = Vec::from_iter(words.filter(|word| !word.is_empty() && !word.starts_with('-')));
        local_path(path)
            .metadata()
            .is_ok_and(|metadata| metadata.is_file() && metadata.mode() & 0o111 != 0)
            || words.windows(2).any(|pair| is_interpreter(pair[0]) && pair[1] == path)
    }

    /// Returns what the command takes from the user's environment. The key `$NAME` has the value of
    /// a variable that it reads, and `NAME()` has the body of an exported bash function that it
    /// calls.
    pub fn exported_values(&self) -> BTreeMap<String, OsString> {
        let variables = self.command_pattern.unassigned_variables().into_iter();
        let variables = variables.filter(|name| {
            self.settings.environment.iter().all(|(declared_name, _)| declared_name != name)
        });
        let mut values = BTreeMap::from_iter(
            variables.filter_map(|name| Some((format!("${name}"), env::var_os(name)?))),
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
                if let Some(body) = env::var_os(format!("BASH_FUNC_{name}%%"))
                    && values.insert(format!("{name}()"), body.clone()).is_none()
                {
                    pending_code.push(body.to_string_lossy().into_owned());
                }
            }
        }
        values
    }
}

const INTERPRETERS: [&str; 11] =
    ["sh", "bash", "zsh", "source", "python", "perl", "Rscript", "julia", "ruby", "lua", "octave"];
