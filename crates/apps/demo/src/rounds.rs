//! The rounds of the exchange. Each round submits one simulation task per temperature, waits for
//! the outcomes, and lets neighbouring temperatures swap their replicas.

use std::fs;
use std::path::Path;

use muster_proto::diagnostic::CommandError;
use muster_proto::outcome::{Outcome, OutcomeKind, ReturnedFile, RunResult};
use muster_proto::task::Template;
use muster_proto::task_set::TaskRange;
use muster_proto::{RelPath, TaskId};
use muster_session::{Client, ClientError, DownloadTarget, FileError, OutcomeWatch};
use muster_workflow::replica_exchange::{Exchange, RoundTask};
use serde::Deserialize;

use super::tasks;

/// Runs the rounds on a master.
pub struct Rounds<'a> {
    client: &'a Client,
    exchange: Exchange,
    /// Each replica's state file from the previous round.
    states: Vec<Option<ReturnedFile>>,
    /// Tasks whose outcomes have been received but not marked as delivered. The master keeps their
    /// files until then.
    undelivered: Vec<TaskId>,
}

/// A round whose tasks have been submitted.
pub struct Round<'a> {
    tasks: Vec<RoundTask>,
    watch: OutcomeWatch<'a>,
    outcomes: Vec<Outcome>,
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

impl Round<'_> {
    /// Waits for more outcomes, and returns them. Returns `None` after the last. Cancel safe.
    ///
    /// # Errors
    /// Fails if the master stays unreachable, or another command takes a result.
    pub async fn next(&mut self) -> Result<Option<&[Outcome]>, ClientError> {
        if self.watch.is_complete() {
            return Ok(None);
        }
        let mut batch = self.watch.next().await?;
        if let Some((task, _)) = batch.taken.pop_first() {
            return Err(ClientError::ResultTaken { task });
        }
        let known_count = self.outcomes.len();
        self.outcomes.extend(batch.outcomes);
        Ok(Some(&self.outcomes[known_count..]))
    }
}

impl<'a> Rounds<'a> {
    pub fn new(client: &'a Client, exchange: Exchange) -> Rounds<'a> {
        let states = vec![None; exchange.replicas().len()];
        Rounds { client, exchange, states, undelivered: Vec::new() }
    }

    pub fn exchange(&self) -> &Exchange {
        &self.exchange
    }

    /// Submits the next round. `command` returns the program and the arguments of a task.
    ///
    /// # Errors
    /// Fails if the master stays unreachable.
    pub async fn submit(
        &mut self,
        template: &Template,
        command: impl Fn(&RoundTask) -> Vec<String>,
    ) -> Result<Round<'a>, ClientError> {
        let tasks = self.exchange.round_tasks();
        let body = |task| tasks::body(&command(task), task, self.states[task.replica].as_ref());
        let ranges = self.client.submit(template, tasks.iter().map(body).collect()).await?;
        // The new tasks now reference the previous round's states, so the master keeps those files
        // even after that round is marked as delivered.
        self.client.mark_delivered(&self.undelivered).await?;
        self.undelivered = ids(&ranges);
        Ok(Round { tasks, watch: OutcomeWatch::of(self.client, ranges), outcomes: Vec::new() })
    }

    /// Exchanges replicas after a round whose outcomes have all arrived. Returns the answers, from
    /// the coldest temperature to the hottest.
    ///
    /// # Errors
    /// Returns a sentence for each task that failed.
    pub fn finish(&mut self, mut round: Round<'_>) -> Result<Vec<Answer>, Vec<String>> {
        round.outcomes.sort_by_key(|outcome| outcome.task);
        let mut answers = Vec::new();
        let mut failures = Vec::new();
        for (task, outcome) in round.tasks.iter().zip(&round.outcomes) {
            match parse_outcome(outcome) {
                Ok((answer, state)) => {
                    answers.push(answer);
                    self.states[task.replica] = Some(state.clone());
                }
                Err(reason) => failures.push(format!(
                    "the task of round {} at temperature {:.4} failed: {reason}",
                    task.round, task.temperature
                )),
            }
        }
        if !failures.is_empty() {
            return Err(failures);
        }
        let energies: Vec<f64> = answers.iter().map(|answer| answer.energy).collect();
        self.exchange.finish_round(&energies).map_err(|error| vec![error.to_string()])?;
        Ok(answers)
    }

    /// Downloads each replica's latest state to `dir`.
    ///
    /// # Errors
    /// Fails if the master stays unreachable or the states cannot be written.
    pub async fn download(&mut self, dir: &Path) -> Result<(), CommandError> {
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

/// Returns the result of a task that succeeded, or a description of its failure.
pub(crate) fn successful_result(outcome: &Outcome) -> Result<&RunResult, String> {
    let run_result = match &outcome.kind {
        OutcomeKind::Ran { ran: run_result, .. } => run_result,
        OutcomeKind::GivenUp(reason) => return Err(format!("given up ({reason:?})")),
        OutcomeKind::Cancelled => return Err("it was cancelled".to_owned()),
    };
    if let Err(reason) = &run_result.result {
        return Err(format!("{reason:?} on {}: {}", run_result.worker, last_line(run_result)));
    }
    Ok(run_result)
}

/// Returns a task's parsed output and state file, or a description of its failure.
fn parse_outcome(outcome: &Outcome) -> Result<(Answer, &ReturnedFile), String> {
    let run_result = successful_result(outcome)?;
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

#[cfg(test)]
mod tests;
