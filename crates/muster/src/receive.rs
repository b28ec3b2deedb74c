//! Waits for the outcomes of tasks and downloads their outputs, for `wait` and `submit --wait`.
//!
//! `selection` finds the tasks, `receiver` takes their results, and `other_tasks` finds out how
//! those have ended whose results it did not get. Exit code 0 needs a known success of each (M12).

mod late_entries;
mod other_tasks;
mod receiver;
mod selection;

use std::time::Duration;

use muster_frontend::Client;
use muster_frontend::receive::result_places::ResultPlaces;
use muster_frontend::records::last_submit::LastWait;
use muster_frontend::records::submitted_tasks::SubmitHistory;
use muster_proto::diagnostic::{CommandError, ExitCode};
use tokio::time::timeout;

use crate::args::{BadSelector, ReceiveArgs, describe_tasks};
use crate::output::{print_blocked, print_pool_notes};
use crate::runtime::Interrupt;
use receiver::Receiver;
pub use selection::{People, WaitSelection, note_results_of_others};

/// Receives the outcomes of a selection with their outputs, until the timeout or an interrupt.
///
/// # Errors
/// The selection is wrong, an output cannot be written, or the master is gone for good.
pub async fn receive(
    args: &ReceiveArgs,
    client: &Client,
    selection: impl Future<Output = Result<WaitSelection, CommandError>>,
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
        tokio::select! {
            exit = complete(client, &selection, receiver) => exit,
            never = print_blocked(client, &selection.watched) => match never {},
        }
    };
    let exit = tokio::select! {
        received = timeout(limit, complete) => received.unwrap_or(Ok(ExitCode::TimedOut)),
        () = interrupt.received() => Ok(ExitCode::Interrupted),
        never = print_pool_notes(client) => match never {},
    };
    if let Some(receiver) = receiver {
        receiver.finish();
    }
    exit
}

/// Waits until all tasks of a selection have ended, and returns the exit code for them.
async fn complete(
    client: &Client,
    selection: &WaitSelection,
    receiver: &mut Receiver<'_>,
) -> Result<ExitCode, CommandError> {
    let last_wait = selection
        .all_of
        .as_deref()
        .map(|name| (name, LastWait::read(selection.master, name)));
    let mut exit = receiver.receive_all(selection).await?;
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
            " warning: the project was created again; no result has come for {tasks} of the \
             former project"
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
