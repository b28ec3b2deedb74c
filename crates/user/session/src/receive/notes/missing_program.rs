//! Detects that a task's program was not found, and suggests a likely correction.

use std::env;

use muster_plan::command_files::Listings;
use muster_proto::os_text::local_path;
use muster_proto::os_text::printable;
use muster_proto::outcome::{Failure, RunResult};

/// A program that a task did not find.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingProgram {
    /// The program as the command names it.
    pub name: String,
    /// Whether this fully explains the failure: the task wrote nothing else to standard error.
    pub is_whole_failure: bool,
}

impl MissingProgram {
    pub(super) fn find(
        run_result: &RunResult,
        stderr: &str,
        program: Option<String>,
    ) -> Option<MissingProgram> {
        if run_result.result == Err(Failure::NotFound) {
            return program.map(|name| MissingProgram { name, is_whole_failure: true });
        }
        // Otherwise parse stderr, because a shell or `env` reports a missing program only with a
        // message and exit status 127.
        let exited_with_127 = run_result.result == Err(Failure::Exit(127));
        let name = stderr.lines().find_map(|line| name_in_message(line, exited_with_127))?;
        Some(MissingProgram {
            name: name.to_owned(),
            is_whole_failure: exited_with_127 && stderr.lines().count() == 1,
        })
    }
}

/// Extracts the program name from a message such as `bash: line 1: pyhton: command not found`.
fn name_in_message(line: &str, exited_with_127: bool) -> Option<&str> {
    let (prefix, message) = line.rsplit_once(": ")?;
    let (reporter, name) = prefix.rsplit_once(": ")?;
    let is_shell = matches!(reporter.split(':').next(), Some("sh" | "/bin/sh" | "bash" | "env"));
    let is_missing = match message {
        "command not found" => true,
        "not found" => is_shell || exited_with_127,
        "No such file or directory" => is_shell && exited_with_127,
        _ => false,
    };
    is_missing.then(|| name.trim_matches(['\'', '‘', '’']))
}

/// Returns a hint that starts with a space, or an empty string if there is no advice.
pub(super) fn advice(name: &str) -> String {
    if name.contains([' ', '=']) && !local_path(name).exists() {
        return " To run a shell command line, put all of it in one pair of quotes.".to_owned();
    }
    let is_program = |path: &str| which::which(local_path(path)).is_ok();
    let (directory, base) = name.split_at(name.rfind('/').map_or(0, |offset| offset + 1));
    let search_path = env::var("PATH").unwrap_or_default();
    let search_dirs = search_path.split(':').map(|dir| format!("{dir}/")).chain(["./".to_owned()]);
    let directories = match directory {
        "" => search_dirs.collect(),
        directory => vec![directory.to_owned()],
    };
    let listings = Listings::below(".");
    let paths = directories.iter().flat_map(|dir| listings.starting_with(dir));
    let distance = |path: &str| strsim::osa_distance(base, path.rsplit('/').next().unwrap_or(path));
    // Allow one typing error, or two in a name of six or more characters.
    let close_matches =
        paths.filter(|path| distance(path) <= (base.len() / 3).clamp(1, 2) && is_program(path));
    let Some(nearest) = close_matches.min_by_key(|path| distance(path)) else {
        return String::new();
    };
    let suggestion = if directory.is_empty() && !nearest.starts_with("./") {
        nearest.rsplit('/').next().unwrap_or(&nearest)
    } else {
        &nearest
    };
    if suggestion == name {
        format!(" This host has it as {}.", printable(&nearest))
    } else {
        format!(" Did you mean {}?", printable(suggestion))
    }
}
