//! `muster retry --run`: finishes an earlier run, that is, one invocation of `muster run` or
//! `muster submit`. This computer's record of the run shows which tasks have succeeded.
//!
//! For a `muster submit` whose tasks all reached the master, the unsuccessful tasks are retried by
//! number, so that their dependents are retried too. In every other case, the recorded command is
//! repeated for the unfinished tasks only.

use std::collections::BTreeSet;
use std::env;

use clap::Args;
use muster_frontend::describe::ensemble::TaskDependency;
use muster_frontend::receive::overlaps::report_overlaps;
use muster_frontend::records::dirs;
use muster_frontend::records::recorded_tasks::RecordedTasks;
use muster_frontend::records::submitted_tasks::SubmittedTasks;
use muster_frontend::records::superseded::Superseded;
use muster_frontend::run::UnfinishedRun;
use muster_frontend::run::retry::{NewNumbers, redirect};
use muster_frontend::{Client, FileError};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::task_set::{TaskSet, format_ranges};
use muster_proto::wire::KnownState;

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
    let run = UnfinishedRun::read(name.open(&dirs::state()?)?)?;
    print_command(&format!("run {}", run.number), &run.start.directory, &run.start.words);
    if run.start.is_in_place && !run.start.master.is_empty() {
        // Ignore connection errors here. A complete run does not need the master, and an incomplete
        // run reports the error below.
        warn_of_overlaps(args, &run).ok();
    }
    if run.is_complete() {
        eprintln!(" no tasks to retry");
        return Ok(ExitCode::Success);
    }
    run.check_repeatable()?;
    // `locate` resolves a path against the run's directory, so `""` gives that directory itself.
    let (directory, arguments) = (run.start.locate(""), &run.start.arguments());
    env::set_current_dir(&directory).map_err(|source| FileError::new(&directory, source))?;
    if run.start.words[0] != "submit" {
        let master = parse_arguments::<Run>(arguments)?.into().master;
        return run_command(parse_arguments(arguments)?, prepare_replay(args, run, &master)?);
    }
    let mut submit: SubmitArgs = parse_arguments(arguments)?;
    // Use the recorded project, because the default project may have changed since the submit.
    if submit.master.master.is_none() {
        submit.master.project = Some(run.start.master.clone());
    }
    let Some(unsuccessful) =
        submit.master.with_client(async |client| find_unsuccessful(client, &run).await)?
    else {
        submit.planning.replay = Some(prepare_replay(args, run, &submit.master)?);
        return submit_command(&submit);
    };
    let retry_exit = if unsuccessful.is_empty() {
        eprintln!(" no tasks to retry");
        ExitCode::Success
    } else {
        retry_tasks::<Run>(
            args,
            &submit.master,
            &format_ranges(&Vec::from_iter(unsuccessful.ranges())),
        )?
    };
    if !submit.wait || retry_exit != ExitCode::Success {
        return Ok(retry_exit);
    }
    submit.master.with_client(async |client| {
        let tasks = latest_tasks(client, &run).await?.unwrap_or_default().ranges().collect();
        let waiter = Waiter::begin(client, &submit.receive, Some(People::Caller)).await?;
        waiter.receive(async { Ok(WaitSelection::submitted(client.master_id(), tasks)) }).await
    })
}

/// Returns the newest task of each row that has not succeeded, or `None` if some rows were never
/// submitted. A row is one combination of arguments, and gets a new task with each retry.
async fn latest_tasks(
    client: &Client,
    run: &UnfinishedRun,
) -> Result<Option<TaskSet>, CommandError> {
    let submitted_tasks = SubmittedTasks::read(client.numbering().await?.master)?;
    // `rows` maps `(run number, row number)` to a pair that begins with the row's newest task.
    let rows = submitted_tasks.last_tasks(client, &BTreeSet::from([run.number]));
    let unfinished = rows.iter().filter(|((_, row), _)| !run.has_succeeded(*row));
    Ok((rows.len() as u64 >= run.start.tasks)
        .then(|| unfinished.map(|(_, (task, _))| (*task, *task)).collect()))
}

/// Returns the failed and cancelled tasks, or `None` if the master does not know the whole run.
async fn find_unsuccessful(
    client: &Client,
    run: &UnfinishedRun,
) -> Result<Option<TaskSet>, CommandError> {
    let Some(tasks) = latest_tasks(client, run).await? else {
        return Ok(None);
    };
    let mut unsuccessful = TaskSet::default();
    for entry in client.task_states(&tasks).await? {
        match entry.state {
            KnownState::Forgotten => return Ok(None),
            KnownState::Failed | KnownState::Cancelled => unsuccessful.extend([entry.range]),
            KnownState::Open | KnownState::Done => {}
        }
    }
    Ok(Some(unsuccessful))
}

/// Prepares to repeat the recorded command. If it had `--after 3` and task 3 has since been retried
/// as task 11, the new tasks wait for 11. If instead a later run has already produced the results
/// of task 3, the dependency counts as satisfied.
fn prepare_replay(
    args: &RetryArgs,
    run: UnfinishedRun,
    master: &MasterAddressArgs,
) -> Result<Replay, CommandError> {
    let (mut dependencies, mut replaced) = (run.start.dependencies.clone(), TaskSet::default());
    if !dependencies.is_empty() {
        dependencies = master.with_client(async |client| {
            let mut records = RecordedTasks::open(client.numbering().await?.master)?;
            let predecessors =
                dependencies.iter().flat_map(TaskDependency::required_predecessors).collect();
            replaced = Superseded::find(client, &predecessors, &mut records).await?.replaced;
            redirect(client, dependencies, NewNumbers::new(), &replaced).await
        })?;
    }
    Ok(Replay { run, changes: args.changes(), dependencies, satisfied_predecessors: replaced })
}

/// Warns of successful `--in-place` tasks whose files may be corrupt, because two attempts of the
/// task wrote to the same directory at once. The master knows which tasks are affected.
fn warn_of_overlaps(args: &RetryArgs, run: &UnfinishedRun) -> Result<(), CommandError> {
    let (mut master, name) = (args.master.clone(), Some(run.start.master.clone()));
    // The recorded name is either `ADDR:PORT` or a project name.
    (master.master, master.project) =
        if run.start.master.contains(':') { (name, None) } else { (None, name) };
    master.with_client(async |client| {
        let submitted_tasks = SubmittedTasks::read(client.numbering().await?.master)?;
        let latest = submitted_tasks.last_tasks(client, &BTreeSet::from([run.number]));
        let is_latest = |task| latest.values().any(|(other, _)| *other == task);
        report_overlaps(client, ExitCode::Success, is_latest, print_note).await;
        Ok(())
    })
}
