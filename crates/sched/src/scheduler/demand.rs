//! Says which tasks wait and what workers have refused, so that pools start the right workers.

use muster_proto::fit::{WorkerLimits, place_id};
use muster_proto::limits::{EXCLUDED_BYTES_MAX, EXCLUDED_MAX, FEATURES_BYTES_MAX, SHAPES_MAX};
use muster_proto::wire::WaitingTasks;
use muster_proto::{Span, TaskKey};

use super::{ChildId, ChildKind, Scheduler};

impl Scheduler {
    /// Returns the tasks that wait for a slot, by what they need, in the order of service. Of a
    /// class with a limit, only those that it permits.
    pub fn waiting_tasks(&self) -> Vec<WaitingTasks> {
        let mut waiting: Vec<WaitingTasks> = Vec::new();
        for rank in &self.service_order {
            let tasks = self.describe_class(rank.class);
            if tasks.features.len() > FEATURES_BYTES_MAX {
                continue;
            }
            match waiting
                .iter()
                .position(|known| known.is_like(&tasks) && known.span == tasks.span)
            {
                Some(at) => waiting[at].count += tasks.count,
                None if waiting.len() == SHAPES_MAX => break,
                None => waiting.push(tasks),
            }
        }
        waiting
    }

    /// Returns the kinds of waiting tasks that no child could run. Costs O(classes x children).
    pub fn unserved_tasks(&self) -> Vec<WaitingTasks> {
        let classes = self
            .service_order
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

    /// Adds what is known here of a worker: its time, and the directories that it has not found.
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

    fn describe_class(&self, number: u32) -> WaitingTasks {
        let class = self.classes.get(number);
        let spec = &class.spec;
        let room = match self.limit_of_group(spec) {
            Some(_) => 0,
            None => self
                .limits
                .room(spec)
                .min(self.project.room(&spec.of_project)),
        };
        let recent = self.categories.get(class.category).run_times.recent();
        WaitingTasks {
            resources: spec.request.resources,
            span: spec.policy.wall_max.or(recent).unwrap_or(Span::ZERO),
            count: u64::from(class.queue.length.min(room)),
            features: spec.features.clone(),
            counted: spec.request.counted.clone(),
            gpu_share_milli: spec.request.gpu_share_milli,
            is_estimate: spec.policy.wall_max.is_none() && recent.is_some(),
            submitter: Some(spec.submitter.clone()).filter(|name| !name.is_empty()),
            place: place_id(&spec.place),
            excluded: self.excluded_names(number),
            time_need: spec.time_need,
        }
    }

    /// Returns the names of `--exclude`, and those of the hosts and sites at which a class fails.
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
