//! Reports which tasks are waiting and which were refused by workers, so that pools start suitable
//! workers.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use muster_proto::fit::{WHOLE_GPU, WorkerLimits, place_id};
use muster_proto::limits::{EXCLUDED_BYTES_MAX, EXCLUDED_MAX, FEATURES_BYTES_MAX, SHAPES_MAX};
use muster_proto::wire::WaitingTasks;
use muster_proto::{MasterId, Span, TaskKey};

use super::service_order::Turn;
use super::{ChildId, ChildKind, Scheduler};

impl Scheduler {
    /// Returns the tasks that wait for a slot, grouped by their requirements. A class with a limit
    /// contributes only as many tasks as the limit permits.
    pub fn waiting_tasks(&self) -> Vec<WaitingTasks> {
        let mut waiting: Vec<WaitingTasks> = Vec::new();
        for rank in self.order.all() {
            let tasks = self.describe_class(rank.class);
            if tasks.features.len() > FEATURES_BYTES_MAX {
                continue;
            }
            match waiting.iter().position(|known| {
                known.is_like(&tasks)
                    && (known.span, known.master, known.priority)
                        == (tasks.span, tasks.master, tasks.priority)
            }) {
                Some(at) => waiting[at].count += tasks.count,
                None if waiting.len() == SHAPES_MAX => break,
                None => waiting.push(tasks),
            }
        }
        waiting
    }

    /// Sorts the demand of all projects into the order of service, for the pools of this site.
    ///
    /// Where projects or people take turns, their entries are split and interleaved, by the cores
    /// that each would then use here. The pieces grow along the list, so that it stays short.
    pub fn sort_demand(&self, mut waiting: Vec<WaitingTasks>) -> Vec<WaitingTasks> {
        let person_of =
            |tasks: &WaitingTasks| (tasks.master, tasks.submitter.clone().unwrap_or_default());
        let mut project_cores: BTreeMap<MasterId, u64> = BTreeMap::new();
        let mut person_cores: BTreeMap<(MasterId, String), u64> = BTreeMap::new();
        let mut sorted = Vec::new();
        loop {
            let turns = waiting.iter().map(|tasks| {
                let person = person_of(tasks);
                let of_project = project_cores.get(&tasks.master).copied().unwrap_or(0);
                let of_person = person_cores.get(&person).copied().unwrap_or(0);
                Turn {
                    project_usage: self
                        .classes
                        .projects
                        .weighted_cores(&tasks.master, of_project),
                    project: tasks.master.0,
                    priority: Reverse(tasks.priority),
                    person_usage: self.classes.people.weighted_cores(&person, of_person),
                    position: tasks.first.0,
                }
            });
            let Some((_, index)) = turns.zip(0..).min() else {
                return sorted;
            };
            let mut piece = waiting[index].clone();
            let each = u64::from(piece.resources.cores_milli.max(1));
            let of_person = person_cores.entry(person_of(&piece)).or_default();
            let has_rivals = waiting
                .iter()
                .any(|tasks| person_of(tasks) != person_of(&piece));
            if has_rivals && sorted.len() + waiting.len() < SHAPES_MAX {
                // Tasks that share a GPU stay together, because they go into one job.
                let least = WHOLE_GPU / piece.request().milli_of_each_gpu();
                piece.count = piece.count.min((*of_person / each / 4).max(least.into()));
            }
            for cores in [of_person, project_cores.entry(piece.master).or_default()] {
                *cores = cores.saturating_add(piece.count.saturating_mul(each));
            }
            waiting[index].count -= piece.count;
            waiting.retain(|tasks| tasks.count > 0);
            sorted.push(piece);
        }
    }

    /// Returns the kinds of waiting tasks that no child could run. Costs O(classes x children).
    pub fn unserved_tasks(&self) -> Vec<WaitingTasks> {
        let classes = self
            .order
            .all()
            .iter()
            .take(SHAPES_MAX)
            .map(|rank| rank.class);
        classes
            .filter(|class| !self.has_child_for(*class))
            .map(|class| self.describe_class(class))
            .collect()
    }

    /// Returns the kind of a task that waits for a slot.
    pub fn kind_of_waiting(&self, key: TaskKey) -> Option<WaitingTasks> {
        let task = self.tasks.get(self.tasks.find(key)?);
        task.state
            .child()
            .is_none()
            .then(|| self.describe_class(task.class))
    }

    /// Adds what the scheduler knows about a worker to its limits: its lifetime, and the
    /// directories that it could not find.
    pub fn complete_limits(&self, worker: ChildId, limits: &mut WorkerLimits) {
        let Some(child) = self
            .children
            .find(worker)
            .map(|number| self.children.get(number))
        else {
            return;
        };
        // The first time counts: a worker that connects again has less.
        limits.time = limits.time.or(child.ends.map(|(_, whole)| whole));
        for &number in &child.excluded {
            let class = self.classes.get(number);
            let mut features = class.spec.features.split_ascii_whitespace();
            let has_other_reason = !child.capabilities.contains(class.needs)
                || child.has_name_among(&class.spec.excluded)
                || Self::failing_until(number, child).is_some()
                || features.any(|feature| !limits.features.contains(feature));
            if !class.spec.place.is_empty()
                && !has_other_reason
                && limits.unseen_places.len() < UNSEEN_PLACES_MAX
            {
                limits.unseen_places.insert(place_id(&class.spec.place));
            }
        }
    }

    /// Returns the number of ready tasks of a class that its limits allow to start.
    pub(super) fn startable_count(&self, class: u32) -> u32 {
        let class = self.classes.get(class);
        if self.limit_of_group(&class.spec).is_some() {
            return 0;
        }
        let room = self
            .limits
            .room(&class.spec)
            .min(self.project.room(&class.spec.of_project));
        class.queue.length.min(room)
    }

    fn describe_class(&self, number: u32) -> WaitingTasks {
        let class = self.classes.get(number);
        let spec = &class.spec;
        let recent = self.usual_run_time(number);
        let first = self.tasks.iter(&class.queue).next();
        WaitingTasks {
            resources: spec.request.resources,
            span: spec.policy.wall_max.or(recent).unwrap_or(Span::ZERO),
            count: self.startable_count(number).into(),
            features: spec.features.clone(),
            counted: spec.request.counted.clone(),
            gpu_share_milli: spec.request.gpu_share_milli,
            is_estimate: spec.policy.wall_max.is_none() && recent.is_some(),
            submitter: Some(spec.submitter.clone()).filter(|name| !name.is_empty()),
            place: place_id(&spec.place),
            excluded: self.excluded_names(number),
            time_need: spec.time_need,
            master: spec.owner,
            priority: spec.policy.priority,
            first: first
                .map(|task| self.tasks.get(task).key.task)
                .unwrap_or_default(),
        }
    }

    /// Returns the names from `--exclude`, and the hosts and sites on which a class fails.
    fn excluded_names(&self, class: u32) -> Vec<String> {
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

/// The directories that are remembered of one worker.
const UNSEEN_PLACES_MAX: usize = 64;
