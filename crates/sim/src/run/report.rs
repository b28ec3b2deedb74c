//! The report of one simulation, with all values that tables and charts show.
//!
//! The field names are the keys of the stable JSON schema `muster.sim.run/1`. All values come from
//! observing the simulation. In field descriptions, a "run" is one execution of a task on a worker.

use std::collections::BTreeMap;

use muster_pool::JobTime;
use serde::Serialize;

/// The report of one scenario under one seed.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RunReport {
    /// `muster.sim.run/1`.
    pub schema: &'static str,
    /// The scenario's name.
    pub scenario: String,
    /// The scenario's own description.
    pub about: String,
    pub seed: u64,
    /// The `--set` options that overrode the scenario, each as `key=value`.
    pub set: Vec<String>,
    /// Tasks submitted.
    pub submitted: u64,
    /// Attempts that masters assigned to workers or foremen.
    pub assigned: u64,
    /// Successful results that users received.
    pub received: u64,
    /// Tasks that ended without a successful result.
    pub failed: u64,
    /// Run times of the successful results.
    pub execution_minutes: MeanAndDeviation,
    /// Workers that received at least one task. A restarted worker is counted once.
    pub workers: u64,
    /// Machines on which workers received tasks.
    pub machines: u64,
    /// The number of lost attempts by cause, such as `evicted`. Attempts that were unfinished at
    /// the end are listed under `open`. All counts plus `received` add up to `assigned`.
    pub losses: BTreeMap<&'static str, u64>,
    /// The workers' core time, split into busy, lost and idle.
    pub core_days: CoreDays,
    /// The same as `core_days.busy`, under the name that the JSON schema requires.
    pub busy_cpu_days: f64,
    /// The share of running core time that led to a successful result.
    pub goodput: f64,
    /// Seconds from the first submit to the last outcome, or to the end of the scenario's `span`.
    pub makespan_s: f64,
    /// Throughput, loads and the bottleneck.
    #[serde(flatten)]
    pub scaling: Scaling,
    /// Quantiles of the tasks' completion times.
    pub done: DoneTimes,
    /// Results, losses and waiting times by master, category, pool and site.
    pub groups: Vec<GroupReport>,
    /// Whether every task has an outcome.
    pub is_complete: bool,
    /// The scenario's `span` in seconds, if the simulation stopped there as planned, before every
    /// task had an outcome.
    pub planned_end_s: Option<f64>,
    /// Maps the name of each pool that ran out of workers for good to the time, in seconds, at
    /// which its last worker left. Empty if every task has an outcome.
    pub ended_pools: BTreeMap<String, f64>,
    /// Traffic between masters, sites and workers.
    pub links: Vec<LinkReport>,
    /// The load on the masters, which are the top of the hierarchy.
    pub top: MastersLoad,
    /// Hits and misses of the workers' and the foremen's file caches.
    pub caches: Vec<CacheReport>,
    /// The files that caused most traffic, at most 20.
    pub files: Vec<FileReport>,
    /// The latency of each hop of an attempt.
    pub latency: Vec<Latency>,
    /// Workers and tasks over time.
    pub timeline: Vec<TimelinePoint>,
    /// The pool names, in the same order as `TimelinePoint::workers`.
    pub pools: Vec<String>,
    /// The breakdown of job time for each pool that starts workers on demand.
    pub pool_times: Vec<PoolHours>,
    /// The scenario's events, such as a crash, which charts mark on their time axis.
    pub marks: Vec<Mark>,
    /// A row for each task with an outcome, if `RunOptions::lists_tasks` is set. Not in the JSON.
    #[serde(skip)]
    pub tasks: Vec<TaskRow>,
    /// A histogram of the run times of successful results.
    pub run_times: Vec<Bar>,
    /// Maps each category to its straggler threshold: the run time in seconds above which an
    /// attempt is aborted.
    pub abort_lines: BTreeMap<String, f64>,
    /// The scenario's `[claims]`: values reported for a real system, each beside the simulated
    /// value.
    pub claims: Vec<PublishedFigure>,
    /// Simulated events.
    pub events: u64,
    /// The number of inputs, such as messages and timer ticks, that all state machines handled.
    pub inputs: u64,
    /// Wall-clock seconds that the simulation took; 0 until the caller sets it. Does not affect
    /// `trace_hash`.
    pub wall_s: f64,
    /// Wall-clock microseconds per event; 0 until the caller sets it. Does not affect `trace_hash`.
    pub event_us: f64,
    /// The hash of all events, in hexadecimal.
    pub trace_hash: String,
}

/// A simulation's worker utilization and bottleneck, measured from the first submit.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Scaling {
    /// Whether the scenario sets `costs`, which simulates the CPU time of masters and foremen.
    pub has_costs: bool,
    /// Successful results per second.
    pub throughput_per_s: f64,
    /// The core time of successful results, divided by the simulated duration.
    pub speedup: f64,
    /// The core time of successful results, divided by the core time for which workers were up.
    pub efficiency: f64,
    /// The CPU utilization of the busiest master.
    pub master_load: f64,
    /// The CPU utilization of the busiest foreman.
    pub foreman_load: f64,
    /// The share of the workers' slots that runs have occupied.
    pub worker_load: f64,
    /// The greatest loads, in descending order.
    pub loads: Vec<ResourceLoad>,
    /// The resource that limited the simulation's throughput.
    pub bottleneck: String,
    /// Notes on assumptions, and on scenario keys that had no effect or an unexpected one.
    pub notes: Vec<String>,
    /// How each job list was parsed: used columns, ignored columns and skipped rows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub job_lists: Vec<String>,
}

/// The fraction of a simulation's duration for which one resource was busy.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ResourceLoad {
    /// A description of the resource. For several hosts or links of one kind, the busiest is
    /// reported.
    pub name: String,
    /// The share, from 0 to 1.
    pub load: f64,
}

/// A breakdown of the time used by a pool's jobs, in job-hours.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct PoolHours {
    pub pool: String,
    /// Time in the batch system's queue.
    pub queued_h: f64,
    /// Time running tasks. A partly used worker counts proportionally.
    pub used_h: f64,
    /// Time with an idle worker.
    pub idle_h: f64,
    /// Time in which the job ran without a connected worker.
    pub lost_h: f64,
}

impl PoolHours {
    pub(super) fn new(pool: &str, time: &JobTime) -> PoolHours {
        let hours = |ms: u64| ms as f64 / 3.6e6;
        PoolHours {
            pool: pool.to_owned(),
            queued_h: hours(time.queued),
            used_h: hours(time.used),
            idle_h: hours(time.idle),
            lost_h: hours(time.lost),
        }
    }
}

/// A task and its last attempt. Times are in seconds since the start.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct TaskRow {
    /// The name of the master's `[[master]]` table.
    pub master: String,
    /// The task's number at its master.
    pub task: u64,
    pub category: String,
    /// `done` if the task succeeded, and otherwise `failed`.
    pub outcome: &'static str,
    /// When the task was submitted.
    pub submitted_s: f64,
    /// When the last attempt began; empty if none did.
    pub started_s: Option<f64>,
    /// When the outcome reached the user.
    pub ended_s: f64,
    /// The pool of the worker.
    pub pool: String,
    /// The cores of one attempt.
    pub cores: f64,
    /// Attempts that were leased.
    pub attempts: u32,
    /// The job's ID in its job list, or its position if it has no ID. Empty for generated tasks.
    pub id: String,
    /// The person who submitted the task.
    pub submitter: String,
    /// The worker whose result was accepted.
    pub worker: String,
    /// The requested memory.
    pub memory_bytes: u64,
    /// The requested GPUs.
    pub gpus: u32,
    /// The time limit, if the task has one.
    pub time_limit_s: Option<f64>,
}

/// Quantiles of the tasks' completion times, in seconds since the first submit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct DoneTimes {
    /// The time by which half of the finished tasks had their outcomes.
    pub p50_s: f64,
    /// The time by which 95% of the finished tasks had their outcomes.
    pub p95_s: f64,
    /// The time by which 99% of the finished tasks had their outcomes.
    pub p99_s: f64,
}

/// Statistics for one master, category, pool or site.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct GroupReport {
    /// `master`, `category`, `pool` or `site`.
    pub by: String,
    /// The group's name. Masters or sites that one TOML table of the scenario defines share that
    /// table's name.
    pub name: String,
    /// Successful results.
    pub received: u64,
    /// Tasks that ended without a successful result.
    pub failed: u64,
    /// Runs that led to no outcome.
    pub lost: u64,
    /// Core days of the successful results.
    pub busy_core_days: f64,
    /// Core days of all other runs.
    pub lost_core_days: f64,
    /// The share of core time that led to a successful result.
    pub goodput: f64,
    /// The median of the time from the submit of a task to its first start, in seconds.
    pub wait_p50_s: f64,
    /// The 95th percentile of the time from submit to first start, in seconds.
    pub wait_p95_s: f64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct MeanAndDeviation {
    pub mean: f64,
    pub sd: f64,
}

/// Core time in days.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct CoreDays {
    /// Time in runs with a successful result.
    pub busy: f64,
    /// Time in runs that were lost, failed or superseded.
    pub lost: f64,
    /// Time in runs that are still running at the end, or whose results have not arrived.
    pub open: f64,
    /// Time in which a worker was up but the core had no task.
    pub idle: f64,
}

/// The traffic of one kind of link, in both directions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LinkReport {
    /// The name of the scenario table that defines the upper end of the link, the parents.
    pub upper: String,
    /// The name of the scenario table that defines the lower end, the children.
    pub lower: String,
    /// The roles at the upper and the lower end, which tell apart a site and a pool of one name.
    #[serde(skip)]
    pub roles: [&'static str; 2],
    /// Messages from parent to child.
    pub messages_down: u64,
    /// Messages from child to parent.
    pub messages_up: u64,
    /// Bytes of messages from parent to child.
    pub bytes_down: u64,
    /// Bytes of messages from child to parent.
    pub bytes_up: u64,
    /// Bytes of files from parent to child.
    pub files_down: u64,
    /// Bytes of files from child to parent.
    pub files_up: u64,
}

/// The load of all masters together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct MastersLoad {
    /// Messages sent and received, excluding users' messages.
    pub messages: u64,
    /// Bytes of these messages and of files.
    pub bytes: u64,
    /// Inputs handled by the masters' state machines.
    pub inputs: u64,
    /// Real CPU seconds used by the masters' state machines, or 0 if not measured. Does not affect
    /// `trace_hash`.
    #[serde(rename = "brain_s")]
    pub processing_s: f64,
}

/// Cache hits and misses of one level.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CacheReport {
    /// `foreman` or `worker`.
    pub level: String,
    /// Files that were cached when an attempt needed them.
    pub hits: u64,
    /// Files that were not cached, or still arriving.
    pub misses: u64,
    /// Bytes of the hits.
    pub hit_bytes: u64,
    /// Bytes fetched from parents.
    pub fetched_bytes: u64,
}

/// The traffic of one file, or of several together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct FileReport {
    /// The file's name, or a description of the group of files.
    pub name: String,
    /// The file's size, or 0 for a group of files.
    pub bytes: u64,
    /// Copies sent to masters.
    pub to_masters: u64,
    /// Copies sent to foremen.
    pub to_foremen: u64,
    /// Copies sent to workers.
    pub to_workers: u64,
    /// Bytes of all copies, counted on every link that they crossed.
    pub crossed_bytes: u64,
}

/// The latency of one hop.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Latency {
    /// One of `lease to worker`, `worker to start`, `end to user` and `lease to user`.
    pub hop: String,
    /// The number of values that were measured.
    pub count: u64,
    /// The median, in seconds.
    pub p50_s: f64,
    /// The 90 % quantile, in seconds.
    pub p90_s: f64,
    /// The 99 % quantile, in seconds.
    pub p99_s: f64,
}

/// A point of the timeline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct TimelinePoint {
    /// Seconds since the start.
    pub at_s: u64,
    /// Running workers by pool.
    pub workers: Vec<u32>,
    /// The number of runs in progress.
    pub running: u64,
    /// Results received so far.
    pub received: u64,
    /// Attempts assigned so far.
    pub assigned: u64,
}

/// A scenario event that is marked in charts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Mark {
    /// Seconds since the start.
    pub at_s: u64,
    /// The letter that marks the event.
    pub label: String,
    /// A description of the event.
    pub what: String,
}

/// A bar of a histogram.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Bar {
    /// The upper limit in seconds.
    pub to_s: u64,
    pub count: u64,
}

/// A published figure next to the simulated one.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct PublishedFigure {
    /// One of `assigned`, `received`, `mean_minutes`, `sd_minutes`, `workers`, `machines`,
    /// `busy_cpu_days` and `makespan_s`.
    pub name: String,
    /// The published value.
    pub published: f64,
    /// The value that emerged from the simulation.
    pub emerged: f64,
}

impl RunReport {
    /// The name of the JSON schema.
    pub const SCHEMA: &'static str = "muster.sim.run/1";

    /// Returns the simulated value that corresponds to the published figure `name`.
    pub fn figure(&self, name: &str) -> Option<f64> {
        Some(match name {
            "assigned" => self.assigned as f64,
            "received" => self.received as f64,
            "mean_minutes" => self.execution_minutes.mean,
            "sd_minutes" => self.execution_minutes.sd,
            "workers" => self.workers as f64,
            "machines" => self.machines as f64,
            "busy_cpu_days" => self.core_days.busy,
            "makespan_s" => self.makespan_s,
            _ => return None,
        })
    }
}
