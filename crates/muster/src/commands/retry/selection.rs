//! Selects the tasks to retry.
//!
//! The selection starts with the tasks that the user names. It drops the tasks that are unfinished
//! or no longer stand for their rows, so that each row gets at most one new try. `dependencies`
//! then looks at the predecessors and the dependents of the remaining tasks.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::diagnostic::CommandError;
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::task_set::TaskSet;
use muster_proto::text::escape::escape_control;
use muster_proto::wire::KnownState;
use muster_proto::{Role, TaskId};
use muster_session::Client;
use muster_session::run::UnfinishedRun;
use muster_session::run::retry::{EndedTask, Records};
use muster_session::studies::load_standings;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::study::{History, Replacement, Row, Standings, Study};

use crate::task_list::TaskFilter;

/// How the user has selected the tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Chosen {
    /// By number. Such a task is retried even if its row was replaced or dismissed.
    Numbers,
    /// By their submit or their category.
    Group,
    /// By their state, or with `.`.
    State,
}

/// The tasks to retry.
#[derive(Debug)]
pub struct RetrySelection {
    pub tasks: Records,
    pub chosen: Chosen,
    pub standings: Standings,
    /// Whether a selected task had to be left out, for example because the master no longer has its
    /// record, or because it belongs to another person.
    pub is_incomplete: bool,
}

impl RetrySelection {
    pub fn new(chosen: Chosen) -> RetrySelection {
        let standings = Standings::default();
        RetrySelection { tasks: Records::new(), chosen, standings, is_incomplete: false }
    }

    /// Returns the tasks of the study's unsuccessful rows, and the runs with rows that have no task.
    ///
    /// # Errors
    /// Fails if a record is unreadable.
    pub fn add_study(
        &mut self,
        study: &Study,
    ) -> Result<(TaskSet, Vec<UnfinishedRun>), CommandError> {
        self.standings.add(study);
        print_task_note(
            &study.stale_steps(),
            "will miss results of earlier steps that arrive later; after `muster wait .`, submit this step again",
        );
        let is_without_task = |row: &Row| {
            row.is_in_project
                && !row.is_replaced()
                && row.current().is_unsuccessful()
                && row.task_to_retry().is_none()
        };
        let without_task = study.states().without_task.into_keys();
        let numbers =
            without_task.filter(|(_, state)| *state != KnownState::Open).map(|(run, _)| run);
        let numbers = BTreeSet::from_iter(numbers);
        let mut runs = Vec::new();
        for run in study.runs.iter().filter(|run| numbers.contains(&run.number)) {
            let is_of_run =
                |row: &Row| is_without_task(row) && study.run_of(row.last()).number == run.number;
            let is_doubtful = |row: &Row| row.replacement == Replacement::Doubtful;
            if study.wanted_rows().any(|row| is_of_run(row) && is_doubtful(row)) {
                let number = run.number;
                eprintln!(" run {number}: {DOUBT}; to retry anyway: muster retry --run {number}");
            }
            let is_wanted = |row: &Row| is_of_run(row) && !is_doubtful(row);
            runs.push(UnfinishedRun::of(study, run.number, run.start.clone(), is_wanted)?);
        }
        runs.retain(|run| !run.is_complete());
        Ok((TaskSet::of(study.wanted_rows().filter_map(Row::task_to_retry)), runs))
    }

    /// Selects the tasks in `scope` for which `filter` holds, and prints a note about each group of
    /// skipped tasks.
    ///
    /// # Errors
    /// Fails if the master is unreachable, or a record is unreadable.
    pub async fn add_tasks(
        &mut self,
        client: &Client,
        scope: &TaskSet,
        filter: &TaskFilter,
        records: &mut RecordedTasks,
    ) -> Result<(), CommandError> {
        let (candidates, of_others) = self.find_candidates(client, scope, filter).await?;
        load_standings(
            &mut self.standings,
            client,
            &candidates.difference(&of_others),
            History::Whole,
        )
        .await?;
        // Drop the obsolete tasks at once if nothing else selects them, to fetch fewer records.
        let obsolete = match self.chosen {
            Chosen::State => candidates.intersection(&self.standings.obsolete()),
            Chosen::Numbers | Chosen::Group => TaskSet::default(),
        };
        self.fetch_records(client, &candidates.difference(&obsolete), &of_others, filter).await?;
        let is_unfinished = |state| matches!(state, TaskState::Waiting | TaskState::Running);
        let unfinished = self.tasks.extract_if(.., |_, record| is_unfinished(record.state));
        let unfinished = TaskSet::of(unfinished.map(|(task, _)| task));
        print_task_note(&unfinished, "not retried, because still waiting or running");
        if self.chosen == Chosen::State {
            // The master knows the retries of external tasks, and those from other computers.
            self.tasks.retain(|_, record| record.retried_as.is_none());
            self.note_obsolete(&obsolete);
        } else {
            self.follow_later_tries(client).await?;
        }
        if self.chosen != Chosen::Numbers {
            self.skip_doubtful(client, records)?;
            print_task_note(
                &records.submitted.external(&client.known_numbering(), &self.to_set()),
                "submitted through a library or from another computer, so Muster cannot tell whether a later run has succeeded; `wait` downloads the new outputs to its current directory, and does not overwrite files",
            );
        }
        if filter.state() == Some(TaskState::Failed) {
            let runs = records.submitted.runs_of(&client.known_numbering(), &self.to_set());
            let cancelled = runs.iter().filter_map(|run| self.standings.cancelled.get(run));
            print_task_note(
                &cancelled.flat_map(TaskSet::ranges).collect(),
                "cancelled, and therefore not included; `muster retry .` in their directory runs them too",
            );
        }
        Ok(())
    }

    pub fn to_set(&self) -> TaskSet {
        TaskSet::of(self.tasks.keys().copied())
    }

    /// Returns the tasks in `scope` whose state allows `filter` to hold, and those among them that
    /// the user may not retry.
    async fn find_candidates(
        &self,
        client: &Client,
        scope: &TaskSet,
        filter: &TaskFilter,
    ) -> Result<(TaskSet, TaskSet), CommandError> {
        // `Role::User` has full rights. It may retry other people's tasks, but only by number.
        let includes_others = self.chosen == Chosen::Numbers && client.user().role == Role::User;
        let mut states = client.task_states(scope).await?;
        states.retain(|entry| match (filter.state(), entry.state) {
            (None, _)
            | (Some(_), KnownState::Forgotten)
            | (Some(TaskState::Waiting | TaskState::Running), KnownState::Open)
            | (Some(TaskState::Done), KnownState::Done)
            | (Some(TaskState::Failed), KnownState::Failed)
            | (Some(TaskState::Cancelled), KnownState::Cancelled) => true,
            (Some(_), _) => false,
        });
        let of_others = states.iter().filter(|entry| !entry.is_own && !includes_others);
        let of_others = of_others.map(|entry| entry.range).collect();
        Ok((states.iter().map(|entry| entry.range).collect(), of_others))
    }

    /// Fetches the records of the `candidates`, and selects those for which `filter` holds.
    ///
    /// The master's event log may have dropped the records of old tasks, but its journal still has
    /// their states. This function reports the tasks that have no record.
    async fn fetch_records(
        &mut self,
        client: &Client,
        candidates: &TaskSet,
        of_others: &TaskSet,
        filter: &TaskFilter,
    ) -> Result<(), CommandError> {
        let mut without_record = candidates.difference(of_others);
        let mut skipped_others = TaskSet::default();
        let add = |record: TaskRecord| {
            // A partial record lacks details such as the category, so it counts as missing when the
            // user filters by category.
            if !record.is_partial || filter.category().is_none() {
                without_record.remove(record.task);
            }
            if filter.holds(&record) && of_others.contains(record.task) {
                skipped_others.insert(record.task);
            } else if filter.holds(&record) {
                self.tasks.insert(record.task, EndedTask::of(record));
            }
        };
        client.visit_tasks(candidates, add).await?;
        // Old successes are missing too, but the user has not named them.
        let is_named =
            filter.state().is_some() || !filter.is_by_state() && filter.category().is_none();
        let mut states = client.task_states(&without_record).await?;
        states.retain(|entry| {
            is_named || filter.category().is_some() && entry.state != KnownState::Done
        });
        let without_record: TaskSet = states.iter().map(|entry| entry.range).collect();
        self.is_incomplete |= !without_record.is_empty()
            || self.chosen == Chosen::Numbers && !skipped_others.is_empty();
        print_task_note(&skipped_others, "submitted by another person, so not retried");
        print_task_note(
            &without_record,
            "not retried, because the master no longer has the records; submit them again, or select others by their numbers",
        );
        Ok(())
    }

    /// Gives each row at most one new try. For example, if task 3 was retried as task 11, which
    /// failed, then 11 is selected instead, because the dependents of 3 now wait for 11.
    async fn follow_later_tries(&mut self, client: &Client) -> Result<(), CommandError> {
        let is_by_number = self.chosen == Chosen::Numbers;
        let linked = self.tasks.values().filter(|record| record.retried_as.is_some());
        let mut later_tries =
            client.find_retries(&TaskSet::of(linked.map(|record| record.task))).await?;
        let selected = self.to_set();
        let mut obsolete = TaskSet::default();
        let mut running = TaskSet::default();
        for task in selected.tasks() {
            let successor = self.standings.successor(task);
            let same_row = successor.filter(|successor| !successor.is_other_row);
            match same_row.map(|successor| (successor.state, successor.task)) {
                Some((KnownState::Open, _)) => drop(running.insert(task)),
                Some((_, Some(later))) if selected.contains(later) => drop(obsolete.insert(task)),
                Some((KnownState::Failed | KnownState::Cancelled, Some(later)))
                    if !is_by_number =>
                {
                    later_tries.insert(task, later);
                }
                _ if is_by_number => {}
                _ if successor.is_some() || self.standings.dismissed.contains(task) => {
                    obsolete.insert(task);
                }
                _ => {}
            }
        }
        self.tasks.retain(|task, _| !obsolete.contains(*task) && !running.contains(*task));
        later_tries.retain(|task, _| self.tasks.contains_key(task));
        let mut unsuccessful = Records::new();
        let add = |record: TaskRecord| {
            if matches!(record.state, TaskState::Failed | TaskState::Cancelled) {
                unsuccessful.insert(record.task, EndedTask::of(record));
            }
        };
        client.visit_tasks(&TaskSet::of(later_tries.values().copied()), add).await?;
        self.tasks.retain(|task, _| {
            later_tries.get(task).is_none_or(|later| !unsuccessful.contains_key(later))
        });
        self.tasks.append(&mut unsuccessful);
        print_task_note(
            &running,
            "not retried, because a later task for the same work is unfinished",
        );
        self.note_obsolete(&obsolete);
        Ok(())
    }

    /// Names the replaced and the dismissed tasks, unless other tasks are retried. Such tasks
    /// accumulate, so naming them every time would hide the other notes.
    fn note_obsolete(&self, obsolete: &TaskSet) {
        if self.tasks.is_empty() {
            let is_replaced = |task: &TaskId| {
                self.standings.successor(*task).is_some_and(|later| later.is_other_row)
            };
            let replaced = TaskSet::of(obsolete.tasks().filter(is_replaced));
            let numbers = if replaced.range_count() == 1 {
                replaced.to_selector()
            } else {
                "NUMBERS".to_owned()
            };
            print_task_note(
                &replaced,
                &format!(
                    "skipped, because a later run writes the same outputs; to retry anyway: muster retry {numbers}"
                ),
            );
            print_task_note(
                &obsolete.intersection(&self.standings.dismissed),
                "skipped, because they were discarded; select tasks by number to retry them anyway",
            );
        }
    }

    /// Skips the tasks that a later command may have corrected. Prints a separate retry command for
    /// each run, so that the user can force a retry of just one run's tasks.
    fn skip_doubtful(
        &mut self,
        client: &Client,
        records: &mut RecordedTasks,
    ) -> Result<(), CommandError> {
        let mut by_run = BTreeMap::<u64, TaskSet>::new();
        for (task, _) in
            self.tasks.extract_if(.., |task, _| self.standings.doubtful.contains(*task))
        {
            let place = records.submitted.place_in_run(&client.known_numbering(), task);
            by_run.entry(place.map_or(0, |(part, _)| part.run)).or_default().insert(task);
        }
        for (run, tasks) in by_run {
            let directory = records.start_of(run)?.map(|start| escape_control(&start.directory));
            let directory = directory.unwrap_or_default();
            let numbers = tasks.to_selector();
            print_task_note(
                &tasks,
                &format!(
                    "{DOUBT} (run {run}, in {directory}); to retry anyway: muster retry {numbers}"
                ),
            );
        }
        Ok(())
    }
}

pub(super) fn print_task_note(tasks: &TaskSet, message: &str) {
    if !tasks.is_empty() {
        eprintln!(" {}: {message}", tasks.describe());
    }
}

const DOUBT: &str = "skipped, because a later run may be the corrected command, and a retry could overwrite its results";
