//! Groups tasks into classes, each with its own queue.
//!
//! For fair scheduling, a class's resource usage is added to two records called shares: one for its
//! project and one for its submitter.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher as _;
use std::sync::Arc;

use muster_proto::counted::Counted;
use muster_proto::fit::{Request, TimeNeed};
use muster_proto::protection::TrustFacts;
use muster_proto::sizes::Size;
use muster_proto::submit::SubmitKey;
use muster_proto::task::Command;
use muster_proto::task::{Policy, Template};
use muster_proto::{MasterId, Span, TaskKey, TemplateId, Time};
use rustc_hash::FxBuildHasher;

use super::child_table::ChildRef;
use super::indices::{CategoryIndex, ProjectIndex, Slab, SubmitterIndex, TaskIndex};
use super::ladder::{StepId, StepIds};
use super::placement::SlotKind;
use super::resource_sum::ResourceSum;
use super::scarcity::Supply;
use super::shares::{Share, Shares};
use super::task_queue::TaskQueue;

/// Identifies a class. Returned by [`crate::Scheduler::acquire_class`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClassId(pub u32);

/// The requirements that all tasks of a class share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClassSpec {
    /// The master that owns the tasks.
    pub owner: MasterId,
    /// The resources that each task occupies on its worker.
    pub request: Request,
    /// The project-wide counted resources that each task occupies.
    pub project_resources: Counted,
    /// The name of the person who submitted the tasks. Empty for the project's owner.
    pub submitter: String,
    pub trust: TrustFacts,
    /// The scheduling options, such as priority and time limit.
    pub policy: Policy,
    /// The name under which run times are recorded.
    pub category: String,
    /// Identifies the user's directory for `--in-place` tasks, which not every child can access.
    /// Empty for tasks that run in sandboxes.
    pub place: String,
    /// The features that a worker must have, separated by spaces.
    pub features: String,
    /// For function-call tasks, a hash of the server program, which not every worker can run. 0 for
    /// other tasks.
    pub server: u64,
    /// Whether a straggler keeps running instead of being aborted. A speculative copy then starts
    /// on another child.
    pub has_speculation: bool,
    /// Whether a speculative run needs the master's permission, because the master enforces a
    /// concurrency limit or a start interval for these tasks.
    pub needs_permits: bool,
    /// The maximum number of tasks in `group` that may be leased at once.
    pub leased_max: Option<u32>,
    /// The minimum time between two starts in `group`.
    pub start_interval: Option<Span>,
    /// The tasks that share `leased_max` and `start_interval`. Without a group, neither limit
    /// applies.
    pub group: Option<LimitGroup>,
    /// Set if the class holds only the tasks of one template.
    pub template: Option<TemplateId>,
    /// The hosts, workers and sites on which the tasks must not run.
    pub excluded: Vec<String>,
    /// The time that a worker must have left, independently of the tasks' time limit.
    pub time_need: Option<TimeNeed>,
}

/// A set of tasks that share a concurrency limit and a start interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LimitGroup {
    /// The tasks of one template.
    Template(TemplateId),
    /// The tasks of one submit, whichever templates they have.
    Submit(SubmitKey),
}

impl ClassSpec {
    pub(super) fn size(&self) -> Size {
        Size { resources: self.request.resources, time: self.policy.wall_max.unwrap_or_default() }
    }

    /// Returns the spec for a master's tasks with this template. The concurrency limit and start
    /// interval are left unset.
    pub fn of(owner: MasterId, template: &Template) -> Self {
        Self {
            owner,
            request: template.request(),
            project_resources: Counted::NONE,
            submitter: template.submitter.clone().unwrap_or_default(),
            trust: template.trust_facts(),
            policy: template.policy.clone(),
            category: template.category.clone(),
            place: template
                .in_place
                .as_ref()
                .map_or_else(String::new, |in_place| in_place.marker.clone()),
            features: template.features.join(" "),
            server: match &template.command {
                Command::Call(server) => {
                    // Set a bit, because 0 means "no server".
                    let variables = (&template.environment, &template.private_variables);
                    FxBuildHasher.hash_one((server.as_str(), variables)) | 1
                }
                Command::Exec(_) | Command::Noop => 0,
            },
            has_speculation: template.speculation,
            needs_permits: template.running_max.is_some() || template.start_interval.is_some(),
            leased_max: None,
            start_interval: None,
            group: None,
            template: None,
            excluded: template.excluded.clone(),
            time_need: template.time_need,
        }
    }
}

/// A running attempt that may become a straggler. Sorts with the longest-running attempt first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatchedAttempt {
    pub since: Time,
    pub key: TaskKey,
    pub task: TaskIndex,
}

/// A class and its queue.
#[derive(Debug)]
pub(super) struct Class {
    pub spec: Arc<ClassSpec>,
    pub category: CategoryIndex,
    pub step: StepId,
    pub project_share: ProjectIndex,
    pub submitter_share: SubmitterIndex,
    /// Whether the workers that can run this class are scarce.
    pub supply: Supply,
    ref_count: u64,
    pub queue: TaskQueue,
    pub leased: u32,
    /// Whether tasks were recalled from a child since a task last completed. A recall shows that
    /// the tasks take longer than estimated.
    pub was_recalled: bool,
    /// A child that could run this class at the last check.
    pub fitting_child: Option<ChildRef>,
    /// Until this time, failed tasks are not moved to other hosts, because the class fails on all
    /// hosts.
    pub fails_everywhere_until: Time,
    /// Until this time, a task whose program could not start waits for another site, which may
    /// still start a suitable worker.
    pub awaits_site_until: Option<Time>,
    /// How often the head of the queue was skipped because a later task suited the child better.
    pub head_skip_count: u32,
    /// Children that may have a free slot for this class; verified before use.
    pub free_slots: BTreeSet<ChildRef>,
    /// Children without a free slot that may prefetch a task of this class; verified before use.
    pub prefetching: PrefetchCandidates,
    /// The sequence number up to which this class has read the change log of `ChildTable`. Later
    /// changes are not yet reflected in `free_slots` and `prefetching`.
    pub last_seen_change: u64,
    /// Running attempts that may become stragglers. The key says how often the attempt's straggler
    /// threshold has been doubled, so key 2 means four times the usual threshold.
    pub watched: BTreeMap<u32, BTreeSet<WatchedAttempt>>,
}

impl Class {
    /// Returns the children that may have a slot of this kind, in the order in which they joined.
    pub fn candidates(&mut self, kind: SlotKind) -> &mut BTreeSet<ChildRef> {
        match kind {
            SlotKind::Running => &mut self.free_slots,
            SlotKind::Prefetched => self.prefetching.sorted(),
        }
    }
}

/// A lazily sorted set of children. Each placement adds a child, but the set is read only when no
/// free slot is left.
#[derive(Debug, Default)]
pub(super) struct PrefetchCandidates {
    sorted: BTreeSet<ChildRef>,
    added: Vec<ChildRef>,
}

impl PrefetchCandidates {
    /// Adds a child. Duplicates are allowed.
    pub fn push(&mut self, child: ChildRef) {
        self.added.push(child);
        if self.added.len() > self.sorted.len() + UNSORTED_MAX {
            self.sorted();
        }
    }

    pub fn is_empty(&self) -> bool {
        self.sorted.is_empty() && self.added.is_empty()
    }

    /// Merges in the added children, and returns the set in join order.
    pub fn sorted(&mut self) -> &mut BTreeSet<ChildRef> {
        self.added.sort_unstable();
        self.sorted.extend(self.added.drain(..));
        &mut self.sorted
    }
}

/// How far the unsorted list may outgrow the sorted set. The bound is needed because a child can be
/// added repeatedly.
const UNSORTED_MAX: usize = 64;

/// Every class, by id and by specification.
#[derive(Debug, Default)]
pub(super) struct ClassTable {
    classes: Slab<ClassId, Class>,
    by_spec: BTreeMap<Arc<ClassSpec>, ClassId>,
    steps: StepIds,
    pub projects: Shares<MasterId, ProjectIndex>,
    /// The submitters' shares, keyed by project and name. The owner has an empty name.
    pub submitters: Shares<(MasterId, String), SubmitterIndex>,
}

impl ClassTable {
    /// Adds a reference to the class with this specification and returns its id, if the class
    /// exists.
    pub fn acquire(&mut self, spec: &ClassSpec) -> Option<ClassId> {
        let class_id = *self.by_spec.get(spec)?;
        self.add_reference(class_id);
        Some(class_id)
    }

    /// Adds a new class with one reference.
    pub fn insert(&mut self, spec: ClassSpec, category: CategoryIndex, supply: Supply) -> ClassId {
        let project_share = self.projects.acquire(spec.owner, ProjectIndex::default());
        let submitter_share =
            self.submitters.acquire((spec.owner, spec.submitter.clone()), project_share);
        let spec = Arc::new(spec);
        let class_id = self.classes.insert(Class {
            step: self.steps.acquire(&spec),
            spec: Arc::clone(&spec),
            category,
            project_share,
            submitter_share,
            supply,
            ref_count: 1,
            queue: TaskQueue::EMPTY,
            leased: 0,
            was_recalled: false,
            fitting_child: None,
            fails_everywhere_until: Time(0),
            awaits_site_until: None,
            head_skip_count: 0,
            free_slots: BTreeSet::new(),
            prefetching: PrefetchCandidates::default(),
            last_seen_change: 0,
            watched: BTreeMap::new(),
        });
        self.by_spec.insert(spec, class_id);
        class_id
    }

    pub fn add_reference(&mut self, class_id: ClassId) {
        self.get_mut(class_id).ref_count += 1;
    }

    /// Whether there is more than one class.
    pub fn has_several(&self) -> bool {
        self.by_spec.len() > 1
    }

    /// Updates the shares when a class's queue becomes non-empty (`filled` is 1) or empty
    /// (`emptied` is 1).
    pub fn change_queued(&mut self, class_id: ClassId, filled: u32, emptied: u32) {
        self.change_shares(class_id, |share, request| {
            share.ready_classes = share.ready_classes + filled - emptied;
            change_sum(&mut share.queued, request, filled, emptied);
        });
    }

    /// Removes one reference to a class.
    pub fn release(&mut self, class_id: ClassId) {
        let class = self.get_mut(class_id);
        class.ref_count = class.ref_count.saturating_sub(1);
    }

    /// Removes a class if it has no references and no tasks.
    pub fn remove_unused(&mut self, class_id: ClassId) -> Option<Class> {
        let class = self.get(class_id);
        if class.ref_count > 0 || class.leased > 0 || class.queue.length > 0 {
            return None;
        }
        let class = self.classes.remove(class_id)?;
        self.by_spec.remove(&class.spec);
        self.steps.release(class.step);
        self.projects.release(&class.spec.owner);
        self.submitters.release(&(class.spec.owner, class.spec.submitter.clone()));
        Some(class)
    }

    /// Updates the shares when tasks of a class start or stop running.
    pub fn change_running(&mut self, class_id: ClassId, begun: u32, ended: u32) {
        self.change_shares(class_id, |share, request| {
            change_sum(&mut share.used, request, begun, ended)
        });
    }

    /// Adjusts the shares for a change in the number of a class's prefetched tasks.
    pub fn change_prefetched(&mut self, class_id: ClassId, added: u32, removed: u32) {
        self.change_shares(class_id, |share, request| {
            change_sum(&mut share.prefetched, request, added, removed)
        });
    }

    /// Applies `change` to the shares of a class's project and submitter.
    pub fn change_shares(&mut self, class_id: ClassId, change: impl Fn(&mut Share, &Request)) {
        if let Some(class) = self.classes.get(class_id) {
            change(self.projects.get_mut(class.project_share), &class.spec.request);
            change(self.submitters.get_mut(class.submitter_share), &class.spec.request);
        }
    }

    pub fn get(&self, class_id: ClassId) -> &Class {
        &self.classes[class_id]
    }

    pub fn get_mut(&mut self, class_id: ClassId) -> &mut Class {
        &mut self.classes[class_id]
    }

    /// Every class with its id, in order.
    pub fn iter(&self) -> impl Iterator<Item = (ClassId, &Class)> {
        self.classes.iter()
    }
}

fn change_sum(sum: &mut ResourceSum, request: &Request, added: u32, removed: u32) {
    if added > 0 {
        sum.add(request, added);
    }
    if removed > 0 {
        let mut removed_sum = ResourceSum::default();
        removed_sum.add(request, removed);
        sum.subtract_sum(&removed_sum);
    }
}
