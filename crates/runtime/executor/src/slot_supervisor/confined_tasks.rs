//! What a slot does for confined tasks, besides starting them with a restriction.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::SlotSupervisor;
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
        if self.explain_denied_path(execution, &finished.reason)?
            && let Ok((_, stderr)) = self.streams.collect(&self.store, execution)?
        {
            finished.stderr = stderr;
        }
        Ok(finished)
    }

    /// Adds a line to the standard error of a confined task whose last messages name a denied path.
    /// For a failed task, its command and a missing program count too. Returns whether it did.
    pub(super) fn explain_denied_path(
        &mut self,
        execution: &ExecutionSpec,
        reason: &ExitReason,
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
        // A pipeline succeeds although its first command could not read a file. However, successful
        // tasks also print paths that they never open, so only a file that exists counts for them.
        let has_succeeded = *reason == ExitReason::Exited(0);
        let is_cause = |path: &&str| exists_publicly(Path::new(path)).unwrap_or(!has_succeeded);
        // The command of a function call is the source code of its server.
        let reads_command =
            execution.call.is_none() && !has_succeeded && (lacks_program || !text.is_empty());
        let command = if reads_command { execution.program().as_str() } else { "" };
        let denied = match paths.denied_in(&text).chain(paths.denied_in(command)).find(is_cause) {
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
