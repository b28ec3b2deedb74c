//! Checks that nothing is acknowledged before it is durable: submits (M1) and outcomes (M3) to users, results to
//! workers (F1).

use std::collections::{BTreeMap, BTreeSet};

use muster_foreman::SpoolEvent;
use muster_master::MasterEvent;
use muster_proto::machine::Record;
use muster_proto::wire::{Ack, Frame};
use muster_proto::{AttemptId, MasterId, TaskKey};

use crate::actor::{ActorId, Observation};
use crate::checkers::{ActorsByRole, Findings};

/// The records that masters and foremen have made durable.
#[derive(Debug)]
pub struct DurabilityChecker {
    masters: BTreeMap<ActorId, MasterId>,
    foremen: BTreeSet<ActorId>,
    submitted: BTreeMap<ActorId, u64>,
    accounted: BTreeSet<TaskKey>,
    spooled: BTreeSet<(ActorId, AttemptId)>,
}

impl DurabilityChecker {
    pub(super) fn new(actors: &ActorsByRole) -> Self {
        Self {
            masters: actors.masters.iter().copied().collect(),
            foremen: actors.foremen.iter().copied().collect(),
            submitted: BTreeMap::new(),
            accounted: BTreeSet::new(),
            spooled: BTreeSet::new(),
        }
    }

    pub(super) fn observe(&mut self, observation: &Observation<'_>, findings: &mut Findings<'_>) {
        match observation {
            Observation::RecordDurable { actor, record } if self.foremen.contains(actor) => {
                if let Ok(SpoolEvent::Spooled(results)) = SpoolEvent::decode(record) {
                    let attempts = results.iter().map(|result| (*actor, result.attempt));
                    self.spooled.extend(attempts);
                }
            }
            Observation::RecordDurable { actor, record } => {
                if let Some(master) = self.masters.get(actor) {
                    self.master_record_durable(*actor, *master, record);
                }
            }
            Observation::DiskLost { actor } => self.spooled.retain(|(foreman, _)| foreman != actor),
            Observation::FrameSent { from, frame, .. } => self.check_frame(*from, frame, findings),
            _ => {}
        }
    }

    fn master_record_durable(&mut self, actor: ActorId, master: MasterId, record: &[u8]) {
        match MasterEvent::decode(record) {
            Ok(MasterEvent::Submitted(submitted)) => {
                *self.submitted.entry(actor).or_default() += submitted.tasks.len() as u64;
            }
            Ok(MasterEvent::Retried(tasks)) => {
                let submitted = self.submitted.entry(actor).or_default();
                *submitted = tasks
                    .iter()
                    .fold(*submitted, |last, (_, new)| last.max(new.0));
            }
            Ok(MasterEvent::Accounted(outcomes)) => {
                let tasks = outcomes.iter().map(|outcome| outcome.task);
                let keys = tasks.map(|task| TaskKey { master, task });
                self.accounted.extend(keys);
            }
            Ok(
                MasterEvent::Opened(_)
                | MasterEvent::Delivered(_)
                | MasterEvent::NewIncarnation(_)
                | MasterEvent::EpochRaised(_)
                | MasterEvent::TemplatesNumbered(_)
                | MasterEvent::SessionsEnded(_)
                | MasterEvent::Leased(_)
                | MasterEvent::Cleared(_)
                | MasterEvent::Kept(..)
                | MasterEvent::Freed(_)
                | MasterEvent::Dropped(_)
                | MasterEvent::Restored(_)
                | MasterEvent::Drained(_)
                | MasterEvent::Ready(_)
                | MasterEvent::SubmittedBy(..)
                | MasterEvent::Continued(..),
            )
            | Err(_) => {}
        }
    }

    fn check_frame(&self, from: ActorId, frame: &Frame, findings: &mut Findings<'_>) {
        match (frame, self.masters.get(&from)) {
            (Frame::Ack(ack), None) if self.foremen.contains(&from) => {
                self.check_ack(from, ack, findings);
            }
            (Frame::Submitted(answer), Some(_)) => {
                let durable = self.submitted.get(&from).copied().unwrap_or(0);
                if let Ok((first, count)) = answer.result
                    && first.0 + u64::from(count) > durable + 1
                {
                    let what = format!("{first}+{count} are told and {durable} tasks are durable");
                    findings.add("durable", what, Vec::new());
                }
            }
            (Frame::Outcomes(outcomes), Some(master)) => {
                let tasks = outcomes.outcomes.iter().map(|outcome| outcome.task);
                let mut keys = tasks.map(|task| TaskKey {
                    master: *master,
                    task,
                });
                if let Some(key) = keys.find(|key| !self.accounted.contains(key)) {
                    let what = format!("the outcome of {key} is told and not durable");
                    findings.add("durable", what, vec![key]);
                }
            }
            _ => {}
        }
    }

    fn check_ack(&self, foreman: ActorId, ack: &Ack, findings: &mut Findings<'_>) {
        for (task, attempt_no) in &ack.attempts {
            let key = TaskKey {
                master: ack.master,
                task: *task,
            };
            let attempt = AttemptId {
                key,
                attempt_no: *attempt_no,
            };
            if !self.spooled.contains(&(foreman, attempt)) {
                let what = format!(
                    "foreman {} acknowledges {attempt}, which is not durable",
                    foreman.0
                );
                findings.add("durable", what, vec![key]);
            }
        }
    }
}
