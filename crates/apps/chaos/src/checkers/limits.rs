//! Checks that the attempts of a submit obey its concurrency limit (`-j`) and start interval
//! (`--delay`), including retries and speculative duplicates. Also checks the use of seats, a
//! custom resource that a whole project shares: `SEATS.0` is its name and `SEATS.1` its capacity.
//!
//! A master cannot control an attempt that it has cancelled or whose link is lost. An attempt is
//! therefore counted only while the master and all foremen in between know about the attempt.

use std::collections::BTreeMap;

use muster_proto::wire::Frame;
use muster_proto::{AttemptId, MasterId, Span, Time};

use crate::checkers::task_book::Origin;
use crate::checkers::{Facts, Findings};
use muster_sim::actor::{ActorId, Observation, SimulatedRun};
use muster_sim::scripted_task::SEATS;

/// The leases that parents know of, and the last start of each submit.
#[derive(Debug, Default)]
pub struct LimitChecker {
    /// The leases, by the child that holds them.
    leases: BTreeMap<(ActorId, AttemptId), Lease>,
    /// The last start of each submit, by master and category name. The test gives each submit its
    /// own category, so the name identifies the submit.
    last_starts: BTreeMap<(MasterId, String), (AttemptId, Time)>,
    suspects: Vec<SuspectedViolation>,
}

/// A set of attempts that appear to violate a limit. This is not a violation if one of them was
/// already cancelled, and the `Cancel` frame was only waiting for a journal sync.
#[derive(Debug)]
struct SuspectedViolation {
    at: Time,
    attempts: Vec<AttemptId>,
    description: String,
}

/// How soon the cancellation that clears a `SuspectedViolation` must be sent. Longer than any fsync.
const CANCEL_SENT_WITHIN: Span = Span::secs(30);

#[derive(Clone, Copy, Debug)]
struct Lease {
    parent: ActorId,
    since: Time,
    /// Whether the parent learned of the lease from the inventory that the child sent on reconnect.
    is_from_inventory: bool,
}

impl LimitChecker {
    pub(super) fn observe(
        &mut self,
        facts: Facts<'_>,
        observation: &Observation<'_>,
        findings: &mut Findings<'_>,
    ) {
        if let Some(suspect) =
            self.suspects.first().filter(|suspect| suspect.at + CANCEL_SENT_WITHIN < findings.now)
        {
            findings.add(
                "limits",
                suspect.description.clone(),
                suspect.attempts.iter().map(|attempt| attempt.key).collect(),
            );
            self.suspects.clear();
        }
        match *observation {
            Observation::FrameSent { from, to, frame, queued_at, .. } => {
                self.frame_sent(facts, from, to, frame, queued_at)
            }
            Observation::FrameReceived { from, to, frame, .. } => {
                self.frame_received(findings.now, from, to, frame)
            }
            Observation::LinkDown { actor, peer } => {
                self.forget_leases(|parent, child| (parent, child) == (actor, peer))
            }
            Observation::ProcessKilled { actor } => {
                self.forget_leases(|parent, child| parent == actor || child == actor);
                // A master does not journal its last start times, so forget them when it dies.
                self.last_starts
                    .retain(|(master, _), _| facts.actors.master_id_of(actor) != Some(*master));
            }
            Observation::RunKilled { actor, attempt, loss: Some(_) } => {
                // The worker may restart a run that it has killed for lack of disk space. It has
                // already reported the attempt as started, so do not check the second start.
                self.leases.remove(&(actor, attempt));
            }
            Observation::RunStarted { actor, run } => {
                if let Some(lease) = self
                    .master_lease(facts, actor, run.attempt)
                    .filter(|lease| !lease.is_from_inventory)
                {
                    self.check_concurrency(findings.now, facts, run, lease.since);
                    self.check_seats(findings.now, facts, run, lease.since);
                    self.check_interval(findings.now, run);
                }
            }
            _ => {}
        }
    }

    fn frame_sent(
        &mut self,
        facts: Facts<'_>,
        parent: ActorId,
        child: ActorId,
        frame: &Frame,
        queued_at: Time,
    ) {
        match frame {
            Frame::Assign(assign) => {
                for task in &assign.tasks {
                    let attempt = AttemptId::new(assign.master, task.task, task.attempt_no);
                    let template = facts
                        .book
                        .get(attempt.key)
                        // A task that recomputes a lost output shares the original task's limits
                        // through the submit ID in `template.submit`. Skip it if there is no such
                        // ID.
                        .filter(|entry| {
                            entry.origin != Origin::Recomputation
                                || entry.description.template.submit.is_some()
                        })
                        .map(|entry| &entry.description.template);
                    if template.is_some_and(|template| {
                        template.running_max.is_some()
                            || template.start_interval.is_some()
                            || template.counted.get(SEATS.0) > 0
                    }) {
                        self.leases.insert(
                            (child, attempt),
                            Lease { parent, since: queued_at, is_from_inventory: false },
                        );
                    }
                }
            }
            Frame::Cancel(cancel) => {
                for (task, attempt_no) in &cancel.attempts {
                    let attempt = AttemptId::new(cancel.master, *task, *attempt_no);
                    self.leases.remove(&(child, attempt));
                    self.suspects.retain(|suspect| {
                        suspect.at < queued_at || !suspect.attempts.contains(&attempt)
                    });
                    // Forget a start that happened while the cancellation waited for the journal.
                    self.last_starts.retain(|_, (last, at)| *last != attempt || *at < queued_at);
                }
            }
            _ => {}
        }
    }

    fn frame_received(&mut self, now: Time, child: ActorId, parent: ActorId, frame: &Frame) {
        match frame {
            Frame::Reports(reports) => {
                for report in &reports.reports {
                    self.leases.remove(&(
                        child,
                        AttemptId::new(reports.master, report.task, report.attempt_no),
                    ));
                }
            }
            Frame::Inventory(inventory) => {
                for held in &inventory.held {
                    self.leases.insert(
                        (child, held.attempt),
                        Lease { parent, since: now, is_from_inventory: true },
                    );
                }
            }
            _ => {}
        }
    }

    /// Forgets the leases on lost links. Also clears their suspects, because a queued cancellation
    /// will never be sent.
    fn forget_leases(&mut self, is_lost: impl Fn(ActorId, ActorId) -> bool) {
        self.leases.retain(|(child, attempt), lease| {
            let is_lost = is_lost(lease.parent, *child);
            self.suspects.retain(|suspect| !is_lost || !suspect.attempts.contains(attempt));
            !is_lost
        });
    }

    /// Returns the master's lease of `attempt`, found by following the leases from `child` up
    /// through any foremen. Returns `None` if a parent on the way has no lease.
    ///
    /// The returned lease has `is_from_inventory` set if any parent on the way learned of the
    /// attempt from an inventory.
    fn master_lease(
        &self,
        facts: Facts<'_>,
        mut child: ActorId,
        attempt: AttemptId,
    ) -> Option<Lease> {
        let mut is_from_inventory = false;
        loop {
            let lease = self.leases.get(&(child, attempt))?;
            is_from_inventory |= lease.is_from_inventory;
            if facts.actors.master_id_of(lease.parent).is_some() {
                return Some(Lease { is_from_inventory, ..*lease });
            }
            child = lease.parent;
        }
    }

    /// Returns the runs that match `predicate` and that their master knew of at `leased_at`.
    fn known_runs(
        &self,
        facts: Facts<'_>,
        leased_at: Time,
        predicate: impl Fn(&SimulatedRun) -> bool,
    ) -> Vec<AttemptId> {
        let mut known: Vec<AttemptId> = Vec::new();
        for (worker, run) in facts.runs.running().filter(|(_, run)| predicate(run)) {
            // The master learns of a reconnected worker's runs from its inventory, so these runs
            // count only if the inventory arrived before `leased_at`. Two speculative copies of
            // such an attempt count as one, because an inventory does not show that there are two.
            let is_counted = |lease: Lease| {
                !lease.is_from_inventory || lease.since < leased_at && !known.contains(&run.attempt)
            };
            if self.master_lease(facts, worker, run.attempt).is_some_and(is_counted) {
                known.push(run.attempt);
            }
        }
        known
    }

    fn check_seats(&mut self, at: Time, facts: Facts<'_>, run: &SimulatedRun, leased_at: Time) {
        let seats = |attempt: AttemptId| {
            facts
                .book
                .get(attempt.key)
                .map_or(0, |task| task.description.template.counted.get(SEATS.0))
        };
        if seats(run.attempt) == 0 {
            return;
        }
        let mut attempts = self.known_runs(facts, leased_at, |other| {
            other.attempt.key.master == run.attempt.key.master && seats(other.attempt) > 0
        });
        attempts.push(run.attempt);
        let used: u32 = attempts.iter().copied().map(seats).sum();
        if used > SEATS.1 {
            let description =
                format!("with {}, runs occupy {used} of {} seats", run.attempt, SEATS.1);
            self.suspects.push(SuspectedViolation { at, attempts, description });
        }
    }

    fn check_concurrency(
        &mut self,
        at: Time,
        facts: Facts<'_>,
        run: &SimulatedRun,
        leased_at: Time,
    ) {
        let Some(limit) = run.template.running_max else {
            return;
        };
        let mut others = self
            .known_runs(facts, leased_at, |other| other.template.category == run.template.category);
        if others.len() >= limit as usize {
            let description =
                format!("{} starts beside {} others, and -j is {limit}", run.attempt, others.len());
            others.push(run.attempt);
            self.suspects.push(SuspectedViolation { at, attempts: others, description });
        }
    }

    fn check_interval(&mut self, now: Time, run: &SimulatedRun) {
        let Some(interval) = run.template.start_interval else {
            return;
        };
        let attempt = run.attempt;
        let submit = (attempt.key.master, run.template.category.clone());
        // Allow for the master's clock running 10% fast.
        if let Some((other, at)) = self.last_starts.insert(submit, (attempt, now))
            && now.since(at) < Span(interval.0 * 10 / 11)
        {
            let description = format!(
                "{attempt} starts {} after {other}, and --delay is {interval}",
                now.since(at)
            );
            self.suspects.push(SuspectedViolation {
                at: now,
                attempts: vec![attempt, other],
                description,
            });
        }
    }
}
