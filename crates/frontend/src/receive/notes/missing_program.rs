//! Recognises a program that a task did not find, and suggests the one that was meant.

use std::env;
use std::os::unix::fs::PermissionsExt as _;

use muster_proto::outcome::{Failure, RunResult};

use super::{TaskFacts, shown};
use crate::describe::command_files::Listings;
use crate::describe::sandbox_path::local_path;

/// A program that a task did not find.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingProgram {
    /// The program as the command names it.
    pub name: String,
    /// Whether the task has failed for this, and has written nothing else to standard error.
    pub is_whole_failure: bool,
}

impl MissingProgram {
    pub(super) fn find(
        ran: &RunResult,
        stderr: &str,
        task: &dyn TaskFacts,
    ) -> Option<MissingProgram> {
        if ran.result == Err(Failure::NotFound) {
            let (name, is_whole_failure) = (task.program(), true);
            return (!name.is_empty()).then_some(MissingProgram {
                name,
                is_whole_failure,
            });
        }
        // A shell or `env` has looked for the program. They report that only in words and by code 127.
        let has_code = ran.result == Err(Failure::Exit(127));
        let name = stderr
            .lines()
            .find_map(|line| name_in_message(line, has_code))?;
        Some(MissingProgram {
            name: name.to_owned(),
            is_whole_failure: has_code && stderr.lines().count() == 1,
        })
    }
}

/// Returns the program in a message such as `bash: line 1: pyhton: command not found`.
fn name_in_message(line: &str, has_code: bool) -> Option<&str> {
    let (before, message) = line.rsplit_once(": ")?;
    let (place, name) = before.rsplit_once(": ")?;
    let is_shell = matches!(
        place.split(':').next(),
        Some("sh" | "/bin/sh" | "bash" | "env")
    );
    let is_missing = match message {
        "command not found" => true,
        "not found" => is_shell || has_code,
        "No such file or directory" => is_shell && has_code,
        _ => false,
    };
    is_missing.then(|| name.trim_matches(['\'', '‘', '’']))
}

/// Returns a hint that starts with a space, or an empty string if there is no advice.
pub(super) fn advice(name: &str) -> String {
    if name.contains([' ', '=']) && !local_path(name).exists() {
        return " To run a shell command line, put all of it in one pair of quotes.".to_owned();
    }
    let is_program = |path: &str| {
        let found = local_path(path).metadata();
        found.is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
    };
    let (directory, base) = name.split_at(name.rfind('/').map_or(0, |at| at + 1));
    let search_path = env::var("PATH").unwrap_or_default();
    let searched = search_path
        .split(':')
        .map(|dir| format!("{dir}/"))
        .chain(["./".to_owned()]);
    let directories = match directory {
        "" => searched.collect(),
        directory => vec![directory.to_owned()],
    };
    let listings = Listings::below(".");
    let paths = directories
        .iter()
        .flat_map(|dir| listings.starting_with(dir));
    let distance = |path: &str| strsim::osa_distance(base, path.rsplit('/').next().unwrap_or(path));
    let near =
        paths.filter(|path| distance(path) <= (base.len() / 3).clamp(1, 2) && is_program(path));
    let Some(nearest) = near.min_by_key(|path| distance(path)) else {
        return String::new();
    };
    let word = if directory.is_empty() && !nearest.starts_with("./") {
        nearest.rsplit('/').next().unwrap_or(&nearest)
    } else {
        &nearest
    };
    if word == name {
        format!(" This host has it as {}.", shown(&nearest))
    } else {
        format!(" Did you mean {}?", shown(word))
    }
}
