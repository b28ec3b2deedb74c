//! Parses the command of a run. Decides whether it needs a shell, and rewrites its file paths for
//! the sandbox.

use std::collections::HashSet;
use std::path::Path;

use muster_proto::os_text;
use muster_proto::os_text::local_path;
use muster_study::paths::normalize;

use super::EnsembleSpec;
use crate::arguments::{ArgumentSources, CommandPattern, PlaceholderText, is_shell_line};
use crate::command_files::{LocalEntries, NamedFile};
use crate::sandbox_name::SandboxName;

/// The command of a run, both as typed and as rewritten for the sandbox.
pub(super) struct ParsedCommand {
    /// The command as the user wrote it.
    pub given: CommandPattern,
    /// The command's words, with files from other directories replaced by their sandbox names.
    pub words: Vec<String>,
    /// The parsed form of `words`.
    pub pattern: CommandPattern,
    /// The files whose paths were replaced in `words`.
    pub renamed_files: Vec<NamedFile>,
    /// The program's path, if it is run by absolute path instead of being uploaded.
    pub unsent_program: Option<String>,
    /// The program name, from which the default task category is derived.
    pub program: String,
}

impl ParsedCommand {
    /// Parses the command `words`. `sources` supplies one row of arguments per task, for
    /// placeholders such as `{}`. `entries` tells which paths name local files to upload.
    pub(super) fn new(
        spec: &EnsembleSpec,
        words: &[String],
        sources: &ArgumentSources,
        entries: &LocalEntries,
    ) -> ParsedCommand {
        let shell = &spec.options.shell;
        let single_string = match words {
            [text] if !spec.is_verbatim => Some(text),
            _ => None,
        };
        let shell_command = single_string.filter(|text| {
            if let Some(map) = &spec.map {
                // The command comes from Python's `map`, which says whether it is shell code.
                return map.is_line;
            }
            // A command given as a single string runs in a shell if:
            // - the user chose a shell, or
            // - the string looks like shell code and names no file, or
            // - the string is just `{}`, and the arguments that replace it are shell commands.
            !shell.is_default()
                || is_shell_line(text) && !local_path(text).is_file()
                || *text == "{}" && has_command_lines(sources)
        });
        let given_pattern = match shell_command {
            Some(shell_command) => {
                CommandPattern::shell_line(shell_command, shell.clone(), sources)
            }
            None => CommandPattern::new(words, sources),
        };
        let given_pattern = if spec.map.is_some() {
            given_pattern
        } else {
            given_pattern.with_appended_arguments(sources)
        };
        let mut command = ParsedCommand {
            program: shell_command.map_or_else(|| words[0].clone(), |_| given_pattern.first_word()),
            pattern: given_pattern.clone(),
            given: given_pattern,
            words: words.to_vec(),
            renamed_files: Vec::new(),
            unsent_program: None,
        };
        if shell_command.is_none() && spec.map.is_none() {
            command.rename_files(spec, sources, entries);
            if !spec.is_verbatim && is_exported_function(&words[0]) {
                // Only bash can call an exported function. It runs the words as `"$@"`; the second
                // `bash` is `$0`.
                let call = ["bash", "--norc", "-c", r#""$@""#, "bash"];
                command.words.splice(0..0, call.map(str::to_owned));
            }
            command.pattern =
                CommandPattern::new(&command.words, sources).with_appended_arguments(sources);
        }
        command
    }

    /// Replaces paths outside the current directory with their base names, so that declared outputs
    /// can be named after them. A path stays if the command or an output has its base name.
    fn rename_files(
        &mut self,
        spec: &EnsembleSpec,
        sources: &ArgumentSources,
        entries: &LocalEntries,
    ) {
        let outputs = spec.options.outputs().map(|output| output.name);
        let used_names = HashSet::<String>::from_iter(
            outputs.chain(self.words.iter().map(String::as_str)).map(normalize),
        );
        for (index, word) in self.words.iter_mut().enumerate() {
            let is_file = !word.starts_with('/')
                && !PlaceholderText::new(word, sources).has_placeholders()
                && entries.contains(word);
            if is_file && index == 0 && is_in_python_environment(word) {
                // Run the program by absolute path instead of uploading it, because a program in a
                // virtual environment finds its libraries relative to its own location.
                let absolute = absolute_path(word);
                self.unsent_program = Some(std::mem::replace(word, absolute));
            } else if is_file
                && let Ok(sandbox_name) = SandboxName::of(word)
                && sandbox_name.is_renamed
                && spec.options.names_results()
                && !used_names.contains(&sandbox_name.word)
            {
                let path = std::mem::replace(word, sandbox_name.to_command_word(index == 0));
                let name = sandbox_name.name;
                self.renamed_files.push(NamedFile { path, name });
            }
        }
    }
}

/// Whether the arguments are command lines, as in a file of commands.
fn has_command_lines(sources: &ArgumentSources) -> bool {
    let is_line = |value: &String| is_shell_line(value) && !local_path(value).is_file();
    let mut rows = (0..SEARCHED_ROWS_MAX).map_while(|index| sources.row(index));
    sources.width() == 1 && rows.any(|row| row.values.iter().any(is_line))
}

/// Whether the calling bash has exported a function of this name.
fn is_exported_function(name: &str) -> bool {
    !name.contains(['=', '\0']) && std::env::var_os(format!("BASH_FUNC_{name}%%")).is_some()
}

/// Whether a program is in a Python virtual environment, as `env/bin/python` is if
/// `env/pyvenv.cfg` exists.
fn is_in_python_environment(word: &str) -> bool {
    let path = local_path(word);
    let environment_root = path.parent().and_then(Path::parent);
    environment_root.is_some_and(|environment_root| environment_root.join("pyvenv.cfg").is_file())
}

fn absolute_path(word: &str) -> String {
    let path = std::path::absolute(local_path(word)).unwrap_or_else(|_| local_path(word));
    os_text::encode(path.as_os_str().as_encoded_bytes()).into_owned()
}

/// Maximum number of rows that `has_command_lines` checks.
const SEARCHED_ROWS_MAX: u64 = 100_000;
