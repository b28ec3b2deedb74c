//! Leases tasks ahead to the site that holds their open predecessors (F8).
//!
//! ```text
//!             lease ahead          predecessors reported           report
//! dependent ──────────────> Ahead ───────────────────────> Leased ────────> Arriving ──> accounted
//!     ^                       │                              │                 │
//!     └───────────────────────┴───────── withdrawn ──────────┴─────────────────┘
//! ```
//!
//! This file decides which tasks are leased ahead. `successor_attempts` follows their attempts, and
//! `predecessor_runs` decides whether their results count.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_proto::allocation::AllocationMode;
use muster_proto::limits::{
    BATCH_MAX, DEPTH_AHEAD_MAX, LEASES_AHEAD_BYTES_MAX, LEASES_AHEAD_PER_SLOT_MAX,
    PLACEMENTS_PER_CALL_MAX,
};
use muster_proto::task::Dependency;
use muster_proto::wire::Assigned;
use muster_proto::{AttemptNo, TaskId, Time};
use muster_sched::ChildId;

use crate::attempts::leases::TaskStage;
use crate::views::history::TaskEvent;
use crate::{Effect, LeasedAhead, Master, MasterEvent};

/// The leases that hold no slot, and the tasks that may get one.
#[derive(Debug, Default)]
pub(crate) struct LeasesAhead {
    leases: BTreeMap<TaskId, HeldLease>,
    sites: BTreeMap<ChildId, SiteLeases>,
    /// Tasks whose successors are to be looked at.
    leaders: VecDeque<TaskId>,
    /// Tasks that are to be looked at.
    candidates: BTreeSet<TaskId>,
    /// Leases that may need a slot now.
    pub starting: BTreeSet<TaskId>,
    /// The time from which sites are asked again for successors that wait for slots.
    pub next_recall: Time,
}

/// A lease ahead that has no slot.
#[derive(Debug)]
struct HeldLease {
    /// The predecessor on its longest path of leases ahead.
    predecessor: TaskId,
    /// The length of that path when it was leased.
    level: u64,
    priority: i32,
    bytes: usize,
    /// Tasks that are too far ahead as long as this one has not started.
    too_deep: BTreeSet<TaskId>,
}

/// The leases ahead of one site.
#[derive(Debug, Default)]
struct SiteLeases {
    /// Those that are not recalled, by priority.
    kept: BTreeSet<(i32, TaskId)>,
    bytes: usize,
    /// Tasks that get no lease while others of a higher priority wait for the site.
    outranked: BTreeSet<(i32, TaskId)>,
}

impl LeasesAhead {
    /// Notes that the successors of a task may be leased ahead now.
    pub fn add_leader(&mut self, task: TaskId) {
        self.leaders.push_back(task);
    }

    /// Notes that a task may be leased ahead now.
    pub fn add_candidate(&mut self, task: TaskId) {
        self.candidates.insert(task);
    }

    /// Removes a lease that has got a slot, or has ended.
    pub fn remove(&mut self, task: TaskId, child: ChildId) {
        let Some(lease) = self.leases.remove(&task) else {
            return;
        };
        self.candidates.extend(lease.too_deep);
        if let Some(site) = self.sites.get_mut(&child) {
            site.bytes -= lease.bytes;
            if !site.kept.remove(&(lease.priority, task)) {
                // It was recalled for others, which may have their slots by now.
                self.candidates.insert(task);
            }
        }
    }

    /// Returns the number of leases.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Returns the first lease on the path to `task`, if that path has the greatest length.
    fn start_of_full_path(&self, mut task: TaskId) -> Option<TaskId> {
        for _ in 1..DEPTH_AHEAD_MAX {
            task = self.leases.get(&task)?.predecessor;
        }
        self.leases.contains_key(&task).then_some(task)
    }

    /// Returns the predecessor at the end of the longest path of leases ahead, and its level.
    fn deepest(&self, predecessors: &[TaskId]) -> (u64, TaskId) {
        let level = |task: &TaskId| self.leases.get(task).map_or(0, |it| it.level);
        let levels = predecessors.iter().map(|task| (level(task), *task));
        levels.max().unwrap_or_default()
    }
}

/// A task that may be leased ahead.
struct Successor {
    task: TaskId,
    child: ChildId,
    /// What it still waits for, each of one task.
    dependencies: Vec<Dependency>,
    /// These tasks, each once.
    awaited: Vec<TaskId>,
}

impl Master {
    /// Leases a bounded number of tasks ahead, the nearest successors first.
    pub(crate) fn lease_ahead(&mut self, now: Time, out: &mut Vec<Effect>) {
        self.apply_priorities(out);
        let mut batches: BTreeMap<ChildId, Vec<Assigned>> = BTreeMap::new();
        for _ in 0..PLACEMENTS_PER_CALL_MAX {
            if let Some(task) = self.ahead.candidates.pop_first() {
                if let Some(successor) = self.as_successor(task)
                    && self.has_room_ahead(&successor)
                {
                    let batch = batches.entry(successor.child).or_default();
                    batch.extend(self.grant(now, successor, out));
                }
            } else if let Some(leader) = self.ahead.leaders.pop_front() {
                self.add_successors(leader);
            } else {
                break;
            }
        }
        self.needs_tick |= !self.ahead.candidates.is_empty() || !self.ahead.leaders.is_empty();
        for (child, mut tasks) in batches {
            // A foreman takes a lease only after those of its predecessors.
            tasks.sort_unstable_by_key(|it| it.task);
            self.assign(child, tasks, out);
        }
    }

    /// Makes candidates of the tasks that wait for a task: as many as its site can start at once.
    fn add_successors(&mut self, leader: TaskId) {
        let holder = self.holder_of(leader);
        if let Some(child) = holder.filter(|child| self.sched.takes_leases_ahead(*child)) {
            let most = (self.sched.slot_count(child) as usize).clamp(BRANCHES_MIN, BRANCHES_MAX);
            let successors = self.dependents.waiting_for(leader).take(most);
            self.ahead.candidates.extend(successors);
        }
    }

    /// Returns a task with the site that may start it, if one site holds all its open predecessors.
    fn as_successor(&mut self, task: TaskId) -> Option<Successor> {
        if self.holder_of(task).is_some() || self.is_recovering(task) {
            return None;
        }
        let dependencies = self.open_dependencies(task)?;
        let awaited = BTreeSet::from_iter(dependencies.iter().map(|it| it.last));
        let child = self.holder_of(*awaited.first()?)?;
        let is_plain = |task: TaskId| {
            let described = self.state.described(task);
            described.is_some_and(|(template, _)| !template.has_side_effects())
        };
        let is_there = |it: &TaskId| {
            *it < task
                && self.holder_of(*it) == Some(child)
                && !self.has_failed(*it)
                && is_plain(*it)
        };
        // An automatic allocation may change before the task starts.
        let is_fixed = self.state.described(task)?.0.allocation == AllocationMode::Fixed;
        let is_eligible = self.sched.takes_leases_ahead(child)
            && is_plain(task)
            && is_fixed
            && awaited.iter().all(is_there);
        let template = self.variant_for(task).filter(|_| is_eligible)?;
        let class = self.class_of(template)?;
        self.sched.may_start_alone(class, child).then(|| Successor {
            task,
            child,
            dependencies,
            awaited: awaited.into_iter().collect(),
        })
    }

    /// Whether the limits and the priorities permit a lease. Notes when to look again if not.
    fn has_room_ahead(&mut self, successor: &Successor) -> bool {
        let &Successor { task, child, .. } = successor;
        let (_, predecessor) = self.ahead.deepest(&successor.awaited);
        let start = self.ahead.start_of_full_path(predecessor);
        if let Some(lease) = start.and_then(|start| self.ahead.leases.get_mut(&start)) {
            lease.too_deep.insert(task);
            return false;
        }
        let (priority, bytes) = self.priority_and_bytes(task, predecessor);
        let site = self.ahead.sites.entry(child).or_default();
        if self.sched.waiting_priority(child) > Some(priority) {
            site.outranked.insert((priority, task));
            return false;
        }
        let most =
            (self.sched.slot_count(child) as usize).saturating_mul(LEASES_AHEAD_PER_SLOT_MAX);
        site.kept.len() < most && site.bytes + bytes <= LEASES_AHEAD_BYTES_MAX
    }

    /// Returns the priority of a task, and the bytes that a site needs for it beside its predecessor.
    fn priority_and_bytes(&self, task: TaskId, predecessor: TaskId) -> (i32, usize) {
        let known = self.state.open.get(&predecessor).map(|it| it.template);
        let described = self.state.described(task);
        described.map_or((0, 0), |(template, open)| {
            let is_new = known != Some(open.template);
            let shared = if is_new { template.weight() } else { 0 };
            (template.policy.priority, shared + open.body.weight())
        })
    }

    /// Records a lease ahead. Returns what its site needs.
    fn grant(
        &mut self,
        now: Time,
        successor: Successor,
        out: &mut Vec<Effect>,
    ) -> Option<Assigned> {
        let Successor { task, child, .. } = successor;
        self.update_inputs(task, out);
        let template = self.variant_for(task)?;
        let live = self.live_tasks.or_default(task);
        live.attempts += 1;
        let attempt_no = AttemptNo {
            epoch: self.state.epoch,
            n: live.attempts,
        };
        let leased = LeasedAhead {
            task,
            attempt_no,
            awaited: successor.awaited,
        };
        self.record_before_assignments(MasterEvent::LeasedAhead(leased), out);
        self.hold_ahead(task, attempt_no, child);
        self.history
            .add(now, task, TaskEvent::LeasedAhead(attempt_no, child));
        let mut body = self.state.open.get(&task)?.body.clone();
        body.dependencies = successor.dependencies.into();
        Some(Assigned {
            task,
            attempt_no,
            template,
            body,
        })
    }

    /// Notes that a site holds an attempt ahead.
    pub(crate) fn hold_ahead(&mut self, task: TaskId, attempt_no: AttemptNo, child: ChildId) {
        let (level, predecessor) = self.ahead.deepest(self.state.awaited_by(task));
        let (priority, bytes) = self.priority_and_bytes(task, predecessor);
        let lease = HeldLease {
            predecessor,
            level: level + 1,
            priority,
            bytes,
            too_deep: BTreeSet::new(),
        };
        self.ahead.leases.insert(task, lease);
        let site = self.ahead.sites.entry(child).or_default();
        site.kept.insert((priority, task));
        site.bytes += bytes;
        self.live_tasks.or_default(task).stage = TaskStage::Ahead { attempt_no, child };
        self.children.hold_without_slot(child, self.key(task));
        self.ahead.add_leader(task);
        if self.have_reported(task) {
            self.ahead.starting.insert(task);
            self.needs_tick = true;
        }
    }

    /// Recalls the leases ahead of each site for whose slots tasks of a higher priority wait, and
    /// looks at those again that are outranked no longer.
    fn apply_priorities(&mut self, out: &mut Vec<Effect>) {
        let mut recalled = Vec::new();
        self.ahead.sites.retain(|child, site| {
            let waiting = self.sched.waiting_priority(*child).unwrap_or(i32::MIN);
            let least = (waiting, TaskId(0));
            let free = site.outranked.split_off(&least).into_iter();
            self.ahead.candidates.extend(free.map(|(_, task)| task));
            if site.kept.first().is_some_and(|first| *first < least) {
                let kept = site.kept.split_off(&least);
                let lower = std::mem::replace(&mut site.kept, kept).into_iter();
                recalled.push((*child, Vec::from_iter(lower.map(|(_, task)| task))));
            }
            site.bytes > 0 || !site.outranked.is_empty()
        });
        for (child, tasks) in recalled {
            for tasks in tasks.chunks(BATCH_MAX) {
                self.send_recall(child, tasks, out);
            }
        }
    }
}

/// Successors of one task that are looked at, however few slots its site has.
const BRANCHES_MIN: usize = 4;
/// The same, however many it has.
const BRANCHES_MAX: usize = 256;
