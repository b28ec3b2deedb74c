//! The option that names a recorded run, for commands that show a task after its delivery.

use std::io;
use std::path::Path;

use clap::Args;
use muster_frontend::FileError;
use muster_frontend::records::dirs;
use muster_frontend::records::recorded_tasks::RecordedRun;
use muster_frontend::records::run_record::{TaskEntry, run_numbers};
use muster_proto::diagnostic::CommandError;

use super::MasterAddressArgs;

/// A run of this computer.
#[derive(Clone, Copy, Debug)]
pub enum RunName {
    Number(u64),
    Last,
}

impl RunName {
    /// Parses a number, or `last`.
    pub fn parse(text: &str) -> Result<RunName, &'static str> {
        match text {
            "last" => Ok(RunName::Last),
            _ => text
                .parse()
                .map(RunName::Number)
                .map_err(|_| "give a number, or last"),
        }
    }

    /// Reads its record below `state`.
    ///
    /// # Errors
    /// There is none, or it cannot be read.
    pub fn read(self, state: &Path) -> Result<RecordedRun, FileError> {
        let number = match self {
            RunName::Number(number) => number,
            RunName::Last => run_numbers(state).pop().unwrap_or(1),
        };
        RecordedRun::read(state, number)?.ok_or_else(|| {
            not_found(
                state,
                format!(
                    "run {number} has no record on this computer; `muster runs` lists the \
                     recorded runs"
                ),
            )
        })
    }
}

/// The option that names a recorded run.
#[derive(Args, Debug)]
pub struct RecordedRunArgs {
    /// Look up the task by its number within this recorded run. Give a run number from
    /// `muster runs`, or `last` for the most recent run
    #[arg(long, value_name = "RUN", value_parser = RunName::parse)]
    run: Option<RunName>,
}

impl RecordedRunArgs {
    /// Returns the number of a run and the end of its task `text`, if a run is named. Where there is
    /// no master, the last run counts as named if it had a federation of its own.
    ///
    /// # Errors
    /// The record cannot be read, or lacks the task.
    pub fn find(
        &self,
        text: &str,
        master: &MasterAddressArgs,
    ) -> Result<Option<(u64, TaskEntry)>, CommandError> {
        if self.run.is_none() && master.name().is_ok() {
            return Ok(None);
        }
        let state = dirs::state()?;
        let run = match self.run {
            Some(name) => name.read(&state)?,
            None => match RunName::Last.read(&state) {
                Ok(run) if run.is_embedded() => run,
                Ok(_) | Err(_) => return Ok(None),
            },
        };
        let number = text.strip_prefix('t').unwrap_or(text).parse().ok();
        let Some(end) = number.and_then(|number| run.last_end(number)) else {
            let cause = format!(
                "run {0} has no ended task {text}; `muster runs {0}` lists its tasks",
                run.number
            );
            return Err(not_found(&state, cause).into());
        };
        Ok(Some((run.number, end.clone())))
    }
}

fn not_found(state: &Path, cause: String) -> FileError {
    FileError::new(state, io::Error::new(io::ErrorKind::NotFound, cause))
}
