//! Tracks leases ahead, and limits their depth, number and size.
//!
//! With a lease ahead, a site can continue a chain of dependent tasks without the master (guarantee
//! F8). The lease takes up no worker slot until the task can start. If more urgent tasks wait for
//! the site, the master recalls the lease.
//!
//! The *depth* is the number of consecutive leases ahead in a chain. For example, in the chain A,
//! B, C with A running, B has depth 1 and C has depth 2.
//!
//! `chains::leases_ahead` chooses the tasks, and `successor_attempts` manages their attempts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_proto::limits::{DEPTH_AHEAD_MAX, LEASES_AHEAD_BYTES_MAX, LEASES_AHEAD_PER_SLOT_MAX};
use muster_proto::{Span, TaskId, Time};
use muster_sched::{ChildId, Scheduler};

use crate::DurableState;

/// The leases ahead, which hold no slot yet, and the tasks that may be leased ahead next.
#[derive(Debug, Default)]
pub(crate) struct LeasesAhead {
    leases: BTreeMap<TaskId, HeldLease>,
    sites: BTreeMap<ChildId, SiteLeases>,
    /// Tasks whose successors must be checked for a lease ahead.
    predecessors_to_check: VecDeque<TaskId>,
    /// Tasks that must be checked for a lease ahead.
    candidates: BTreeSet<TaskId>,
    /// Leases whose tasks may be about to start, and so may need a slot.
    starting: BTreeSet<TaskId>,
    /// The earliest time for the next recall of successors that are waiting for a slot.
    next_recall: Time,
}

/// A lease ahead that has no slot.
#[derive(Debug)]
struct HeldLease {
    /// The predecessor with the greatest depth, which is the previous task in the chain.
    predecessor: TaskId,
    /// The depth of the lease when it was granted.
    depth: u64,
    priority: i32,
    bytes: usize,
    /// Tasks further down the chain that were refused because of the depth limit. They become
    /// candidates again when this task starts, which shortens the chain.
    too_deep: BTreeSet<TaskId>,
}

/// The leases ahead of one site.
#[derive(Debug, Default)]
struct SiteLeases {
    /// The leases that have not been recalled, as `(priority, task)`.
    unrecalled: BTreeSet<(i32, TaskId)>,
    bytes: usize,
    /// The tasks that are not leased ahead because higher-priority tasks are waiting for the site,
    /// as `(priority, task)`.
    outranked: BTreeSet<(i32, TaskId)>,
}

impl LeasesAhead {
    /// Notes that the successors of a task may be leased ahead now.
    pub fn check_successors_of(&mut self, task: TaskId) {
        self.predecessors_to_check.push_back(task);
    }

    /// Notes that a task may be leased ahead now.
    pub fn add_candidate(&mut self, task: TaskId) {
        self.candidates.insert(task);
    }

    /// Takes the next task that may be leased ahead.
    pub fn pop_candidate(&mut self) -> Option<TaskId> {
        self.candidates.pop_first()
    }

    /// Takes the next task whose successors may be leased ahead.
    pub fn pop_predecessor(&mut self) -> Option<TaskId> {
        self.predecessors_to_check.pop_front()
    }

    /// Returns whether any task must be checked, or any lease may need a slot.
    pub fn has_work(&self) -> bool {
        !self.candidates.is_empty() || !self.predecessors_to_check.is_empty() || self.has_starting()
    }

    /// Returns whether any lease may need a slot now.
    pub fn has_starting(&self) -> bool {
        !self.starting.is_empty()
    }

    pub(super) fn add_starting(&mut self, task: TaskId) {
        self.starting.insert(task);
    }

    pub(super) fn take_starting(&mut self) -> BTreeSet<TaskId> {
        std::mem::take(&mut self.starting)
    }

    /// Returns whether successors may be recalled now, and starts the next interval if so.
    pub(super) fn begin_recall(&mut self, now: Time) -> bool {
        let is_due = now >= self.next_recall;
        if is_due {
            self.next_recall = now + RECALL_INTERVAL;
        }
        is_due
    }

    /// Returns whether `task`, whose unfinished predecessors are `predecessors`, may be leased ahead to
    /// `child`. A task that is refused for its depth or priority is remembered and checked again
    /// later.
    pub fn check_lease_limits(
        &mut self,
        state: &DurableState,
        sched: &Scheduler,
        task: TaskId,
        child: ChildId,
        predecessors: &[TaskId],
    ) -> bool {
        let (_, predecessor) = self.deepest(predecessors);
        let chain_start = self.start_of_full_chain(predecessor);
        if let Some(lease) = chain_start.and_then(|chain_start| self.leases.get_mut(&chain_start)) {
            lease.too_deep.insert(task);
            return false;
        }
        let (priority, bytes) = priority_and_bytes(state, task, predecessor);
        let site = self.sites.entry(child).or_default();
        // Refuse if a higher-priority task is waiting, because the site would start this one first.
        if sched.waiting_priority(child) > Some(priority) {
            site.outranked.insert((priority, task));
            return false;
        }
        let max_leases =
            (sched.slot_count(child) as usize).saturating_mul(LEASES_AHEAD_PER_SLOT_MAX);
        site.unrecalled.len() < max_leases && site.bytes + bytes <= LEASES_AHEAD_BYTES_MAX
    }

    /// Returns the leases to recall from each site because higher-priority tasks wait for its
    /// slots. Tasks that are no longer outranked become candidates again.
    pub fn apply_priorities(&mut self, sched: &Scheduler) -> Vec<(ChildId, Vec<TaskId>)> {
        let mut recalled = Vec::new();
        self.sites.retain(|child, site| {
            let waiting_priority = sched.waiting_priority(*child).unwrap_or(i32::MIN);
            // Entries below `threshold` have a lower priority than a task that waits for the site.
            let threshold = (waiting_priority, TaskId(0));
            let unblocked = site.outranked.split_off(&threshold).into_iter();
            self.candidates.extend(unblocked.map(|(_, task)| task));
            if site.unrecalled.first().is_some_and(|first| *first < threshold) {
                let kept = site.unrecalled.split_off(&threshold);
                let lower = std::mem::replace(&mut site.unrecalled, kept).into_iter();
                recalled.push((*child, Vec::from_iter(lower.map(|(_, task)| task))));
            }
            site.bytes > 0 || !site.outranked.is_empty()
        });
        recalled
    }

    /// Adds a lease that is already in the journal.
    pub(super) fn add(&mut self, state: &DurableState, task: TaskId, child: ChildId) {
        let (predecessor_depth, predecessor) = self.deepest(state.open_predecessors_of(task));
        let (priority, bytes) = priority_and_bytes(state, task, predecessor);
        let lease = HeldLease {
            predecessor,
            depth: predecessor_depth + 1,
            priority,
            bytes,
            too_deep: BTreeSet::new(),
        };
        self.leases.insert(task, lease);
        let site = self.sites.entry(child).or_default();
        site.unrecalled.insert((priority, task));
        site.bytes += bytes;
    }

    /// Removes a lease that has been given a slot or has ended.
    pub(super) fn remove(&mut self, task: TaskId, child: ChildId) {
        let Some(lease) = self.leases.remove(&task) else {
            return;
        };
        self.candidates.extend(lease.too_deep);
        if let Some(site) = self.sites.get_mut(&child) {
            site.bytes -= lease.bytes;
            if !site.unrecalled.remove(&(lease.priority, task)) {
                // A lease that is missing from `unrecalled` was recalled in favour of higher-priority
                // tasks. Those tasks may have slots by now, so make this task a candidate again.
                self.candidates.insert(task);
            }
        }
    }

    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// If the chain of leases ahead that ends at `task` has reached `DEPTH_AHEAD_MAX`, returns the
    /// chain's first task.
    fn start_of_full_chain(&self, mut task: TaskId) -> Option<TaskId> {
        for _ in 1..DEPTH_AHEAD_MAX {
            task = self.leases.get(&task)?.predecessor;
        }
        self.leases.contains_key(&task).then_some(task)
    }

    /// Returns the depth and the id of the deepest predecessor.
    fn deepest(&self, predecessors: &[TaskId]) -> (u64, TaskId) {
        let depth_of = |task: &TaskId| self.leases.get(task).map_or(0, |lease| lease.depth);
        let depths = predecessors.iter().map(|task| (depth_of(task), *task));
        depths.max().unwrap_or_default()
    }
}

/// Returns a task's priority and its size in bytes. The size includes the task's template, unless
/// the predecessor has the same template.
fn priority_and_bytes(state: &DurableState, task: TaskId, predecessor: TaskId) -> (i32, usize) {
    let predecessor_template = state.open.get(&predecessor).map(|open| open.template);
    let described = state.task_with_template(task);
    described.map_or((0, 0), |(template, open)| {
        let needs_template = predecessor_template != Some(open.template);
        let template_bytes = if needs_template { template.weight() } else { 0 };
        (template.policy.priority, template_bytes + open.body.weight())
    })
}

/// The minimum time between recalls of successors, because each recall may mean that a whole chain
/// of tasks has to be leased again.
const RECALL_INTERVAL: Span = Span::millis(20);
