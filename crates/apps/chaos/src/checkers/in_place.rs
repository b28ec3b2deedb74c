//! Checks that a master accepts only the result of the latest attempt of an in-place task
//! (guarantee W8). An in-place task runs in the user's directory instead of a sandbox, so a later
//! attempt may already have overwritten the files of an earlier one.

use std::collections::BTreeMap;

use muster_master::MasterEvent;
use muster_proto::machine::Record;
use muster_proto::outcome::OutcomeKind;
use muster_proto::wire::Frame;
use muster_proto::{AttemptNo, TaskKey};

use super::{Facts, Findings};
use muster_sim::actor::Observation;

/// The latest attempt of each in-place task that a running master has leased.
#[derive(Debug, Default)]
pub(super) struct InPlaceChecker(BTreeMap<TaskKey, AttemptNo>);

impl InPlaceChecker {
    pub fn observe(
        &mut self,
        facts: Facts<'_>,
        observation: &Observation<'_>,
        findings: &mut Findings<'_>,
    ) {
        match observation {
            Observation::FrameSent { from, frame: Frame::Assign(assign), .. } => {
                for task in &assign.tasks {
                    if let Some(key) = facts.actors.task_key(*from, task.task)
                        && facts
                            .book
                            .get(key)
                            .is_some_and(|task| task.description.template.in_place.is_some())
                    {
                        self.0.insert(key, task.attempt_no);
                    }
                }
            }
            Observation::ProcessKilled { actor } => {
                self.0.retain(|key, _| facts.actors.master_id_of(*actor) != Some(key.master))
            }
            Observation::RecordDurable { actor, record } if !self.0.is_empty() => {
                let Some(master) = facts.actors.master_id_of(*actor) else {
                    return;
                };
                let Ok(MasterEvent::Accounted(outcomes)) = MasterEvent::decode(record) else {
                    return;
                };
                for outcome in outcomes {
                    let key = TaskKey { master, task: outcome.task };
                    if let (Some(latest), OutcomeKind::Ran { attempt_no, ran }) =
                        (self.0.remove(&key), outcome.kind)
                        && attempt_no < latest
                        // Exempt cancelled tasks, whose outcome only carries the last checkpoint.
                        && ran.result != Err(muster_proto::outcome::Failure::Cancelled)
                    {
                        findings.add(
                            "in_place",
                            format!(
                                "{key} has the result of {attempt_no}, although {latest} was leased"
                            ),
                            vec![key],
                        );
                    }
                }
            }
            _ => {}
        }
    }
}
