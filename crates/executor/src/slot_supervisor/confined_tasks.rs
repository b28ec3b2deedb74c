//! What a slot does for confined tasks, besides starting them with a restriction.

use std::io;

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

    /// Adds a line to the standard error of a confined task that has failed, if its last messages or
    /// its command have a denied path, or if it lacks a program. Returns whether it did.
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
            || matches!(reason, ExitReason::Exited(1..) | ExitReason::Signalled(_))
        {
            self.streams.end_of_stderr()?
        } else {
            return Ok(false);
        };
        // The command of a function call is the source code of its server.
        let may_be_cause = execution.call.is_none() && (lacks_program || !text.is_empty());
        let command = if may_be_cause { execution.program().as_str() } else { "" };
        let denied = match paths.find_denied(&text).or_else(|| paths.find_denied(command)) {
            Some(path) => format!("is denied {path}"),
            None if lacks_program => "cannot run the programs of the worker's account".to_owned(),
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
