//! Waits for each kind of selection, and judges it.
//!
//! - Named tasks are judged by their own states.
//! - `all` judges the runs that have pending tasks, or else the runs of the previous waits.
//! - `.` judges the rows of the current directory.

use std::time::Duration;

use muster_plan::syntax::format_list;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::task_set::TaskSet;
use muster_proto::text::quantity::counted;
use muster_proto::wire::KnownState;
use muster_session::Client;
use muster_study::dirs;
use muster_study::records::last_wait::{LastWaits, WaitScope};
use muster_study::records::recorded_run::EntryReader;
use muster_study::records::run_index::RunIndex;
use muster_study::records::submitted_tasks::{SubmitHistory, SubmittedTasks};
use muster_study::study::{RowStates, Study};
use tokio::time::sleep;

use super::Waiter;
use super::selection::{Scope, WaitSelection, find_pending, retry_site_writes};
use super::verdict::{Verdict, find_superseded, worse};
use crate::args::{BadSelector, current_directory, read_study};

impl Waiter<'_> {
    /// Waits until all selected tasks have ended. Returns the exit code and the judged tasks.
    pub(super) async fn wait_for(
        &mut self,
        selection: &WaitSelection,
    ) -> Result<(ExitCode, TaskSet), CommandError> {
        let (verdict, exit) = match &selection.scope {
            Scope::Submitted | Scope::Named => {
                (self.wait_for_tasks(selection).await?, selection.report_missing())
            }
            Scope::All => self.wait_for_all(selection).await?,
            Scope::Study => (self.wait_for_study(selection).await?, ExitCode::Success),
        };
        let exit =
            worse(exit, verdict.report(self.client, self.run.received(), self.args.json).await?);
        Ok((if self.printer.has_error { ExitCode::Failed } else { exit }, verdict.all_tasks()))
    }

    async fn wait_for_tasks(&mut self, selection: &WaitSelection) -> Result<Verdict, CommandError> {
        let client = self.client;
        let selected = &selection.must_succeed;
        // The tasks of one submit cannot repeat each other.
        let find_repeated = async |tasks: &TaskSet| match selection.scope {
            Scope::Submitted => Ok(TaskSet::default()),
            Scope::Named | Scope::All | Scope::Study => {
                find_superseded(client, tasks, Some(selected)).await
            }
        };
        remember_wait(client, &selection.name, &selection.to_download)?;
        self.printer.superseded = find_repeated(&selection.unsuccessful).await?;
        self.download(&selection.to_download, None).await?;
        let mut verdict = Verdict::default();
        for (state, tasks) in &self.printer.unsuccessful {
            verdict.add_own(*state, tasks);
        }
        verdict.await_ends(client, &selected.difference(self.run.received())).await?;
        verdict.remove(&self.printer.superseded);
        verdict.remove(
            &find_repeated(&verdict.unsuccessful().difference(&selection.unsuccessful)).await?,
        );
        Ok(verdict)
    }

    /// Also returns the exit code for the tasks that the master has lost.
    async fn wait_for_all(
        &mut self,
        selection: &WaitSelection,
    ) -> Result<(Verdict, ExitCode), CommandError> {
        let client = self.client;
        // The user stands in a study, and would not expect the results of another one there.
        if RunIndex::open(&dirs::state()?).records_in(&current_directory()).next().is_some() {
            self.run.keep_directories_apart();
        }
        let mut all = WaitForAll::new(client, selection);
        all.add(&selection.must_succeed)?;
        self.printer.superseded = find_superseded(client, &selection.unsuccessful, None).await?;
        self.download(&selection.to_download, Some(&mut all)).await?;
        // Every task that this wait has received belongs to its scope.
        all.add(self.run.received())?;
        self.run.unlock_records().await;
        let mut verdict = Verdict::of_scopes(client, [&all.waits.all, &all.waits.other]).await?;
        verdict.follow_retries(client).await?;
        Ok((verdict, all.finish().await?))
    }

    async fn wait_for_study(&mut self, selection: &WaitSelection) -> Result<Verdict, CommandError> {
        let client = self.client;
        let mut handled = TaskSet::default();
        let mut has_named_run = false;
        loop {
            self.run.unlock_records().await;
            let study = read_study(client, &selection.name).await?;
            let states = study.states();
            let current = states.all_tasks();
            client.rely_on(&current);
            remember_wait(client, &selection.name, &current)?;
            // Download the results of earlier tries too, as an earlier wait would have done.
            let ended = study.tasks_where(|one| one.is_pending && one.state != KnownState::Open);
            self.printer.superseded = ended.difference(&current);
            let mut tasks = TaskSet::from_iter(states.pending.ranges().chain(ended.ranges()));
            let failed = states.tasks.get(&KnownState::Failed).cloned().unwrap_or_default();
            if handled.is_empty() {
                let stored_again = retry_site_writes(client, &failed).await?.into_values();
                tasks.extend(stored_again.map(|task| (task, task)));
            }
            let tasks = tasks.difference(&handled);
            let mut running =
                states.without_task.keys().filter(|(_, state)| *state == KnownState::Open);
            match running.next() {
                None if tasks.is_empty() => {
                    return self.judge_study(&study, states, selection).await;
                }
                Some((run, _)) if tasks.is_empty() => {
                    if !std::mem::replace(&mut has_named_run, true) {
                        eprintln!(" waiting for run {run}, whose command is still running");
                    }
                    drop(study);
                    sleep(RUN_POLL_INTERVAL).await;
                }
                Some(_) | None => {
                    drop(study);
                    handled.extend(tasks.ranges());
                    self.download(&find_pending(client, &tasks, selection.people).await?, None)
                        .await?;
                }
            }
        }
    }

    async fn judge_study(
        &mut self,
        study: &Study,
        states: RowStates,
        selection: &WaitSelection,
    ) -> Result<Verdict, CommandError> {
        let client = self.client;
        let current = states.all_tasks();
        let mut verdict = Verdict::of_rows(client, states).await?;
        verdict.follow_retries(client).await?;
        let foreign_retries =
            verdict.all_tasks().difference(&current).difference(self.run.received());
        self.download(&find_pending(client, &foreign_retries, selection.people).await?, None)
            .await?;
        let collected = study.tasks_where(|one| {
            one.state == KnownState::Done
                && (one.end.is_none() || one.is_elsewhere)
                && !one.is_pending
        });
        let collected = collected.intersection(&current).difference(self.run.received());
        if !collected.is_empty() {
            let tasks = collected.describe();
            self.closing_notes
                .push(format!("{tasks}: done, but the results were collected elsewhere"));
        }
        verdict.add_stale(study);
        let mut reader = EntryReader::default();
        let mut deleted = Vec::new();
        for row in study.wanted_rows() {
            deleted.extend(study.deleted_outputs(row, &mut reader)?);
        }
        deleted.sort();
        deleted.dedup();
        if !deleted.is_empty() {
            self.closing_notes.push(format!(
                "{} of successful tasks missing: {}; repeat their command with --resume-changed to make them again",
                counted(deleted.len(), "output"),
                format_list(&deleted)
            ));
        }
        self.closing_notes.extend(verdict.advise_on_study(study));
        Ok(verdict)
    }
}

/// Records the scope of a wait for `tasks`, which a `wait all` without pending tasks then judges.
fn remember_wait(client: &Client, name: &str, tasks: &TaskSet) -> Result<(), CommandError> {
    if !tasks.is_empty() {
        let waits = LastWaits::read(client.master_id(), name);
        let mut other = WaitScope::default();
        other.add(&client.known_numbering(), &SubmittedTasks::read(client.master_id())?, tasks);
        if other != waits.other {
            LastWaits { other, ..waits }.write(client.master_id());
        }
    }
    Ok(())
}

/// The scope of a `wait all`. It is saved before any result is acknowledged, so that the next wait
/// judges those results too if this one is killed.
pub(super) struct WaitForAll<'a> {
    client: &'a Client,
    selection: &'a WaitSelection,
    waits: LastWaits,
    /// The highest task number that has been looked at.
    last_known: muster_proto::TaskId,
}

impl<'a> WaitForAll<'a> {
    fn new(client: &'a Client, selection: &'a WaitSelection) -> WaitForAll<'a> {
        let waits = LastWaits::read(client.master_id(), &selection.name);
        WaitForAll { client, selection, waits, last_known: selection.last_known }
    }

    /// Adds the pending tasks that were submitted since the last call, and returns them.
    pub async fn add_new_tasks(&mut self) -> Result<TaskSet, CommandError> {
        let numbering = self.client.numbering().await?;
        let first_new = muster_proto::TaskId(self.last_known.0 + 1);
        let tasks = numbering.issued_in((first_new, numbering.last_used)).map(|new| new.range());
        self.last_known = numbering.last_used.max(self.last_known);
        let pending = find_pending(self.client, &tasks.collect(), self.selection.people).await?;
        self.add(&pending)?;
        Ok(pending)
    }

    /// Adds pending tasks. The first of them end the scope of the last completed wait.
    fn add(&mut self, tasks: &TaskSet) -> Result<(), CommandError> {
        if tasks.is_empty() {
            return Ok(());
        }
        let mut waits =
            if self.waits.is_interrupted { self.waits.clone() } else { LastWaits::default() };
        waits.all.add(
            &self.client.known_numbering(),
            &SubmittedTasks::read(self.client.master_id())?,
            tasks,
        );
        self.save(LastWaits { is_interrupted: true, other: WaitScope::default(), ..waits });
        Ok(())
    }

    /// Reports the tasks that this computer submitted and the master no longer has. Returns a
    /// failure if there are any, or if an earlier wait has reported some.
    async fn finish(mut self) -> Result<ExitCode, CommandError> {
        let mut exit = self.waits.exit_code();
        if exit != ExitCode::Success {
            eprintln!(" an earlier wait has found tasks that were lost, failed or were cancelled");
        }
        let numbering = self.client.numbering().await?;
        let losses =
            SubmitHistory::read(&self.selection.name, &numbering)?.take_unreported_losses();
        if !losses.latest.is_empty() {
            eprintln!(" {}", BadSelector::Lost { tasks: losses.latest.ranges().collect() });
            exit = ExitCode::Failed;
        }
        if !losses.earlier.is_empty() {
            eprintln!(
                " warning: the project was created again; no result has arrived for {} of the \
                 former project",
                losses.earlier.describe()
            );
        }
        self.save(LastWaits { is_interrupted: false, exit: exit as u8, ..self.waits.clone() });
        Ok(exit)
    }

    fn save(&mut self, waits: LastWaits) {
        if waits != self.waits {
            waits.write(self.client.master_id());
            self.waits = waits;
        }
    }
}

/// How often `wait .` looks for new tasks of a command that is still running.
const RUN_POLL_INTERVAL: Duration = Duration::from_secs(1);
