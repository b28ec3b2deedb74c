//! Checks the scheduler's invariants, for tests and the simulator.
//!
//! A class is parked while no child can run it. A watched attempt is one that is monitored as a
//! possible straggler.

use std::collections::BTreeMap;

use super::task_table::SchedulingState;
use super::{ChildKind, ClassId, Scheduler};

impl Scheduler {
    /// Checks the invariants by walking the scheduler's entire state.
    ///
    /// # Panics
    /// Panics if an invariant is violated. The message states the invariant.
    pub fn check(&self) {
        self.tasks.check();
        self.children.check();
        self.check_queues();
        self.check_leases();
        let task_count = self.counts.ready + self.counts.leased;
        assert_eq!(task_count, self.tasks.len() as u64, "every task is ready or leased, not both");
    }

    fn check_queues(&self) {
        let mut ready = 0;
        let mut ranked_classes = 0;
        for (class_id, class) in self.classes.iter() {
            let mut last_position = 0;
            for task in self.tasks.iter(&class.queue) {
                let task = self.tasks.get(task);
                assert_eq!(task.class, class_id, "a task waits in the queue of its class");
                let SchedulingState::Ready { position, .. } = task.state else {
                    panic!("a queue contains only ready tasks")
                };
                assert!(position >= last_position, "a queue is sorted");
                last_position = position;
                ready += 1;
            }
            if let Some(rank) = self.rank(class_id) {
                assert!(
                    self.order.all().contains(&rank),
                    "a class with ready tasks is in the scheduling order"
                );
                assert_eq!(
                    self.order.open().contains(&rank),
                    !self.order.parked().contains(&class_id),
                    "a class is either open for placement or parked"
                );
                ranked_classes += 1;
            }
            let watched = class.watched.values().flatten().count();
            assert_eq!(
                watched > 0,
                self.watched_classes.contains(&class_id),
                "classes with watched attempts are listed"
            );
            for attempt in class.watched.values().flatten() {
                let state = self.tasks.get(attempt.task).state;
                assert!(
                    matches!(state, SchedulingState::Running { since, .. } if since == attempt.since),
                    "a watched attempt is running, with the same start time"
                );
            }
        }
        assert_eq!(ready, self.counts.ready, "ready tasks are counted");
        assert_eq!(
            ranked_classes,
            self.order.all().len(),
            "the scheduling order has only classes with ready tasks"
        );
    }

    fn check_leases(&self) {
        let mut total_by_class: BTreeMap<ClassId, u32> = BTreeMap::new();
        for child in self.children.iter() {
            let mut child_by_class: BTreeMap<ClassId, u32> = BTreeMap::new();
            for task in self.tasks.iter(&child.leases) {
                let task = self.tasks.get(task);
                assert_eq!(
                    task.state.child(),
                    Some(child.index),
                    "a leased task refers to the child that lists it"
                );
                *child_by_class.entry(task.class).or_default() += 1;
                *total_by_class.entry(task.class).or_default() += 1;
            }
            assert_eq!(
                child_by_class.values().sum::<u32>(),
                child.leases.length,
                "a child's leases are counted"
            );
            child.check(&self.classes, &child_by_class);
            assert_eq!(
                self.quarantined().any(|quarantine| quarantine.child == child.id),
                child.health.is_quarantined(),
                "children in quarantine are listed"
            );
        }
        for (class_id, class) in self.classes.iter() {
            assert_eq!(
                total_by_class.get(&class_id).copied().unwrap_or(0),
                class.leased,
                "a class's leases are counted"
            );
        }
        assert_eq!(
            total_by_class.values().map(|n| u64::from(*n)).sum::<u64>(),
            self.counts.leased,
            "the lease total is the sum over all children"
        );
        let prefetched = self.children.iter().map(|child| child.prefetched_leases());
        assert_eq!(
            prefetched.sum::<u64>(),
            self.prefetched_count,
            "the prefetched total is the sum over all children"
        );
        let kinds = self.children.iter().map(|child| child.kind);
        let foremen = kinds.filter(|kind| *kind == ChildKind::Foreman).count();
        assert_eq!(foremen, self.foreman_count as usize, "foremen are counted");
    }
}
