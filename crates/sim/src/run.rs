//! Runs a scenario: builds its world, applies its pools and events, and measures the result.
//!
//! The simulation uses the daemons' state machines, in the same simulated world as the chaos tests.
//! [`RunReport`] contains all measurements.

mod build;
mod draws;
mod kept_pool;
mod metrics;
mod pools;
mod quantiles;
mod recorded_work;
mod report;
mod submits;

use muster_proto::{Span, Time};

pub use muster_sched::{Candidate, PlacementPolicy};
pub use recorded_work::RecordedWork;
pub use report::{
    Bar, CacheReport, CoreDays, DoneTimes, FileReport, GroupReport, Latency, LinkReport, Mark,
    MastersLoad, MeanAndDeviation, PoolHours, PublishedFigure, ResourceLoad, RunReport, Scaling,
    TaskRow, TimelinePoint,
};

use crate::role_machine::RoleMachine;
use crate::scenario::{EventAction, Scenario};
use crate::world::World;

use build::{BuiltScenario, build_world};
use metrics::{LossCause, RunMetrics};
use pools::{PoolEvent, Pools};

/// Simulation options that are not part of the scenario.
#[derive(Clone, Debug, Default)]
pub struct RunOptions {
    /// The scenario's name, for the report.
    pub name: String,
    /// The seed of all random numbers.
    pub seed: u64,
    /// The `--set` overrides that were applied to the scenario, for the report.
    pub overrides: Vec<String>,
    /// A real clock in nanoseconds, to measure the time that masters' state machines take. Nothing
    /// in the simulation depends on it.
    pub stopwatch: Option<fn() -> u64>,
    /// Whether the report lists each task.
    pub lists_tasks: bool,
    /// If set, all masters and foremen place tasks with this policy instead of the scenario's
    /// algorithm.
    pub placement: Option<std::sync::Arc<dyn PlacementPolicy>>,
}

/// How far a simulation has come.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The simulated time so far.
    pub simulated: Span,
    pub tasks_ended: u64,
    /// The number of tasks in the whole scenario.
    pub tasks: u64,
}

/// Runs `scenario` for its configured duration (`span`). Without a `span`, runs it until every task
/// has an outcome, or until no more progress is possible.
pub fn run(scenario: &Scenario, options: &RunOptions) -> RunReport {
    run_with_progress(scenario, options, &mut |_| {})
}

/// Like [`run`], but calls `on_progress` every few thousand events.
pub fn run_with_progress(
    scenario: &Scenario,
    options: &RunOptions,
    on_progress: &mut dyn FnMut(Progress),
) -> RunReport {
    run_to_end(scenario, options, build_world(scenario, &[], options), on_progress)
}

/// Runs a single-master scenario with `work` in place of the scenario's own tasks. `work` must be
/// in submission order.
pub fn run_recorded(scenario: &Scenario, work: &[RecordedWork], options: &RunOptions) -> RunReport {
    run_to_end(scenario, options, build_world(scenario, work, options), &mut |_| {})
}

fn run_to_end(
    scenario: &Scenario,
    options: &RunOptions,
    built: BuiltScenario,
    on_progress: &mut dyn FnMut(Progress),
) -> RunReport {
    let BuiltScenario { mut world, mut pools, actors_by_name, task_count } = built;
    let deadline = scenario.span.map(|span| Time(0) + span.0);
    let last_event_at = Time(0) + scenario.last_action_at().0;
    for (n, event) in scenario.events.iter().enumerate() {
        pools.schedule(Time(0) + event.at.0, PoolEvent::ScenarioEvent(n));
    }
    let mut is_measuring = false;
    for step in 1_u64.. {
        if step.is_multiple_of(PROGRESS_STEPS) {
            let simulated = world.now().since(Time(0));
            let tasks_ended = world.observer.tasks_ended();
            on_progress(Progress { simulated, tasks_ended, tasks: task_count });
        }
        // Measure CPU load from the first submit onwards.
        if !is_measuring && world.observer.has_submit() {
            is_measuring = true;
            world.reset_processor_times();
        }
        let next = [world.next_at(), pools.next_at()].into_iter().flatten();
        let Some(at) = next.min().filter(|at| deadline.is_none_or(|deadline| *at <= deadline))
        else {
            break;
        };
        let all_tasks_ended = world.observer.tasks_ended() == task_count && deadline.is_none();
        let no_workers_left = pools.have_ended() && deadline.is_none() && at > last_event_at;
        // Running tasks count as activity however long they take, unless they hang.
        let active_until = world.latest_run_end().max(last_event_at);
        let is_stalled = at > world.observer.latest_outcome().max(active_until) + STALL_TIMEOUT;
        if all_tasks_ended || no_workers_left || is_stalled {
            break;
        }
        world.observer.sample_timeline(at);
        if pools.next_at() == Some(at) {
            world.run_until(at);
            match pools.pop_event() {
                Some(PoolEvent::ScenarioEvent(n)) => {
                    perform_event(scenario, n, &mut world, &mut pools, &actors_by_name)
                }
                Some(pool_event) => pools.handle_event(pool_event, &mut world),
                None => {}
            }
        } else {
            world.process_next_event();
        }
    }
    if let Some(deadline) = deadline.filter(|_| world.observer.tasks_ended() < task_count) {
        world.run_until(deadline);
    }
    let job_time = pools.job_time();
    let exhausted_pools = pools.exhausted_pools(scenario);
    metrics::make_report(scenario, options, world, job_time, exhausted_pools, task_count)
}

/// The number of events between two reports of progress.
const PROGRESS_STEPS: u64 = 4_096;
/// The simulation gives up after this long without a running task or a submit.
const STALL_TIMEOUT: Span = Span::secs(60 * 24 * 3_600);

/// Converts a span to hours, rounded to two decimal places.
fn span_in_hours(span: Span) -> f64 {
    // 36 seconds are a hundredth of an hour.
    (span.as_secs_f64() / 36.0).round() / 100.0
}

/// Applies the scenario's `n`-th event.
fn perform_event(
    scenario: &Scenario,
    n: usize,
    world: &mut World<RoleMachine, RunMetrics>,
    pools: &mut Pools,
    actors_by_name: &build::ActorsByName,
) {
    let event = &scenario.events[n];
    let now = world.now();
    let description = match &event.action {
        EventAction::Add { pool, workers } => {
            pools.request_workers(pool, *workers, world);
            format!("{workers} workers are requested in {pool}")
        }
        EventAction::Remove { pool, workers } => {
            pools.remove_workers(pool, *workers, world);
            format!("{workers} workers of {pool} are removed")
        }
        EventAction::Cut { site, duration } => {
            let heals_at = now + duration.0;
            if let Some(foreman) = actors_by_name.get(site) {
                for parent in world.parents(*foreman).to_vec() {
                    world.cut_direction(*foreman, parent, heals_at);
                    world.cut_direction(parent, *foreman, heals_at);
                }
            }
            format!("{site} is cut off for {} h", span_in_hours(duration.0))
        }
        EventAction::Crash { name, duration } => {
            if let Some(actor) = actors_by_name.get(name) {
                world.observer.kill_cause = LossCause::Crash;
                world.observer.add_outage(now, *actor, duration.0);
                world.kill_process(*actor, Some(duration.0));
            }
            format!("{name} dies, and is back after {} h", span_in_hours(duration.0))
        }
        EventAction::Suspend { name, duration } => {
            if let Some(actor) = actors_by_name.get(name) {
                world.observer.add_outage(now, *actor, duration.0);
                world.pause_process(*actor, duration.0);
            }
            format!("{name} is suspended for {} h", span_in_hours(duration.0))
        }
    };
    world.observer.add_mark(now, &event.label, description);
}
