//! Checks each site's reserve (guarantee F8).
//!
//! A site must not use its reserve while the master is connected. A reserve must not hold a task
//! that:
//!
//! - has side effects, or waits for a task that has,
//! - excludes this site, or
//! - falls under a limit on concurrency, on start rate, or on the project-wide resource `SEATS`.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::wire::{Frame, Reserve};
use muster_proto::{AttemptId, TaskKey, Time};

use super::{Facts, Findings};
use muster_sim::actor::{ActorId, Observation};
use muster_sim::scripted_task::SEATS;

#[derive(Debug, Default)]
pub struct ReserveChecker {
    /// The unused reserve entries of each foreman, with the master that sent them.
    unused_entries: BTreeMap<(ActorId, AttemptId), ActorId>,
    /// The attempts that were leased ahead to each foreman. They may also be in its reserve.
    leases_ahead: BTreeSet<(ActorId, AttemptId)>,
    /// When each link came up, by actor and peer.
    linked_since: BTreeMap<(ActorId, ActorId), Time>,
    /// Foremen that have lost the link to a child. They are exempt from the rule against using a
    /// reserve while the master is connected.
    ///
    /// A foreman may assign a reserve task while its master is away, and the frame may be lost with
    /// the link before this checker sees it. If the foreman assigns the task again after the master
    /// has returned, the checker would mistake that for the entry's first use.
    exempt_foremen: BTreeSet<ActorId>,
}

impl ReserveChecker {
    pub(super) fn observe(
        &mut self,
        facts: Facts<'_>,
        observation: &Observation<'_>,
        findings: &mut Findings<'_>,
    ) {
        match *observation {
            Observation::LinkUp { actor, peer } => {
                self.linked_since.insert((actor, peer), findings.now);
            }
            Observation::LinkDown { actor, peer } => {
                self.linked_since.remove(&(actor, peer));
                if facts.actors.master_id_of(peer).is_none() {
                    self.exempt_foremen.insert(actor);
                }
            }
            Observation::ProcessKilled { actor } => {
                self.linked_since.retain(|(link_owner, _), _| *link_owner != actor)
            }
            Observation::FrameReceived { from, to, frame: Frame::Reserve(change), .. } => {
                self.check_added(facts, from, to, change, findings)
            }
            Observation::FrameReceived { to, frame: Frame::Assign(assign), .. } => {
                for task in &assign.tasks {
                    let lease = (to, AttemptId::new(assign.master, task.task, task.attempt_no));
                    self.unused_entries.remove(&lease);
                    self.leases_ahead.extend((!task.body.dependencies.is_empty()).then_some(lease));
                }
            }
            Observation::FrameSent { from, frame: Frame::Assign(assign), queued_at, .. } => {
                for task in &assign.tasks {
                    let attempt = AttemptId::new(assign.master, task.task, task.attempt_no);
                    if let Some(master) = self.unused_entries.remove(&(from, attempt))
                        && self
                            .linked_since
                            .get(&(from, master))
                            .is_some_and(|since| *since < queued_at)
                        && !self.exempt_foremen.contains(&from)
                    {
                        findings.add(
                            "reserves",
                            format!(
                                "{attempt} starts from a reserve while its master is connected"
                            ),
                            vec![attempt.key],
                        );
                    }
                }
            }
            _ => {}
        }
    }

    fn check_added(
        &mut self,
        facts: Facts<'_>,
        master: ActorId,
        foreman: ActorId,
        change: &Reserve,
        findings: &mut Findings<'_>,
    ) {
        for task in &change.added.tasks {
            let attempt = AttemptId::new(change.master, task.task, task.attempt_no);
            if !self.leases_ahead.contains(&(foreman, attempt)) {
                self.unused_entries.insert((foreman, attempt), master);
            }
            let Some(entry) = facts.book.get(attempt.key) else {
                continue;
            };
            let template = &entry.description.template;
            let is_limited = template.running_max.is_some()
                || template.start_interval.is_some()
                || template.counted.get(SEATS.0) > 0;
            let mut predecessors = task
                .body
                .dependencies
                .iter()
                .map(|dependency| TaskKey { task: dependency.last, ..attempt.key });
            let follows_side_effects = predecessors.any(|key| {
                facts
                    .book
                    .get(key)
                    .is_some_and(|entry| entry.description.template.has_side_effects())
            });
            if is_limited
                || follows_side_effects
                || template.has_side_effects()
                || template.excluded.contains(&facts.actors.peers[foreman.0].site)
            {
                findings.add(
                    "reserves",
                    format!("{attempt} must not be in the reserve of {}", foreman.0),
                    vec![attempt.key],
                );
            }
        }
    }
}
