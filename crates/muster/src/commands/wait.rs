//! `muster wait`: waits for tasks and downloads their outputs.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use muster_host::clock::Clock;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::text::escape::escape_control;
use muster_proto::wire::KnownState;
use muster_proto::{Role, TaskId};
use muster_session::studies::read_studies_of_runs;
use muster_session::{Client, ClientError, to_ranges};
use muster_study::records::recorded_run::Detail;
use muster_study::records::submitted_tasks::SubmittedTasks;
use muster_study::study::{History, Study};
use tokio::time::timeout;

use crate::args::{
    MasterAddressArgs, RECONNECT_TIMEOUT, ReceiveArgs, TaskSelector, check_not_reissued,
    current_directory, is_local_study, read_study,
};
use crate::output::run_on_done;
use crate::receive::{
    People, WaitSelection, Waiter, note_results_of_others, warn_of_tasks_outside_retry,
};
use crate::runtime::runtime;
use crate::task_list::TaskFilter;

/// Wait for tasks and download their outputs
#[derive(Args, Debug)]
pub struct WaitArgs {
    /// Tasks to wait for: `.` (the study in this directory), numbers (`5`, `1,3`, `1-10`, or
    /// `1-10:2` for every second task), `all`, `here` (the latest submission from this directory),
    /// `last` (the latest submission from this computer), a state such as `failed`, or a category
    /// such as `@fold`. Several states or several categories mean any of them, and selectors of
    /// different kinds must all match, as in `. @fold @merge`
    #[arg(default_value = "all", value_name = "TASKS")]
    selector: Vec<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
    #[command(flatten)]
    receive: ReceiveArgs,
    /// Discard the results of the selected tasks that have ended, instead of waiting. If you
    /// give numbers or `.`, their failures no longer count for `wait .`, `retry` and `status`. With
    /// `.`, the results of successful tasks are kept
    #[arg(long, requires = "selector", conflicts_with_all = ["json", "timeout"])]
    discard: bool,
    /// Also collect the results of other people's tasks; those people will then not receive them
    /// (owners only)
    #[arg(long)]
    everyone: bool,
    /// Run this command on this computer when the tasks have ended; $MUSTER_EXIT is 0 if all
    /// succeeded
    #[arg(long, value_name = "COMMAND", conflicts_with = "discard")]
    on_done: Option<String>,
}

/// Waits until every selected task has an outcome.
pub fn wait(args: &WaitArgs) -> Result<ExitCode, CommandError> {
    if matches!(TaskSelector::parse(&args.selector.join(",")), Ok(TaskSelector::Study))
        && is_local_study()?
    {
        return wait_for_local_steps(args);
    }
    let master_name = args.master.name()?;
    let selector = args.selector.join(",");
    let filter = TaskFilter::parse(&selector, &args.master)?;
    if args.discard {
        return args.master.with_client(async |client| {
            discard(client, &selector, &filter, &master_name, args.people(client)?).await
        });
    }
    let runtime = runtime()?;
    let exit = runtime.block_on(async {
        let client = args.master.connect(RECONNECT_TIMEOUT).await?;
        let people = args.people(&client)?;
        let waiter = Waiter::begin(&client, &args.receive, Some(people)).await?;
        let selection = WaitSelection::find(&client, &selector, &filter, &master_name, people);
        let exit = waiter.receive(selection).await;
        if matches!(exit, Ok(ExitCode::Success)) {
            // Ignore errors, because the selected results have already arrived.
            warn_of_tasks_outside_retry(&client, &filter).await.ok();
        }
        if matches!(exit, Ok(ExitCode::Interrupted | ExitCode::TimedOut)) {
            // Use a timeout, because the master may be unreachable.
            timeout(CLOSE_TIMEOUT, client.close()).await.ok();
        } else {
            client.close().await;
        }
        exit
    });
    runtime.shutdown_background();
    if let Ok(exit) = exit {
        run_on_done(args.on_done.as_deref(), exit);
    }
    exit
}

/// Judges a study whose steps all ran locally, once their commands have ended.
fn wait_for_local_steps(args: &WaitArgs) -> Result<ExitCode, CommandError> {
    let clock = Clock::start();
    let deadline = args.receive.timeout.map(|span| clock.now() + span);
    let study = loop {
        let study = Study::from_records(&current_directory(), Detail::States)?;
        if args.discard || study.wanted_rows().all(|row| row.current().state != KnownState::Open) {
            break study;
        } else if deadline.is_some_and(|deadline| clock.now() > deadline) {
            return Ok(ExitCode::TimedOut);
        }
        std::thread::sleep(LOCAL_POLL_INTERVAL);
    };
    if args.discard {
        study.dismiss(|row| row.is_in_project && row.current().is_unsuccessful())?;
        return Ok(ExitCode::Success);
    }
    let open = study.wanted_rows().filter(|row| row.is_stale || row.current().is_unsuccessful());
    let steps = BTreeSet::from_iter(open.map(|row| row.step));
    for step in &steps {
        eprintln!(
            " {} is incomplete or outdated; `muster retry .` brings it up to date",
            study.describe_step(*step)
        );
    }
    let exit = if steps.is_empty() { ExitCode::Success } else { ExitCode::Failed };
    run_on_done(args.on_done.as_deref(), exit);
    Ok(exit)
}

impl WaitArgs {
    /// Returns whose results to collect. Only the owner may use `--everyone`.
    fn people(&self, client: &Client) -> Result<People, ClientError> {
        if !self.everyone {
            Ok(People::Caller)
        } else if client.user().role == Role::User {
            // `Role::User` is the role of the federation's owner.
            Ok(People::Everyone)
        } else {
            Err(ClientError::NotAllowed(client.user().clone()))
        }
    }
}

/// Marks the finished tasks' results as delivered, without downloading them, and dismisses their
/// rows.
async fn discard(
    client: &Client,
    selector: &str,
    filter: &TaskFilter,
    master_name: &str,
    people: People,
) -> Result<ExitCode, CommandError> {
    if !client.user().role.may_submit() {
        return Err(ClientError::NotAllowed(client.user().clone()).into());
    }
    // A master that has lost tasks, for example in a restore from a backup, may have reissued their
    // numbers. Discard nothing in that case, because the user's numbers may now mean other tasks.
    let numbering = client.numbering().await?;
    let checked = check_not_reissued(&filter.selectors.tasks, master_name, &numbering);
    if let Err(error) = filter.check_last(client).await.and(checked) {
        if error.exit_code() == ExitCode::Unreachable {
            return Err(error);
        }
        eprintln!(" nothing is discarded: {error}");
        return Ok(ExitCode::Success);
    }
    let ranges = if filter.is_study() {
        let study = read_study(client, master_name).await?;
        study.tasks_where(|one| one.state != KnownState::Done).ranges().collect()
    } else {
        filter.ranges(client).await?
    };
    let issued = ranges.into_iter().flat_map(|range| numbering.issued_in(range));
    let tasks: TaskSet = issued.map(|issued| issued.range()).collect();
    // Make the following calls fail if the master loses these tasks in the meantime.
    client.rely_on(&tasks);
    let states = client.task_states(&tasks).await?;
    note_results_of_others(client, &states, people);
    let mut discarded = TaskSet::default();
    for entry in states.iter().filter(|entry| entry.is_undelivered && people.include(entry)) {
        let ended: Vec<TaskId> = tasks_of(entry.range).collect();
        client.mark_delivered(&ended).await?;
        discarded.extend(to_ranges(ended));
    }
    client.release_calls(&tasks).await?;
    let index = SubmittedTasks::read(numbering.master)?;
    index.note_received(&client.known_numbering(), &discarded);
    if filter.is_study() {
        let study = read_study(client, master_name).await?;
        study.dismiss(|row| {
            row.is_in_project && row.is_wanted() && row.current().is_unsuccessful()
        })?;
        study.dismiss_unlisted()?;
    } else if matches!(TaskSelector::parse(selector), Ok(TaskSelector::Ranges(_))) {
        let ended = states.iter().filter(|entry| people.include(entry));
        let unsuccessful =
            ended.filter(|entry| ![KnownState::Open, KnownState::Done].contains(&entry.state));
        discarded.extend(unsuccessful.map(|entry| entry.range));
        let runs = index.runs_of(&client.known_numbering(), &discarded);
        for study in read_studies_of_runs(client, &runs, History::Recent).await? {
            let directory = study.runs.first().map(|run| &run.start.directory);
            if let Some(directory) = directory.filter(|found| **found != current_directory()) {
                let tasks = study.tasks_where(|_| true).intersection(&discarded).describe();
                eprintln!(" {tasks}: dismissed from the study in {}", escape_control(directory));
            }
            study.dismiss(|row| {
                row.task_to_retry()
                    .or(row.current().task)
                    .is_some_and(|task| discarded.contains(task))
            })?;
        }
    }
    // Make one more round trip, to be sure that the master has handled all earlier requests.
    client.numbering().await?;
    Ok(ExitCode::Success)
}

const LOCAL_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long an interrupted or timed-out `wait` may take to acknowledge the results it received.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
