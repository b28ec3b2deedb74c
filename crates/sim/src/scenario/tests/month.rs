//! An independent discrete-event model of Folding@Work, a published month-long protein folding run.
//! The model was used to calibrate the `folding-at-work` scenario. It has the scenario's workers
//! and tasks, but none of Muster's scheduling code and no network.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use muster_proto::{Span, Time};

use crate::scenario::{PoolSpec, Scenario, WorkSpec, shipped};
use muster_proto::rng::{Rng, mix};

#[test]
fn model_reproduces_the_published_figures() {
    let scenario = Scenario::parse(shipped("folding-at-work").unwrap()).unwrap();
    for seed in 1..=2 {
        let month = MonthModel::run(&scenario, seed);
        for (name, simulated) in month.figures() {
            let published = scenario.published_figures[name];
            let relative_error = simulated / published - 1.0;
            assert!(
                relative_error.abs() < 0.02,
                "seed {seed}: {name} is {simulated}, not {published}"
            );
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ModelEvent {
    /// The pool requests another pilot.
    Request,
    /// The batch system starts a pilot.
    Begin { pilot: usize },
    /// The batch system evicts a pilot.
    Evict { pilot: usize },
    /// A task ends. The event is stale if the pilot's `generation` has changed since.
    Done { pilot: usize, generation: u32 },
    /// The master notices that a task's worker has vanished.
    Missed { task: u64 },
}

#[derive(Debug)]
struct Pilot {
    /// If the pilot is evicted before this time, the batch system queues it again.
    restarts_until: Time,
    /// Incremented on each assignment and eviction, so that stale `Done` events are ignored.
    generation: u32,
    /// The running task and its start time.
    task: Option<(u64, Time)>,
}

struct MonthModel<'s> {
    pool: &'s PoolSpec,
    work: &'s WorkSpec,
    seed: u64,
    now: Time,
    event_queue: BinaryHeap<Reverse<(Time, ModelEvent)>>,
    rng: Rng,
    machines: u64,
    pilots: Vec<Pilot>,
    /// Tasks to run again. The most recently lost task is assigned first, as a master does.
    retry_stack: Vec<u64>,
    /// The highest task number that has been assigned.
    last_new_task: u64,
    assignment_count: u64,
    machines_used: BTreeSet<u64>,
    run_minutes: Vec<f64>,
}

impl<'s> MonthModel<'s> {
    fn run(scenario: &'s Scenario, seed: u64) -> Self {
        let pool = &scenario.pools[0];
        let mut month = MonthModel {
            pool,
            work: &scenario.work[0],
            seed,
            now: Time(0),
            event_queue: BinaryHeap::new(),
            rng: Rng::new(seed),
            machines: 0,
            pilots: Vec::new(),
            retry_stack: Vec::new(),
            last_new_task: 0,
            assignment_count: 0,
            machines_used: BTreeSet::new(),
            run_minutes: Vec::new(),
        };
        let is_free = |_: &u32| !month.rng.permille((pool.unavailable_share * 1e3) as u64);
        month.machines = (0..pool.machines).filter(is_free).count() as u64;
        (0..pool.initial_workers).for_each(|_| month.request_pilot());
        month.schedule_in(Span::ZERO, ModelEvent::Request);
        let end = Time(0) + scenario.span.unwrap().0;
        while let Some(Reverse((at, event))) = month.event_queue.pop() {
            if at > end {
                break;
            }
            month.now = at;
            month.handle_event(event);
        }
        month
    }

    fn figures(&self) -> [(&'static str, f64); 6] {
        let count = self.run_minutes.len() as f64;
        let mean = self.run_minutes.iter().sum::<f64>() / count;
        let squares = self.run_minutes.iter().map(|time| (time - mean).powi(2));
        let workers = self.pilots.iter().filter(|pilot| pilot.generation > 0);
        [
            ("assigned", self.assignment_count as f64),
            ("received", count),
            ("mean_minutes", mean),
            ("sd_minutes", (squares.sum::<f64>() / count).sqrt()),
            ("workers", workers.count() as f64),
            ("machines", self.machines_used.len() as f64),
        ]
    }

    fn handle_event(&mut self, event: ModelEvent) {
        match event {
            ModelEvent::Request => {
                if self.now > Time(0) {
                    self.request_pilot();
                }
                let interval = self.pool.request_interval.as_ref().unwrap().draw(&mut self.rng);
                self.schedule_in(interval, ModelEvent::Request);
            }
            ModelEvent::Begin { pilot } => {
                self.machines_used.insert(self.rng.below(self.machines));
                let time_to_eviction = self.pool.eviction.as_ref().unwrap().draw(&mut self.rng);
                self.schedule_in(time_to_eviction, ModelEvent::Evict { pilot });
                self.assign(pilot);
            }
            ModelEvent::Evict { pilot } => {
                self.pilots[pilot].generation += 1;
                if let Some((task, _)) = self.pilots[pilot].task.take() {
                    self.schedule_in(LOSS_DETECTION_TIME, ModelEvent::Missed { task });
                }
                if self.pilots[pilot].restarts_until > self.now {
                    self.enqueue_pilot(pilot);
                }
            }
            ModelEvent::Done { pilot, generation }
                if self.pilots[pilot].generation == generation =>
            {
                let (task, since) = self.pilots[pilot].task.take().unwrap();
                if self.rng.permille((self.work.failure_probability * 1e3) as u64) {
                    self.retry_stack.push(task)
                } else {
                    self.run_minutes.push(self.now.since(since).as_secs_f64() / 60.0)
                }
                self.assign(pilot);
            }
            ModelEvent::Done { .. } => {}
            ModelEvent::Missed { task } => self.retry_stack.push(task),
        }
    }

    fn request_pilot(&mut self) {
        let lifetime = self.pool.restart_period.as_ref().unwrap().draw(&mut self.rng);
        self.pilots.push(Pilot { restarts_until: self.now + lifetime, generation: 0, task: None });
        self.enqueue_pilot(self.pilots.len() - 1);
    }

    fn enqueue_pilot(&mut self, pilot: usize) {
        let queue = self.pool.queue_wait.as_ref().unwrap().draw(&mut self.rng);
        self.schedule_in(queue, ModelEvent::Begin { pilot });
    }

    fn assign(&mut self, pilot: usize) {
        let task = self.retry_stack.pop().unwrap_or_else(|| {
            self.last_new_task += 1;
            self.last_new_task
        });
        assert!(task <= self.work.tasks, "the scenario has enough tasks for the whole month");
        self.assignment_count += 1;
        self.pilots[pilot].generation += 1;
        self.pilots[pilot].task = Some((task, self.now));
        // Seed by task, so that all attempts of a task have the same run time.
        let mut rng = Rng::new(mix(mix(task) ^ self.seed));
        let generation = self.pilots[pilot].generation;
        self.schedule_in(self.work.run_time.draw(&mut rng), ModelEvent::Done { pilot, generation });
    }

    fn schedule_in(&mut self, after: Span, event: ModelEvent) {
        self.event_queue.push(Reverse((self.now + after, event)));
    }
}

/// An upper bound on the time until the master notices a vanished worker.
const LOSS_DETECTION_TIME: Span = Span::secs(35);
