//! `muster retry --run`: finishes an earlier run. The rows of the run show which tasks have
//! succeeded.
//!
//! For a `muster submit` whose rows all have tasks at the master, the unsuccessful tasks are retried
//! by number, so that their dependents are retried too. In every other case, the recorded command
//! is repeated for the unfinished rows only.

use std::collections::BTreeSet;
use std::env;

use clap::Args;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::task_set::TaskSet;
use muster_proto::wire::KnownState;
use muster_session::FileError;
use muster_session::receive::overlaps::report_overlaps;
use muster_session::run::UnfinishedRun;
use muster_session::run::retry::{Predecessors, redirect};
use muster_session::studies::{join_master, read_study_of};
use muster_study::dependency::TaskDependency;
use muster_study::dirs;
use muster_study::records::recorded_run::Detail;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::records::run_record::RunRecord;
use muster_study::study::{Row, Standings, Study, Try};

use super::recorded_commands::parse_arguments;
use super::{RetryArgs, RunCommand, SubmitCommand, print_command, retry_tasks};
use crate::args::{MasterAddressArgs, Replay, RunName, SubmitArgs};
use crate::output::print_note;
use crate::receive::{People, WaitSelection, Waiter};

/// Changes to the directory of the run `name`, and runs its unfinished tasks.
pub(super) fn finish<Run: Args + Into<SubmitArgs>>(
    args: &RetryArgs,
    name: RunName,
    run_command: RunCommand<Run>,
    submit_command: SubmitCommand,
) -> Result<ExitCode, CommandError> {
    let record = name.open(&dirs::state()?)?;
    let number = record.number;
    let start = &record.start;
    print_command(&format!("run {number}"), &start.directory, &start.words);
    if start.is_in_place && !start.master.is_empty() {
        // Ignore connection errors here. A complete run does not need the master, and an incomplete
        // run reports the error below.
        warn_of_overlaps(args, &record).ok();
    }
    let mut study = Study::from_records(&start.directory, Detail::States)?;
    let run = UnfinishedRun::of(&study, number, start.clone(), |_| true)?;
    if run.is_complete() {
        eprintln!(" no tasks to retry");
        return Ok(ExitCode::Success);
    }
    run.check_repeatable()?;
    // `locate` resolves a path against the run's directory, so `""` gives that directory itself.
    let directory = start.locate("");
    let arguments = &start.arguments();
    env::set_current_dir(&directory).map_err(|source| FileError::new(&directory, source))?;
    if start.words[0] != "submit" {
        drop(study);
        let master = parse_arguments::<Run>(arguments)?.into().master;
        return run_command(parse_arguments(arguments)?, prepare_replay(args, run, &master)?);
    }
    let mut submit = as_submit::<Run>(&run)?;
    submit.master.with_client(async |client| join_master(client, &mut study).await)?;
    let unsuccessful =
        Vec::from_iter(last_tries(&study, number).filter(|one| one.is_unsuccessful()));
    let is_at_master = |one: &&Try| one.task.is_some() && one.state != KnownState::Forgotten;
    if study.unlisted_of(number) > 0 || !unsuccessful.iter().all(is_at_master) {
        submit.planning.replay = Some(prepare_replay(args, run, &submit.master)?);
        return submit_command(&submit);
    }
    let tasks = TaskSet::of(unsuccessful.iter().filter_map(|one| one.task));
    drop(study);
    let retry_exit = if tasks.is_empty() {
        eprintln!(" no tasks to retry");
        ExitCode::Success
    } else {
        retry_tasks::<Run>(args, &submit.master, Some(tasks))?.exit
    };
    if !submit.wait || retry_exit != ExitCode::Success {
        return Ok(retry_exit);
    }
    submit.master.with_client(async |client| {
        let study = read_study_of(client, &start.directory).await?;
        let pending = last_tries(&study, number).filter(|one| one.is_pending && !one.is_on_done);
        let tasks = TaskSet::of(pending.filter_map(|one| one.task)).ranges().collect();
        drop(study);
        let waiter = Waiter::begin(client, &submit.receive, Some(People::Caller)).await?;
        waiter.receive(async { Ok(WaitSelection::submitted(tasks)) }).await
    })
}

/// Submits rows that have no task at the master, without waiting for them.
pub(super) fn submit_rest<Run: Args + Into<SubmitArgs>>(
    args: &RetryArgs,
    run: UnfinishedRun,
    submit_command: SubmitCommand,
) -> Result<ExitCode, CommandError> {
    if run.start.master.is_empty() {
        let number = run.number;
        eprintln!(
            " run {number}: not retried, because it ran locally; use `muster retry --run {number}`"
        );
        return Ok(ExitCode::Failed);
    }
    print_command(&format!("run {}", run.number), &run.start.directory, &run.start.words);
    run.check_repeatable()?;
    let mut submit = SubmitArgs { wait: false, ..as_submit::<Run>(&run)? };
    submit.planning.replay = Some(prepare_replay(args, run, &submit.master)?);
    submit_command(&submit)
}

/// Parses the recorded command as a `muster submit`.
fn as_submit<Run: Args + Into<SubmitArgs>>(run: &UnfinishedRun) -> Result<SubmitArgs, FileError> {
    let arguments = &run.start.arguments();
    let mut submit: SubmitArgs = match run.start.words[0].as_str() {
        "submit" => parse_arguments(arguments)?,
        _ => parse_arguments::<Run>(arguments)?.into(),
    };
    // Use the recorded project, because the default project may have changed since the submit.
    submit.master = submit.master.named(&run.start.master);
    Ok(submit)
}

/// Returns the last try of each row of a run, except for dismissed rows.
fn last_tries(study: &Study, run: u64) -> impl Iterator<Item = &Try> {
    let rows = Vec::from_iter(study.rows_of_runs(&BTreeSet::from([run])));
    rows.into_iter().filter(|row| !row.is_dismissed()).map(Row::last)
}

/// Prepares to repeat the recorded command. If it had `--after 3` and task 3 has since been retried
/// as task 11, the new tasks wait for 11. If instead a later run has already produced the results
/// of task 3, the dependency counts as satisfied.
fn prepare_replay(
    args: &RetryArgs,
    run: UnfinishedRun,
    master: &MasterAddressArgs,
) -> Result<Replay, CommandError> {
    let mut dependencies = run.start.dependencies.clone();
    let mut replaced = TaskSet::default();
    if !dependencies.is_empty() {
        dependencies = master.with_client(async |client| {
            let mut records = RecordedTasks::open(client.numbering().await?.master)?;
            let tasks =
                dependencies.iter().flat_map(TaskDependency::required_predecessors).collect();
            let found =
                Predecessors::find(client, &tasks, &mut Standings::default(), &mut records).await?;
            replaced = found.replaced;
            redirect(client, dependencies, found.links, &replaced).await
        })?;
    }
    Ok(Replay { run, changes: args.changes(), dependencies, satisfied_predecessors: replaced })
}

/// Warns of successful `--in-place` tasks whose files may be corrupt, because two attempts of the
/// task wrote to the same directory at once. The master knows which tasks are affected.
fn warn_of_overlaps(args: &RetryArgs, record: &RunRecord) -> Result<(), CommandError> {
    args.master.named(&record.start.master).with_client(async |client| {
        let study = read_study_of(client, &record.start.directory).await?;
        let latest = TaskSet::of(last_tries(&study, record.number).filter_map(|one| one.task));
        report_overlaps(client, ExitCode::Success, |task| latest.contains(task), print_note).await;
        Ok(())
    })
}
