//! The demo's main loop. Each round submits one simulation task per temperature, waits for the
//! outcomes, and lets neighbouring temperatures swap their replicas (copies of the protein).

use std::fs;
use std::path::Path;
use std::time::Duration;

use muster_frontend::FileError;
use muster_frontend::{Client, ClientError, DownloadTarget, OutcomeWatch, TaskRange};
use muster_proto::diagnostic::CommandError;
use muster_proto::outcome::{Outcome, OutcomeKind, ReturnedFile, RunResult};
use muster_proto::{RelPath, TaskId};
use muster_transport::clock::Clock;
use muster_workflow::replica_exchange::{Exchange, RoundTask};
use serde::Deserialize;
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::progress::Progress;
use super::record::Record;
use super::tasks::DemoTasks;

/// How a run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// All rounds were run.
    Finished,
    /// A task failed, and the later rounds were not started.
    Failed,
    /// The user interrupted the run.
    Interrupted,
}

/// Runs the rounds on a master.
pub struct Rounds<'a> {
    clock: Clock,
    client: &'a Client,
    tasks: &'a DemoTasks,
    exchange: Exchange,
    record: Record,
    progress: Progress,
    polls: Interval,
    /// Each replica's state file from the previous round.
    states: Vec<Option<ReturnedFile>>,
    /// Tasks whose outcomes have been received but not marked as delivered. The master keeps their
    /// files until then.
    undelivered: Vec<TaskId>,
}

/// The JSON line that the simulation program prints.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
pub struct Answer {
    /// Potential energy of the final state.
    pub energy: f64,
    /// Fraction of native contacts that are formed.
    pub contacts: f64,
}

impl Answer {
    /// Parses the program's output.
    pub fn parse(line: &[u8]) -> Option<Answer> {
        serde_json::from_slice(line).ok()
    }
}

impl<'a> Rounds<'a> {
    /// Prepares a run.
    ///
    /// # Panics
    /// Panics outside a tokio runtime.
    pub fn new(
        clock: Clock,
        client: &'a Client,
        tasks: &'a DemoTasks,
        exchange: Exchange,
        record: Record,
    ) -> Rounds<'a> {
        let mut polls = interval(POLL_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Rounds {
            clock,
            client,
            tasks,
            states: vec![None; exchange.replicas().len()],
            exchange,
            record,
            progress: Progress::new(clock.now()),
            polls,
            undelivered: Vec::new(),
        }
    }

    /// Runs `rounds` rounds, and downloads the final states to `dir`.
    ///
    /// # Errors
    /// Fails if the master stays unreachable or the states cannot be written.
    pub async fn run(&mut self, rounds: u32, dir: &Path) -> Result<Ending, CommandError> {
        self.client.put_files(self.tasks.files()).await?;
        while self.exchange.round() < rounds {
            self.record_milestone(rounds);
            let tasks = self.exchange.round_tasks();
            let outcomes = self.run_round(&tasks, rounds).await?;
            let Some(energies) = self.collect_energies(&tasks, &outcomes) else {
                self.poll(rounds).await?;
                return Ok(Ending::Failed);
            };
            if let Err(error) = self.exchange.finish_round(&energies) {
                self.record.add_failure(error.to_string());
                return Ok(Ending::Failed);
            }
            self.progress.show(self.clock.now(), &self.exchange, &self.record, rounds);
        }
        self.download(dir).await?;
        self.poll(rounds).await?;
        self.progress.clear();
        Ok(Ending::Finished)
    }

    pub fn into_parts(self) -> (Exchange, Record) {
        self.progress.clear();
        (self.exchange, self.record)
    }

    fn record_milestone(&mut self, rounds: u32) {
        let round = self.exchange.round();
        let description = match round {
            _ if round > 0 && round + 1 == rounds => "the last round begins",
            _ if round == self.exchange.plan().equilibration_rounds => {
                "equilibrated: energies and exchanges count"
            }
            _ => return,
        };
        self.record.add_event(self.clock.now(), description);
    }

    /// Submits a round and waits for it. Returns the outcomes in the order of `tasks`.
    async fn run_round(
        &mut self,
        tasks: &[RoundTask],
        rounds: u32,
    ) -> Result<Vec<Outcome>, CommandError> {
        let bodies = tasks
            .iter()
            .map(|task| self.tasks.body(task, self.states[task.replica].as_ref()))
            .collect();
        let ranges = self.client.submit(self.tasks.template(), bodies).await?;
        self.record.submitted(self.clock.now());
        // The new tasks now reference the previous round's states, so the master keeps those files
        // even after that round is marked as delivered.
        self.client.mark_delivered(&self.undelivered).await?;
        self.undelivered = ids(&ranges);
        let mut watch = OutcomeWatch::of(self.client, ranges);
        let mut outcomes: Vec<Outcome> = Vec::new();
        while outcomes.len() < tasks.len() {
            tokio::select! {
                batch = watch.next() => {
                    let mut batch = batch?;
                    if let Some((task, _)) = batch.taken.pop_first() {
                        return Err(ClientError::ResultTaken { task }.into());
                    }
                    batch.outcomes.iter().for_each(|outcome| self.record_outcome(outcome));
                    outcomes.extend(batch.outcomes);
                }
                _ = self.polls.tick() => self.poll(rounds).await?,
            }
        }
        outcomes.sort_by_key(|outcome| outcome.task);
        Ok(outcomes)
    }

    fn record_outcome(&mut self, outcome: &Outcome) {
        match &outcome.kind {
            OutcomeKind::Ran { ran: run_result, .. } => {
                self.record.add_result(self.clock.now(), &outcome.site, run_result)
            }
            OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => {}
        }
    }

    async fn poll(&mut self, rounds: u32) -> Result<(), CommandError> {
        let status = self.client.status().await?;
        let now = self.clock.now();
        self.record.add_status(now, status);
        self.progress.show(now, &self.exchange, &self.record, rounds);
        Ok(())
    }

    /// Returns a round's energies and saves each replica's state file. If any task failed, records
    /// the failure and returns `None`.
    fn collect_energies(&mut self, tasks: &[RoundTask], outcomes: &[Outcome]) -> Option<Vec<f64>> {
        let is_equilibrated = self.exchange.round() >= self.exchange.plan().equilibration_rounds;
        let mut energies = Vec::new();
        for (task, outcome) in tasks.iter().zip(outcomes) {
            match parse_outcome(outcome) {
                Ok((answer, state)) => {
                    energies.push(answer.energy);
                    self.states[task.replica] = Some(state.clone());
                    if is_equilibrated {
                        self.record.add_contacts(task.rung, answer.contacts);
                    }
                }
                Err(reason) => self.record.add_failure(format!(
                    "the task of round {} at temperature {:.4} failed: {reason}",
                    task.round, task.temperature
                )),
            }
        }
        (energies.len() == tasks.len()).then_some(energies)
    }

    async fn download(&mut self, dir: &Path) -> Result<(), CommandError> {
        fs::create_dir_all(dir).map_err(|error| FileError::new(dir, error))?;
        let states = self.states.iter().enumerate();
        let targets =
            states.filter_map(|(replica, state)| Some(download_target(replica, state.as_ref()?)));
        let targets: Vec<DownloadTarget> = targets.collect();
        self.client.get_files(dir, &targets).await?;
        self.client.mark_delivered(&self.undelivered).await?;
        self.undelivered.clear();
        Ok(())
    }
}

/// Returns the download target for a replica's final state.
fn download_target(replica: usize, state: &ReturnedFile) -> DownloadTarget {
    DownloadTarget {
        name: RelPath::new(&format!("replica-{replica}.state")).expect("a plain name"),
        file: state.file,
        executable: false,
    }
}

fn ids(ranges: &[TaskRange]) -> Vec<TaskId> {
    ranges.iter().flat_map(|(first, last)| (first.0..=last.0).map(TaskId)).collect()
}

/// Returns a task's parsed output and state file, or a description of its failure.
fn parse_outcome(outcome: &Outcome) -> Result<(Answer, &ReturnedFile), String> {
    let run_result = match &outcome.kind {
        OutcomeKind::Ran { ran: run_result, .. } => run_result,
        OutcomeKind::GivenUp(reason) => return Err(format!("given up ({reason:?})")),
        OutcomeKind::Cancelled => return Err("it was cancelled".to_owned()),
    };
    if let Err(reason) = &run_result.result {
        return Err(format!("{reason:?} on {}: {}", run_result.worker, last_line(run_result)));
    }
    let answer = Answer::parse(&run_result.stdout.tail).ok_or("its answer cannot be read")?;
    let state = run_result.outputs.first().ok_or("it left no state")?;
    Ok((answer, state))
}

/// Returns the last line of standard error without control characters.
fn last_line(run_result: &RunResult) -> String {
    let text = String::from_utf8_lossy(&run_result.stderr.tail);
    let line = text.trim().lines().next_back().unwrap_or("it said nothing");
    line.chars().map(|c| if c.is_control() { '?' } else { c }).collect()
}

/// Time between requests for the master's status.
const POLL_INTERVAL: Duration = Duration::from_millis(150);

#[cfg(test)]
mod tests;
