//! Measures how long the scheduler takes to place a task, with few and with many foremen.
//!
//! All tasks have the same requirements and are ready before timing starts. Each placed task
//! completes immediately, so the time includes placement, lease completion and the search for a
//! free slot.

use anyhow::Result;
use muster_benches::{ns_each, shortest};
use muster_proto::task::{FileRef, Policy};
use muster_proto::{MasterId, Resources, Span, TaskId, TaskKey};
use muster_sched::{ChildId, ChildKind, ClassSpec, Placement, Scheduler, TaskInputs};

const TASKS: u64 = 200_000;
/// The maximum number of placements per call, as in one iteration of a driver's loop.
const PLACEMENTS_MAX: usize = 4_096;

struct NoFiles;

impl TaskInputs for NoFiles {
    fn for_each_input(&self, _key: TaskKey, _visit: &mut dyn FnMut(FileRef)) {}
}

fn main() -> Result<()> {
    println!("{:<10} {:>8} {:>12}", "children", "slots", "ns/task");
    for (children, workers) in [(2, 1), (2, 500), (5_000, 1)] {
        let elapsed = shortest(|| Ok(scheduler_with_tasks(children, workers)), place_all)?;
        let ns = ns_each(elapsed, TASKS as usize);
        println!("{children:<10} {:>8} {ns:>12.0}", children * workers);
    }
    Ok(())
}

/// Creates a scheduler with `children` foremen, each with `workers` one-core workers, and enqueues
/// all tasks.
fn scheduler_with_tasks(children: u32, workers: u32) -> Scheduler {
    let mut sched = Scheduler::new(1);
    let class = sched.acquire_class(ClassSpec {
        owner: MasterId(1),
        request: Resources::cores(1).into(),
        project_resources: muster_proto::counted::Counted::NONE,
        policy: Policy::default(),
        category: "bench".to_owned(),
        place: String::new(),
        features: String::new(),
        server: 0,
        has_speculation: false,
        leased_max: None,
        submitter: String::new(),
        needs_permits: false,
        excluded: Vec::new(),
        time_need: None,
        group: None,
        start_interval: None,
        template: None,
        trust: muster_proto::protection::TrustFacts::default(),
    });
    for child in (1..=children).map(ChildId) {
        sched.add_child(child, ChildKind::Foreman, "site", "host");
        sched.set_offer(child, &[(Resources::cores(1), workers)]);
    }
    for task in (1..=TASKS).map(TaskId) {
        let key = TaskKey { master: MasterId(1), task };
        sched.enqueue(key, class, None);
    }
    sched
}

fn place_all(mut sched: Scheduler) -> Result<Scheduler> {
    let mut placements: Vec<Placement> = Vec::with_capacity(PLACEMENTS_MAX);
    while sched.counts().ready > 0 {
        sched.place(PLACEMENTS_MAX, &NoFiles, &mut placements);
        for placement in placements.drain(..) {
            sched.complete(placement.key, Span::millis(10));
        }
    }
    Ok(sched)
}
