//! Works out the exit status of a wait, once the pending results have been downloaded.
//!
//! The status depends on the states of the tasks, and not on which results this command happened to
//! download. It is 0 only if every judged task is known to have succeeded (guarantee M12).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_proto::TaskId;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::task_set::TaskSet;
use muster_proto::text::quantity::counted;
use muster_proto::wire::KnownState;
use muster_report::escape::escape_control;
use muster_session::Client;
use muster_session::studies::{load_standings, read_studies_of_runs};
use muster_study::dependency::count_common;
use muster_study::records::last_wait::WaitScope;
use muster_study::records::run_record::RunStart;
use muster_study::records::submitted_tasks::SubmittedTasks;
use muster_study::study::{History, Row, RowStates, Standings, Study};
use tokio::time::sleep;

use crate::output::print;
use crate::task_list::{TaskFilter, to_json};

/// The final states of the work that a wait judges.
#[derive(Debug, Default)]
pub struct Verdict {
    /// The tasks by state. The flag says whether the caller submitted them.
    ended: BTreeMap<(bool, KnownState), TaskSet>,
    /// See [`RowStates::without_task`].
    without_task: BTreeMap<(u64, KnownState), u64>,
    /// The number of successful rows that have not used the present results of their predecessors, by
    /// their step.
    stale: BTreeMap<String, u64>,
}

impl Verdict {
    /// Judges rows. Waits for those that are still unfinished.
    pub async fn of_rows(client: &Client, states: RowStates) -> Result<Verdict, CommandError> {
        let mut verdict = Verdict { without_task: states.without_task, ..Verdict::default() };
        verdict.without_task.retain(|(_, state), _| *state != KnownState::Open);
        for (state, tasks) in states.tasks {
            if state == KnownState::Open {
                verdict.await_ends(client, &tasks).await?;
            } else {
                verdict.add_own(state, &tasks);
            }
        }
        Ok(verdict)
    }

    /// Judges the rows of the runs in `scopes`, and their external tasks.
    pub async fn of_scopes(
        client: &Client,
        scopes: [&WaitScope; 2],
    ) -> Result<Verdict, CommandError> {
        let runs = BTreeSet::from_iter(scopes.iter().flat_map(|scope| scope.runs.iter().copied()));
        let mut states = RowStates::default();
        for study in read_studies_of_runs(client, &runs, History::Recent).await? {
            study.add_states_of_runs(&runs, &mut states);
        }
        let mut verdict = Verdict::of_rows(client, states).await?;
        let external = scopes.iter().flat_map(|scope| scope.external.iter().copied());
        verdict.await_ends(client, &external.collect()).await?;
        Ok(verdict)
    }

    /// Adds the rows of a study that are older than their predecessors.
    pub fn add_stale(&mut self, study: &Study) {
        for row in study
            .wanted_rows()
            .filter(|row| row.is_stale && row.current().state == KnownState::Done)
        {
            *self.stale.entry(study.describe_step(row.step)).or_default() += 1;
        }
    }

    /// Adds tasks of the caller whose state is known.
    pub fn add_own(&mut self, state: KnownState, tasks: &TaskSet) {
        self.ended.entry((true, state)).or_default().extend(tasks.ranges());
    }

    /// Waits until `tasks` have ended, and adds them.
    pub async fn await_ends(
        &mut self,
        client: &Client,
        tasks: &TaskSet,
    ) -> Result<(), CommandError> {
        let mut unfinished = tasks.clone();
        let mut batch = tasks.clone();
        while !batch.is_empty() {
            let mut still_unfinished = TaskSet::default();
            for entry in client.task_states(&batch).await? {
                if entry.state == KnownState::Open {
                    still_unfinished.insert_range(entry.range);
                } else {
                    self.ended
                        .entry((entry.is_own, entry.state))
                        .or_default()
                        .insert_range(entry.range);
                }
            }
            if !still_unfinished.is_empty() {
                sleep(POLL_INTERVAL).await;
            }
            // Tasks outside this batch were not polled, so they still count as unfinished.
            still_unfinished.extend(unfinished.difference(&batch).ranges());
            unfinished = still_unfinished;
            // Next, poll only the lowest-numbered unfinished tasks, to limit the size of the request.
            let first = unfinished.ranges().next().unwrap_or_default().0;
            batch = unfinished.present_in((first, TaskId(first.0 + TASKS_PER_POLL_MAX))).collect();
        }
        Ok(())
    }

    /// Judges the retries of the unsuccessful tasks instead of the tasks themselves. Only the master
    /// knows the retries of external tasks, and those that another computer has asked for.
    pub async fn follow_retries(&mut self, client: &Client) -> Result<(), CommandError> {
        let retries = client.find_retries(&self.unsuccessful()).await?;
        self.remove(&TaskSet::of(retries.keys().copied()));
        self.await_ends(client, &TaskSet::of(retries.into_values())).await
    }

    pub fn remove(&mut self, tasks: &TaskSet) {
        self.ended.values_mut().for_each(|ended| *ended = ended.difference(tasks));
    }

    pub fn unsuccessful(&self) -> TaskSet {
        let ended = self.ended.iter().filter(|((_, state), _)| *state != KnownState::Done);
        ended.flat_map(|(_, tasks)| tasks.ranges()).collect()
    }

    pub fn all_tasks(&self) -> TaskSet {
        self.ended.values().flat_map(TaskSet::ranges).collect()
    }

    /// Reports the judged work that is not among the `received` tasks, and returns the exit code.
    /// With `is_json`, also prints the records of other people's tasks.
    pub async fn report(
        &self,
        client: &Client,
        received: &TaskSet,
        is_json: bool,
    ) -> Result<ExitCode, CommandError> {
        let mut exit = report_unsaved_outputs(client, &self.all_tasks().difference(received))?;
        for (&(is_own, state), tasks) in self.ended.iter().filter(|(_, tasks)| !tasks.is_empty()) {
            exit = worse(exit, exit_code_of(state));
            let tasks = tasks.difference(received);
            let outcome = match state {
                _ if tasks.is_empty() => continue,
                KnownState::Done if is_own => continue,
                KnownState::Done => "done",
                KnownState::Failed => "failed",
                KnownState::Cancelled => "cancelled",
                KnownState::Open | KnownState::Forgotten => {
                    "ended, and the master no longer has the outcome"
                }
            };
            let reason = if is_own {
                "the result was delivered or discarded earlier"
            } else {
                "submitted by another person, so the result is not downloaded"
            };
            eprintln!(" {}: {outcome}; {reason}", tasks.describe());
            if is_json && !is_own {
                let filter = TaskFilter::of(tasks.ranges().collect());
                filter
                    .for_each(client, |record| print(&format!("{}\n", to_json(record))).map(drop))
                    .await?;
            }
        }
        for (&(run, state), count) in &self.without_task {
            exit = worse(exit, exit_code_of(state));
            let outcome = match state {
                KnownState::Failed => "failed outside this project",
                KnownState::Cancelled => "cancelled or never submitted",
                KnownState::Open | KnownState::Done | KnownState::Forgotten => {
                    "left without a result"
                }
            };
            eprintln!(" run {run}: {} {outcome}; see `muster runs {run}`", counted(count, "task"));
        }
        for (step, count) in &self.stale {
            exit = ExitCode::Failed;
            eprintln!(
                " {step}: {} outdated, because an earlier step has run again or changed; `muster retry .` brings the study up to date",
                counted(count, "row")
            );
        }
        Ok(exit)
    }

    /// Returns what the user can do about the unsuccessful rows of `.`, if there are any.
    pub fn advise_on_study(&self, study: &Study) -> Option<String> {
        let unsuccessful = self.unsuccessful();
        if unsuccessful.is_empty() && self.without_task.is_empty() {
            return None;
        }
        // A merge that has failed with one of its samples is still wanted without that sample.
        let tries = study.rows.iter().map(Row::current).filter(|one| one.is_unsuccessful());
        let runs = BTreeSet::from_iter(tries.map(|one| one.run));
        let starts = runs.iter().map(|run| &study.runs[*run].start);
        let failed = BTreeSet::from_iter(starts.clone().map(|start| start.command));
        let follows =
            |start: &RunStart, commands| !start.earlier_steps.commands.is_disjoint(commands);
        let merges =
            starts.filter(|start| count_common(&start.dependencies) > 1 && follows(start, &failed));
        let merges = BTreeSet::from_iter(merges.map(|start| start.command));
        let tasks = unsuccessful.difference(&study.tasks_where(|one| {
            let start = &study.run_of(one).start;
            merges.contains(&start.command) || follows(start, &merges)
        }));
        let advice = "`muster retry .` runs the unsuccessful tasks again";
        let is_listed = (1..=LISTED_RANGES_MAX).contains(&tasks.range_count());
        let selector = match (is_listed && self.without_task.is_empty(), tasks == unsuccessful) {
            (true, _) => tasks.to_selector(),
            (false, true) => ".".to_owned(),
            (false, false) => return Some(advice.to_owned()),
        };
        Some(format!(
            "{advice}; `muster wait --discard {selector}` gives up on those that it selects"
        ))
    }
}

/// Returns the `unsuccessful` tasks for which a later task stands. With `selected`, that task must be
/// selected too, because a task that is selected without its retry keeps its own exit status.
pub async fn find_superseded(
    client: &Client,
    unsuccessful: &TaskSet,
    selected: Option<&TaskSet>,
) -> Result<TaskSet, CommandError> {
    let newest = selected.and_then(|tasks| tasks.ranges().next_back()).map(|(_, last)| last);
    if unsuccessful.ranges().next().is_none_or(|(first, _)| Some(first) == newest) {
        return Ok(TaskSet::default());
    }
    let mut standings = Standings::default();
    load_standings(&mut standings, client, unsuccessful, History::Recent).await?;
    let is_selected = |later: Option<TaskId>| {
        selected.is_none_or(|tasks| later.is_some_and(|later| tasks.contains(later)))
    };
    let mut superseded = TaskSet::of(unsuccessful.tasks().filter(|task| {
        standings.successor(*task).is_some_and(|successor| is_selected(successor.task))
    }));
    let retries = client.find_retries(&unsuccessful.difference(&superseded)).await?.into_iter();
    superseded.extend(
        retries.filter(|(_, retry)| is_selected(Some(*retry))).map(|(task, _)| (task, task)),
    );
    Ok(superseded)
}

/// Reports outputs that an earlier command could not save under their names, for example because
/// of a conflict. Returns a failure code if there are any.
fn report_unsaved_outputs(client: &Client, tasks: &TaskSet) -> Result<ExitCode, CommandError> {
    let index = SubmittedTasks::read(client.master_id())?;
    let mut exit = ExitCode::Success;
    for (tasks, dir) in
        index.unplaced(&client.known_numbering(), tasks).iter().filter(|(_, dir)| !dir.is_empty())
    {
        let tasks = tasks.describe();
        let dir = escape_control(dir);
        eprintln!(" {tasks}: outputs could not be saved under their names; see {dir}");
        exit = ExitCode::Failed;
    }
    Ok(exit)
}

fn exit_code_of(state: KnownState) -> ExitCode {
    match state {
        KnownState::Done => ExitCode::Success,
        KnownState::Cancelled => ExitCode::Cancelled,
        KnownState::Open | KnownState::Failed | KnownState::Forgotten => ExitCode::Failed,
    }
}

/// Returns the worse exit code. Failed is worse than cancelled, which is worse than success.
pub fn worse(one: ExitCode, other: ExitCode) -> ExitCode {
    match (one, other) {
        (ExitCode::Failed, _) | (_, ExitCode::Failed) => ExitCode::Failed,
        (ExitCode::Success, other) => other,
        (one, _) => one,
    }
}

/// Interval between polls of unfinished tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Size of the range of task numbers that one poll covers.
const TASKS_PER_POLL_MAX: u64 = 10_000;
/// Maximum number of ranges in a suggested command.
const LISTED_RANGES_MAX: usize = 8;
