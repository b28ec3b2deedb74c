//! Checks that a master's task counts add up and include every accepted task.
//!
//! Each submitted task is waiting, leased to a foreman or worker, or *accounted*, which means that
//! it has a final outcome. Each outcome is either delivered to its user or undelivered.

use muster_proto::wire::{Frame, TaskCounts};

use crate::checkers::{Facts, Findings, OutcomeChecker};
use muster_sim::actor::Observation;

/// Checks the task counts in every status reply that a master sends.
pub(super) fn check(
    facts: Facts<'_>,
    outcome_checker: &OutcomeChecker,
    observation: &Observation<'_>,
    findings: &mut Findings<'_>,
) {
    let Observation::FrameSent { from, frame: Frame::StatusReply(reply), .. } = observation else {
        return;
    };
    // The number of tasks whose submission this master has confirmed to users.
    let Some(acknowledged) =
        facts.actors.master_id_of(*from).map(|master| outcome_checker.acknowledged_count(master))
    else {
        return;
    };
    let TaskCounts { submitted, waiting, leased, accounted, delivered, undelivered, .. } =
        *reply.tasks;
    let adds_up = submitted == waiting + leased + accounted && accounted == delivered + undelivered;
    if !adds_up {
        findings.add("conservation", format!("{:?} does not add up", reply.tasks), Vec::new());
    }
    if submitted < acknowledged {
        let description = format!(
            "a master says {submitted} tasks were submitted, users were told of {acknowledged}"
        );
        findings.add("conservation", description, Vec::new());
    }
}
