//! Computes the load on each resource in a simulation, and finds the bottleneck.
//!
//! A load is the busy time of a CPU, link, disk or the workers' slots, divided by the makespan (the
//! time from the first submit to the end). Lower bounds on the makespan count as loads too. For
//! example, a chain of dependent tasks that takes 54 of 60 minutes has a load of 0.9. So does the
//! time that is lost while a master is absent.

use std::collections::BTreeMap;

use muster_proto::{Role, Span, Time};

use super::RunMetrics;
use crate::actor::ActorId;
use crate::role_machine::RoleMachine;
use crate::run::report::{ResourceLoad, Scaling};
use crate::scenario::Scenario;
use crate::world::{ChannelId, World};

/// The CPUs and channels (links and disks) whose loads are reported, as `(name, ID)` pairs.
#[derive(Debug, Default)]
pub(in crate::run) struct WatchedResources {
    pub processors: Vec<(String, ActorId)>,
    pub channels: Vec<(String, ChannelId)>,
}

/// Computes the throughput, loads and bottleneck of a finished simulation.
pub(super) fn measure(scenario: &Scenario, world: &World<RoleMachine, RunMetrics>) -> Scaling {
    let metrics = &world.observer;
    let attempts = &world.observer.attempts;
    let first_submit = attempts.first_submit.unwrap_or_default();
    let makespan_s = world.now().since(first_submit).max(Span(1)).as_secs_f64();
    let available_core_us =
        (metrics.present_core_us(world.now()) - metrics.core_us_before_submit).max(1) as f64;
    let load_of = |busy_s: f64| (busy_s / makespan_s).clamp(0.0, 1.0);
    let max_cpu_load = |role: Role| {
        let hosts = metrics
            .watched
            .processors
            .iter()
            .filter(|(_, actor)| world.identity(*actor).role == role);
        hosts.map(|(_, actor)| load_of(world.processor_seconds(*actor))).fold(0.0, f64::max)
    };
    let worker_load = (attempts.slot_core_us as f64 / available_core_us).min(1.0);
    let mut load_by_name = BTreeMap::from([(SLOTS, worker_load)]);
    let processors = metrics
        .watched
        .processors
        .iter()
        .map(|(name, actor)| (name.as_str(), world.processor_seconds(*actor)));
    let channels = metrics
        .watched
        .channels
        .iter()
        .map(|(name, channel)| (name.as_str(), world.channel_seconds(*channel)));
    for (name, busy_s) in processors.chain(channels).chain(makespan_lower_bounds(scenario, metrics))
    {
        let load = load_by_name.entry(name).or_default();
        *load = load.max(load_of(busy_s));
    }
    // An absence cannot cost more than the time that the busiest other resource leaves over.
    let others = load_by_name.iter().filter(|(name, _)| **name != SLOTS);
    let spare = 1.0 - others.map(|(_, load)| *load).fold(0.0, f64::max);
    let lost_s = attempts.absences.lost_seconds(first_submit, world.now(), attempts.run_core_us);
    load_by_name.insert(ABSENCE, load_of(lost_s).min(spare));
    // Omit loads below 1%.
    let notable = load_by_name.into_iter().filter(|(_, load)| *load >= 0.01);
    let mut loads =
        Vec::from_iter(notable.map(|(name, load)| ResourceLoad { name: name.to_owned(), load }));
    loads.sort_by(|a, b| b.load.total_cmp(&a.load));
    let bottleneck = bottleneck(&loads).to_owned();
    loads.truncate(LOADS_MAX);
    Scaling {
        has_costs: scenario.costs.is_some(),
        throughput_per_s: attempts.succeeded as f64 / makespan_s,
        speedup: attempts.success_core_us as f64 / 1e6 / makespan_s,
        efficiency: attempts.success_core_us as f64 / available_core_us,
        master_load: max_cpu_load(Role::Master),
        foreman_load: max_cpu_load(Role::Foreman),
        worker_load,
        bottleneck,
        loads,
        notes: scenario.notes.clone(),
        job_lists: scenario.describe_lists(),
    }
}

/// Returns the name of the bottleneck. `loads` is in descending order.
fn bottleneck(loads: &[ResourceLoad]) -> &str {
    let load_of = |name: &str| {
        loads.iter().find(|resource| resource.name == name).map_or(0.0, |resource| resource.load)
    };
    // If the workers' slots are nearly always busy, they are the bottleneck even if a CPU, link or
    // disk has a higher load.
    let exceeds_slots = |resource: &&ResourceLoad| {
        resource.name != SLOTS
            && resource.load >= BOTTLENECK_LOAD_MIN
            && (resource.name == CRITICAL_PATH || load_of(SLOTS) < SATURATED_SLOT_LOAD)
    };
    if let Some(resource) = loads.first().filter(exceeds_slots) {
        &resource.name
    } else if load_of(ABSENCE) >= BOTTLENECK_ABSENCE_MIN {
        ABSENCE
    } else if load_of(SLOTS) >= BOTTLENECK_SLOT_LOAD_MIN {
        SLOTS
    } else {
        NO_BOTTLENECK
    }
}

/// Returns three lower bounds on the makespan that hold for any number of workers, as `(name,
/// seconds)`: the critical path, the time until the last submit, and the total run time divided by
/// the limit on concurrent tasks.
fn makespan_lower_bounds(scenario: &Scenario, metrics: &RunMetrics) -> [(&'static str, f64); 3] {
    let attempts = &metrics.attempts;
    let mut last_submit = Span::ZERO;
    let mut concurrency_bound_s = 0.0_f64;
    let mut linked_jobs = Vec::new();
    let mut category_end_s = BTreeMap::<&String, f64>::new();
    for work in &scenario.work {
        let mean_s = |category: &str| attempts.groups.mean_run_time_s(category).unwrap_or(0.0);
        last_submit = last_submit.max(work.last_submit().0);
        // A category that waits for another category ends one mean run time after it.
        let predecessor_end_s =
            work.after.as_ref().and_then(|name| category_end_s.get(name).copied());
        category_end_s
            .insert(&work.category, predecessor_end_s.unwrap_or(0.0) + mean_s(&work.category));
        // Sum the run times. Tasks are either generated or read from a job list. Generated tasks,
        // and listed jobs without a run time, get their category's mean.
        let generated = work.tasks - work.listed().len() as u64;
        let mut total_s = generated as f64 * mean_s(&work.category);
        let kinds = work.kinds();
        for job in work.listed() {
            let run_s = if job.is_untimed {
                mean_s(&kinds[job.kind].category)
            } else {
                job.run_time.as_secs_f64()
            };
            total_s += run_s;
            linked_jobs.extend(job.links.as_ref().map(|links| (work.table, links, run_s)));
        }
        // With at most `limit` tasks at a time, the work takes at least `total_s / limit`.
        concurrency_bound_s = concurrency_bound_s
            .max(work.running_max.map_or(0.0, |limit| total_s / f64::from(limit)));
    }
    // Find the critical path through the job lists. In topological order, each job starts when its
    // last predecessor ends. A job is identified by its `[[work]]` table and its number.
    linked_jobs.sort_by_key(|(_, links, _)| links.order);
    let mut earliest_end_s = BTreeMap::new();
    for (table, links, run_s) in linked_jobs {
        let start_s = links
            .after
            .iter()
            .map(|predecessor| earliest_end_s[&(table, *predecessor)])
            .fold(0.0, f64::max);
        earliest_end_s.insert((table, links.number), start_s + run_s);
    }
    [
        (
            CRITICAL_PATH,
            earliest_end_s
                .into_values()
                .chain(category_end_s.into_values())
                .fold(attempts.longest_run.as_secs_f64(), f64::max),
        ),
        (
            "times of the submits",
            (Time(0) + last_submit).since(attempts.first_submit.unwrap_or_default()).as_secs_f64(),
        ),
        ("limit of `jobs`", concurrency_bound_s),
    ]
}

const SLOTS: &str = "slots of the workers";
const CRITICAL_PATH: &str = "longest task or chain";
const ABSENCE: &str = "absence of the master";
const NO_BOTTLENECK: &str = "none: slots wait for round trips, syncs or other tasks";
/// From this load on, the slots are the bottleneck even if a CPU, link or disk is busier.
const SATURATED_SLOT_LOAD: f64 = 0.9;
/// The most loaded resource is the bottleneck only if it has at least this load.
const BOTTLENECK_LOAD_MIN: f64 = 0.5;
/// The minimum load at which slots can be the bottleneck. This is higher than `BOTTLENECK_LOAD_MIN`,
/// because slots are often half busy even though more workers would not help.
const BOTTLENECK_SLOT_LOAD_MIN: f64 = 0.7;
/// From this share of the makespan on, an absent master is the bottleneck instead of the slots.
const BOTTLENECK_ABSENCE_MIN: f64 = 1.0 - SATURATED_SLOT_LOAD;
/// The maximum number of loads in a report.
const LOADS_MAX: usize = 8;
