//! Asks the project's owner for confirmation before the selector `all` affects other people's
//! tasks.

use muster_host::runtime::spawn_blocking;
use muster_proto::Role;
use muster_proto::diagnostic::CommandError;
use muster_proto::task_set::{TaskRange, TaskSet};
use muster_proto::wire::KnownState;
use muster_session::Client;

use super::describe_tasks;
use crate::output::confirm;

/// Returns the tasks that a command should affect when the user has selected `all`.
///
/// The project's owner can also affect other people's tasks. If any of those are unfinished, this
/// function asks `question`. If the owner declines, it returns only the owner's unfinished tasks.
/// In every other case it returns `all` unchanged.
pub async fn confirm_others(
    client: &Client,
    all: Vec<TaskRange>,
    question: &'static str,
) -> Result<Vec<TaskRange>, CommandError> {
    // `Role::User` is the role of the project's owner.
    if client.user().role != Role::User {
        return Ok(all);
    }
    // Narrow the ranges to the task ids that the master has actually issued.
    let numbering = client.numbering().await?;
    let issued = all.iter().flat_map(|range| numbering.issued_in(*range));
    let issued: TaskSet = issued.map(|issued| issued.range()).collect();
    let states = client.task_states(&issued).await?;
    let unfinished = states.iter().filter(|tasks| tasks.state == KnownState::Open);
    let [own_tasks, other_tasks] = [true, false].map(|is_own| {
        Vec::from_iter(
            unfinished.clone().filter(|tasks| tasks.is_own == is_own).map(|tasks| tasks.range),
        )
    });
    if other_tasks.is_empty() {
        return Ok(all);
    }
    eprintln!(" `all` includes tasks of other people: {}", describe_tasks(&other_tasks));
    let answer = spawn_blocking(move || confirm(question)).await;
    // `None` means that there is no terminal to ask on, which counts as yes.
    Ok(if matches!(answer, Ok(None | Some(true))) { all } else { own_tasks })
}
