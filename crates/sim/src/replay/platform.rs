//! The sites and workers of a real run, as tables of a scenario.
//!
//! A master logs the number of slots of each child. For a foreman, this is the total over its
//! workers. The size of each worker is inferred from the changes in that total and from the worker
//! names in outcomes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use muster_proto::logs::event::Event;
use muster_proto::{Role, Span, TaskId};

use super::logged_run::LoggedTask;
use crate::scenario::category_name;

/// The workers to simulate instead of the real run's workers.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkerChoice {
    /// The workers of each site.
    pub workers_per_site: Option<u32>,
    /// The cores of each worker.
    pub cores: Option<u32>,
}

/// The slots of a master's children over time.
#[derive(Debug, Default)]
pub(super) struct Platform {
    /// The present slots of each child, by site and name.
    slots: BTreeMap<(String, String), u32>,
    /// The sum over each group after each change, with its time.
    totals: BTreeMap<Group, Vec<(u64, u32)>>,
}

/// The children that become one pool.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    site: String,
    /// The cores of workers that have no foreman.
    direct_cores: Option<u32>,
}

impl Platform {
    pub fn add(&mut self, event: Event) {
        let Event::SlotsChanged {
            site,
            name,
            role,
            slots,
            at_ms,
        } = event
        else {
            return;
        };
        let before = self.slots.insert((site.clone(), name), slots).unwrap_or(0);
        let group = |slots| Group {
            site: site.clone(),
            direct_cores: (role != Role::Foreman.as_str()).then_some(slots),
        };
        for (cores, change) in [(before, -i64::from(before)), (slots, slots.into())]
            .into_iter()
            .filter(|it| it.0 > 0)
        {
            let totals = self.totals.entry(group(cores)).or_default();
            let (last_ms, total) = totals.last().copied().unwrap_or_default();
            totals.push((
                at_ms.unwrap_or(last_ms),
                u32::try_from(i64::from(total) + change).unwrap_or(0),
            ));
        }
    }

    /// Returns the master, sites, pools and events of the run within `span_ms`.
    pub fn to_toml(
        &self,
        tasks: &BTreeMap<TaskId, LoggedTask>,
        span_ms: Range<u64>,
        choice: WorkerChoice,
        assumptions: &mut Vec<String>,
    ) -> String {
        let mut hosts: BTreeMap<&String, BTreeSet<&String>> = BTreeMap::new();
        for record in tasks
            .values()
            .map(|it| &it.record)
            .filter(|it| !it.host.is_empty())
        {
            hosts.entry(&record.site).or_default().insert(&record.host);
        }
        let task_cores = tasks.values().map(LoggedTask::cores).max().unwrap_or(1);
        let task_bytes = tasks
            .values()
            .map(|it| it.settings().memory_bytes)
            .max()
            .unwrap_or(0)
            .max(1);
        let growth = self
            .totals
            .iter()
            .map(|(group, totals)| (group.clone(), growth_of(totals, &span_ms)));
        let mut groups = Vec::from_iter(growth.filter(|it| !it.1.is_empty()));
        if groups.is_empty() {
            assumptions.push("The log has no slots. Each worker that ran a task gets the cores of the largest task.".to_owned());
            groups.extend(hosts.iter().map(|(site, names)| {
                (
                    Group {
                        site: (*site).clone(),
                        direct_cores: None,
                    },
                    vec![(Span::ZERO, (names.len() as u32).saturating_mul(task_cores))],
                )
            }));
        }
        let mut text = format!("\n[[master]]\nname = \"{MASTER}\"\n{LINK}\n");
        let mut names = BTreeSet::from([MASTER, "none", ""].map(str::to_owned));
        for (number, (group, growth)) in (1..).zip(groups) {
            let name = Some(category_name(&group.site))
                .filter(|it| names.insert(it.clone()))
                .unwrap_or_else(|| format!("logged-pool-{number}"));
            let slots = growth.last().map_or(1, |it| it.1);
            let seen = hosts.get(&group.site).map_or(1, |it| it.len() as u32);
            let logged_cores = group
                .direct_cores
                .unwrap_or_else(|| cores_of(&growth, seen).max(task_cores).min(slots));
            let cores = choice.cores.unwrap_or(logged_cores);
            let counts = growth.iter().map(|(at, slots)| (*at, slots / logged_cores));
            let counts = choice
                .workers_per_site
                .map_or_else(|| counts.collect(), |it| vec![(growth[0].0, it)]);
            let workers = counts.last().map_or(1, |it| it.1);
            assumptions.push(format!(
                "Workers of {name}: {workers}; cores of each: {cores}."
            ));
            let mut site = String::new();
            if group.direct_cores.is_none() {
                text += &format!("\n[[site]]\nname = \"{name}\"\n{LINK}\n");
                site = format!("site = \"{name}\"\n");
            }
            let memory = task_bytes.saturating_mul(cores.into());
            text += &format!(
                "\n[[pool]]\nname = \"{name}\"\n{site}machines = {workers}\ncores = {cores}\nmemory = {memory}\ndisk = \"1TB\"\n"
            );
            text += &gpus_toml(tasks, &group.site);
            text += &arrivals_toml(&name, &counts);
        }
        assumptions.extend((task_bytes > 1).then(|| "Tasks requested memory, but this scenario does not limit memory. Set the pool's real `memory`.".to_owned()));
        assumptions.extend(ASSUMPTIONS.map(str::to_owned));
        text
    }
}

/// Returns the key for the GPUs of a site's workers: the most that tasks have used at once on one of
/// them. A task that has not run may need any site.
fn gpus_toml(tasks: &BTreeMap<TaskId, LoggedTask>, site: &str) -> String {
    let (mut changes, mut most) = (Vec::new(), 0);
    for LoggedTask { record, work } in tasks.values() {
        let gpus = work
            .settings
            .as_ref()
            .map_or(0, |settings| i64::from(settings.gpus));
        if gpus == 0 || record.site != site && !record.host.is_empty() {
            continue;
        }
        most = most.max(gpus);
        if let Some(ended_ms) = record.ended_ms {
            // Results arrive with varying delays, so only the middle of each run counts.
            let quarter_ms = record.wall.0 / 4_000;
            changes.push((&record.host, ended_ms.saturating_sub(3 * quarter_ms), gpus));
            changes.push((&record.host, ended_ms.saturating_sub(quarter_ms), -gpus));
        }
    }
    changes.sort_unstable();
    let mut used = 0;
    for (_, _, change) in changes {
        used += change;
        most = most.max(used);
    }
    if most == 0 {
        String::new()
    } else {
        format!("gpus = {}\n", most.min(1_000))
    }
}

/// Returns the times since the first submit at which a group had more slots than ever since then.
fn growth_of(totals: &[(u64, u32)], span_ms: &Range<u64>) -> Vec<(Span, u32)> {
    let first = totals
        .partition_point(|it| it.0 <= span_ms.start)
        .saturating_sub(1);
    let mut growth: Vec<(Span, u32)> = Vec::new();
    for (ms, slots) in totals[first..].iter().take_while(|it| it.0 < span_ms.end) {
        if *slots > growth.last().map_or(0, |it| it.1) {
            growth.push((Span::millis(ms.saturating_sub(span_ms.start)), *slots));
        }
    }
    growth
}

/// Returns the largest size of a worker that divides each number of slots, and gives `seen` workers if any size does.
fn cores_of(growth: &[(Span, u32)], seen: u32) -> u32 {
    let most = (growth.last().map_or(1, |it| it.1) / seen).min(10_000);
    (1..=most)
        .rev()
        .find(|cores| growth.iter().all(|it| it.1.is_multiple_of(*cores)))
        .unwrap_or(1)
}

/// Returns the last keys of a pool, and the events that add its later workers.
fn arrivals_toml(pool: &str, counts: &[(Span, u32)]) -> String {
    let first = counts.first().map_or(Span::ZERO, |it| it.0);
    let together = counts.iter().take_while(|it| it.0 <= first + TOGETHER);
    let mut present = together.last().map_or(0, |it| it.1);
    let mut text = format!("total_workers = {}\n", counts.last().map_or(1, |it| it.1));
    if first > TOGETHER {
        text += &format!("from = \"{}us\"\n", (SUBMIT_AT + first).0);
    }
    for &(at, count) in counts {
        if count > present {
            text += &format!(
                "\n[[event]]\nat = \"{}us\"\ndo = \"add\"\npool = \"{pool}\"\nworkers = {}\n",
                (SUBMIT_AT + at).0,
                count - present
            );
            present = count;
        }
    }
    text
}

const ASSUMPTIONS: [&str; 3] = [
    "Workers connect at their recorded times, and never leave.",
    "A worker has as many GPUs as tasks used at once on one worker of its site. Licence limits are not simulated.",
    "The log does not describe links. They have 1 ms and 10 Gbit/s; set link.latency and link.bandwidth.",
];
const MASTER: &str = "replayed-master";
const LINK: &str = "link = { latency = \"1ms\", bandwidth = \"10Gbit/s\" }";
/// The time after which the first tasks are submitted: the first workers run by then.
pub(super) const SUBMIT_AT: Span = Span::secs(10);
/// Workers that come within this time count as started at once.
const TOGETHER: Span = Span::millis(500);
