//! Explains why a task waits, for `muster explain`.

use muster_proto::counted::CountedWorker;
use muster_proto::fit::Request;
use muster_proto::{Capabilities, Resources, TaskKey, Time};

use super::Scheduler;
use super::child::Child;
use super::placement::first_rank;
use super::task_table::SchedulingState;

/// The reason why a ready task is not placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// No child can be given work.
    NoChild,
    /// No shape of any child holds its request.
    NothingFits {
        /// The shape that lacks the fewest kinds of resource; of equals the largest.
        nearest: Option<Resources>,
    },
    /// No child that is large enough has its counted resources.
    NoCountedResources,
    /// The project has less of a counted resource than it needs.
    ProjectHasTooFew,
    /// Other tasks occupy the counted resources of the project, or get them first.
    ProjectResourcesInUse,
    /// Children that it fits are of an earlier release, and no other one can run it.
    EarlierRelease {
        /// What that release lacks.
        missing: Capabilities,
    },
    /// It names the children that it fits with `--exclude`.
    Excluded,
    /// Tasks of its class fail at once at the children that it fits.
    HostsFail {
        /// The time at which the first of them is tried again.
        until: Time,
    },
    /// No child that it fits sees the directory in which it runs.
    NoDirectory,
    /// No child that it fits has the features that it needs.
    NoFeatures,
    /// No child that it fits serves the person who submitted it.
    NotServed,
    /// Every child that it fits has failed whatever it was given.
    Quarantined {
        /// The time at which the first of them is tried again.
        until: Time,
    },
    /// Users keep it away from every child that it fits.
    Drained,
    /// Every child that it fits ends before it would.
    NoTime,
    /// As many tasks like it are leased as may run at once.
    AtLimit {
        /// Their number.
        most: u32,
    },
    /// Tasks like it start at intervals.
    Paced,
    /// Others are served before it.
    Behind {
        /// Their number at most: all tasks of classes that are served first, and those before it in its own.
        tasks: u64,
    },
    /// It is next, and every child that could run it is busy.
    NoRoom,
}

impl WaitReason {
    /// Whether the task would still wait after time has passed and other tasks have ended.
    pub fn is_blocking(self) -> bool {
        !matches!(
            self,
            WaitReason::ProjectResourcesInUse
                | WaitReason::Quarantined { .. }
                | WaitReason::AtLimit { .. }
                | WaitReason::Paced
                | WaitReason::Behind { .. }
                | WaitReason::NoRoom
        )
    }
}

/// The tasks of one class that wait for a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueuedTasks {
    /// Their number.
    pub count: u32,
    /// The first of them.
    pub first: TaskKey,
    /// The last of them.
    pub last: TaskKey,
}

impl Scheduler {
    /// Returns the queues that have tasks, in the order of service.
    pub fn queues(&self) -> impl Iterator<Item = QueuedTasks> {
        let queues = (self.service_order.iter()).map(|rank| &self.classes.get(rank.class).queue);
        queues
            .filter(|queue| queue.length > 0)
            .map(|queue| QueuedTasks {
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
        let first = self
            .tasks
            .iter(&self.classes.get(task.class).queue)
            .next()?;
        Some(self.tasks.get(first).key)
    }

    /// Whether a task waits in the queue of the class of `other`.
    pub fn is_queued_with(&self, key: TaskKey, other: TaskKey) -> bool {
        let [task, other] = [key, other].map(|key| Some(self.tasks.get(self.tasks.find(key)?)));
        task.zip(other)
            .is_some_and(|(task, other)| task.class == other.class && task.state.child().is_none())
    }

    /// Returns the cores that a task asks for, in thousandths; 0 if it is not known.
    pub fn cores_milli_of(&self, key: TaskKey) -> u32 {
        let class = self
            .tasks
            .find(key)
            .map(|task| self.classes.get(self.tasks.get(task).class));
        class.map_or(0, |class| class.spec.request.resources.cores_milli)
    }

    /// Returns the reason why a task waits; none if it does not. Costs O(tasks before it + children).
    pub fn explain_wait(&self, key: TaskKey) -> Option<WaitReason> {
        let task = self.tasks.find(key)?;
        let SchedulingState::Ready { .. } = self.tasks.get(task).state else {
            return None;
        };
        let number = self.tasks.get(task).class;
        let class = self.classes.get(number);
        let request = &class.spec.request;
        let placeable = || self.children.iter().filter(|child| child.is_placeable());
        if placeable().all(|child| child.slots(request) == 0)
            && let Some(until) = self.first_quarantine_end(request)
        {
            return Some(WaitReason::Quarantined { until });
        }
        if self.project.limit_of(&class.spec.of_project) == Some(WaitReason::ProjectHasTooFew) {
            return Some(WaitReason::ProjectHasTooFew);
        }
        if placeable().next().is_none() {
            return Some(WaitReason::NoChild);
        }
        if placeable().all(|child| child.slots(request) == 0) {
            return Some(explain_misfit(request, placeable()));
        }
        let is_excluded = |child: &Child| child.excluded.contains(&number);
        if placeable().all(|child| child.slots(request) == 0 || is_excluded(child)) {
            let fitting = placeable().filter(|child| child.slots(request) > 0);
            return Some(self.explain_refusal(number, &Vec::from_iter(fitting)));
        }
        let may_run = |child: &Child| {
            child.slots(request) > 0 && !is_excluded(child) && !self.is_drained(number, child)
        };
        if !placeable().any(may_run) {
            return Some(WaitReason::Drained);
        }
        if !placeable().any(|child| may_run(child) && !self.lacks_time(number, child)) {
            return Some(WaitReason::NoTime);
        }
        if let Some(limit) = self.limit_of(number) {
            return Some(limit);
        }
        let before = self
            .service_order
            .range(first_rank(class.master)..self.rank(number)?)
            .map(|rank| self.classes.get(rank.class).queue.length);
        let in_class = self
            .tasks
            .iter(&class.queue)
            .take_while(|other| *other != task)
            .count() as u64;
        match in_class + before.map(u64::from).sum::<u64>() {
            0 => Some(WaitReason::NoRoom),
            tasks => Some(WaitReason::Behind { tasks }),
        }
    }

    /// Returns why none of the children that a class fits takes it.
    fn explain_refusal(&self, number: u32, fitting: &[&Child]) -> WaitReason {
        let class = self.classes.get(number);
        let missing = fitting
            .iter()
            .map(|it| class.needs.without(it.capabilities));
        let missing: Capabilities = missing.collect();
        let failing = fitting
            .iter()
            .filter_map(|it| Self::failing_until(number, it));
        if let Some(until) = failing.min() {
            WaitReason::HostsFail { until }
        } else if missing != Capabilities::NONE {
            WaitReason::EarlierRelease { missing }
        } else if fitting
            .iter()
            .all(|it| it.has_name_among(&class.spec.excluded))
        {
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

    /// Returns the shapes of the workers of all children, each with what its child's release can do.
    pub fn shapes<'a>(
        &'a self,
        excluded: &'a [String],
    ) -> impl Iterator<Item = (&'a Resources, muster_proto::Capabilities)> {
        let others = self
            .children
            .iter()
            .filter(|it| !it.has_name_among(excluded));
        others.flat_map(|child| {
            child
                .shapes
                .iter()
                .map(|(shape, _)| (shape, child.capabilities))
        })
    }

    /// Whether one of the names of `--exclude` is that of a child.
    pub fn is_excluded(&self, child: super::ChildId, excluded: &[String]) -> bool {
        let number = self.children.find(child);
        number.is_some_and(|it| self.children.get(it).has_name_among(excluded))
    }

    /// Returns the workers of all children that have counted resources.
    pub fn counted_workers(&self) -> impl Iterator<Item = &CountedWorker> {
        self.children
            .iter()
            .flat_map(|child| child.counted_workers.iter().map(|(worker, _)| worker))
    }

    /// Returns the time at which the first child in quarantine that holds `request` is tried again.
    fn first_quarantine_end(&self, request: &Request) -> Option<Time> {
        let fits = |number: &u32| self.children.get(*number).slots(request) > 0;
        let mut quarantined = self.quarantined.iter();
        quarantined
            .find(|(_, number)| fits(number))
            .map(|(until, _)| *until)
    }
}

/// Returns why a request fits none of these children.
fn explain_misfit<'a>(request: &Request, children: impl Iterator<Item = &'a Child>) -> WaitReason {
    match nearest_shape(&request.resources, children) {
        Some(nearest) if request.resources.fits(&nearest) => WaitReason::NoCountedResources,
        nearest => WaitReason::NothingFits { nearest },
    }
}

/// The shape that lacks the fewest kinds of resource for `request`; of equals the largest.
fn nearest_shape<'a>(
    request: &Resources,
    children: impl Iterator<Item = &'a Child>,
) -> Option<Resources> {
    let shapes = children.flat_map(|child| child.shapes.iter().map(|(shape, _)| *shape));
    shapes.min_by_key(|shape| {
        let lack = request.minus(shape);
        let lacking = [
            lack.cores_milli > 0,
            lack.gpus > 0,
            lack.memory_bytes > 0,
            lack.disk_bytes > 0,
        ];
        (
            lacking.iter().filter(|lacks| **lacks).count(),
            std::cmp::Reverse(*shape),
        )
    })
}
