//! Leases tasks ahead, so that a site can continue a chain of tasks without the master (F8 in
//! `docs/reference/guarantees.md`). One site must hold all of a task's open predecessors.
//!
//! A successor then passes through three values of `TaskStage`: `Ahead` (at the site, without a
//! slot), `Leased` (an ordinary lease) and `Arriving` (its result is reported but not yet
//! accepted).
//!
//! ```text
//!             lease ahead          predecessors reported           report
//!  waiting  ──────────────> Ahead ───────────────────────> Leased ────────> Arriving ──> outcome
//!     ^                       │                              │                 │
//!     └───────────────────────┴───────── withdrawn ──────────┴─────────────────┘
//! ```
//!
//! This module decides which tasks are leased ahead. `attempts::successor_attempts` tracks their
//! attempts, and `durable::predecessor_results` decides whether their results are accepted.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::allocation::AllocationMode;
use muster_proto::limits::{BATCH_MAX, PLACEMENTS_PER_CALL_MAX};
use muster_proto::task::Dependency;
use muster_proto::wire::Assigned;
use muster_proto::{AttemptNo, TaskId, TemplateId, Time};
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
    /// The foreman of the site that holds the predecessors.
    child: ChildId,
    waits: SiteDependencies,
}

/// What a task waits for at a site, as a lease ahead or in a reserve.
pub(crate) struct SiteDependencies {
    /// The unmet dependencies, each on a single task.
    dependencies: Vec<Dependency>,
    /// The open predecessors, without duplicates.
    pub predecessors: Vec<TaskId>,
}

impl SiteDependencies {
    /// Returns `None` if only the master may start the task.
    pub fn of(state: &DurableState, dependents: &Dependents, task: TaskId) -> Option<Self> {
        let dependencies = dependents.open_dependencies(state, task)?;
        let predecessors =
            BTreeSet::from_iter(dependencies.iter().map(|dependency| dependency.last));
        // Exclude tasks with side effects. If the master rejects a predecessor's result, it discards
        // the executions that used that result, but it cannot undo their side effects.
        let has_no_side_effects = |task: &TaskId| {
            let with_template = state.task_with_template(*task);
            with_template.is_some_and(|(template, _)| !template.has_side_effects())
        };
        // Each predecessor must have a lower number, so that it comes first in a sorted batch.
        let is_eligible = *predecessors.last()? < task
            && predecessors.iter().chain([&task]).all(has_no_side_effects)
            // An automatic choice of resources may change before the task starts.
            && state.task_with_template(task)?.0.allocation == AllocationMode::Fixed;
        is_eligible.then(|| SiteDependencies {
            dependencies,
            predecessors: predecessors.into_iter().collect(),
        })
    }

    /// Journals the predecessors of an attempt, and returns what its site must be sent. A restarted
    /// master needs the record to check that the attempt used their accepted results.
    pub fn record(
        self,
        journal: &mut MasterJournal,
        task: TaskId,
        attempt_no: AttemptNo,
        template: TemplateId,
        out: &mut Vec<Effect>,
    ) -> Option<Assigned> {
        let leased = LeasedAhead { task, attempt_no, awaited: self.predecessors };
        journal.record_before_assignments(MasterEvent::LeasedAhead(leased), out);
        let mut body = journal.state().open.get(&task)?.body.clone();
        // Send only the open dependencies, because the site knows nothing about tasks that have ended.
        body.dependencies = self.dependencies.into();
        Some(Assigned { task, attempt_no, template, body })
    }
}

/// Leases a bounded number of tasks ahead. In a chain A, B, C, it leases B before C.
pub(crate) fn lease_ahead(
    now: Time,
    journal: &mut MasterJournal,
    leases: &mut Leases,
    queues: &mut Queues,
    dependents: &Dependents,
    out: &mut Vec<Effect>,
) {
    // Ask the sites to return tasks that were leased ahead but must yield to higher priorities.
    for (child, tasks) in leases.ahead.apply_priorities(&leases.sched) {
        for tasks in tasks.chunks(BATCH_MAX) {
            send_recall(journal, leases, child, tasks, out);
        }
    }
    let mut batches: BTreeMap<ChildId, Vec<Assigned>> = BTreeMap::new();
    for _ in 0..PLACEMENTS_PER_CALL_MAX {
        let state = journal.state();
        // Follow the chains breadth-first. A candidate that gets a lease is queued as a
        // predecessor. Its successors become candidates once no other candidates are left.
        if let Some(task) = leases.ahead.pop_candidate() {
            if !leases.is_withheld(state, task)
                && let Some(successor) = check_candidate(state, leases, queues, dependents, task)
                && leases.ahead.check_lease_limits(
                    state,
                    &leases.sched,
                    task,
                    successor.child,
                    &successor.waits.predecessors,
                )
            {
                let batch = batches.entry(successor.child).or_default();
                batch.extend(grant(now, journal, leases, queues, successor, out));
            }
        } else if let Some(predecessor) = leases.ahead.pop_predecessor() {
            add_successors(leases, dependents, predecessor);
        } else {
            break;
        }
    }
    for (child, mut tasks) in batches {
        // Sort by task number, because a foreman must receive predecessors before their successors.
        tasks.sort_unstable_by_key(|assigned| assigned.task);
        leases.assign(journal, &queues.variants, child, tasks, out);
    }
}

/// Makes the successors of `predecessor` candidates, up to as many as its site can start at once.
fn add_successors(leases: &mut Leases, dependents: &Dependents, predecessor: TaskId) {
    let holder = leases.tasks().holder_of(predecessor);
    if let Some(child) = holder.filter(|child| leases.sched.takes_leases_ahead(*child)) {
        let limit = (leases.sched.slot_count(child) as usize)
            .clamp(SUCCESSOR_LIMIT_MIN, SUCCESSOR_LIMIT_MAX);
        for successor in dependents.waiting_for(predecessor).take(limit) {
            leases.ahead.add_candidate(successor);
        }
    }
}

/// Checks whether `task` may be leased ahead, and to which site. One site must hold all of the
/// task's open predecessors.
fn check_candidate(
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
    let waits = SiteDependencies::of(state, dependents, task)?;
    let child = tasks.holder_of(*waits.predecessors.first()?)?;
    let is_held_by_child = |predecessor: &TaskId| {
        tasks.holder_of(*predecessor) == Some(child) && !tasks.has_failed(*predecessor)
    };
    let is_eligible =
        leases.sched.takes_leases_ahead(child) && waits.predecessors.iter().all(is_held_by_child);
    let template = queues.variant_for(state, leases, task).filter(|_| is_eligible)?;
    let class = queues.class_of(state, &mut leases.sched, template)?;
    leases.sched.may_start_without_master(class, child).then_some(Successor { task, child, waits })
}

/// Journals that a task is leased ahead. Returns the assignment to send to the site.
fn grant(
    now: Time,
    journal: &mut MasterJournal,
    leases: &mut Leases,
    queues: &mut Queues,
    successor: Successor,
    out: &mut Vec<Effect>,
) -> Option<Assigned> {
    let Successor { task, child, waits } = successor;
    update_inputs(journal, leases.tasks(), task, out);
    let template = queues.variant_for(journal.state(), leases, task)?;
    let attempt_no = leases.number_lease_ahead(journal.state(), task, child);
    let assigned = waits.record(journal, task, attempt_no, template, out);
    leases.hold_ahead(journal.state(), task, attempt_no, child);
    leases.history.add(now, task, TaskEvent::LeasedAhead(attempt_no, child));
    assigned
}

/// Even a site with few slots may get this many successors of one task.
const SUCCESSOR_LIMIT_MIN: usize = 4;
/// Even a site with many slots gets at most this many successors of one task.
const SUCCESSOR_LIMIT_MAX: usize = 256;
