//! Simulator scenarios, which describe masters and their work, sites and their links, worker pools,
//! and events.
//!
//! A scenario is one TOML file. [`Scenario::load`] reads it with overrides (`--set`) applied, and
//! reports an error in one sentence with its line. Quantities have units (`"188min"`, `"64MiB"`,
//! `"1Gbit/s"`), random times are a [`Dist`], every number has bounds, unknown keys are refused,
//! and every name must refer to something. `scenarios/README.md` documents each key; [`SHIPPED`]
//! contains the built-in scenarios.
//!
//! Work is either generated or read from a job list. A job list's rows are unrelated to the batch
//! jobs in which a pool runs its workers.
//!
//! Scenarios are simulated by the `run` module. This module does no file IO: the caller supplies
//! file contents.

mod costs;
mod daily_hours;
mod dist;
mod host_times;
mod job_list;
mod measured_times;
mod overrides;
mod parse;
mod quantity;
mod rows;
mod shipped;
mod tables;
mod totals;
mod validate;
mod values;
mod work_keys;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::task::Algorithm;
use muster_proto::{Resources, Span};

pub use costs::Costs;
pub use daily_hours::DailyHours;
pub use dist::{Dist, SHAPE_MAX, SHAPE_MIN, SPREAD_MAX};
pub use host_times::HostTimes;
pub use job_list::{
    InvalidJobs, JobKind, JobList, LinkedFile, ListedTask, NamedFile, ParsedJob, TaskLinks,
    TaskNames, category_name, has_fixed_format, write_table,
};
pub use measured_times::{InvalidTimes, MeasuredTimes};
pub use overrides::{Override, RUNS_MAX, Variant, sweep};
pub use parse::InvalidScenario;
pub use quantity::{Bytes, Duration, InvalidQuantity, Rate};
pub use rows::{InvalidRow, UnreadableRows};
pub use shipped::{SHIPPED, shipped};

/// The scenario reference manual, which lists the keys of each TOML table.
pub const MANUAL: &str = include_str!("../scenarios/README.md");

/// A parsed and validated scenario.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The scenario's description and the source of its numbers, for the report.
    pub about: String,
    /// The simulated duration. If `None`, the simulation ends when all work is done.
    pub span: Option<Duration>,
    /// Published results to compare the simulation with, keyed by their name in the report.
    pub published_figures: BTreeMap<String, f64>,
    pub masters: Vec<MasterSpec>,
    /// The work that users submit.
    pub work: Vec<WorkSpec>,
    /// Sites with a foreman.
    pub sites: Vec<SiteSpec>,
    /// The pools that start workers.
    pub pools: Vec<PoolSpec>,
    /// Scripted events, such as crashes.
    pub events: Vec<EventSpec>,
    /// The properties of the hosts' disks.
    pub disk: DiskSpec,
    /// The CPU and disk costs of masters and foremen. If `None`, they are charged only the
    /// `task_cost` of their `MasterSpec` or `SiteSpec`.
    pub costs: Option<Costs>,
    /// Whether workers at the same site fetch large files from each other.
    pub has_peer_transfers: bool,
    /// Warnings for the report, for example about a key that has no effect.
    pub notes: Vec<String>,
}

impl Scenario {
    /// Reads a scenario that refers to no other files.
    ///
    /// # Errors
    /// Fails if the scenario is invalid.
    pub fn parse(text: &str) -> Result<Self, InvalidScenario> {
        Self::load(text, &[], &mut |_| Err("there are no files at hand".to_owned()))
    }

    /// Returns the time of the last scripted action: a submit, the opening of a pool, or an event.
    pub fn last_action_at(&self) -> Duration {
        let submits = self.work.iter().map(WorkSpec::last_submit);
        let pools = self.pools.iter().map(|pool| pool.opens_at);
        let events = self.events.iter().map(EventSpec::end);
        let all = submits.chain(pools).chain(events);
        all.max().unwrap_or_default()
    }

    /// Returns messages for the user that describe how the job lists were parsed.
    pub fn describe_lists(&self) -> Vec<String> {
        let lists = self.work.iter().filter_map(|work| work.jobs.as_deref());
        lists.flat_map(|list| list.description.iter().cloned()).collect()
    }
}

/// A `[[master]]` table: one or more identical masters.
#[derive(Clone, Debug)]
pub struct MasterSpec {
    /// The masters' name. If `count` is above 1, each gets a numeric suffix, starting at 1.
    pub name: String,
    /// The number of masters.
    pub count: u32,
    /// The link between the master's host and all other hosts.
    pub link: LinkSpec,
    /// The master's fair-share weight at sites that it shares with other masters. The default is 1.
    pub weight: Option<f64>,
    /// The minimum latency between the master and any child. Equals the latency of `link` if the
    /// scenario sets that latency, and is zero otherwise.
    pub latency_min: Duration,
    /// The master's relative CPU speed. The scenario's costs are divided by this value.
    pub processor_speed: f64,
    /// The CPU time that the master uses per task.
    pub task_cost: Duration,
}

/// A `[[work]]` table: either a job list, or generated tasks that differ only in their run time.
#[derive(Clone, Debug)]
pub struct WorkSpec {
    /// The `[[master]]` table whose masters get this work, or `None` for all masters. Each master
    /// gets all the tasks.
    pub master: Option<String>,
    /// The number of tasks for each master.
    pub tasks: u64,
    /// When the tasks are submitted, from the start of the simulation.
    pub at: Duration,
    /// A name for similar tasks.
    pub category: String,
    /// Whole cores per task.
    pub cores: u32,
    /// GPUs per task.
    pub gpus: u32,
    /// The number of nodes of each task, or 0 for an ordinary task.
    pub nodes: u32,
    /// The run time after which a task fails.
    pub time_limit: Option<Duration>,
    /// The person who submits the tasks, or `None` for the project's owner.
    pub submitter: Option<String>,
    /// Memory per task.
    pub memory: Bytes,
    /// The run time on a machine of speed 1; the same for every attempt of a task.
    pub run_time: Dist,
    /// The job list, if there is one. A row's settings override the other fields.
    pub jobs: Option<Arc<JobList>>,
    /// The probability that a run fails, between 0 and 1.
    pub failure_probability: f64,
    /// The probability that an attempt never ends, between 0 and 1.
    pub hang_probability: f64,
    /// The number of times that a failed task is retried.
    pub retries: u16,
    /// Tasks with a higher priority are served first.
    pub priority: i32,
    /// The straggler threshold, at least 1. With a value of 3, a task is aborted after three times
    /// the mean run time of its category.
    pub fast_abort: Option<f64>,
    /// The scheduling algorithm, or `None` for the default.
    pub algorithm: Option<Algorithm>,
    /// The sizes of the files that all these tasks read.
    pub shared_inputs: Vec<Bytes>,
    /// The size of each task's own input; none if 0.
    pub own_input_bytes: Bytes,
    /// The size of each task's output; none if 0.
    pub output_bytes: Bytes,
    /// The index of this table in [`Scenario::work`].
    pub table: usize,
    /// The number of tasks per initial worker. If set, it determines `tasks`.
    pub tasks_per_worker: Option<u32>,
    /// The category of an earlier `[[work]]` whose tasks must all succeed before these tasks start.
    pub after: Option<String>,
    /// Whether a straggler runs a second time, instead of being aborted.
    pub speculation: bool,
    /// Preferred sites or hosts, best first.
    pub preferred: Vec<String>,
    /// The maximum number of tasks that run at once.
    pub running_max: Option<u32>,
    /// The size of a checkpoint, if the tasks make any.
    pub checkpoint_bytes: Option<Bytes>,
    /// The run time between two checkpoints.
    pub checkpoint_interval: Option<Duration>,
    /// Whether outputs that other tasks read stay at their sites.
    pub keeps_intermediates: bool,
}

impl WorkSpec {
    /// Returns the default task settings, which the rows of a job list may override.
    pub fn default_kind(&self) -> JobKind {
        JobKind {
            category: self.category.clone(),
            cores: self.cores,
            memory_bytes: self.memory.0,
            priority: 0,
            gpus: self.gpus,
            nodes: self.nodes,
            time_limit: self.time_limit.map(|limit| limit.0),
            submitter: self.submitter.clone(),
        }
    }

    /// Returns each distinct combination of task settings (a "kind"). Generated tasks have only
    /// one.
    pub fn kinds(&self) -> Cow<'_, [JobKind]> {
        match &self.jobs {
            Some(list) => Cow::Borrowed(&list.kinds),
            None => Cow::Owned(vec![self.default_kind()]),
        }
    }

    /// Returns the jobs of the list, or no jobs if the tasks are generated.
    pub fn listed(&self) -> &[ListedTask] {
        self.jobs.as_ref().map_or(&[], |list| &list.jobs)
    }

    /// Returns the time at which the last task is submitted.
    pub fn last_submit(&self) -> Duration {
        let last = self.listed().iter().map(|job| job.at).max();
        Duration(self.at.0 + last.unwrap_or_default())
    }

    /// Returns whether this work is submitted to the masters named `master`.
    pub fn is_for(&self, master: &str) -> bool {
        self.master.as_ref().is_none_or(|name| name == master)
    }
}

/// A `[[site]]` table: one or more identical sites, each with a foreman.
#[derive(Clone, Debug)]
pub struct SiteSpec {
    /// Whether all of these sites share one external link, as on one campus.
    pub shares_link: bool,
    /// The size of each site's reserve, in hours of work.
    pub reserve_hours: f64,
    /// The sites' name. If `count` is above 1, each gets a numeric suffix, starting at 1.
    pub name: String,
    /// The number of sites. At least 1, because tables with a count of 0 are dropped.
    pub count: u32,
    /// The name of the parents' `[[site]]` or `[[master]]` table. If that table describes several
    /// parents, the foremen are divided evenly among them. If `None`, each foreman is a child of
    /// every master.
    pub parent: Option<String>,
    /// The link between the site and everything outside.
    pub link: LinkSpec,
    /// The link of each host inside the site.
    pub lan: LinkSpec,
    /// The size of the foreman's cache.
    pub cache: Bytes,
    /// The foreman's relative CPU speed. The scenario's costs are divided by this value.
    pub processor_speed: f64,
    /// The CPU time that the foreman uses per task.
    pub task_cost: Duration,
}

/// The link between two hosts.
#[derive(Clone, Debug)]
pub struct LinkSpec {
    /// One-way latency.
    pub latency: Duration,
    /// The bandwidth, shared by all transfers.
    pub bandwidth: Rate,
    /// The packet loss, between 0 and 1.
    pub loss: f64,
}

/// A `[[pool]]` table: workers that one batch system starts.
#[derive(Clone, Debug)]
pub struct PoolSpec {
    /// The name used in charts and in the workers' names.
    pub name: String,
    /// The kind of batch system, for the report.
    pub kind: PoolKind,
    /// The `[[site]]` table whose sites each get a copy of this pool. If `None`, the workers
    /// connect directly to the masters.
    pub site: Option<String>,
    /// The campus link of workers that connect directly to the masters. Defaults to the same values
    /// as the masters' link.
    pub link: Option<LinkSpec>,
    /// The number of machines that the workers run on.
    pub machines: u32,
    /// The share of machines that are never free, between 0 and 1.
    pub unavailable_share: f64,
    /// The speed of the machines; 1 is the reference.
    pub speed: Option<SpeedDistribution>,
    /// Cores of one worker.
    pub cores: u32,
    /// GPUs of one worker.
    pub gpus: u32,
    /// Memory of one worker.
    pub memory: Bytes,
    /// The size of one worker's cache and sandboxes.
    pub disk: Bytes,
    /// Workers requested when the pool opens.
    pub initial_workers: u32,
    /// The number of workers for all of the pool's sites together. If set, it determines
    /// `initial_workers`.
    pub total_workers: Option<u32>,
    /// The time between requests for further workers, or `None` for no further requests.
    pub request_interval: Option<Dist>,
    /// The time after which the pool opens.
    pub opens_at: Duration,
    /// The time that a worker waits in the batch system's queue, initially and after each eviction.
    pub queue_wait: Option<Dist>,
    /// The time until a worker is evicted, or `None` for no evictions.
    pub eviction: Option<Dist>,
    /// The wall time limit of the batch system.
    pub walltime: Option<Duration>,
    /// The time between the warning that a worker gets and its eviction. If `None`, workers are
    /// killed without warning.
    pub eviction_notice: Option<Duration>,
    /// The hours of the day during which the pool has workers, or `None` for all day.
    pub hours: Option<DailyHours>,
    /// Periods during which all of the pool's workers are down.
    pub outages: Option<OutageSpec>,
    /// The periods during which each machine is available and runs a worker.
    pub hosts: Option<HostTimes>,
    /// The period during which an evicted worker is restarted, counted from the time when the
    /// worker was first requested. `None` means no restarts.
    pub restart_period: Option<Dist>,
    /// The `muster pool` options, if the pool starts workers on demand.
    pub on_demand: Option<OnDemandSpec>,
}

/// Outages that affect all workers of a pool at once.
#[derive(Clone, Debug)]
pub struct OutageSpec {
    /// The time from the end of one outage to the start of the next.
    pub interval: Dist,
    /// How long an outage lasts.
    pub duration: Dist,
}

/// The options of a pool that starts workers on demand, and the failure rates of its batch system.
#[derive(Clone, Copy, Debug)]
pub struct OnDemandSpec {
    /// Whether each batch job requests what the waiting tasks need. The pool's cores, memory and
    /// GPUs are then the limits of a job.
    pub sizes_jobs: bool,
    pub min_workers: u32,
    /// The maximum number of workers, including queued workers.
    pub max_workers: u32,
    /// The maximum number of queued jobs until the first worker has connected.
    pub backlog: u32,
    /// The time after which a job that has not started is cancelled.
    pub queue_time: Duration,
    /// The time without a task after which a worker leaves.
    pub idle: Duration,
    /// The probability that a job is refused, between 0 and 1.
    pub refusal_chance: f64,
    /// The probability that a request to cancel a job, or a reply from the batch system, is lost.
    pub silence_chance: f64,
}

/// The kind of a batch system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PoolKind {
    /// A cluster under Sun Grid Engine.
    Sge,
    /// A cluster under Slurm.
    Slurm,
    /// Desktops and clusters under HTCondor.
    Condor,
    /// Rented virtual machines.
    Cloud,
    /// Machines of volunteers.
    Volunteer,
}

/// The distribution of the machines' speeds.
#[derive(Clone, Copy, Debug)]
pub struct SpeedDistribution {
    pub mean: f64,
    pub sd: f64,
}

/// An `[[event]]` table: a scripted change during the simulation.
#[derive(Clone, Debug)]
pub struct EventSpec {
    pub at: Duration,
    /// The letter that marks the event in charts.
    pub label: String,
    pub action: EventAction,
}

impl EventSpec {
    /// Returns the time at which the event is over.
    fn end(&self) -> Duration {
        match self.action {
            EventAction::Add { .. } | EventAction::Remove { .. } => self.at,
            EventAction::Cut { duration, .. }
            | EventAction::Crash { duration, .. }
            | EventAction::Suspend { duration, .. } => Duration(self.at.0 + duration.0),
        }
    }
}

/// The action of an event.
#[derive(Clone, Debug)]
pub enum EventAction {
    /// Requests workers in a pool.
    Add { pool: String, workers: u32 },
    /// Permanently removes workers of a pool, oldest first.
    Remove { pool: String, workers: u32 },
    /// Cuts a site off from everything outside.
    Cut {
        /// The site's name, with its numeric suffix if it has one, as in `campus3`.
        site: String,
        duration: Duration,
    },
    /// Crashes the process of a master or foreman, and restarts it later.
    Crash {
        /// The master or the site.
        name: String,
        /// The time until the restart.
        duration: Duration,
    },
    /// Suspends a master or foreman, like a laptop that sleeps. The process keeps its memory.
    Suspend {
        /// The master or the site.
        name: String,
        /// The time until the process resumes.
        duration: Duration,
    },
}

/// The properties of disks.
#[derive(Clone, Debug)]
pub struct DiskSpec {
    /// The time of an fsync.
    pub fsync: Dist,
}

impl DiskSpec {
    /// The default fsync time of 0.28 ms, the median that was measured for a small append.
    const FSYNC: Dist = Dist::Fixed(Duration(Span(280)));
}

impl Default for LinkSpec {
    /// A campus's share of a national research network: 20 ms, 1 Gbit/s.
    fn default() -> Self {
        Self { latency: Duration(Span::millis(20)), bandwidth: Rate(125_000_000), loss: 0.0 }
    }
}

impl LinkSpec {
    /// Returns the usable bandwidth, after subtracting the bandwidth consumed by lost packets.
    pub fn usable_bytes_per_s(&self) -> u64 {
        (self.bandwidth.0 as f64 * (1.0 - self.loss)) as u64
    }

    /// A data-centre network: 0.1 ms, 10 Gbit/s.
    pub(crate) fn lan() -> Self {
        Self { latency: Duration(Span(100)), bandwidth: Rate(1_250_000_000), loss: 0.0 }
    }
}

impl SiteSpec {
    /// The default cache size: the disk of a small file server.
    const CACHE: Bytes = Bytes(1_000_000_000_000);
}

impl PoolSpec {
    /// Returns the resources of a worker, or of the largest batch job if the pool sizes its jobs.
    pub fn shape(&self) -> Resources {
        Resources {
            cores_milli: self.cores * 1_000,
            gpus: self.gpus,
            memory_bytes: self.memory.0,
            disk_bytes: self.disk.0,
        }
    }

    /// The default memory of a worker: the least that batch nodes have per core.
    const MEMORY: Bytes = Bytes(1_000_000_000);
    /// The default disk of a worker: one core's share of a batch node's scratch disk.
    const DISK: Bytes = Bytes(20_000_000_000);
}

#[cfg(test)]
mod tests;
