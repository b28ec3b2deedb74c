//! Checks that nothing is acknowledged before it is durable. This covers three guarantees from
//! `docs/reference/guarantees.md`: a master's submit replies (M1), the outcomes that it sends (M3),
//! and a foreman's acknowledgements of results (F1).

use std::collections::{BTreeMap, BTreeSet};

use muster_foreman::{ReserveEvent, SpoolEvent};
use muster_proto::machine::Record;
use muster_proto::outcome::AttemptEnd;
use muster_proto::wire::{Ack, Frame};
use muster_proto::{AttemptId, Span, TaskId, TaskKey};

use crate::checkers::{Facts, Findings};
use muster_sim::actor::{ActorId, Observation};

/// Tracks the results and checkpoints that foremen have made durable. A checkpoint's progress is
/// measured by the run time that it preserves.
#[derive(Debug, Default)]
pub struct DurabilityChecker {
    durable_results: BTreeSet<(ActorId, AttemptId)>,
    /// The progress of the last durable checkpoint, keyed by `(foreman, attempt)`. Has entries only
    /// for the foreman's reserve.
    durable_checkpoints: BTreeMap<(ActorId, AttemptId), Span>,
    /// The progress that a foreman's child, such as a worker, has reported for an interrupted
    /// attempt. Keyed by `(foreman, child, attempt)`.
    reported_checkpoints: BTreeMap<(ActorId, ActorId, AttemptId), Span>,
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
                self.track_spool_record(*actor, record);
            }
            Observation::FrameReceived { from, to, frame: Frame::Reports(frame), .. } => {
                for report in &frame.reports {
                    let key =
                        (*to, *from, AttemptId::new(frame.master, report.task, report.attempt_no));
                    if let AttemptEnd::Ran(ran) = &report.end
                        && ran.is_interrupted()
                    {
                        self.reported_checkpoints.insert(key, ran.saved_time());
                    } else {
                        self.reported_checkpoints.remove(&key);
                    }
                }
            }
            Observation::FrameSent { from, to, frame: Frame::Ack(ack), .. }
                if facts.actors.master_id_of(*from).is_none() =>
            {
                self.check_foreman_ack(*from, *to, ack, findings)
            }
            Observation::DiskLost { actor } => {
                self.durable_results.retain(|(foreman, _)| foreman != actor)
            }
            Observation::FrameSent { from, frame, .. } => {
                self.check_master_frame(facts, *from, frame, findings)
            }
            _ => {}
        }
    }

    /// Tracks a record that has become durable in a foreman's journal.
    fn track_spool_record(&mut self, foreman: ActorId, record: &[u8]) {
        match SpoolEvent::decode(record) {
            Ok(SpoolEvent::Spooled(results)) => {
                self.durable_results.extend(results.iter().map(|result| (foreman, result.attempt)))
            }
            Ok(SpoolEvent::Reserve(master, ReserveEvent::Added(batch))) => {
                for task in batch.tasks {
                    self.durable_checkpoints
                        .entry((foreman, AttemptId::new(master, task.task, task.attempt_no)))
                        .or_default();
                }
            }
            Ok(SpoolEvent::Reserve(master, ReserveEvent::Saved(task, attempt_no, saved))) => {
                self.durable_checkpoints.insert(
                    (foreman, AttemptId::new(master, task, attempt_no)),
                    saved.ran.saved_time(),
                );
            }
            _ => {}
        }
    }

    /// Checks that a master reports only durable tasks and outcomes. `facts.book` lists these,
    /// because it is built from the master's durable journal records.
    fn check_master_frame(
        &self,
        facts: Facts<'_>,
        from: ActorId,
        frame: &Frame,
        findings: &mut Findings<'_>,
    ) {
        match (frame, facts.actors.master_id_of(from)) {
            (Frame::Submitted(reply), Some(master)) => {
                let tasks = reply
                    .result
                    .iter()
                    .flat_map(|(first, count)| (first.0..).take(*count as usize));
                if let Some(key) = tasks
                    .map(|task| TaskKey { master, task: TaskId(task) })
                    .find(|key| facts.book.get(*key).is_none())
                {
                    findings.add("durable", format!("{key} is told and not durable"), Vec::new());
                }
            }
            (Frame::Outcomes(sent), Some(master)) => {
                let mut keys =
                    sent.outcomes.iter().map(|outcome| TaskKey { master, task: outcome.task });
                if let Some(key) =
                    keys.find(|key| facts.book.get(*key).is_none_or(|task| task.outcome.is_none()))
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

    fn check_foreman_ack(
        &self,
        foreman: ActorId,
        child: ActorId,
        ack: &Ack,
        findings: &mut Findings<'_>,
    ) {
        for (task, attempt_no) in &ack.attempts {
            let key = TaskKey { master: ack.master, task: *task };
            let attempt = AttemptId { key, attempt_no: *attempt_no };
            let reported = self.reported_checkpoints.get(&(foreman, child, attempt));
            // A foreman may also acknowledge an interrupted attempt, once its durable checkpoint is
            // at least as advanced as the reported one.
            let is_checkpoint_durable =
                reported.is_some() && reported <= self.durable_checkpoints.get(&(foreman, attempt));
            if !is_checkpoint_durable && !self.durable_results.contains(&(foreman, attempt)) {
                let description =
                    format!("foreman {} acknowledges {attempt}, which is not durable", foreman.0);
                findings.add("durable", description, vec![key]);
            }
        }
    }
}
