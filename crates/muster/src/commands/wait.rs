//! `muster wait`: waits for the outcomes of tasks and brings their outputs back.
//!
//! `selection` finds the tasks, `receiver` takes their results, and `other_tasks` finds out how
//! those have ended whose results it did not get. Exit code 0 needs a known success of each (M12).

mod other_tasks;
mod receiver;
mod selection;

use std::time::Duration;

use clap::Args;
use muster_client::result_places::ResultPlaces;
use muster_client::submitted_tasks::{SubmitHistory, SubmittedTasks};
use muster_client::{Client, ClientError, to_ranges};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::wire::KnownState;
use muster_proto::{Role, TaskId};
use tokio::time::timeout;

use crate::args::{
    BadSelector, MasterAddressArgs, RECONNECT_TIMEOUT, ReceiveArgs, check_not_reissued,
    describe_tasks,
};
use crate::commands::task_list::TaskFilter;
use crate::output::run_on_done;
use crate::runtime::{Interrupt, runtime};
use crate::submitted::{LastSubmit, LastWait};
use receiver::Receiver;
pub use selection::{People, Selection};

/// Wait for tasks and bring their outputs back
#[derive(Args, Debug)]
pub struct WaitArgs {
    /// Tasks: 5, 1-10, 1-10:2, 1,3, all, last, a state such as failed, or a category such as @fold
    #[arg(default_value = "all", value_name = "TASKS")]
    selector: Vec<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
    #[command(flatten)]
    receive: ReceiveArgs,
    /// Drop the results of those tasks that have ended, instead of waiting
    #[arg(long, requires = "selector", conflicts_with_all = ["json", "timeout"])]
    discard: bool,
    /// Take the results of other people's tasks too, so that they do not get them (owners only)
    #[arg(long)]
    everyone: bool,
    /// Run this command here when the tasks have ended; $MUSTER_EXIT is 0 if all succeeded
    #[arg(long, value_name = "COMMAND", conflicts_with = "discard")]
    on_done: Option<String>,
}

/// Waits until every selected task has an outcome.
pub fn wait(args: &WaitArgs) -> Result<ExitCode, CommandError> {
    let (name, text) = (args.master.name()?, args.selector.join(","));
    let filter = TaskFilter::parse(&text, &name)?;
    if args.discard {
        return args.master.with_client(async |client| {
            discard(client, (&text, &filter), &name, args.people(client)?).await
        });
    }
    let runtime = runtime()?;
    let exit = runtime.block_on(async {
        let client = args.master.connect(RECONNECT_TIMEOUT).await?;
        let people = args.people(&client)?;
        let places = match LastSubmit::read(&name) {
            Ok(last) => ResultPlaces::since(last.at_s),
            Err(_) => ResultPlaces::begin(args.receive.output_dir()),
        };
        let selection = Selection::find(&client, (&text, &filter), &name, people);
        let exit = receive(&args.receive, &client, selection, places).await;
        client.close().await;
        exit
    });
    runtime.shutdown_background();
    if let Ok(exit) = exit {
        run_on_done(args.on_done.as_deref(), exit);
    }
    exit
}

impl WaitArgs {
    /// Returns whose results are taken.
    fn people(&self, client: &Client) -> Result<People, ClientError> {
        if !self.everyone {
            Ok(People::Caller)
        } else if client.user().role == Role::User {
            Ok(People::Everyone)
        } else {
            Err(ClientError::NotAllowed(client.user().clone()))
        }
    }
}

/// Drops the results of tasks that have ended.
async fn discard(
    client: &Client,
    (text, filter): (&str, &TaskFilter),
    name: &str,
    people: People,
) -> Result<ExitCode, CommandError> {
    if !client.user().role.may_submit() {
        return Err(ClientError::NotAllowed(client.user().clone()).into());
    }
    let numbering = client.numbering().await?;
    let checked = filter.check_last_in(&numbering).map_err(CommandError::from);
    if let Err(lost) = checked.and_then(|()| check_not_reissued(text, name, &numbering)) {
        eprintln!(" nothing is discarded: {lost}");
        return Ok(ExitCode::Success);
    }
    let ranges = filter.ranges(client).await?.into_iter();
    let issued = ranges.flat_map(|range| numbering.issued_in(range));
    let tasks: TaskSet = issued.map(|issued| issued.range()).collect();
    client.rely_on(&tasks);
    let (states, is_exact) = match client.durable_states(&tasks).await? {
        Some(states) => (states, true),
        None => (client.task_states(&tasks).await?, false),
    };
    selection::note_results_of_others(client, &states, people);
    let mut discarded = TaskSet::default();
    for found in states.iter().filter(|found| people.include(found)) {
        if found.is_undelivered || !is_exact && found.state != KnownState::Open {
            let mut ended: Vec<TaskId> = tasks_of(found.range).collect();
            if people == People::Caller {
                let others = client.find_unfiltered_tasks_of_others(&ended).await?;
                ended.retain(|task| !others.contains(*task));
            }
            client.mark_delivered(&ended).await?;
            discarded.extend(to_ranges(ended));
        }
    }
    SubmittedTasks::read(numbering.master)?.note_received(client, &discarded);
    // The master replies when it has handled all requests before.
    client.numbering().await?;
    Ok(ExitCode::Success)
}

/// Receives the outcomes of a selection with their outputs, until the timeout or an interrupt.
///
/// # Errors
/// The selection is wrong, an output cannot be written, or the master is gone for good.
pub async fn receive(
    args: &ReceiveArgs,
    client: &Client,
    selection: impl Future<Output = Result<Selection, CommandError>>,
    places: ResultPlaces,
) -> Result<ExitCode, CommandError> {
    let mut interrupt = Interrupt::listen()?;
    let limit = args
        .timeout
        .map_or(Duration::MAX, |span| Duration::from_micros(span.0));
    let mut receiver = None;
    let complete = async {
        let selection = selection.await?;
        let receiver = receiver.insert(Receiver::new(args, client, &selection, places)?);
        complete(client, &selection, receiver).await
    };
    let exit = tokio::select! {
        received = timeout(limit, complete) => received.unwrap_or(Ok(ExitCode::TimedOut)),
        () = interrupt.received() => Ok(ExitCode::Interrupted),
    };
    if let Some(receiver) = receiver {
        receiver.finish();
    }
    exit
}

/// Waits until all tasks of a selection have ended, and returns the exit code for them.
async fn complete(
    client: &Client,
    selection: &Selection,
    receiver: &mut Receiver<'_>,
) -> Result<ExitCode, CommandError> {
    let last_wait = selection
        .all_of
        .as_deref()
        .map(|name| (name, LastWait::read(selection.master, name)));
    let mut exit = receiver.receive_all(&selection.watched).await?;
    let received = receiver.received();
    let others = selection
        .awaited
        .ranges()
        .flat_map(|range| received.absent_in(range));
    exit = worse(exit, receiver.await_others(&others.collect()).await?);
    exit = worse(exit, selection.report_missing());
    let Some((name, before)) = last_wait else {
        return Ok(exit);
    };
    // `all` does not select what an earlier wait has taken. The same command, repeated, must not
    // turn its failures into a success.
    let has_new_tasks = !received.is_empty() || !selection.awaited.is_empty();
    if before.exit != ExitCode::Success && !(before.is_complete && has_new_tasks) {
        eprintln!(
            " not all tasks of an earlier wait have succeeded: `muster status --tasks all` lists them"
        );
        exit = worse(exit, before.exit);
    }
    let numbering = client.numbering().await?;
    let losses = SubmitHistory::read(name, &numbering)?.take_unreported_losses();
    if !losses.latest.is_empty() {
        let tasks = losses.latest.ranges().collect();
        eprintln!(" {}", BadSelector::Lost { tasks });
        exit = ExitCode::Failed;
    }
    if !losses.earlier.is_empty() {
        let tasks = describe_tasks(&Vec::from_iter(losses.earlier.ranges()));
        eprintln!(
            " warning: the project was created again; no result has come for {tasks} of the former one"
        );
    }
    LastWait {
        exit,
        is_complete: true,
    }
    .write(selection.master);
    Ok(exit)
}

/// Returns the worse of two exit codes: failed, cancelled, success.
fn worse(one: ExitCode, other: ExitCode) -> ExitCode {
    match (one, other) {
        (ExitCode::Failed, _) | (_, ExitCode::Failed) => ExitCode::Failed,
        (ExitCode::Success, other) => other,
        (one, _) => one,
    }
}
