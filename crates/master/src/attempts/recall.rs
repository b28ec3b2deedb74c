//! Recalls unstarted tasks from children when other children have free slots.

use std::collections::BTreeMap;

use muster_bookkeeping::send_after;
use muster_proto::wire::Recall;
use muster_proto::{TaskId, Time};
use muster_sched::ChildId;

use crate::Effect;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::TaskStage;
use crate::journal::MasterJournal;

/// Recalls tasks for which other children have free slots.
pub(crate) fn recall_tasks(
    now: Time,
    journal: &MasterJournal,
    leases: &mut Leases,
    out: &mut Vec<Effect>,
) {
    let mut by_child: BTreeMap<ChildId, Vec<_>> = BTreeMap::new();
    for placement in leases.recall_timer.take_due(now, &mut leases.sched) {
        let tasks = by_child.entry(placement.child).or_default();
        tasks.push(placement.key.task);
    }
    for (child, tasks) in by_child {
        send_recall(journal, leases, child, &tasks, out);
    }
}

/// Asks a child to return the listed tasks if they have not started.
pub(crate) fn send_recall(
    journal: &MasterJournal,
    leases: &Leases,
    child: ChildId,
    tasks: &[TaskId],
    out: &mut Vec<Effect>,
) {
    let current_attempt = |task: &TaskId| match leases.tasks.stage_of(*task)? {
        TaskStage::Ahead { attempt_no, .. } | TaskStage::Leased { attempt_no, .. } => {
            Some((*task, *attempt_no))
        }
        TaskStage::Ready | TaskStage::Arriving { .. } => None,
    };
    let attempts: Vec<_> = tasks.iter().filter_map(current_attempt).collect();
    let link = leases.children.link_of(child);
    if let Some(link) = link.filter(|_| !attempts.is_empty()) {
        let master = journal.state().master;
        // Wait for the same journal record as the assignments, so that the recall cannot overtake
        // them.
        let gate_lsn = journal.position().assign_after();
        out.push(send_after(gate_lsn, link, Recall { master, attempts }));
    }
}
