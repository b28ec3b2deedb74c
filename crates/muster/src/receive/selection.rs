//! Resolves the selector of `muster wait`, such as `1-100`, `@category` or `all`, into two sets.
//!
//! `must_succeed` has the selected tasks, and `to_download` says which results to download. For
//! example, a task that another person submitted affects the exit status if it is named, but its
//! result is not downloaded.
//!
//! Only *pending* tasks have something to download: they are unfinished, or their result has not
//! been delivered yet. The selector `all` selects only pending tasks.

use std::collections::BTreeMap;

use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::task_set::{TaskRange, TaskSet};
use muster_proto::wire::{KnownState, StateRange};
use muster_proto::{Role, TaskId};
use muster_session::Client;
use muster_session::run::{describe_stored_again, store_again};
use muster_session::studies::read_studies_of_runs;
use muster_study::records::submitted_tasks::{SubmitHistory, SubmittedTasks};
use muster_study::study::{History, RowStates};

use crate::args::{BadSelector, TaskSelector, describe_tasks, existing_tasks};
use crate::task_list::TaskFilter;

/// The kind of a selection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Scope {
    /// The tasks that this command has submitted.
    #[default]
    Submitted,
    /// Tasks given by their numbers, their submit, their state or their category.
    Named,
    All,
    /// `.`, whose tasks are looked up during the wait.
    Study,
}

/// Whose results a wait downloads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum People {
    #[default]
    Caller,
    Everyone,
}

impl People {
    /// Whether these tasks were submitted by the selected people.
    pub fn include(self, tasks: &StateRange) -> bool {
        tasks.is_own || self == People::Everyone
    }
}

/// The tasks that a wait covers.
#[derive(Debug, Default)]
pub struct WaitSelection {
    pub(super) scope: Scope,
    /// The name of the master. Empty for [`Scope::Submitted`].
    pub(super) name: String,
    pub(super) people: People,
    /// The tasks whose results are downloaded.
    pub(super) to_download: TaskSet,
    /// The highest task number in use when the selection was made.
    pub(super) last_known: TaskId,
    /// The tasks that must succeed, in addition to the tasks whose results are downloaded.
    pub(super) must_succeed: TaskSet,
    /// The tasks of `must_succeed` that had failed or were cancelled when the selection was made.
    pub(super) unsuccessful: TaskSet,
    /// Pending tasks whose category the master no longer knows. They may belong to the selected
    /// category.
    uncategorized: TaskSet,
    /// Tasks of the selected category that the master has lost.
    lost: TaskSet,
}

impl WaitSelection {
    /// Selects tasks that this command has submitted.
    pub fn submitted(ranges: Vec<TaskRange>) -> WaitSelection {
        WaitSelection {
            must_succeed: ranges.iter().copied().collect(),
            to_download: ranges.into_iter().collect(),
            ..WaitSelection::default()
        }
    }

    /// Finds the selected tasks. `text` is the user's selector, `filter` is its parsed form, and
    /// `name` is the master's project name or address.
    pub async fn find(
        client: &Client,
        text: &str,
        filter: &TaskFilter,
        name: &str,
        people: People,
    ) -> Result<WaitSelection, CommandError> {
        let numbering = client.numbering().await?;
        let mut selection = WaitSelection {
            scope: Scope::Named,
            name: name.to_owned(),
            people,
            last_known: numbering.last_used,
            ..WaitSelection::default()
        };
        if filter.is_study() {
            return Ok(WaitSelection { scope: Scope::Study, ..selection });
        } else if filter.selectors.has_properties() {
            if !matches!(TaskSelector::parse(&filter.selectors.tasks)?, TaskSelector::Study) {
                existing_tasks(&filter.selectors.tasks, name, &numbering)?;
            }
            let mut others = filter.clone();
            let categories = std::mem::take(&mut others.selectors.categories);
            selection.must_succeed.extend(others.ranges(client).await?);
            if !categories.is_empty() {
                let history = SubmitHistory::read(name, &numbering)?;
                selection.keep_categories(client, &categories, &history).await?;
            }
        } else {
            selection.must_succeed = existing_tasks(text, name, &numbering)?;
        }
        for (failed, retry) in retry_site_writes(client, &selection.must_succeed).await? {
            selection.must_succeed.remove(failed);
            selection.must_succeed.insert(retry);
            selection.last_known = retry;
        }
        let states = client.task_states(&selection.must_succeed).await?;
        let mut pending = pending_tasks(&states, people);
        let calls = client.find_calls(&pending).await?;
        if !calls.is_empty() {
            eprintln!(
                " {}: function calls, whose results only their script can receive; `muster wait --discard {}` removes abandoned results",
                calls.describe(),
                calls.to_selector()
            );
            pending = pending.difference(&calls);
        }
        let unsuccessful = states
            .iter()
            .filter(|entry| matches!(entry.state, KnownState::Failed | KnownState::Cancelled));
        let unsuccessful: TaskSet = unsuccessful.map(|entry| entry.range).collect();
        if matches!(TaskSelector::parse(text), Ok(TaskSelector::All)) {
            note_results_of_others(client, &states, people);
            selection.to_download = pending.clone();
            selection.must_succeed = pending;
            selection.scope = Scope::All;
        } else if client.user().role.may_submit() {
            selection.to_download = pending;
        }
        selection.unsuccessful = unsuccessful.intersection(&selection.must_succeed);
        // Fail the wait if the master loses any of these tasks.
        client.rely_on(&selection.must_succeed);
        Ok(selection)
    }

    /// When a category is selected, reports the tasks that are lost or whose category is unknown.
    /// Returns a failure code if there are any.
    pub(super) fn report_missing(&self) -> ExitCode {
        let mut exit = ExitCode::Success;
        if !self.uncategorized.is_empty() {
            let tasks = describe_tasks(&Vec::from_iter(self.uncategorized.ranges()));
            eprintln!(
                " the event log no longer has the category of {tasks}: wait for them by number, \
                 or use `muster wait all`"
            );
            exit = ExitCode::Failed;
        }
        if !self.lost.is_empty() {
            let tasks = self.lost.ranges().collect();
            eprintln!(" {}", BadSelector::Lost { tasks });
            exit = ExitCode::Failed;
        }
        exit
    }

    /// Narrows the selection down to the tasks of the categories `names`.
    async fn keep_categories(
        &mut self,
        client: &Client,
        names: &[String],
        history: &SubmitHistory<'_>,
    ) -> Result<(), CommandError> {
        let candidates = std::mem::take(&mut self.must_succeed);
        let mut without_category = TaskSet::default();
        let mut unknown = Vec::from_iter(names);
        let add = |record: &TaskRecord| {
            if record.is_partial {
                without_category.insert(record.task);
            } else if names.contains(&record.category) {
                unknown.retain(|name| **name != record.category);
                self.must_succeed.insert(record.task);
            }
            Ok(())
        };
        TaskFilter::of(vec![(TaskId(1), TaskId(u64::MAX))]).for_each(client, add).await?;
        self.must_succeed = self.must_succeed.intersection(&candidates);
        let states = client.task_states(&without_category.intersection(&candidates)).await?;
        self.uncategorized = pending_tasks(&states, self.people);
        for name in names {
            let lost = history.lost_of_category(name);
            if unknown.contains(&name) && self.uncategorized.is_empty() && lost.is_empty() {
                return Err(BadSelector::NoCategory { name: name.clone() }.into());
            }
            self.lost.extend(lost.intersection(&candidates).ranges());
        }
        Ok(())
    }
}

/// Retries the tasks whose outputs could not be written to a site's storage (`--output-to`), and
/// tells the user. Returns a map from each failed task to its retry.
///
/// # Errors
/// Fails if the master cannot be reached.
pub(super) async fn retry_site_writes(
    client: &Client,
    tasks: &TaskSet,
) -> Result<BTreeMap<TaskId, TaskId>, CommandError> {
    let retries = store_again(client, tasks).await?;
    if let Some(note) = describe_stored_again(&retries) {
        eprintln!(" {note}");
    }
    Ok(retries)
}

/// Returns the pending `tasks` of `people`, or all `tasks` if the master cannot tell. Function calls
/// are left out.
pub(super) async fn find_pending(
    client: &Client,
    tasks: &TaskSet,
    people: People,
) -> Result<TaskSet, CommandError> {
    let states = client.task_states(tasks).await?;
    let pending = pending_tasks(&states, people);
    Ok(pending.difference(&client.find_calls(&pending).await?))
}

/// Returns the tasks submitted by `people` that are unfinished or have undelivered results.
fn pending_tasks(states: &[StateRange], people: People) -> TaskSet {
    let included = states.iter().filter(|entry| people.include(entry));
    let pending = included.filter(|entry| entry.is_undelivered || entry.state == KnownState::Open);
    pending.map(|entry| entry.range).collect()
}

/// Warns if `here` or `last` selects a retry, and other tasks of the retried submit are pending.
///
/// For example, task 2 of tasks 1 to 3 fails and is retried as task 4. `muster wait here` then
/// succeeds without downloading the outputs of tasks 1 and 3.
///
/// # Errors
/// Fails if the master is unreachable, or a record is unreadable.
pub async fn warn_of_tasks_outside_retry(
    client: &Client,
    filter: &TaskFilter,
) -> Result<(), CommandError> {
    // A command with a run number is an original submit, which includes all tasks of its run.
    let Some(retry) =
        filter.last_submit().filter(|command| command.run.is_none() && !command.is_run)
    else {
        return Ok(());
    };
    let selected: TaskSet = retry.ranges.iter().copied().collect();
    let runs =
        SubmittedTasks::read(client.master_id())?.runs_of(&client.known_numbering(), &selected);
    let mut states = RowStates::default();
    for study in read_studies_of_runs(client, &runs, History::Recent).await? {
        study.add_states_of_runs(&runs, &mut states);
    }
    let pending = states.pending.difference(&selected);
    if !pending.is_empty() {
        eprintln!(
            " warning: this wait covered only part of a submit; `muster wait {}` downloads the rest",
            pending.to_selector()
        );
    }
    Ok(())
}

/// Tells the project's owner about other people's results, which this wait does not download.
pub fn note_results_of_others(client: &Client, states: &[StateRange], people: People) {
    let skipped = states.iter().filter(|entry| entry.is_undelivered && !people.include(entry));
    let skipped: TaskSet = skipped.map(|entry| entry.range).collect();
    if !skipped.is_empty() && client.user().role == Role::User {
        let tasks = describe_tasks(&Vec::from_iter(skipped.ranges()));
        eprintln!(
            " other people's results stay at the master ({tasks}); --everyone downloads them"
        );
    }
}
