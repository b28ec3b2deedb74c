//! Applies random operations to the scheduler, and checks that no task is lost or placed twice, and
//! that no worker is overcommitted.
//!
//! The scheduler leases tasks to its children. Here, a child with `id % 4 == 3` is a foreman, and
//! the others are workers.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::task::{Algorithm, FileRef, Policy};
use muster_proto::{Digest, MasterId, Resources, Span, TaskId, TaskKey, Time};
use muster_sched::{
    ChildId, ChildKind, ClassId, ClassSpec, LimitGroup, PlacementProgress, Scheduler, TaskInputs,
};

#[test]
fn random_operations_keep_the_invariants() {
    for seed in 0..60 {
        let mut world = World::new(seed, Learning::Yes);
        for _ in 0..400 {
            world.step();
            world.sched.check();
        }
        world.finish();
    }
}

/// Prefetching sends tasks to a worker before a slot is free, and needs measured run times. Without
/// run times, all of a worker's leased tasks must therefore fit on it at once.
#[test]
fn without_run_times_nothing_is_prefetched() {
    for seed in 100..160 {
        let mut world = World::new(seed, Learning::No);
        for _ in 0..400 {
            world.step();
            world.sched.check();
            world.assert_not_overcommitted();
        }
        world.finish();
    }
}

#[test]
fn equal_seeds_give_equal_placements() {
    let placements = |seed| {
        let mut world = World::new(seed, Learning::Yes);
        (0..500).for_each(|_| world.step());
        world.placements
    };
    assert_eq!(placements(3), placements(3));
    assert_ne!(placements(3), placements(4));
}

/// Whether the scheduler gets to learn run times, which enables prefetching.
#[derive(PartialEq)]
enum Learning {
    Yes,
    /// No task completes, so the scheduler learns no run times. The test also never shrinks a
    /// worker or calls `adopt`, because both can overcommit a worker even without prefetching.
    No,
}

/// The scheduler under test, and a simple model of what it should contain.
struct World {
    sched: Scheduler,
    learning: Learning,
    rng_state: u64,
    now: Time,
    /// The classes, each with one task's request.
    classes: Vec<(ClassId, Resources)>,
    /// Each child's workers, as `(shape, number of workers)`.
    shapes: BTreeMap<ChildId, Vec<(Resources, u32)>>,
    /// The tasks that should be queued, each with its index in `classes`.
    ready: BTreeMap<TaskKey, usize>,
    /// The tasks that should be leased, each with its index in `classes` and its child.
    leased: BTreeMap<TaskKey, (usize, ChildId)>,
    tasks_created: u64,
    placements: Vec<(TaskKey, ChildId)>,
}

/// Gives each task one of five input files, with sizes from 0 to 2 MiB.
struct OneFileEach;

impl TaskInputs for OneFileEach {
    fn for_each_input(&self, key: TaskKey, visit: &mut dyn FnMut(FileRef)) {
        visit(FileRef {
            digest: Digest([(key.task.0 % 5) as u8; 32]),
            bytes: (key.task.0 % 5) << 19,
        });
    }
}

impl World {
    fn new(seed: u64, learning: Learning) -> Self {
        let mut world = Self {
            sched: Scheduler::new(seed),
            learning,
            rng_state: seed,
            now: Time(1),
            classes: Vec::new(),
            shapes: BTreeMap::new(),
            ready: BTreeMap::new(),
            leased: BTreeMap::new(),
            tasks_created: 0,
            placements: Vec::new(),
        };
        // Create one class per placement algorithm. The class number `n` varies the other settings.
        for (n, (algorithm, _)) in Algorithm::ALL.into_iter().enumerate() {
            let mut resources = Resources::cores(1 + world.random_below(4) as u32);
            resources.memory_bytes = world.random_below(3);
            let preferred = vec!["h2".to_owned(), "h1".to_owned()];
            let fast_abort_percent = (n % 2 == 0).then_some(150);
            let priority = world.random_below(3) as i32;
            let policy =
                Policy { priority, algorithm, preferred, fast_abort_percent, ..Policy::default() };
            let category = format!("c{}", n % 3);
            world.classes.push((
                world.sched.acquire_class(ClassSpec {
                    owner: MasterId(1),
                    request: resources.into(),
                    project_resources: muster_proto::counted::Counted::NONE,
                    policy,
                    category,
                    place: String::new(),
                    features: String::new(),
                    server: 0,
                    has_speculation: n % 4 == 2,
                    leased_max: (n % 4 == 0).then_some(3),
                    submitter: String::new(),
                    needs_permits: false,
                    excluded: Vec::new(),
                    time_need: None,
                    group: (n % 4 == 0)
                        .then_some(LimitGroup::Template(muster_proto::TemplateId(n as u32))),
                    start_interval: None,
                    template: None,
                    trust: muster_proto::protection::TrustFacts::default(),
                }),
                resources,
            ));
        }
        world
    }

    /// Returns a random number below `n`. The generator differs from the scheduler's, so that the
    /// two cannot correlate.
    fn random_below(&mut self, n: u64) -> u64 {
        self.rng_state = self
            .rng_state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.rng_state >> 33) % n
    }

    fn step(&mut self) {
        let pause = self.random_below(100_000);
        self.now = self.now + Span(pause);
        match self.random_below(12) {
            0 => self.join(),
            1 => self.offer_random_shapes(),
            2 => self.pause_or_resume(),
            3 if self.random_below(3) == 0 => self.leave(),
            3..=5 => (0..10).for_each(|_| self.submit()),
            6 => self.adopt(),
            7 => self.handle_stragglers(),
            8 | 9 => (0..5).for_each(|_| self.advance_random_lease()),
            _ => drop(self.place()),
        }
        let counts = self.sched.counts();
        assert_eq!(
            (counts.ready, counts.leased),
            (self.ready.len() as u64, self.leased.len() as u64)
        );
    }

    fn join(&mut self) {
        let child = ChildId(self.random_below(8) as u32);
        let kind = if child.0 % 4 == 3 { ChildKind::Foreman } else { ChildKind::Worker };
        self.sched.add_child(child, kind, "site", &format!("h{}", child.0));
        self.shapes.entry(child).or_default();
    }

    fn random_child(&mut self) -> Option<ChildId> {
        let n = self.random_below(self.shapes.len().max(1) as u64) as usize;
        self.shapes.keys().nth(n).copied()
    }

    fn offer_random_shapes(&mut self) {
        let Some(child) = self.random_child() else {
            return;
        };
        if self.learning == Learning::No && !self.shapes[&child].is_empty() {
            return;
        }
        let shape_count = if child.0 % 4 == 3 { 3 } else { 1 };
        let mut shapes = Vec::new();
        for _ in 0..shape_count {
            let mut shape = Resources::cores(1 + self.random_below(8) as u32);
            shape.memory_bytes = self.random_below(6);
            let count = if shape_count == 1 { 1 } else { self.random_below(4) as u32 };
            shapes.push((shape, count));
        }
        self.sched.set_offer(child, &shapes);
        self.shapes.insert(child, shapes);
    }

    fn pause_or_resume(&mut self) {
        let Some(child) = self.random_child() else {
            return;
        };
        if self.random_below(3) == 0 { self.sched.pause(child) } else { self.sched.resume(child) }
    }

    fn leave(&mut self) {
        let Some(child) = self.random_child() else {
            return;
        };
        let held = self.sched.remove_child(child);
        self.shapes.remove(&child);
        let expected: Vec<TaskKey> = self
            .leased
            .iter()
            .filter(|(_, (_, holder))| *holder == child)
            .map(|(key, _)| *key)
            .collect();
        assert_eq!(held, expected, "removing a child returns exactly its leased tasks");
        for key in held {
            if !self.continue_with_copy(key) {
                self.requeue(key, Some(child));
            }
        }
    }

    /// Requeues a leased task that the scheduler has removed.
    fn requeue(&mut self, key: TaskKey, avoid: Option<ChildId>) {
        let (class, _) = self.leased.remove(&key).unwrap();
        self.sched.enqueue(key, self.classes[class].0, avoid);
        self.ready.insert(key, class);
    }

    fn submit(&mut self) {
        let key = self.new_key();
        let class = self.random_below(self.classes.len() as u64) as usize;
        self.sched.enqueue(key, self.classes[class].0, None);
        self.ready.insert(key, class);
    }

    fn new_key(&mut self) -> TaskKey {
        self.tasks_created += 1;
        TaskKey { master: MasterId(self.tasks_created % 3), task: TaskId(self.tasks_created) }
    }

    /// Tells the scheduler that a random child already holds a task, either a queued or a new one.
    fn adopt(&mut self) {
        let Some(child) = self.random_child() else {
            return;
        };
        if self.learning == Learning::No {
            return;
        }
        let first_ready = self.ready.iter().next().map(|(key, class)| (*key, *class));
        let (key, class) = first_ready
            .filter(|_| self.tasks_created.is_multiple_of(2))
            .unwrap_or((self.new_key(), 0));
        self.sched.adopt(key, self.classes[class].0, child);
        self.ready.remove(&key);
        self.leased.insert(key, (class, child));
    }

    /// If a speculative copy of the task runs on another child, ends the original lease and keeps
    /// the copy. Returns whether there was a copy.
    fn continue_with_copy(&mut self, key: TaskKey) -> bool {
        let copy = self.sched.end_original_lease(key);
        if let (Some(copy), Some((_, child))) = (copy, self.leased.get_mut(&key)) {
            *child = copy;
        }
        copy.is_some()
    }

    fn handle_stragglers(&mut self) {
        // Handle the other timers first, as a master's event loop does.
        self.sched.advance_drains(self.now);
        while self.place() == PlacementProgress::BudgetSpent {}
        let stragglers = self.sched.take_stragglers(self.now);
        let found = stragglers.aborted.len() + stragglers.speculative_copies.len();
        for copy in stragglers.speculative_copies {
            let holder = self.leased[&copy.key].1;
            assert_ne!(holder, copy.child, "the copy runs on another child");
            assert_eq!(self.sched.speculative_child_of(copy.key), Some(copy.child));
        }
        for aborted in stragglers.aborted {
            assert_eq!(
                self.leased[&aborted.key].1, aborted.child,
                "a straggler is reported at the child that holds it"
            );
            self.sched.remove(aborted.key);
            self.requeue(aborted.key, Some(aborted.child));
        }
        let due = self.sched.deadline();
        assert!(
            found > 0 || due.is_none_or(|due| due.at > self.now),
            "a deadline has passed, but no straggler was found: {due:?}"
        );
    }

    fn advance_random_lease(&mut self) {
        let n = self.random_below(self.leased.len().max(1) as u64) as usize;
        let Some((key, (_, child))) = self.leased.iter().nth(n).map(|(key, held)| (*key, *held))
        else {
            return;
        };
        if self.sched.speculative_child_of(key).is_some() {
            match self.random_below(2) {
                0 => assert!(self.sched.end_speculative_copy(key).is_some()),
                _ => assert!(self.continue_with_copy(key)),
            }
            return;
        }
        let wall = Span(self.random_below(300_000));
        match self.random_below(6) {
            0 => self.sched.mark_started(self.now, key),
            1 => {
                self.sched.remove(key);
                self.requeue(key, None);
            }
            2 => {
                assert_eq!(self.sched.forget(key), Some(child));
                self.leased.remove(&key);
            }
            _ if self.learning == Learning::Yes => {
                self.sched.mark_started(self.now, key);
                self.sched.complete(key, wall);
                self.leased.remove(&key);
            }
            _ => {
                self.sched.remove(key);
                self.leased.remove(&key);
            }
        }
    }

    fn place(&mut self) -> PlacementProgress {
        let mut out = Vec::new();
        let budget = 1 + self.random_below(40) as usize;
        let progress = self.sched.place(budget, &OneFileEach, &mut out);
        assert!(out.len() <= budget, "placements stay within the budget");
        for placed in out {
            let class = self.ready.remove(&placed.key).expect("a placed task was queued");
            let (_, request) = self.classes[class];
            let fits = self.shapes[&placed.child]
                .iter()
                .any(|(shape, count)| *count > 0 && request.fits(shape));
            assert!(fits, "the task fits one of the child's workers");
            assert_eq!(self.sched.child_of(placed.key), Some(placed.child));
            self.leased.insert(placed.key, (class, placed.child));
            self.placements.push((placed.key, placed.child));
        }
        progress
    }

    fn assert_not_overcommitted(&self) {
        for (child, shapes) in &self.shapes {
            if child.0 % 4 == 3 {
                // Skip foremen. A full foreman may still be sent large tasks, so that it can
                // reserve workers for them.
                continue;
            }
            let held = self.leased.values().filter(|(_, holder)| holder == child);
            let used = held
                .fold(Resources::default(), |sum, (class, _)| sum.plus(&self.classes[*class].1));
            let times = |shape: &Resources, count| {
                (0..count).fold(Resources::default(), |sum, _| sum.plus(shape))
            };
            let total = shapes
                .iter()
                .fold(Resources::default(), |sum, (shape, n)| sum.plus(&times(shape, *n)));
            assert!(used.fits(&total), "{child:?} of {shapes:?} is asked to run {used}");
        }
    }

    /// Adds one large worker and completes all remaining tasks, each exactly once.
    fn finish(mut self) {
        let child = ChildId(99);
        self.sched.add_child(child, ChildKind::Worker, "site", "great");
        let large_shape =
            Resources { cores_milli: 64_000, gpus: 0, memory_bytes: 1_000, disk_bytes: 0 };
        self.sched.set_offer(child, &[(large_shape, 1)]);
        self.shapes.insert(child, vec![(large_shape, 1)]);
        let mut ended = BTreeSet::new();
        while !self.ready.is_empty() || !self.leased.is_empty() {
            let before = self.leased.len();
            while self.place() == PlacementProgress::BudgetSpent {}
            assert!(before + self.leased.len() > 0, "tasks are queued, but none was placed");
            for key in std::mem::take(&mut self.leased).into_keys() {
                self.sched.complete(key, Span::millis(1));
                assert!(ended.insert(key), "a task ends once");
            }
            self.sched.check();
        }
        for (class, _) in &self.classes {
            self.sched.release_class(*class);
        }
        self.sched.check();
    }
}
