//! Checks that nothing is acknowledged before it is durable: submits (M1) and outcomes (M3) to
//! users, results to workers (F1).

use std::collections::BTreeSet;

use muster_foreman::SpoolEvent;
use muster_proto::machine::Record;
use muster_proto::wire::{Ack, Frame};
use muster_proto::{AttemptId, TaskId, TaskKey};

use crate::actor::{ActorId, Observation};
use crate::checkers::{Facts, Findings};

/// The results that foremen have made durable.
#[derive(Debug, Default)]
pub struct DurabilityChecker {
    spooled: BTreeSet<(ActorId, AttemptId)>,
}

impl DurabilityChecker {
    pub(super) fn observe(
        &mut self,
        facts: Facts<'_>,
        observation: &Observation<'_>,
        findings: &mut Findings<'_>,
    ) {
        match observation {
            Observation::RecordDurable { actor, record }
                if facts.actors.foremen.contains(actor) =>
            {
                if let Ok(SpoolEvent::Spooled(results)) = SpoolEvent::decode(record) {
                    self.spooled
                        .extend(results.iter().map(|result| (*actor, result.attempt)));
                }
            }
            Observation::DiskLost { actor } => self.spooled.retain(|(foreman, _)| foreman != actor),
            Observation::FrameSent { from, frame, .. } => {
                self.check_frame(facts, *from, frame, findings)
            }
            _ => {}
        }
    }

    fn check_frame(
        &self,
        facts: Facts<'_>,
        from: ActorId,
        frame: &Frame,
        findings: &mut Findings<'_>,
    ) {
        match (frame, facts.actors.queue_of(from)) {
            (Frame::Ack(ack), None) => self.check_ack(from, ack, findings),
            (Frame::Submitted(answer), Some(master)) => {
                let tasks = answer
                    .result
                    .iter()
                    .flat_map(|(first, count)| (first.0..).take(*count as usize));
                if let Some(key) = tasks
                    .map(|task| TaskKey {
                        master,
                        task: TaskId(task),
                    })
                    .find(|key| facts.book.get(*key).is_none())
                {
                    findings.add(
                        "durable",
                        format!("{key} is told and not durable"),
                        Vec::new(),
                    );
                }
            }
            (Frame::Outcomes(told), Some(master)) => {
                let mut keys = told.outcomes.iter().map(|it| TaskKey {
                    master,
                    task: it.task,
                });
                if let Some(key) =
                    keys.find(|key| facts.book.get(*key).is_none_or(|it| it.outcome.is_none()))
                {
                    findings.add(
                        "durable",
                        format!("the outcome of {key} is told and not durable"),
                        vec![key],
                    );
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
