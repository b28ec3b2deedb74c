//! Assigns the site's ready tasks to children, and tells parents which attempts have started. A
//! master needs start reports, for example, for paced tasks.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_bookkeeping::{Assignment, ChildRegistry, RunClock};
use muster_proto::limits::PLACEMENTS_PER_CALL_MAX;
use muster_proto::task::FileRef;
use muster_proto::wire::{Assigned, HeldAttempt, Started};
use muster_proto::{AttemptId, LinkId, MasterId, Span, TaskKey, Time};
use muster_sched::{ChildId, PlacementProgress, TaskInputs};

use crate::attempts::leases::{Lease, LeaseMap, LeaseStage, SiteLeases};
use crate::durable::journal::SpoolJournal;
use crate::links::site_links::SiteLinks;
use crate::{Effect, SpoolEvent};

/// Leases ready tasks to children with free slots.
pub(crate) fn place_tasks(
    now: Time,
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    journal: &mut SpoolJournal,
    out: &mut Vec<Effect>,
) {
    let mut placements = Vec::new();
    let inputs = LeasedInputs(&leases.by_task);
    let progress = leases.sched.place(PLACEMENTS_PER_CALL_MAX, &inputs, &mut placements);
    if progress == PlacementProgress::BudgetSpent {
        leases.needs_tick = true;
    }
    let mut batches: BTreeMap<(ChildId, MasterId), Vec<TaskKey>> = BTreeMap::new();
    for placement in placements {
        let key = placement.key;
        let child = placement.child;
        if let Some(lease) = leases.by_task.get_mut(&key) {
            lease.stage = LeaseStage::Leased { child };
            let saved = lease.assigned().map_or(Span::ZERO, |task| task.body.saved_time());
            lease.clock = RunClock::start(now, saved);
            leases.counts.add_lease();
            leases.successors.note_placed(key);
            batches.entry((child, key.master)).or_default().push(key);
        }
    }
    for ((child, master), keys) in batches {
        assign(leases, links, journal, child, master, &keys, out);
    }
}

/// Sends the leases `keys`, which all belong to `master`, to a child.
pub(crate) fn assign(
    leases: &SiteLeases,
    links: &mut SiteLinks,
    journal: &mut SpoolJournal,
    child: ChildId,
    master: MasterId,
    keys: &[TaskKey],
    out: &mut Vec<Effect>,
) {
    record_lessee(&links.children, journal, child, out);
    let master_state = links.masters.get(&master);
    let by_task = &leases.by_task;
    let to_assigned = |key: &TaskKey| {
        let lease = by_task.get(key)?;
        let task = lease.assigned()?;
        let mut body = task.body.clone();
        // Tell the child whether other tasks wait for this one, how often it has moved between
        // hosts, and whether to report its start.
        if leases.successors.has_successors(*key) {
            body.progress.get_or_insert_default().is_awaited = true;
        }
        if let moves @ 1.. = leases.sched.moves_of(*key) {
            body.progress.get_or_insert_default().moves = moves;
        }
        if leases.sched.awaits_inputs(*key) {
            body.progress.get_or_insert_default().reports_start = true;
        }
        Some(Assigned {
            task: key.task,
            attempt_no: lease.attempt_no,
            template: task.template_id,
            body,
        })
    };
    // A task is *scarce* if few workers can run it. A child foreman queues such tasks first.
    let is_foreman = leases.sched.is_foreman(child);
    let is_scarce = |key: &&TaskKey| {
        is_foreman
            && (leases.sched.is_scarce(**key)
                || by_task
                    .get(*key)
                    .and_then(|lease| lease.assigned())
                    .is_some_and(|task| task.is_scarce))
    };
    let assignment = Assignment {
        usage_elsewhere: leases.sched.usage_elsewhere(master, child),
        scarce: keys.iter().filter(is_scarce).map(|key| key.task).collect(),
        master,
        epoch: master_state.map(|master_state| master_state.epoch).unwrap_or_default(),
        tasks: keys.iter().filter_map(to_assigned).collect(),
    };
    let template_of = |task: &Assigned| {
        let task = task.task;
        let lease = by_task.get(&TaskKey { master, task })?;
        Some(Arc::clone(&lease.assigned()?.template))
    };
    // The assignment is held back until the journal is durable up to this LSN.
    let gate_lsn = journal.assign_after();
    links.children.assign(child, assignment, template_of, gate_lsn, out);
}

/// Journals the child as a lessee before its first task is sent. Leases are kept only in memory, so
/// this is how a restarted foreman knows which children may still be running tasks.
fn record_lessee(
    children: &ChildRegistry,
    journal: &mut SpoolJournal,
    child: ChildId,
    out: &mut Vec<Effect>,
) {
    let lessees = &journal.spool().lessees;
    let lessee = children.unrecorded_lessee(child, |peer| lessees.contains(peer));
    if let Some(peer) = lessee {
        journal.record(SpoolEvent::Leased(peer), out);
        journal.hold_assignments();
    }
}

/// Creates a lease for an attempt that `child` reported as running when it reconnected.
pub(crate) fn adopt_attempt(
    now: Time,
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    journal: &mut SpoolJournal,
    child: ChildId,
    held: &HeldAttempt,
    out: &mut Vec<Effect>,
) {
    // Journal again that the child holds leases, because that record may have been removed during a
    // long disconnection.
    record_lessee(&links.children, journal, child, out);
    links.children.mark_held(child, held.attempt.key);
    leases.adopt(child, held, RunClock::start(now, held.run_time));
}

/// Handles a child's report that attempts have started.
pub(crate) fn mark_started(
    now: Time,
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    link: LinkId,
    frame: &Started,
) {
    let Some(child) = links.children.child_at(link) else {
        return;
    };
    for (task, attempt_no) in &frame.attempts {
        let attempt = AttemptId::new(frame.master, *task, *attempt_no);
        if leases.is_leased(attempt, child) {
            note_start(now, leases, links, attempt);
        } else if leases.sched.speculative_child_of(attempt.key) == Some(child) {
            report_paced_start(&leases.by_task, links, attempt.key);
        }
    }
}

/// Records that a leased attempt has started, and reports the start if the parent needs it.
pub(crate) fn note_start(
    now: Time,
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    attempt: AttemptId,
) {
    leases.sched.mark_started(now, attempt.key);
    let task = leases.by_task.get(&attempt.key).and_then(Lease::assigned);
    let progress = task.and_then(|task| task.body.progress.as_deref());
    if progress.is_some_and(|progress| progress.reports_start)
        || task.is_some_and(|task| task.template.policy.fast_abort_percent.is_some())
    {
        // The parent needs the start time to measure how long the inputs took to transfer, or to
        // detect an unusually slow attempt and run it at another site.
        links.report_started(attempt);
    } else {
        report_paced_start(&leases.by_task, links, attempt.key);
    }
}

/// Reports the start of a paced task, so that the master can start the next task.
pub(crate) fn report_paced_start(by_task: &LeaseMap, links: &mut SiteLinks, key: TaskKey) {
    if let Some(&Lease { attempt_no, .. }) = by_task.get(&key).filter(|lease| lease.is_paced()) {
        links.report_started(AttemptId { key, attempt_no });
    }
}

/// Gives the scheduler the inputs of leased tasks.
struct LeasedInputs<'a>(&'a LeaseMap);

impl TaskInputs for LeasedInputs<'_> {
    fn for_each_input(&self, key: TaskKey, visit: &mut dyn FnMut(FileRef)) {
        if let Some(task) = self.0.get(&key).and_then(Lease::assigned) {
            let inputs = task.template.files().chain(task.body.files());
            inputs.for_each(|input| visit(input.file));
        }
    }
}
