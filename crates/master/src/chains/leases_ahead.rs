//! Leases tasks ahead to the site that holds their open predecessors (F8).
//!
//! ```text
//!             lease ahead          predecessors reported           report
//! dependent ──────────────> Ahead ───────────────────────> Leased ────────> Arriving ──> accounted
//!     ^                       │                              │                 │
//!     └───────────────────────┴───────── withdrawn ──────────┴─────────────────┘
//! ```
//!
//! This module decides which tasks are leased ahead. `attempts::successor_attempts` tracks their
//! attempts, and `durable::predecessor_runs` decides whether their results are accepted.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::allocation::AllocationMode;
use muster_proto::limits::{BATCH_MAX, PLACEMENTS_PER_CALL_MAX};
use muster_proto::task::Dependency;
use muster_proto::wire::Assigned;
use muster_proto::{TaskId, Time};
use muster_sched::ChildId;

use crate::attempts::leases::Leases;
use crate::attempts::queues::Queues;
use crate::attempts::recall::send_recall;
use crate::chains::dependents::Dependents;
use crate::chains::recompute::update_inputs;
use crate::journal::MasterJournal;
use crate::views::history::TaskEvent;
use crate::{DurableState, Effect, LeasedAhead, MasterEvent};

/// A task that may be leased ahead.
struct Successor {
    task: TaskId,
    child: ChildId,
    /// The unmet dependencies, each on a single task.
    dependencies: Vec<Dependency>,
    /// The open predecessors, without duplicates.
    awaited: Vec<TaskId>,
}

/// Leases a bounded number of tasks ahead, the nearest successors first.
pub(crate) fn lease_ahead(
    now: Time,
    journal: &mut MasterJournal,
    leases: &mut Leases,
    queues: &mut Queues,
    dependents: &Dependents,
    out: &mut Vec<Effect>,
) {
    for (child, tasks) in leases.ahead.apply_priorities(&leases.sched) {
        for tasks in tasks.chunks(BATCH_MAX) {
            send_recall(journal, leases, child, tasks, out);
        }
    }
    let mut batches: BTreeMap<ChildId, Vec<Assigned>> = BTreeMap::new();
    for _ in 0..PLACEMENTS_PER_CALL_MAX {
        let state = journal.state();
        // Each grant adds a leader. Candidates go first, so that the search is breadth-first.
        if let Some(task) = leases.ahead.pop_candidate() {
            if !state.held.contains(task)
                && let Some(successor) = as_successor(state, leases, queues, dependents, task)
                && leases.ahead.has_room(
                    state,
                    &leases.sched,
                    task,
                    successor.child,
                    &successor.awaited,
                )
            {
                let batch = batches.entry(successor.child).or_default();
                batch.extend(grant(now, journal, leases, queues, successor, out));
            }
        } else if let Some(leader) = leases.ahead.pop_leader() {
            add_successors(leases, dependents, leader);
        } else {
            break;
        }
    }
    for (child, mut tasks) in batches {
        // A foreman accepts a lease only after the leases of its predecessors.
        tasks.sort_unstable_by_key(|assigned| assigned.task);
        leases.assign(journal, &queues.variants, child, tasks, out);
    }
}

/// Makes the successors of `leader` candidates, up to as many as its site can start at once.
fn add_successors(leases: &mut Leases, dependents: &Dependents, leader: TaskId) {
    let holder = leases.tasks().holder_of(leader);
    if let Some(child) = holder.filter(|child| leases.sched.takes_leases_ahead(*child)) {
        let most = (leases.sched.slot_count(child) as usize).clamp(BRANCHES_MIN, BRANCHES_MAX);
        for successor in dependents.waiting_for(leader).take(most) {
            leases.ahead.add_candidate(successor);
        }
    }
}

/// Returns a task with the site that may start it, if one site holds all its open predecessors.
fn as_successor(
    state: &DurableState,
    leases: &mut Leases,
    queues: &mut Queues,
    dependents: &Dependents,
    task: TaskId,
) -> Option<Successor> {
    let tasks = leases.tasks();
    if tasks.holder_of(task).is_some() || queues.is_recovering(task) {
        return None;
    }
    let dependencies = dependents.open_dependencies(state, task)?;
    let awaited = BTreeSet::from_iter(dependencies.iter().map(|dependency| dependency.last));
    let child = tasks.holder_of(*awaited.first()?)?;
    // A run that is based on a rejected result is discarded, but its side effects would remain.
    let is_plain = |task: TaskId| {
        let described = state.described(task);
        described.is_some_and(|(template, _)| !template.has_side_effects())
    };
    // A batch is sorted by number, and a site needs the predecessors first.
    let is_there = |predecessor: &TaskId| {
        *predecessor < task
            && tasks.holder_of(*predecessor) == Some(child)
            && !tasks.has_failed(*predecessor)
            && is_plain(*predecessor)
    };
    // An automatic allocation may change before the task starts.
    let is_fixed = state.described(task)?.0.allocation == AllocationMode::Fixed;
    let is_eligible = leases.sched.takes_leases_ahead(child)
        && is_plain(task)
        && is_fixed
        && awaited.iter().all(is_there);
    let template = queues
        .variant_for(state, leases, task)
        .filter(|_| is_eligible)?;
    let class = queues.class_of(state, &mut leases.sched, template)?;
    leases
        .sched
        .may_start_alone(class, child)
        .then(|| Successor {
            task,
            child,
            dependencies,
            awaited: awaited.into_iter().collect(),
        })
}

/// Records a lease ahead. Returns the assignment to send to the site.
fn grant(
    now: Time,
    journal: &mut MasterJournal,
    leases: &mut Leases,
    queues: &mut Queues,
    successor: Successor,
    out: &mut Vec<Effect>,
) -> Option<Assigned> {
    let Successor { task, child, .. } = successor;
    update_inputs(journal, leases.tasks(), task, out);
    let template = queues.variant_for(journal.state(), leases, task)?;
    let attempt_no = leases.number_attempt(journal.state(), task);
    let leased = LeasedAhead {
        task,
        attempt_no,
        awaited: successor.awaited,
    };
    // A restarted master needs the record to check which runs the attempt has followed.
    journal.record_before_assignments(MasterEvent::LeasedAhead(leased), out);
    leases.hold_ahead(journal.state(), task, attempt_no, child);
    leases
        .history
        .add(now, task, TaskEvent::LeasedAhead(attempt_no, child));
    let mut body = journal.state().open.get(&task)?.body.clone();
    // The site gets only the open dependencies: it knows nothing of tasks that have ended.
    body.dependencies = successor.dependencies.into();
    Some(Assigned {
        task,
        attempt_no,
        template,
        body,
    })
}

/// The lower bound on the limit for candidate successors per task, for sites with few slots.
const BRANCHES_MIN: usize = 4;
/// The upper bound on the limit for candidate successors per task, for sites with many slots.
const BRANCHES_MAX: usize = 256;
