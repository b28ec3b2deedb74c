//! Lets a child take a waiting task that suits it better than the task at the head of the queue.
//!
//! The class's placement algorithm decides what "better" means. For example, with `CachedFiles`, a
//! worker that has `b.dat` skips a head task that reads `a.dat`, and takes a later task that reads
//! `b.dat`. The head can be skipped only a limited number of times, so that it does not starve.

use muster_proto::task::Algorithm;

use super::child_table::ChildRef;
use super::file_groups::GroupKey;
use super::indices::{ChildIndex, TaskIndex};
use super::placement::SlotKind;
use super::task_table::SchedulingState;
use super::{ChildKind, ClassId, Scheduler, TaskInputs};

impl Scheduler {
    /// Adds newly queued `CachedFiles` tasks to their file groups. A file group contains the tasks
    /// that have the same largest input.
    pub(super) fn group_new_tasks(&mut self, input_lookup: &dyn TaskInputs) {
        let mut inputs = Vec::new();
        for task in self.file_groups.take_uninspected() {
            let entry = self.tasks.get(task);
            let SchedulingState::Ready { position, .. } = entry.state else {
                continue;
            };
            let class = self.classes.get(entry.class);
            if class.spec.policy.algorithm != Algorithm::CachedFiles {
                continue;
            }
            inputs.clear();
            input_lookup.for_each_input(entry.key, &mut |file| inputs.push(file));
            let priority = std::cmp::Reverse(class.spec.policy.priority);
            self.file_groups.add(task, position, class.submitter_share, priority, &inputs);
        }
    }

    /// Returns a waiting task that suits `child` better than the head of the class's queue.
    pub(super) fn better_suited(
        &mut self,
        head_class: ClassId,
        head: TaskIndex,
        child: ChildIndex,
        kind: SlotKind,
    ) -> Option<TaskIndex> {
        let skips_max = HEAD_SKIPS_MAX.max(2 * self.children.placeable());
        let has_affinity = self.affinities.contains_key(&self.tasks.get(head).key);
        if has_affinity || u64::from(self.classes.get(head_class).head_skip_count) >= skips_max {
            return None;
        }
        let better = match self.classes.get(head_class).spec.policy.algorithm {
            Algorithm::CachedFiles => self.task_with_files(head, child),
            Algorithm::PreferredHosts => self.first_of_better_class(head_class, |sched, class| {
                let preferred = &sched.classes.get(class).spec.policy.preferred;
                sched.children.get(child).preference(preferred) as u64
            }),
            Algorithm::FastestTime => self.first_of_better_class(head_class, |sched, class| {
                sched.relative_run_time(class, child)
            }),
            Algorithm::FirstCome | Algorithm::Random | Algorithm::WorstFit => None,
        };
        let better = better.filter(|task| {
            *task != head
                && !self.goes_last(*task)
                && self.may_take_out_of_order(*task, child, kind)
        })?;
        self.classes.get_mut(head_class).head_skip_count += 1;
        Some(better)
    }

    /// Chooses a task for `child` by its largest input. The first rule that applies decides:
    ///
    /// 1. If the child is a worker that has the largest input of `head`, returns `None`.
    /// 2. Returns a task whose largest input the child has.
    /// 3. Returns a task from the file group with the most waiting tasks per leased task.
    fn task_with_files(&mut self, head: TaskIndex, child: ChildIndex) -> Option<TaskIndex> {
        let head_group = self.file_groups.key_of(head)?;
        let groups = &self.file_groups;
        let group_of = |file: u64| groups.get(&GroupKey { file, ..head_group });
        let has_waiting_task =
            |file: u64| group_of(file).is_some_and(|group| group.first().is_some());
        let child = self.children.get_mut(child);
        let file = match child.kind {
            ChildKind::Worker => {
                let mut child_files = child.files.latest(FILES_COMPARED_MAX);
                if child_files.any(|file| file == head_group.file) {
                    return None;
                }
                let child_files = child.files.latest(FILES_COMPARED_MAX);
                let child_files = child_files.filter(|file| has_waiting_task(*file));
                child_files.max_by_key(|file| group_of(*file).map(|group| group.bytes))
            }
            // Prefer the input of a task that just ended at the site, because the worker that is
            // now free has that file.
            ChildKind::Foreman => {
                let mut ended = std::iter::from_fn(|| child.ended_task_inputs.pop_front());
                ended.find(|file| has_waiting_task(*file))
            }
        };
        let found = file.and_then(group_of);
        found.or_else(|| groups.least_served(head_group))?.first()
    }

    /// Scores the head task's class and the next few classes, where a lower score is better. If
    /// another class wins, returns its first task. Only classes with the same submitter, priority
    /// and algorithm are compared.
    fn first_of_better_class(
        &self,
        head_class: ClassId,
        score: impl Fn(&Self, ClassId) -> u64,
    ) -> Option<TaskIndex> {
        let rank = self.rank(head_class)?;
        let algorithm = self.classes.get(head_class).spec.policy.algorithm;
        let rivals = self.order.followers(rank).take(CLASSES_COMPARED_MAX);
        let rivals = rivals.map(|rank| rank.class);
        let rivals =
            rivals.filter(|class| self.classes.get(*class).spec.policy.algorithm == algorithm);
        let scored = rivals.map(|class| (score(self, class), class));
        let (best_score, class) = scored.min_by_key(|(score, _)| *score)?;
        (best_score < score(self, head_class)).then(|| self.classes.get(class).queue.first)
    }

    /// Returns a class's run time on `child` relative to its overall run time, in thousandths.
    /// Returns 1000 if either is unknown.
    fn relative_run_time(&self, class: ClassId, child: ChildIndex) -> u64 {
        match self.run_time_at(class, child).zip(self.typical_run_time(class)) {
            Some((on_child, everywhere)) => on_child.0.saturating_mul(1_000) / everywhere.0,
            None => 1_000,
        }
    }

    /// Whether a child may take a waiting task out of order.
    pub(super) fn may_take_out_of_order(
        &mut self,
        task: TaskIndex,
        child: ChildIndex,
        kind: SlotKind,
    ) -> bool {
        let class = self.tasks.get(task).class;
        let SchedulingState::Ready { avoid, .. } = self.tasks.get(task).state else {
            return false;
        };
        let entry = self.children.get(child);
        let child_ref = ChildRef { joined: entry.join_order, index: child };
        // A task avoids a child only until the child withdraws and renews its offer of resources,
        // which changes `offer_period_id`.
        avoid != Some(entry.offer_period_id)
            && self.could_run_task(task, child)
            && self.blocking_limit(class).is_none()
            && self.has_slot(class, child_ref, kind)
    }
}

/// How many times the first task of a class may be skipped. With many children, the limit is
/// twice their number instead, because each child may prefer a different task.
const HEAD_SKIPS_MAX: u64 = 64;
/// How many of a child's most recent files are compared with the inputs of waiting tasks.
const FILES_COMPARED_MAX: usize = 64;
/// The maximum number of classes whose first task is compared with the head task.
const CLASSES_COMPARED_MAX: usize = 64;
