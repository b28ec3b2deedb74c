//! The main loop of `muster demo`: runs a number of rounds, records them, and shows the progress.

use std::path::Path;
use std::time::Duration;

use muster_host::clock::Clock;
use muster_proto::diagnostic::CommandError;
use muster_proto::outcome::OutcomeKind;
use muster_session::Client;
use muster_workflow::replica_exchange::Exchange;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::ensemble;
use crate::progress::Progress;
use crate::record::Record;
use crate::rounds::{Round, Rounds};
use crate::tasks::{self, DemoTasks};

/// One run of the demo.
pub struct Run<'a> {
    clock: Clock,
    client: &'a Client,
    rounds: Rounds<'a>,
    round_count: u32,
    record: Record,
    progress: Progress,
    polls: Interval,
}

impl<'a> Run<'a> {
    /// Prepares a run of `round_count` rounds.
    ///
    /// # Panics
    /// Panics outside a tokio runtime.
    pub fn new(
        clock: Clock,
        client: &'a Client,
        exchange: Exchange,
        round_count: u32,
        record: Record,
    ) -> Run<'a> {
        let mut polls = interval(POLL_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let rounds = Rounds::new(client, exchange);
        let progress = Progress::new(clock.now());
        Run { clock, client, rounds, round_count, record, progress, polls }
    }

    /// Runs the rounds, and downloads the final states to `dir`. If a task fails, records the
    /// failure and starts no further round.
    ///
    /// # Errors
    /// Fails if the master stays unreachable or the states cannot be written.
    pub async fn run(&mut self, tasks: &DemoTasks, dir: &Path) -> Result<(), CommandError> {
        self.client.put_files(tasks.files()).await?;
        while self.rounds.exchange().round() < self.round_count {
            self.record_milestone();
            let exchange = self.rounds.exchange();
            let is_equilibrated = exchange.round() >= exchange.plan().equilibration_rounds;
            let command = |task: &_| tasks::command(task, ensemble::MD_STEPS);
            let mut round = self.rounds.submit(tasks.template(), command).await?;
            self.record.submitted(self.clock.now());
            self.wait_for(&mut round).await?;
            match self.rounds.finish(round) {
                Ok(answers) if is_equilibrated => {
                    for (rung, answer) in answers.iter().enumerate() {
                        self.record.add_contacts(rung, answer.contacts);
                    }
                }
                Ok(_) => {}
                Err(failures) => {
                    failures.into_iter().for_each(|failure| self.record.add_failure(failure));
                    return self.poll().await;
                }
            }
        }
        self.rounds.download(dir).await?;
        self.poll().await
    }

    pub fn into_parts(self) -> (Exchange, Record) {
        (self.rounds.exchange().clone(), self.record)
    }

    fn record_milestone(&mut self) {
        let exchange = self.rounds.exchange();
        let description = match exchange.round() {
            round if round > 0 && round + 1 == self.round_count => "the last round begins",
            round if round == exchange.plan().equilibration_rounds => {
                "equilibrated: energies and exchanges count"
            }
            _ => return,
        };
        self.record.add_event(self.clock.now(), description);
    }

    async fn wait_for(&mut self, round: &mut Round<'_>) -> Result<(), CommandError> {
        loop {
            tokio::select! {
                outcomes = round.next() => {
                    let Some(outcomes) = outcomes? else { return Ok(()) };
                    for outcome in outcomes {
                        if let OutcomeKind::Ran { ran: result, .. } = &outcome.kind {
                            self.record.add_result(self.clock.now(), &outcome.site, result);
                        }
                    }
                }
                _ = self.polls.tick() => self.poll().await?,
            }
        }
    }

    async fn poll(&mut self) -> Result<(), CommandError> {
        let status = self.client.status().await?;
        let now = self.clock.now();
        self.record.add_status(now, status);
        self.progress.show(now, self.rounds.exchange(), &self.record, self.round_count);
        Ok(())
    }
}

/// Time between requests for the master's status.
const POLL_INTERVAL: Duration = Duration::from_millis(150);
