//! Builds the `RunReport` from the measurements of a finished simulation.

use std::collections::BTreeMap;

use muster_pool::JobTime;
use muster_proto::Time;

use crate::role_machine::RoleMachine;
use crate::run::RunOptions;
use crate::run::metrics::groups::Groups;
use crate::run::metrics::traffic::MasterTraffic;
use crate::run::metrics::{AbortThresholds, ActorLevel, FileTotals, RunMetrics, core_microseconds};
use crate::run::report::{
    Bar, CacheReport, CoreDays, DoneTimes, Latency, MastersLoad, MeanAndDeviation, PoolHours,
    PublishedFigure, RunReport,
};
use crate::scenario::Scenario;
use crate::world::{StateMachineCost, World};

/// Number of bars in the run time histogram.
const HISTOGRAM_BARS: u64 = 40;

/// Returns the report of a finished run.
///
/// `job_time` is the time used by each pool's batch jobs. `pool_end_times_s` says when each pool ran out
/// of workers for good. Both are keyed by pool name.
pub(in crate::run) fn make_report(
    scenario: &Scenario,
    options: &RunOptions,
    mut world: World<RoleMachine, RunMetrics>,
    job_time: BTreeMap<String, JobTime>,
    pool_end_times_s: BTreeMap<String, f64>,
    submitted: u64,
) -> RunReport {
    let cost = masters_cost(&world);
    let inputs_handled = state_machine_input_count(&world);
    let events = world.event_count();
    let now = world.now();
    world.observer.attempts.count_running(now);
    let scaling = super::scaling::measure(scenario, &world);
    let mut metrics = world.into_observer();
    metrics.add_point(now);
    let attempts = &metrics.attempts;
    let (links, MasterTraffic { messages, bytes }) = metrics.traffic.reports();
    let core_days = core_days(&metrics, now);

    let sum = attempts.run_time_sum;
    let squares = attempts.run_time_squares;
    let execution_minutes = mean_and_sd(sum, squares, attempts.succeeded);
    let first_submit = attempts.first_submit.unwrap_or_default();
    let is_complete = attempts.tasks_ended() == submitted;
    let pool_names = scenario.pools.iter().map(|pool| pool.name.clone());
    let task_rows = attempts.task_rows.as_ref();
    let tasks = task_rows.map(|rows| rows.complete(scenario));
    let pool_hours = |(pool, time): (&String, _)| PoolHours::new(pool, time);
    let mut report = RunReport {
        schema: RunReport::SCHEMA,
        scenario: options.name.clone(),
        about: scenario.about.clone(),
        seed: options.seed,
        set: options.overrides.clone(),
        submitted,
        assigned: attempts.leased_count,
        received: attempts.succeeded,
        failed: attempts.failed,
        execution_minutes,
        workers: metrics.used_worker_count(),
        machines: metrics.machines_used.len() as u64,
        losses: losses(&metrics),
        core_days,
        busy_cpu_days: core_days.busy,
        goodput: goodput(core_days.busy, core_days.lost),
        makespan_s: attempts.latest_outcome.since(first_submit).as_secs_f64(),
        scaling,
        done: done_times(&metrics),
        groups: attempts.groups.reports(),
        is_complete,
        planned_end_s: scenario.span.filter(|_| !is_complete).map(|span| span.0.as_secs_f64()),
        ended_pools: pool_end_times_s.into_iter().filter(|_| !is_complete).collect(),
        links,
        // The masters are the top of the hierarchy.
        top: MastersLoad {
            messages,
            bytes,
            inputs: cost.inputs,
            processing_s: cost.nanoseconds as f64 / 1e9,
        },
        caches: caches(&metrics),
        files: metrics.file_traffic.reports(),
        latency: latency(&metrics),
        timeline: metrics.timeline.points.clone(),
        pools: pool_names.collect(),
        pool_times: job_time.iter().map(pool_hours).collect(),
        marks: metrics.event_marks.clone(),
        tasks: tasks.unwrap_or_default(),
        run_times: run_times(&metrics),
        abort_lines: straggler_thresholds(scenario, &attempts.groups),
        claims: Vec::new(),
        events,
        inputs: inputs_handled,
        wall_s: 0.0,
        event_us: 0.0,
        trace_hash: format!("{:016x}", metrics.event_hash.value()),
    };
    report.claims = compare_with_published(scenario, &report);
    report
}

/// Returns how many inputs all masters' state machines handled, and how many nanoseconds that took.
fn masters_cost(world: &World<RoleMachine, RunMetrics>) -> StateMachineCost {
    let masters =
        world.actors().filter(|actor| world.observer.level_of(*actor) == ActorLevel::Master);
    masters.map(|actor| world.state_machine_cost(actor)).fold(
        StateMachineCost::default(),
        |sum, cost| StateMachineCost {
            inputs: sum.inputs + cost.inputs,
            nanoseconds: sum.nanoseconds + cost.nanoseconds,
        },
    )
}

fn state_machine_input_count(world: &World<RoleMachine, RunMetrics>) -> u64 {
    world.actors().map(|actor| world.state_machine_cost(actor).inputs).sum()
}

fn core_days(metrics: &RunMetrics, now: Time) -> CoreDays {
    let attempts = &metrics.attempts;
    let available_core_us = metrics.present_core_us(now) - metrics.core_us_before_submit;
    CoreDays {
        busy: core_us_to_days(attempts.success_core_us),
        lost: core_us_to_days(
            attempts.run_core_us.saturating_sub(attempts.success_core_us + attempts.open_core_us),
        ),
        open: core_us_to_days(attempts.open_core_us),
        idle: core_us_to_days(available_core_us.saturating_sub(attempts.run_core_us)),
    }
}

fn core_us_to_days(core_us: u128) -> f64 {
    // A day has 86,400 million microseconds.
    core_us as f64 / 86_400e6
}

/// Returns the mean and standard deviation of `count` times, in minutes. `sum` is the sum of the
/// times in seconds, and `squares` is the sum of their squares.
fn mean_and_sd(sum: f64, squares: f64, count: u64) -> MeanAndDeviation {
    if count == 0 {
        return MeanAndDeviation::default();
    }
    let mean = sum / count as f64;
    let variance = (squares / count as f64 - mean * mean).max(0.0);
    MeanAndDeviation { mean: mean / 60.0, sd: variance.sqrt() / 60.0 }
}

/// Counts the lost attempts by cause. Unfinished attempts are listed under `open`.
fn losses(metrics: &RunMetrics) -> BTreeMap<&'static str, u64> {
    let mut losses = BTreeMap::new();
    for (cause, count) in &metrics.attempts.losses {
        *losses.entry(cause.name()).or_default() += count;
    }
    losses.retain(|_, count| *count > 0);
    let open = metrics.attempts.open_count();
    if open > 0 {
        losses.insert("open", open);
    }
    losses
}

/// Returns how often the workers and the foremen found a task's input files in their caches.
fn caches(metrics: &RunMetrics) -> Vec<CacheReport> {
    let inputs = &metrics.inputs;
    // A needed file that was not fetched is a hit.
    let level = |level: &str, needed: FileTotals, fetched: FileTotals| CacheReport {
        level: level.to_owned(),
        hits: needed.files.saturating_sub(fetched.files),
        misses: fetched.files,
        hit_bytes: needed.bytes.saturating_sub(fetched.bytes),
        fetched_bytes: fetched.bytes,
    };
    let mut caches = Vec::new();
    if inputs.needed.files > 0 {
        caches.push(level("worker", inputs.needed, inputs.by_workers));
    }
    if inputs.from_foremen.files > 0 {
        caches.push(level("foreman", inputs.from_foremen, inputs.by_foremen));
    }
    caches
}

/// Returns the times by which 50 %, 95 % and 99 % of the finished tasks had their outcomes.
fn done_times(metrics: &RunMetrics) -> DoneTimes {
    let attempts = &metrics.attempts;
    // Clamp to the last outcome, because a quantile is rounded up to the end of its histogram
    // bucket.
    let last_s =
        attempts.latest_outcome.since(attempts.first_submit.unwrap_or_default()).as_secs_f64();
    let done = &attempts.completion_times;
    DoneTimes {
        p50_s: done.permille(500).min(last_s),
        p95_s: done.permille(950).min(last_s),
        p99_s: done.permille(990).min(last_s),
    }
}

fn latency(metrics: &RunMetrics) -> Vec<Latency> {
    let latencies = &metrics.attempts.hop_latencies;
    let hops = [
        ("lease to worker", &latencies.lease_to_worker),
        ("worker to start", &latencies.worker_to_start),
        ("end to user", &latencies.end_to_user),
        ("lease to user", &latencies.lease_to_user),
    ];
    hops.iter()
        .filter(|(_, spans)| spans.count() > 0)
        .map(|(hop, spans)| Latency {
            hop: (*hop).to_owned(),
            count: spans.count(),
            p50_s: spans.permille(500),
            p90_s: spans.permille(900),
            p99_s: spans.permille(990),
        })
        .collect()
}

fn run_times(metrics: &RunMetrics) -> Vec<Bar> {
    let run_times = &metrics.attempts.run_times;
    if run_times.count() == 0 {
        return Vec::new();
    }
    let bars = run_times.histogram(HISTOGRAM_BARS).into_iter();
    bars.map(|(to_s, count)| Bar { to_s, count }).collect()
}

/// Returns the run time above which a task counts as a straggler, by category.
fn straggler_thresholds(scenario: &Scenario, groups: &Groups) -> AbortThresholds {
    let mut thresholds = AbortThresholds::new();
    for work in &scenario.work {
        thresholds.extend(work.kinds().iter().filter_map(|kind| {
            // With `fast_abort = 3`, a straggler takes over three times the mean run time.
            let threshold = work.fast_abort? * groups.mean_run_time_s(&kind.category)?;
            Some((kind.category.clone(), threshold))
        }));
    }
    thresholds
}

/// Pairs each published figure that the scenario quotes with its simulated value.
fn compare_with_published(scenario: &Scenario, report: &RunReport) -> Vec<PublishedFigure> {
    let figures = scenario.published_figures.iter();
    figures
        .filter_map(|(name, published)| {
            Some(PublishedFigure {
                name: name.clone(),
                published: *published,
                emerged: report.figure(name)?,
            })
        })
        .collect()
}

impl RunMetrics {
    /// Returns the number of workers that received a task.
    fn used_worker_count(&self) -> u64 {
        self.actors.iter().filter(|actor| actor.was_used).count() as u64
    }

    /// Returns the core time for which workers were up, including workers that are still up.
    pub(super) fn present_core_us(&self, now: Time) -> u128 {
        let still_up: u128 = self
            .actors
            .iter()
            .filter_map(|actor| {
                Some(core_microseconds(actor.cores_milli, now.since(actor.up_since?)))
            })
            .sum();
        self.present_core_us + still_up
    }
}

/// Returns the fraction of the running time that was not lost.
fn goodput(busy_days: f64, lost_days: f64) -> f64 {
    let running_days = busy_days + lost_days;
    if running_days > 0.0 { busy_days / running_days } else { 0.0 }
}
