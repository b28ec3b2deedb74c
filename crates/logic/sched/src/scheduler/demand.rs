//! Summarises the waiting tasks (the demand) for the pools, which start suitable workers.
//!
//! The demand has at most `SHAPES_MAX` entries, so if there are many classes, several classes of a
//! step share one entry.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::Unbounded;

use muster_proto::fit::{Misfit, WHOLE_GPU, WorkerLimits, place_id};
use muster_proto::limits::{EXCLUDED_BYTES_MAX, EXCLUDED_MAX, FEATURES_BYTES_MAX, SHAPES_MAX};
use muster_proto::sizes::Size;
use muster_proto::wire::WaitingTasks;
use muster_proto::{MasterId, Span, TaskKey};

use super::ladder::Step;
use super::service_order::{Rank, Turn};
use super::{ChildId, ChildKind, ClassId, Scheduler};

impl Scheduler {
    /// Returns the tasks that wait for a slot, grouped by their requirements. If a class has a
    /// concurrency limit, it contributes only as many tasks as may still start.
    ///
    /// `child` is the foreman whose pools are asking, or `None` for this process's own pools. Tasks
    /// that are stuck at other sites (see `overdue`) count as waiting.
    pub fn waiting_tasks(&self, child: Option<ChildId>) -> Vec<WaitingTasks> {
        let mut waiting: Vec<WaitingTasks> = Vec::new();
        for tasks in self.describe_queues().into_iter().chain(self.describe_overdue(child)) {
            if tasks.features.len() > FEATURES_BYTES_MAX {
                continue;
            }
            match waiting.iter().position(|entry| {
                entry.is_like(&tasks)
                    && (entry.span, entry.master, entry.priority)
                        == (tasks.span, tasks.master, tasks.priority)
            }) {
                Some(index) => waiting[index].count += tasks.count,
                None if waiting.len() == SHAPES_MAX => break,
                None => waiting.push(tasks),
            }
        }
        waiting
    }

    /// Describes each queue, in scheduling order. If there are many queues, summarises them by
    /// step.
    fn describe_queues(&self) -> Vec<WaitingTasks> {
        let Some(steps) = self.order.steps() else {
            return self.order.all().iter().map(|rank| self.describe_class(rank.class)).collect();
        };
        let steps = Vec::from_iter(steps);
        // Divide a quarter of the available entries among the steps.
        let group_count = (SHAPES_MAX / 4 / steps.len().max(1)).clamp(1, GROUPS_PER_STEP_MAX);
        let described = steps.iter().flat_map(|step| self.describe_step(step, group_count));
        BTreeMap::from_iter(described).into_values().collect()
    }

    /// Summarises a step's classes in a few entries, each with its rank in the scheduling order.
    ///
    /// The class that needs the fewest cores gets its own entry, because a pool's workers may be
    /// too small for the other classes. The same goes for memory, disk and time. The other classes
    /// are sorted by size and split into `group_count` groups. Each group is reported with its
    /// largest size: classes of 5, 6 and 7 GB become one entry of 7 GB.
    fn describe_step(&self, step: &Step, group_count: usize) -> Vec<(Rank, WaitingTasks)> {
        let dimensions: [fn(&Size) -> u64; 4] = [
            |size| size.resources.cores_milli.into(),
            |size| size.resources.memory_bytes,
            |size| size.resources.disk_bytes,
            |size| size.time.0,
        ];
        let smallest_ranks = BTreeSet::from_iter(
            dimensions.into_iter().filter_map(|dimension| step.smallest_by(dimension)),
        );
        let with_size = |rank: Rank| (self.classes.get(rank.class).spec.size(), rank);
        let others =
            step.fitting(Unbounded, |_| true).filter(|rank| !smallest_ranks.contains(rank));
        let mut others = Vec::from_iter(others.take(CLASSES_PER_STEP_MAX).map(with_size));
        others.sort_unstable();
        let smallest = Vec::from_iter(smallest_ranks.into_iter().map(with_size));
        let mut shared_allowance = None;
        let describe = |group: &[(Size, Rank)]| {
            let first = group.iter().map(|(_, rank)| *rank).min()?;
            let largest = group.iter().map(|(size, _)| *size).reduce(Size::max_each)?;
            let mut tasks = self.describe_class(first.class).with_size(largest);
            let queued =
                group.iter().map(|(_, rank)| u64::from(self.classes.get(rank.class).queue.length));
            // The classes in a step share their limits. If 10 more tasks may start and the first
            // group reports 7, the other groups together report at most 3.
            let allowed =
                shared_allowance.get_or_insert_with(|| u64::from(self.allowed_count(first.class)));
            tasks.count = queued.sum::<u64>().min(*allowed);
            *allowed -= tasks.count;
            Some((first, tasks))
        };
        smallest
            .chunks(1)
            .chain(others.chunks(others.len().div_ceil(group_count).max(1)))
            .filter_map(describe)
            .collect()
    }

    /// Describes the tasks that are stuck at other sites, with one entry per class.
    fn describe_overdue(&self, child: Option<ChildId>) -> impl Iterator<Item = WaitingTasks> {
        let mut by_class: BTreeMap<ClassId, WaitingTasks> = BTreeMap::new();
        for task in self.overdue_for_pools(child) {
            let task = self.tasks.get(task);
            let empty_entry = || WaitingTasks {
                count: 0,
                first: task.key.task,
                ..self.describe_class(task.class)
            };
            by_class.entry(task.class).or_insert_with(empty_entry).count += 1;
        }
        by_class.into_values()
    }

    /// Sorts the demand of all projects into scheduling order, for this site's pools.
    ///
    /// If several projects or submitters compete, their entries are split into pieces and
    /// interleaved. For example, 100 tasks of A and 100 tasks of B are listed as 1 of A, 1 of B, 1
    /// of A and so on. The next piece comes from whoever has the fewest cores relative to their
    /// fair share, counting the pieces listed so far. Later pieces are larger, which keeps the list
    /// short.
    pub fn sort_demand(&self, mut waiting: Vec<WaitingTasks>) -> Vec<WaitingTasks> {
        waiting.sort_by_key(|tasks| (Reverse(tasks.priority), tasks.first));
        let mut entries_left = waiting.len();
        // Maps `(project, submitter)` to the millicores already in `sorted` and the entries still
        // to sort.
        let mut submitters: BTreeMap<(MasterId, String), (u64, VecDeque<WaitingTasks>)> =
            BTreeMap::new();
        for tasks in waiting {
            let person = (tasks.master, tasks.submitter.clone().unwrap_or_default());
            let (_, queue) = submitters.entry(person).or_default();
            queue.push_back(tasks);
        }
        let mut project_cores: BTreeMap<MasterId, u64> = BTreeMap::new();
        let mut sorted = Vec::new();
        loop {
            submitters.retain(|_, (_, queue)| !queue.is_empty());
            let has_rivals = submitters.len() > 1;
            let next = submitters.iter_mut().min_by_key(|(person, (cores_listed, queue))| {
                let tasks = &queue[0];
                let listed_project_cores = project_cores.get(&tasks.master).copied().unwrap_or(0);
                Turn {
                    project_usage: self
                        .classes
                        .projects
                        .weighted_cores(&tasks.master, listed_project_cores),
                    project: tasks.master.0,
                    priority: Reverse(tasks.priority),
                    person_usage: self.classes.submitters.weighted_cores(person, *cores_listed),
                    position: tasks.first.0,
                }
            });
            let Some((_, (cores_listed, queue))) = next else {
                return sorted;
            };
            let mut piece = queue[0].clone();
            let cores_per_task = u64::from(piece.resources.cores_milli.max(1));
            if has_rivals && sorted.len() + entries_left < SHAPES_MAX {
                // If 40 cores are already listed for this submitter, the next piece has a quarter
                // of that, 10 cores. A piece has at least enough tasks to fill a GPU, because tasks
                // that share a GPU go into one batch job.
                let tasks_per_gpu = WHOLE_GPU / piece.request().milli_of_each_gpu();
                piece.count =
                    piece.count.min((*cores_listed / cores_per_task / 4).max(tasks_per_gpu.into()));
            }
            for cores in [cores_listed, project_cores.entry(piece.master).or_default()] {
                *cores = cores.saturating_add(piece.count.saturating_mul(cores_per_task));
            }
            queue[0].count -= piece.count;
            if queue[0].count == 0 {
                queue.pop_front();
                entries_left -= 1;
            }
            if piece.count > 0 || sorted.is_empty() {
                sorted.push(piece);
            }
        }
    }

    /// Returns the kinds of waiting tasks that no child could run. Costs O(classes x children).
    pub fn unserved_tasks(&self) -> Vec<WaitingTasks> {
        let classes = self.order.all().iter().take(SHAPES_MAX).map(|rank| rank.class);
        classes
            .filter(|class| !self.has_child_for(*class))
            .map(|class| self.describe_class(class))
            .collect()
    }

    /// Describes the queue that a task waits in. Returns `None` if the task is leased or unknown.
    pub fn kind_of_waiting(&self, key: TaskKey) -> Option<WaitingTasks> {
        let task = self.tasks.get(self.tasks.find(key)?);
        task.state.child().is_none().then(|| self.describe_class(task.class))
    }

    /// Completes `limits`, which describes what a worker can run. Adds the worker's lifetime, and
    /// the `--in-place` directories that the worker could not find (`unseen_places`).
    pub fn complete_limits(&self, worker: ChildId, limits: &mut WorkerLimits) {
        let Some(child) = self.children.find(worker).map(|index| self.children.get(index)) else {
            return;
        };
        // Keep the first reported lifetime, because a worker that reconnects has less time left.
        limits.time = limits.time.or(child.ends.map(|(_, lifetime)| lifetime));
        for &class_id in &child.excluded {
            let class = self.classes.get(class_id);
            let mut features = class.spec.features.split_ascii_whitespace();
            // `child.excluded` lists the classes that the worker must not run, but not why. Assume
            // that the class's directory (`place`) is missing only if there is no other reason.
            let has_other_reason = child.has_name_among(&class.spec.excluded)
                || Self::failing_until(class_id, child).is_some()
                || (self.describe_class(class_id).misfit(limits, Span::ZERO))
                    .is_some_and(|misfit| matches!(misfit, Misfit::Confinement(_)))
                || features.any(|feature| !limits.features.contains(feature));
            if !class.spec.place.is_empty()
                && !has_other_reason
                && limits.unseen_places.len() < MISSING_DIRECTORIES_MAX
            {
                limits.unseen_places.insert(place_id(&class.spec.place));
            }
        }
    }

    /// Returns the number of ready tasks of a class that its limits allow to start.
    pub(super) fn startable_count(&self, class: ClassId) -> u32 {
        self.classes.get(class).queue.length.min(self.allowed_count(class))
    }

    /// Returns how many more tasks a class's limits allow to start.
    fn allowed_count(&self, class: ClassId) -> u32 {
        let class = self.classes.get(class);
        if self.blocking_group_limit(&class.spec).is_some() {
            return 0;
        }
        self.limits
            .attempts_left(&class.spec)
            .min(self.project_resources.leasable_count(&class.spec.project_resources))
    }

    pub(super) fn describe_class(&self, class_id: ClassId) -> WaitingTasks {
        let class = self.classes.get(class_id);
        let spec = &class.spec;
        let recent = self.typical_run_time(class_id);
        let first = self.tasks.iter(&class.queue).next();
        WaitingTasks {
            resources: spec.request.resources,
            span: spec.policy.wall_max.or(recent).unwrap_or(Span::ZERO),
            count: self.startable_count(class_id).into(),
            features: spec.features.clone(),
            counted: spec.request.counted.clone(),
            gpu_share_milli: spec.request.gpu_share_milli,
            is_estimate: spec.policy.wall_max.is_none() && recent.is_some(),
            submitter: Some(spec.submitter.clone()).filter(|name| !name.is_empty()),
            trust: spec.trust.clone(),
            place: place_id(&spec.place),
            excluded: self.excluded_names(class_id),
            time_need: spec.time_need,
            master: spec.owner,
            priority: spec.policy.priority,
            first: first.map(|task| self.tasks.get(task).key.task).unwrap_or_default(),
        }
    }

    /// Returns the names from `--exclude`, and the hosts and sites on which a class fails.
    fn excluded_names(&self, class: ClassId) -> Vec<String> {
        let mut names = self.classes.get(class).spec.excluded.clone();
        let mut bytes: usize = names.iter().map(String::len).sum();
        for child in self.failing_children(class) {
            let is_worker = child.kind == ChildKind::Worker;
            let name = if is_worker { &child.host } else { &child.site };
            bytes += name.len();
            if bytes <= EXCLUDED_BYTES_MAX && names.len() < EXCLUDED_MAX && !names.contains(name) {
                names.push(name.clone());
            }
        }
        names
    }
}

/// The maximum number of missing directories that are remembered per worker.
const MISSING_DIRECTORIES_MAX: usize = 64;
/// The maximum number of demand entries for one step, in addition to its smallest classes.
const GROUPS_PER_STEP_MAX: usize = 8;
/// Maximum number of classes that are counted per step. The rest is reported later, because pools
/// ask again as they grow.
const CLASSES_PER_STEP_MAX: usize = 1_024;
