//! Read-only queries about the scheduler's queues and its children.
//!
//! The main query, `explain_wait`, tells `muster explain` why a task waits. Most reasons apply to a
//! whole class.

use std::collections::BTreeMap;

use muster_proto::counted::CountedWorker;
use muster_proto::fit::Request;
use muster_proto::reason::TasksAhead;
use muster_proto::{Resources, TaskKey, Time};

use super::child::Child;
use super::eligibility::Ineligible;
use super::indices::{ChildIndex, TaskIndex};
use super::task_table::SchedulingState;
use super::{ClassId, Scheduler};

/// The reason why a ready task is not placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// No child can be given work.
    NoChild,
    /// The task's request fits no worker's shape.
    NothingFits {
        /// The shape that lacks the fewest kinds of resource. Ties go to the largest shape.
        nearest: Option<Resources>,
    },
    /// No child that is large enough has the counted resources that the task needs.
    NoCountedResources,
    /// The project has less of a counted resource than the task needs.
    ProjectHasTooFew,
    /// The project's counted resources are in use, or go to other tasks first.
    ProjectResourcesInUse,
    /// `--exclude` rules out the children that the task fits.
    Excluded,
    /// Tasks of this class fail immediately on the children that they fit.
    HostsFail {
        /// The earliest time at which one of those children is tried again.
        until: Time,
    },
    /// No child that the task fits can see the task's directory.
    NoDirectory,
    /// No child that the task fits has the required features.
    NoFeatures,
    /// No child that the task fits serves the task's submitter.
    NotServed,
    /// Every child that the task fits is in quarantine, because all its recent tasks failed.
    Quarantined {
        /// When the first quarantine ends.
        until: Time,
    },
    /// Every child that the task fits is drained, that is, taken out of service by a user or
    /// operator.
    Drained,
    /// Every child that the task fits will exit before the task would finish.
    NoTime,
    /// The task shares a limit on concurrent runs with other tasks, and that limit is reached.
    AtLimit {
        /// The maximum number of concurrent runs.
        most: u32,
    },
    /// The task waits until the minimum interval between two starts has passed.
    Paced,
    /// Other tasks are ahead in the scheduling order.
    Behind(TasksAhead),
    /// The task is next, but every child that could run it is busy.
    NoRoom,
    /// Only a slow site has a free slot, and the other sites are expected to finish sooner.
    FasterSite,
}

impl WaitReason {
    /// Returns whether the task is stuck, as opposed to waiting for its turn or for a short delay.
    pub fn is_blocking(self) -> bool {
        !matches!(
            self,
            WaitReason::ProjectResourcesInUse
                | WaitReason::Quarantined { .. }
                | WaitReason::AtLimit { .. }
                | WaitReason::Paced
                | WaitReason::Behind(_)
                | WaitReason::NoRoom
                | WaitReason::FasterSite
        )
    }
}

/// The tasks of one class that wait for a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueuedTasks {
    /// The length of the queue.
    pub count: u32,
    /// The task at the front of the queue.
    pub first: TaskKey,
    /// The task at the back of the queue.
    pub last: TaskKey,
}

/// The numbers of one submitter's unfinished tasks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SubmitterTasks {
    pub queued: u64,
    pub running: u64,
}

impl Scheduler {
    /// Returns the non-empty queues, in scheduling order.
    pub fn queues(&self) -> impl Iterator<Item = QueuedTasks> {
        let queues = (self.order.all().iter()).map(|rank| &self.classes.get(rank.class).queue);
        queues.filter(|queue| queue.length > 0).map(|queue| QueuedTasks {
            count: queue.length,
            first: self.tasks.get(queue.first).key,
            last: self.tasks.get(queue.last).key,
        })
    }

    /// Returns the first task of the queue in which a task waits. Costs O(1).
    pub fn first_in_queue(&self, key: TaskKey) -> Option<TaskKey> {
        let task = self.tasks.get(self.tasks.find(key)?);
        let SchedulingState::Ready { .. } = task.state else {
            return None;
        };
        let first = self.tasks.iter(&self.classes.get(task.class).queue).next()?;
        Some(self.tasks.get(first).key)
    }

    /// Returns whether `key` is queued, and has the same class as `other`.
    pub fn is_queued_with(&self, key: TaskKey, other: TaskKey) -> bool {
        let [task, other] = [key, other].map(|key| Some(self.tasks.get(self.tasks.find(key)?)));
        task.zip(other)
            .is_some_and(|(task, other)| task.class == other.class && task.state.child().is_none())
    }

    /// Returns the GPUs that a task occupies, in thousandths.
    pub fn gpus_milli_of(&self, key: TaskKey) -> u64 {
        let request = self
            .tasks
            .find(key)
            .map(|task| &self.classes.get(self.tasks.get(task).class).spec.request);
        request.map_or(0, |request| {
            u64::from(request.resources.gpus) * u64::from(request.milli_of_each_gpu())
        })
    }

    /// Returns each submitter's numbers of queued and running tasks. Tasks that wait at a child
    /// count as queued. The project owner has an empty name.
    pub fn tasks_by_person(&self) -> BTreeMap<&str, SubmitterTasks> {
        let waiting_by_class = self.waiting_at_children();
        let mut people: BTreeMap<&str, SubmitterTasks> = BTreeMap::new();
        for (class_id, class) in
            self.classes.iter().filter(|(_, class)| class.queue.length > 0 || class.leased > 0)
        {
            let waiting_at_children =
                waiting_by_class.get(&class_id).map_or(0, |count| class.leased.min(*count));
            let SubmitterTasks { queued, running } =
                people.entry(&class.spec.submitter).or_default();
            *queued += u64::from(class.queue.length + waiting_at_children);
            *running += u64::from(class.leased - waiting_at_children);
        }
        people
    }

    /// Returns why a task is waiting, or `None` if it is not queued. Costs O(tasks before it +
    /// children).
    pub fn explain_wait(&self, key: TaskKey) -> Option<WaitReason> {
        let task = self.tasks.find(key)?;
        let SchedulingState::Ready { .. } = self.tasks.get(task).state else {
            return None;
        };
        let class_id = self.tasks.get(task).class;
        let spec = &self.classes.get(class_id).spec;
        if self.project_resources.blocking_limit(&spec.project_resources)
            == Some(WaitReason::ProjectHasTooFew)
        {
            return Some(WaitReason::ProjectHasTooFew);
        }
        if let Some(reason) =
            self.explain_ineligibility(class_id).or_else(|| self.blocking_limit(class_id))
        {
            return Some(reason);
        }
        let is_idle_slow_site = |child: &Child| {
            self.slow_sites.is_held(child.id)
                && child.unleased().holds(&spec.request)
                && self.could_run(class_id, child)
        };
        if self.children.iter().any(is_idle_slow_site) {
            return Some(WaitReason::FasterSite);
        }
        let ahead = self.tasks_ahead(task);
        Some(if ahead == TasksAhead::default() {
            WaitReason::NoRoom
        } else {
            WaitReason::Behind(ahead)
        })
    }

    /// Returns why no child may run a class, based on the child that comes closest. `Ineligible`
    /// sorts in the order in which the rules are checked, so the greatest value belongs to the
    /// child that passed the most rules.
    fn explain_ineligibility(&self, class: ClassId) -> Option<WaitReason> {
        let request = &self.classes.get(class).spec.request;
        let placeable = || self.children.iter().filter(|child| child.is_placeable());
        let mut closest_miss = None;
        for child in placeable() {
            // `?` returns `None` as soon as one child is eligible.
            closest_miss = closest_miss.max(Some(self.eligibility(class, None, child).err()?));
        }
        // No available child is large enough, but a quarantined child may be.
        if closest_miss <= Some(Ineligible::TooSmall)
            && let Some(until) = self.first_quarantine_end(request)
        {
            return Some(WaitReason::Quarantined { until });
        }
        Some(match closest_miss {
            None | Some(Ineligible::Quarantined | Ineligible::Paused) => WaitReason::NoChild,
            Some(Ineligible::TooSmall) => explain_misfit(request, placeable()),
            Some(Ineligible::Refused) => {
                let refusing = placeable().filter(|child| {
                    self.eligibility(class, None, child) == Err(Ineligible::Refused)
                });
                self.explain_refusal(class, &Vec::from_iter(refusing))
            }
            Some(Ineligible::Drained) => WaitReason::Drained,
            Some(Ineligible::NoTime) => WaitReason::NoTime,
            Some(
                Ineligible::Retiring | Ineligible::DiskTooSmall | Ineligible::BetterHostExists,
            ) => return None,
        })
    }

    /// Counts the queued tasks of the same project that compete with `task`: tasks with a higher
    /// priority, the submitter's earlier tasks, and other people's tasks with the same priority.
    ///
    /// Classes that need scarce workers (a lower `supply`) are served first, so classes with a
    /// higher `supply` than the task's do not count.
    fn tasks_ahead(&self, task: TaskIndex) -> TasksAhead {
        let task_class = self.classes.get(self.tasks.get(task).class);
        let mut ahead = TasksAhead::default();
        for rank in self.order.open().iter().filter(|rank| {
            rank.master == task_class.project_share && rank.supply <= task_class.supply
        }) {
            let queue = &self.classes.get(rank.class).queue;
            if rank.priority.0 > task_class.spec.policy.priority {
                ahead.higher_priority += u64::from(queue.length);
            } else if rank.priority.0 < task_class.spec.policy.priority {
                continue;
            } else if rank.person == task_class.submitter_share {
                ahead.earlier +=
                    u64::from(queue.count_before(&self.tasks, self.tasks.position(task), u32::MAX));
            } else {
                ahead.of_other_people += u64::from(queue.length);
            }
        }
        ahead
    }

    /// Returns why all the `fitting` children refuse a class.
    fn explain_refusal(&self, class_id: ClassId, fitting: &[&Child]) -> WaitReason {
        let class = self.classes.get(class_id);
        let retry_times = fitting.iter().filter_map(|child| Self::failing_until(class_id, child));
        if let Some(until) = retry_times.min() {
            WaitReason::HostsFail { until }
        } else if fitting.iter().all(|child| child.has_name_among(&class.spec.excluded)) {
            WaitReason::Excluded
        } else if !class.spec.place.is_empty() {
            WaitReason::NoDirectory
        } else if !class.spec.features.is_empty() {
            WaitReason::NoFeatures
        } else if !class.spec.excluded.is_empty() {
            WaitReason::Excluded
        } else {
            WaitReason::NotServed
        }
    }

    /// Returns the worker shapes of all children that `excluded` does not name.
    pub fn shapes<'a>(&'a self, excluded: &'a [String]) -> impl Iterator<Item = &'a Resources> {
        let allowed_children = self.children.iter().filter(|child| !child.has_name_among(excluded));
        allowed_children.flat_map(|child| child.shapes.iter().map(|(shape, _)| shape))
    }

    /// Whether a name from `--exclude` matches a child.
    pub fn is_excluded(&self, child: super::ChildId, excluded: &[String]) -> bool {
        let index = self.children.find(child);
        index.is_some_and(|index| self.children.get(index).has_name_among(excluded))
    }

    /// Returns the workers that have counted resources, across all children.
    pub fn counted_workers(&self) -> impl Iterator<Item = &CountedWorker> {
        self.children
            .iter()
            .flat_map(|child| child.counted_workers.iter().map(|(worker, _)| worker))
    }

    /// Returns the earliest end of a quarantine among the children that `request` fits.
    fn first_quarantine_end(&self, request: &Request) -> Option<Time> {
        let fits = |index: &ChildIndex| self.children.get(*index).slots(request) > 0;
        let mut quarantined = self.quarantined.iter();
        quarantined.find(|(_, index)| fits(index)).map(|(until, _)| *until)
    }
}

/// Returns why a request fits none of these children.
fn explain_misfit<'a>(request: &Request, children: impl Iterator<Item = &'a Child>) -> WaitReason {
    match nearest_shape(&request.resources, children) {
        // The only workers that are large enough own jobs of several nodes.
        Some(nearest) if request.resources.fits(&nearest) && request.counted.is_empty() => {
            WaitReason::NoChild
        }
        Some(nearest) if request.resources.fits(&nearest) => WaitReason::NoCountedResources,
        nearest => WaitReason::NothingFits { nearest },
    }
}

/// Returns the shape that lacks the fewest kinds of resource for `request`. Ties go to the largest
/// shape.
fn nearest_shape<'a>(
    request: &Resources,
    children: impl Iterator<Item = &'a Child>,
) -> Option<Resources> {
    let shapes = children.flat_map(|child| child.shapes.iter().map(|(shape, _)| *shape));
    shapes.min_by_key(|shape| {
        let shortfall = request.minus(shape);
        let lacking = [
            shortfall.cores_milli > 0,
            shortfall.gpus > 0,
            shortfall.memory_bytes > 0,
            shortfall.disk_bytes > 0,
        ];
        (lacking.iter().filter(|lacks| **lacks).count(), std::cmp::Reverse(*shape))
    })
}
