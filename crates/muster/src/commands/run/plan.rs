//! Leaves out the tasks whose earlier outcomes count, by the records and the job log (U2).

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use muster_frontend::FileError;
use muster_frontend::describe::arguments::PlaceholderText;
use muster_frontend::describe::ensemble::{Ensemble, TaskIdentities, TaskVersions};
use muster_frontend::describe::sandbox_path::local_path;
use muster_frontend::receive::result_places::FileTime;
use muster_frontend::records::earlier_runs::EarlierRuns;
use muster_frontend::records::run_record::TaskEntry;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::earlier_work::{EarlierTask, Resumed, runs_again};
use muster_proto::text::quantity::counted;
use muster_report::escape::escape_control;

use super::job_log::{JobLogPath, LoggedEnds};
use super::site_files::check_outputs;
use crate::args::MasterAddressArgs;
use crate::output::print_warnings;
use crate::recorder::recorded_command;

/// What a run knows of its tasks beyond their descriptions.
#[derive(Debug)]
pub struct RunPlan {
    pub identities: TaskIdentities,
    pub versions: TaskVersions,
    /// When the last run with this job log began.
    pub last_start: Option<FileTime>,
    /// Whether tasks of that run that have not been delivered may be taken up.
    pub takes_up: bool,
    /// The tasks that do not run.
    pub kept: KeptTasks,
    /// The identities of earlier tasks whose outputs in a site's storage are gone or replaced.
    pub lost_at_sites: BTreeSet<u64>,
}

/// The numbers of tasks that do not run again, although they are not simply done.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeptTasks {
    failed: u64,
    with_older_input: u64,
    with_lost_output: u64,
    /// Successes that `--resume-changed` keeps, although their inputs are unknown.
    uncompared: u64,
    /// Whether `--resume-changed` cannot restore an output at a site, because another program has
    /// changed it.
    has_blocked_output: bool,
}

impl RunPlan {
    /// Removes from the ensemble the tasks that do not run again.
    ///
    /// # Errors
    /// The job log cannot be read, or another command is running some of the tasks.
    pub fn leave_out_kept(
        &mut self,
        ensemble: &mut Ensemble,
        output_dir: &PlaceholderText,
        earlier: &EarlierRuns,
        job_log: &JobLogPath,
        resumed: Resumed,
    ) -> Result<(), FileError> {
        let logged = job_log.read(ensemble)?;
        let recorded = self.find_recorded(ensemble, earlier)?;
        let (mut kept, mut changed) = (BTreeSet::new(), BTreeSet::new());
        for &at in BTreeSet::from_iter(recorded.keys().chain(logged.keys())) {
            let state =
                match find_end(ensemble, at, earlier, &recorded, job_log, &logged) {
                    KnownEnd::Plain(EarlierTask::Succeeded)
                        if ensemble.lacks_output(at, output_dir) =>
                    {
                        EarlierTask::LostOutput
                    }
                    KnownEnd::Plain(state) => {
                        self.kept.uncompared += u64::from(
                            (state, resumed) == (EarlierTask::Succeeded, Resumed::Unchanged),
                        );
                        state
                    }
                    KnownEnd::Success(entry)
                        if earlier.has_lost_output(entry)
                            || self.lost_at_sites.contains(&entry.identity) =>
                    {
                        EarlierTask::LostOutput
                    }
                    // A later command has recorded it, which does not know what it has read at a site.
                    KnownEnd::Success(entry)
                        if resumed == Resumed::Unchanged
                            && entry.inputs_at.is_some()
                            && ensemble.has_site_inputs(at) =>
                    {
                        EarlierTask::OlderInput
                    }
                    KnownEnd::Success(entry)
                        if self.versions.is_current(ensemble, at, entry, earlier) =>
                    {
                        changed.extend(entry.logs.iter().filter(|it| {
                            resumed == Resumed::Unchanged && !ensemble.writes(at, it)
                        }));
                        EarlierTask::Succeeded
                    }
                    KnownEnd::Success(_) => EarlierTask::OlderInput,
                };
            if !runs_again(state, resumed) {
                kept.insert(at);
                self.kept.failed += u64::from(state == EarlierTask::Failed);
                self.kept.with_older_input += u64::from(state == EarlierTask::OlderInput);
                self.kept.with_lost_output += u64::from(state == EarlierTask::LostOutput);
            }
        }
        print_warnings(
            changed
                .into_iter()
                .find(|it| local_path(it).is_file())
                .map(|name| {
                    format!(
                        "{} changed while the earlier tasks ran, so it is taken for a log \
                         file and is not compared; if it is an input, run the tasks without \
                         --resume-changed",
                        escape_control(name)
                    )
                }),
        );
        ensemble.skip(kept);
        Ok(())
    }

    /// Asks sites whether the outputs that earlier tasks have written there still exist.
    ///
    /// # Errors
    /// The master cannot be reached, or another command is running some of the tasks.
    pub fn check_stored_outputs(
        &mut self,
        master: &MasterAddressArgs,
        ensemble: &Ensemble,
        earlier: &EarlierRuns,
        resumed: Resumed,
    ) -> Result<(), CommandError> {
        let recorded = self.find_recorded(ensemble, earlier)?;
        let entries = Vec::from_iter(recorded.into_values().flatten());
        let outputs = check_outputs(master, &entries)?;
        self.lost_at_sites = outputs.lost;
        self.kept.has_blocked_output = outputs.has_changed && resumed == Resumed::Unchanged;
        Ok(())
    }

    /// Returns the last recorded entry of each wanted task that has one, by its place.
    fn find_recorded<'a>(
        &mut self,
        ensemble: &Ensemble,
        earlier: &'a EarlierRuns,
    ) -> Result<RecordedEnds<'a>, FileError> {
        let movable = 1..=ensemble.task_count().min(TaskIdentities::MOVABLE_MAX);
        let later = earlier
            .numbers()
            .filter(|number| *number > TaskIdentities::MOVABLE_MAX);
        let mut found = RecordedEnds::new();
        for number in movable.chain(later) {
            if found.len() == earlier.task_count() {
                break;
            }
            let task = earlier.task(self.identities.of(ensemble, number));
            let Some((at, (task, run))) = ensemble.place_of(number).zip(task) else {
                continue;
            };
            if task.end.is_none() && run.is_running {
                let cause = format!(
                    "run {0} is still working on the tasks to resume; wait for its end, or \
                     interrupt it (muster runs {0})",
                    run.number
                );
                return Err(FileError::new(&run.path, io::Error::other(cause)));
            }
            found.insert(at, task.end.as_ref());
        }
        Ok(found)
    }
}

/// The recorded end of tasks, by their places. An open task has none.
type RecordedEnds<'a> = BTreeMap<u64, Option<&'a TaskEntry>>;

enum KnownEnd<'a> {
    Plain(EarlierTask),
    /// A success whose files can be compared.
    Success(&'a TaskEntry),
}

/// Joins what the records and the job log say of a task.
///
/// A named job log decides what has ended. Otherwise the log only counts for tasks that no record
/// has, because an earlier release has run them.
fn find_end<'a>(
    ensemble: &Ensemble,
    at: u64,
    earlier: &EarlierRuns,
    recorded: &RecordedEnds<'a>,
    job_log: &JobLogPath,
    logged: &LoggedEnds,
) -> KnownEnd<'a> {
    let entry = recorded.get(&at);
    let success = entry
        .copied()
        .flatten()
        .filter(|entry| entry.failure.is_none());
    let logged = logged.get(&at).copied();
    let last_of_command = || earlier.has_succeeded(&recorded_command(ensemble, at));
    let has_succeeded = match entry {
        Some(end) if !job_log.is_named => end.map(|_| success.is_some()),
        // The logged task had the same command, and was another or an earlier one.
        None | Some(None) if last_of_command().is_some() => None,
        // The log has only the last task with this command, which may have had other options.
        Some(Some(_)) if logged == last_of_command() => Some(success.is_some()),
        Some(_) | None => logged,
    };
    match (has_succeeded, success) {
        (None, _) => KnownEnd::Plain(EarlierTask::Absent),
        (Some(false), _) => KnownEnd::Plain(EarlierTask::Failed),
        (Some(true), None) => KnownEnd::Plain(EarlierTask::Succeeded),
        (Some(true), Some(entry)) => KnownEnd::Success(entry),
    }
}

impl KeptTasks {
    /// Returns whether all are simply done.
    pub fn are_done(self) -> bool {
        self.failed + self.with_older_input + self.with_lost_output + self.uncompared == 0
            && !self.has_blocked_output
    }

    /// Reports the tasks, and returns the exit code for them and for a run that has ended with `exit`.
    pub fn report(self, exit: ExitCode) -> ExitCode {
        let outdated = [
            (
                self.with_older_input,
                "used an input that has changed since",
            ),
            (
                self.with_lost_output,
                "had an output that is now missing or replaced",
            ),
        ];
        let outdated = outdated.iter().filter(|(count, _)| *count > 0);
        print_warnings(outdated.map(|(count, what)| {
            format!(
                "{tasks} that succeeded before {what}; --resume-changed runs such tasks again",
                tasks = counted(count, "task")
            )
        }));
        print_warnings((self.uncompared > 0).then(|| {
            format!(
                "{} kept without a check for changed inputs, which a job log does not record",
                counted(self.uncompared, "task")
            )
        }));
        if self.failed > 0 {
            eprintln!(
                " {} failed in an earlier run; --resume-failed runs failed tasks again",
                counted(self.failed, "task")
            );
        }
        if exit == ExitCode::Success && (self.failed > 0 || self.has_blocked_output) {
            ExitCode::Failed
        } else {
            exit
        }
    }
}
