//! Converts the sites and workers of a real run to the TOML tables of a simulator scenario.
//!
//! A master logs the shape (cores, memory and GPUs) of the workers behind each connection. Workers
//! with the same site and shape become one pool. If a log has only numbers of slots, they are taken to
//! be cores, and the shapes are estimated from the tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use muster_proto::logs::event::Event;
use muster_proto::{Resources, Role, Span, TaskId};

use super::logged_run::LoggedTask;
use super::worker_history::{WorkerCounts, WorkerHistory};
use crate::scenario::category_name;

/// Optional overrides for the number and size of the real run's workers.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkerChoice {
    /// Number of workers at each site.
    pub workers_per_site: Option<u32>,
    /// Number of cores per worker.
    pub cores: Option<u32>,
}

/// How each site's workers changed over time.
#[derive(Debug, Default)]
pub(super) struct Platform {
    changes: BTreeMap<Site, Vec<WorkersChange>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Site {
    name: String,
    has_foreman: bool,
}

/// The workers that one child (a foreman or worker connected to the master) offers from `at_ms`
/// until its next change.
#[derive(Debug)]
struct WorkersChange {
    at_ms: u64,
    child: String,
    slots: u32,
    /// Worker counts by shape. Empty if the log has only slot counts.
    workers: WorkerCounts,
}

impl Platform {
    pub fn add(&mut self, event: Event) {
        let Event::SlotsChanged { site, name, role, slots, workers, at_ms } = event else {
            return;
        };
        let mut counts = WorkerCounts::new();
        for logged in workers {
            let shape = Resources {
                cores_milli: (logged.cores_milli / 1_000).max(1) * 1_000,
                gpus: logged.gpus,
                memory_bytes: logged.memory_bytes,
                disk_bytes: 0,
            };
            let count = counts.entry(shape).or_default();
            *count = count.saturating_add(logged.count).min(WORKERS_MAX);
        }
        let site = Site { name: site, has_foreman: role == Role::Foreman.as_str() };
        let changes = self.changes.entry(site).or_default();
        changes.push(WorkersChange {
            at_ms: at_ms.max(changes.last().map(|last| last.at_ms)).unwrap_or(0),
            child: name,
            slots,
            workers: counts,
        });
    }

    /// Returns the TOML tables for the master, sites, pools and events within `period_ms`. Adds a
    /// sentence to `assumptions` for each assumption that the user should know about.
    pub fn to_toml(
        &self,
        tasks: &BTreeMap<TaskId, LoggedTask>,
        period_ms: Range<u64>,
        choice: WorkerChoice,
        assumptions: &mut Vec<String>,
    ) -> String {
        let mut estimator = ShapeEstimator::new(tasks, choice);
        let mut text = daemon_table("master", MASTER);
        let mut taken_names = BTreeSet::from([MASTER, "none", ""].map(str::to_owned));
        for (site, history) in self.histories(&period_ms, &mut estimator) {
            let mut foreman = None;
            for (shape, arrivals) in choice.apply(history.arrivals()) {
                let name = unique_name(&site.name, &mut taken_names);
                // A site has the name of its first pool.
                if site.has_foreman && foreman.is_none() {
                    text += &daemon_table("site", &name);
                    foreman = Some(name.clone());
                }
                let pool = PoolTable { name, site: foreman.as_deref(), shape, arrivals };
                assumptions.push(pool.describe());
                text += &pool.to_toml();
            }
            if history.has_merged_shapes {
                assumptions.push(format!(
                    "At {}, workers were replaced by workers of another size. Each has the larger size from the start.",
                    category_name(&site.name)
                ));
            }
        }
        if estimator.has_estimated {
            assumptions.push("The log lacks the sizes of some workers, so they are estimated from the tasks. Set the pools' real `cores`, `memory` and `gpus`.".to_owned());
        }
        assumptions.extend(ASSUMPTIONS.map(str::to_owned));
        text
    }

    /// Returns the worker history of each site that had workers within `period_ms`.
    fn histories(
        &self,
        period_ms: &Range<u64>,
        estimator: &mut ShapeEstimator<'_>,
    ) -> Vec<(Site, WorkerHistory)> {
        let mut histories = Vec::new();
        for (site, changes) in &self.changes {
            // Keep each child's last change before the period, and all changes within the period.
            let (earlier, later) =
                changes.split_at(changes.partition_point(|change| change.at_ms <= period_ms.start));
            let at_start =
                BTreeMap::from_iter(earlier.iter().map(|change| (&change.child, change)));
            let later = later.iter().take_while(|change| change.at_ms < period_ms.end);
            let changes = Vec::from_iter(at_start.into_values().chain(later));
            let cores_per_worker = estimator.cores_per_worker(&site.name, &changes);
            let mut history = WorkerHistory::default();
            let mut by_child = BTreeMap::new();
            for change in changes {
                let mut workers = change.workers.clone();
                if workers.is_empty() && change.slots > 0 {
                    let cores = if site.has_foreman { cores_per_worker } else { change.slots };
                    workers = estimator.workers(cores, change.slots / cores);
                }
                let before = by_child.entry(&change.child).or_default();
                history.change(
                    Span::millis(change.at_ms.saturating_sub(period_ms.start)),
                    before,
                    &workers,
                );
                *before = workers;
            }
            if !history.arrivals().is_empty() {
                histories.push((site.clone(), history));
            }
        }
        // If the log records no workers, assume one worker for each host that ran a task.
        if histories.is_empty() {
            for (name, hosts) in estimator.hosts_by_site.clone() {
                let mut history = WorkerHistory::default();
                let workers = estimator.workers(estimator.max_task_cores, hosts.len() as u32);
                history.change(Span::ZERO, &WorkerCounts::new(), &workers);
                histories.push((Site { name: name.clone(), has_foreman: true }, history));
            }
        }
        histories
    }
}

impl WorkerChoice {
    /// Applies the overrides to the workers of one site. If the number of workers changes, the mix
    /// of shapes stays in proportion, with at least one worker of each shape.
    ///
    /// `arrivals` and the result list, for each shape, the time at which each worker connects.
    fn apply(self, arrivals: BTreeMap<Resources, Vec<Span>>) -> Vec<(Resources, Vec<Span>)> {
        let mut remaining_logged: usize = arrivals.values().map(Vec::len).sum();
        let mut remaining_target = self.workers_per_site.map(|count| count as usize);
        let mut pools = Vec::from_iter(arrivals);
        pools.sort_unstable_by_key(|(shape, times)| (times.len(), *shape));
        // Scale the smallest pool first, so that the largest pool absorbs the rounding errors.
        for (shape, times) in &mut pools {
            shape.cores_milli =
                self.cores.map_or(shape.cores_milli, |cores| cores.saturating_mul(1_000));
            if let Some(remaining_target) = &mut remaining_target {
                let count = (*remaining_target * times.len() / remaining_logged)
                    .clamp(1, WORKERS_MAX as usize);
                (*remaining_target, remaining_logged) =
                    (remaining_target.saturating_sub(count), remaining_logged - times.len());
                *times = vec![times[0]; count];
            }
        }
        // Put the largest pool first, so that it gets the site's plain name.
        pools.reverse();
        pools
    }
}

/// Estimates the worker shapes that are not in the log.
struct ShapeEstimator<'a> {
    /// The hosts that have run tasks, by site.
    hosts_by_site: BTreeMap<&'a String, BTreeSet<&'a String>>,
    max_task_cores: u32,
    max_task_memory_bytes: u64,
    max_task_gpus: u32,
    choice: WorkerChoice,
    /// Whether any worker's shape had to be estimated.
    has_estimated: bool,
}

impl<'a> ShapeEstimator<'a> {
    fn new(tasks: &'a BTreeMap<TaskId, LoggedTask>, choice: WorkerChoice) -> Self {
        let mut estimator = ShapeEstimator {
            hosts_by_site: BTreeMap::new(),
            max_task_cores: 1,
            max_task_memory_bytes: 1,
            max_task_gpus: 0,
            choice,
            has_estimated: false,
        };
        for task in tasks.values() {
            let record = &task.record;
            let settings = task.settings();
            estimator.max_task_cores = estimator.max_task_cores.max(task.cores());
            estimator.max_task_memory_bytes =
                estimator.max_task_memory_bytes.max(settings.memory_bytes);
            estimator.max_task_gpus = estimator.max_task_gpus.max(settings.gpus);
            if !record.host.is_empty() {
                estimator.hosts_by_site.entry(&record.site).or_default().insert(&record.host);
            }
        }
        estimator
    }

    /// Estimates the cores per worker at a site.
    ///
    /// For example, a site that logged 16 and then 24 slots has workers of 1, 2, 4 or 8 cores,
    /// because the size must divide both counts. If 5 hosts ran tasks there, 8 is too large,
    /// because it gives only 3 workers. The estimate is the largest size left, 4. It is raised if a
    /// task needed more cores.
    fn cores_per_worker(&self, site: &String, changes: &[&WorkersChange]) -> u32 {
        let peak_slots = changes.iter().map(|change| change.slots).fold(1, u32::max);
        let hosts_seen = self.hosts_by_site.get(site).map_or(1, |hosts| hosts.len() as u32);
        let divides =
            |cores: &u32| changes.iter().all(|change| change.slots.is_multiple_of(*cores));
        let cores = (1..=(peak_slots / hosts_seen).min(10_000)).rfind(divides);
        cores.unwrap_or(1).max(self.max_task_cores).min(peak_slots)
    }

    /// Returns `count` workers with enough memory that it never limits a task.
    fn workers(&mut self, cores: u32, count: u32) -> WorkerCounts {
        self.has_estimated = true;
        let cores = self.choice.cores.unwrap_or(cores);
        let shape = Resources {
            cores_milli: cores.saturating_mul(1_000),
            gpus: self.max_task_gpus,
            memory_bytes: self.max_task_memory_bytes.saturating_mul(cores.into()),
            disk_bytes: 0,
        };
        [(shape, count.min(WORKERS_MAX))].into()
    }
}

/// Returns an unused pool name for a site, for example `campus` and then `campus-2`.
fn unique_name(site: &str, taken: &mut BTreeSet<String>) -> String {
    let base_name = category_name(site);
    let mut name = base_name.clone();
    let mut number = 1;
    while !taken.insert(name.clone()) {
        number += 1;
        name = format!("{base_name:.16}-{number}");
    }
    name
}

fn daemon_table(kind: &str, name: &str) -> String {
    format!("\n[[{kind}]]\nname = \"{name}\"\n{LINK}\n")
}

/// A scenario's pool of equal workers.
struct PoolTable<'a> {
    name: String,
    /// `None` if the workers connect to the master.
    site: Option<&'a str>,
    shape: Resources,
    /// When each worker connects.
    arrivals: Vec<Span>,
}

impl PoolTable<'_> {
    fn describe(&self) -> String {
        let PoolTable { name, shape, arrivals, .. } = self;
        format!(
            "Workers of {name}: {}; cores of each: {}; memory: {} MiB; GPUs: {}.",
            arrivals.len(),
            shape.cores_milli / 1_000,
            shape.memory_bytes >> 20,
            shape.gpus
        )
    }

    /// Returns the pool's table, followed by events for the workers that joined later.
    fn to_toml(&self) -> String {
        let PoolTable { name, site, shape, arrivals } = self;
        let first = arrivals.first().copied().unwrap_or_default();
        let start = Some(first).filter(|first| *first > SIMULTANEOUS_WINDOW);
        let lines = [
            Some(format!("\n[[pool]]\nname = \"{name}\"")),
            site.map(|site| format!("site = \"{site}\"")),
            Some(format!("machines = {}", arrivals.len())),
            Some(format!("cores = {}", shape.cores_milli / 1_000)),
            Some(format!("memory = {}", shape.memory_bytes)),
            Some(format!("gpus = {}", shape.gpus)),
            Some("disk = \"1TB\"".to_owned()),
            Some(format!("total_workers = {}", arrivals.len())),
            start.map(|start| format!("from = \"{}us\"", (SUBMIT_AT + start).0)),
        ];
        let late =
            arrivals.chunk_by(Span::eq).filter(|times| times[0] > first + SIMULTANEOUS_WINDOW);
        let events = late.map(|batch| {
            format!(
                "\n[[event]]\nat = \"{}us\"\ndo = \"add\"\npool = \"{name}\"\nworkers = {}",
                (SUBMIT_AT + batch[0]).0,
                batch.len()
            )
        });
        lines.into_iter().flatten().chain(events).map(|line| line + "\n").collect()
    }
}

/// The maximum number of workers in a scenario's pool.
const WORKERS_MAX: u32 = 10_000_000;
const ASSUMPTIONS: [&str; 3] = [
    "Workers connect at their recorded times, and never leave.",
    "Features and counted resources, such as licences, are not simulated.",
    "The log does not describe links. They have 1 ms and 10 Gbit/s; set link.latency and link.bandwidth.",
];
const MASTER: &str = "replayed-master";
const LINK: &str = "link = { latency = \"1ms\", bandwidth = \"10Gbit/s\" }";
/// When the scenario submits its first tasks, which gives the initial workers time to start.
pub(super) const SUBMIT_AT: Span = Span::secs(10);
/// Workers that connect within this time count as started together.
const SIMULTANEOUS_WINDOW: Span = Span::millis(500);
