//! What a slot does for confined tasks, besides starting them with a restriction.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::SlotSupervisor;
use crate::file_access::AllowedPaths;
use crate::message::{ExecutionSpec, ExitReason, FinishedExecution, SharedSpec};

impl SlotSupervisor<'_> {
    /// Empties the slot if its last task was another person's, because a confined task may access
    /// the slot's whole directory.
    pub(super) fn separate_people(&mut self, shared: &SharedSpec) -> io::Result<()> {
        if self.guests == shared.guests {
            return Ok(());
        }
        self.guests.clone_from(&shared.guests);
        self.recreate_slot()
    }

    /// Returns the result of an execution whose program could not be started.
    pub(super) fn report_failed_start(
        &mut self,
        execution: &ExecutionSpec,
        reason: ExitReason,
    ) -> io::Result<FinishedExecution> {
        self.streams.clear()?;
        let mut finished = FinishedExecution::not_started(execution.execution_id, reason);
        if self.explain_denied_path(execution, &mut finished.reason)?
            && let Ok((_, stderr)) = self.streams.collect(&self.store, execution)?
        {
            finished.stderr = stderr;
        }
        Ok(finished)
    }

    /// Adds a line to the standard error of a confined task that was denied a path, and returns
    /// whether it did. If that task has exited with status 0, it fails.
    pub(super) fn explain_denied_path(
        &mut self,
        execution: &ExecutionSpec,
        reason: &mut ExitReason,
    ) -> io::Result<bool> {
        let Some(paths) = &self.starter.confined_to else {
            return Ok(false);
        };
        // A shell exits with 126 or 127 if it cannot start a program.
        let lacks_program = matches!(
            reason,
            ExitReason::Exited(126 | 127)
                | ExitReason::NotFound
                | ExitReason::NotExecutable
                | ExitReason::NoInterpreter(_)
        );
        let text = if let ExitReason::NoInterpreter(line) = reason {
            line.clone()
        } else if let Some(program) = &self.starter.denied_program {
            program.display().to_string()
        } else if lacks_program
            || matches!(reason, ExitReason::Exited(_) | ExitReason::Signalled(_))
        {
            self.streams.end_of_stderr()?
        } else {
            return Ok(false);
        };
        // The command of a function call is the source code of its server.
        let reads_command = execution.call.is_none() && (lacks_program || !text.is_empty());
        let command = if reads_command { execution.program().as_str() } else { "" };
        let path = if *reason == ExitReason::Exited(0) {
            // A pipeline succeeds although its first command could not read a file.
            let path = find_ignored_denial(paths, &text, command);
            if let Some(path) = path {
                *reason = ExitReason::Denied(path.to_owned());
            }
            path
        } else {
            let mut named = paths.denied_in(&text).chain(paths.denied_in(command));
            named.find(|path| exists_publicly(Path::new(path)).unwrap_or(true))
        };
        let denied = match path {
            Some(path) => format!("is denied {path}"),
            None if lacks_program => {
                "sees only the programs of the system and of the pool's prolog".to_owned()
            }
            None => return Ok(false),
        };
        let mut message = format!(
            "this task is confined, and {denied}. The worker's owner can allow a path with \
             --allow-read or --allow-write"
        );
        if !self.guests.is_empty() {
            message += &format!(", or everything with --trust {}", self.guests.join(" --trust "));
        }
        self.streams.add_message(&message);
        Ok(true)
    }
}

/// Returns a path that a successful task has tried to read, and that its submitter could have read
/// in a shell on this host.
///
/// Programs also log paths that they never open, and do without hidden files such as caches. A path
/// in `stderr` therefore counts only if the command names it, or beside the system's error message.
fn find_ignored_denial<'a>(
    paths: &AllowedPaths,
    stderr: &'a str,
    command: &str,
) -> Option<&'a str> {
    stderr.lines().find_map(|line| {
        let lower_case = line.to_lowercase();
        let is_error =
            ["no such file", "permission denied"].iter().any(|text| lower_case.contains(text));
        paths.denied_in(line).find(|path| {
            let is_needed = is_error && !path.contains("/.")
                || paths.denied_in(command).any(|named| named == *path);
            is_needed && exists_publicly(Path::new(path)) == Some(true)
        })
    })
}

/// Returns whether `path` exists, or `None` if other users of the host could not find that out. A
/// missing file in a directory of this account may be one that the task wanted to write.
fn exists_publicly(path: &Path) -> Option<bool> {
    let mut dirs = path.ancestors().skip(1).filter_map(|dir| dir.metadata().ok());
    if !dirs.all(|dir| dir.mode() & 0o001 != 0) {
        return None;
    }
    let is_creatable =
        || rustix::fs::access(path.parent().unwrap_or(path), rustix::fs::Access::WRITE_OK).is_ok();
    if path.exists() { Some(true) } else { (!is_creatable()).then_some(false) }
}
