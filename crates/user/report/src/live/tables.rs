//! Tables of people, sites, pools and workers, and helpers that format their cells. The dashboard
//! and the command line share them.

use muster_proto::logs::task_record::TaskRecord;
use muster_proto::phase::Phase;
use muster_proto::served_people::OWNER;
use muster_proto::wire::{
    CacheStatus, PoolTime, StatusReply, SubmitProgress, WorkerInfo, pool_of_worker,
};
use muster_proto::{Span, TaskId};

use super::LiveProject;
use crate::amounts::{about, bytes, count, number, percent, seconds};
use crate::history::pool_label;
use crate::table::Table;

/// Tabulates each person's tasks and core-hours. Returns `None` if the project's owner is the only
/// submitter.
pub fn people(status: &StatusReply) -> Option<Table> {
    let columns = ["person", "queued", "running", "core-hours"];
    let mut table = Table::new("Each person, at all sites; core-hours count ended tasks", columns);
    for person in &status.people {
        let hours = person.core_time.as_secs_f64() / 3_600.0;
        table.push([
            person.name.clone(),
            count(person.queued),
            count(person.running),
            number(hours),
        ]);
    }
    status.people.iter().any(|person| person.name != OWNER).then_some(table)
}

/// Tabulates each site's workers, tasks, state and reserve.
pub fn sites(project: &LiveProject) -> Table {
    let columns = ["site", "workers", "cores in use", "running", "staging", "reserve", "state"];
    let mut table =
        Table::new("Each site: the cores of all projects, the tasks of this one", columns);
    for site in project.sites() {
        let load = site.load();
        table.push([
            site.site.clone(),
            count(site.workers),
            format!("{} of {}", cores(site.used_cores_milli), cores(site.cores_milli)),
            count(load.running),
            count(load.staging),
            project.reserve_size(&site.site).unwrap_or_else(|| "none".to_owned()),
            project.site_state(site).label,
        ]);
    }
    table
}

/// Tabulates each worker's resources and tasks.
pub fn workers<'a>(workers: impl IntoIterator<Item = &'a WorkerInfo>) -> Table {
    let columns = [
        "worker",
        "site",
        "host",
        "pool",
        "batch job",
        "cores",
        "memory",
        "GPUs",
        "time left",
        "running",
        "tasks",
        "release",
    ];
    let mut table = Table::new("Workers", columns);
    let or_dash = |text: &str| if text.is_empty() { DASH } else { text }.to_owned();
    for worker in workers {
        let used = &worker.used;
        let capacity = &worker.shape;
        let format_usage = |used: String, total: String| format!("{used} of {total}");
        let gpus = (capacity.gpus > 0)
            .then(|| format_usage(used.gpus.to_string(), capacity.gpus.to_string()));
        table.push([
            worker.key.name.clone(),
            worker.key.site.clone(),
            worker.host.clone(),
            or_dash(pool_of_worker(&worker.key.name).unwrap_or_default()),
            or_dash(&worker.batch_job),
            format_usage(cores(used.cores_milli.into()), cores(capacity.cores_milli.into())),
            format_usage(bytes(used.memory_bytes as f64), bytes(capacity.memory_bytes as f64)),
            or_dash(&gpus.unwrap_or_default()),
            or_dash(&time_left_of(worker)),
            count(worker.running().count() as u64),
            or_dash(&describe_tasks(worker)),
            or_dash(&worker.release),
        ]);
    }
    table
}

/// Returns workers as comma-separated values, with plain numbers.
pub fn workers_csv<'a>(workers: impl IntoIterator<Item = &'a WorkerInfo>) -> String {
    let columns = "worker site host pool batch_job cores used_cores memory_bytes \
        used_memory_bytes gpus used_gpus seconds_left running";
    let mut table = Table::new("", columns.split(' '));
    for worker in workers {
        let key = &worker.key;
        let used = &worker.used;
        let capacity = &worker.shape;
        let pool = pool_of_worker(&key.name).unwrap_or_default();
        let names = [&key.name, &key.site, &worker.host, pool, &worker.batch_job];
        let numbers = [
            Some(f64::from(capacity.cores_milli) / 1e3),
            Some(f64::from(used.cores_milli) / 1e3),
            Some(capacity.memory_bytes as f64),
            Some(used.memory_bytes as f64),
            Some(capacity.gpus.into()),
            Some(used.gpus.into()),
            worker.time_left.map(|remaining| remaining.as_secs_f64().floor()),
            Some(worker.running().count() as f64),
        ];
        let numbers = numbers.map(|cell| cell.map(|number| number.to_string()).unwrap_or_default());
        table.push(names.map(str::to_owned).into_iter().chain(numbers));
    }
    table.csv()
}

/// Index of the tasks column in [`workers`].
pub const WORKER_TASKS_COLUMN: usize = 10;

/// Returns whether every search term occurs in the worker's site, name, host or batch job.
pub fn worker_matches(worker: &WorkerInfo, search_text: &str) -> bool {
    let full_name = format!("{}/{}", worker.key.site, worker.key.name);
    let texts = [&full_name, &worker.host, &worker.batch_job];
    search_text.split_whitespace().all(|word| texts.iter().any(|text| text.contains(word)))
}

/// Formats a worker's remaining time, or returns an empty string if it has no time limit.
pub fn time_left_of(worker: &WorkerInfo) -> String {
    if worker.is_draining {
        return "leaving".to_owned();
    }
    worker.time_left.map(|remaining| seconds(remaining.as_secs_f64())).unwrap_or_default()
}

/// Lists the IDs of a worker's first few running tasks, followed by counts of its other tasks.
pub fn describe_tasks(worker: &WorkerInfo) -> String {
    let mut running: Vec<TaskId> = worker.running().map(|task| task.task).collect();
    running.sort_unstable();
    let listed_ids: Vec<String> =
        running.iter().take(TASKS_NAMED_MAX).map(TaskId::to_string).collect();
    let counts = [
        (running.len() - listed_ids.len(), "more"),
        (worker.tasks.len() - running.len(), "staging"),
        (worker.other_tasks as usize, "of other projects"),
    ];
    let counts = counts.into_iter().filter(|(tasks, _)| *tasks > 0);
    let counts = counts.map(|(tasks, label)| format!("{tasks} {label}"));
    let listed_ids = (!listed_ids.is_empty()).then(|| listed_ids.join(" "));
    listed_ids.into_iter().chain(counts).collect::<Vec<_>>().join(", ")
}

/// Unfinished tasks that are waiting for the same reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingGroup {
    pub phase: Phase,
    pub tasks: u64,
    pub why: String,
    /// If the group is one of the master's task queues, the last task of that queue. Links use this
    /// task to identify the queue.
    pub queue: Option<TaskId>,
}

/// Groups the unfinished tasks that are not running by the reason why they wait.
pub fn wait_reasons(project: &LiveProject) -> Vec<WaitingGroup> {
    let phases = project.phases();
    let queues = project.overview.queues.iter().map(|queue| WaitingGroup {
        phase: Phase::Queued,
        tasks: queue.tasks,
        why: queue.reason.to_string(),
        queue: Some(queue.last),
    });
    let in_queues = queues.clone().map(|group| group.tasks).fold(0, u64::saturating_add);
    let others = [
        (
            Phase::Queued,
            phases.queued.saturating_sub(in_queues),
            "waiting for a free core at a site or worker",
        ),
        (Phase::Waiting, phases.waiting, "blocked by tasks that have not ended"),
        (Phase::Staging, phases.staging, "input files are being transferred"),
        (
            Phase::Unreachable,
            phases.unreachable,
            "the link to the site or worker is lost; the tasks may still be running there",
        ),
    ];
    let others = others.map(|(phase, tasks, why)| WaitingGroup {
        phase,
        tasks,
        why: why.to_owned(),
        queue: None,
    });
    queues.chain(others).filter(|group| group.tasks > 0).collect()
}

/// Returns the number of tasks in a submitted batch. A resubmitted task counts once.
pub fn task_count_of(submit: &SubmitProgress) -> u64 {
    let counts = [submit.done, submit.failed, submit.cancelled];
    counts.into_iter().fold(submit.open, u64::saturating_add).saturating_sub(submit.retried)
}

/// Formats the estimated time until a submitted batch finishes.
pub fn describe_end(project: &LiveProject, submit: &SubmitProgress) -> String {
    match project.remaining_s_of(submit) {
        Some(remaining) => format!("ends in {}", about(remaining)),
        None if submit.open == 0 => "ended".to_owned(),
        None => "end unknown".to_owned(),
    }
}

/// Formats a task's site and worker, if known.
pub fn place_of(record: &TaskRecord) -> String {
    let parts = [record.site.as_str(), &record.host];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
}

/// Formats a task's run time, or returns an empty string if it has none.
pub fn run_time_of(record: &TaskRecord) -> String {
    if record.wall == Span::ZERO { String::new() } else { seconds(record.wall.as_secs_f64()) }
}

/// Formats millicores as cores.
pub fn cores(cores_milli: u64) -> String {
    if cores_milli.is_multiple_of(1_000) {
        count(cores_milli / 1_000)
    } else {
        (cores_milli as f64 / 1e3).to_string()
    }
}

/// The placeholder for a missing value.
const DASH: &str = "\u{2013}";
/// Maximum number of task IDs in a worker's row.
const TASKS_NAMED_MAX: usize = 4;

/// Returns a table of the workers by site and pool, optionally limited to one site.
pub fn pools(status: &StatusReply, site: Option<&str>) -> Table {
    let mut table = Table::new(
        "Workers by site and pool",
        ["site/pool", "workers", "hosts", "slots", "jobs queued"],
    );
    let pools = status.pools.iter();
    for pool in pools.filter(|pool| site.is_none_or(|site| pool.site == site)) {
        let numbers = [pool.size.workers, pool.size.hosts, pool.size.slots, pool.queued_jobs];
        let label = pool_label(&pool.site, &pool.name);
        table.push([label].into_iter().chain(numbers.map(|number| count(number.into()))));
    }
    table
}

/// Returns the detail tables for one site: its pools, how their batch jobs spent their time, and
/// its foremen.
pub fn site(status: &StatusReply, name: &str) -> Vec<Table> {
    let tables = [pools(status, Some(name)), pool_times(status, name)];
    let tables = tables.into_iter().chain(foremen(status, name));
    tables.filter(|table| !table.rows.is_empty()).collect()
}

fn pool_times(status: &StatusReply, site: &str) -> Table {
    let mut table = Table::new(
        "Time of the pools' jobs",
        ["pool", "in the queue", "with tasks", "idle", "without a worker"],
    );
    let pools = status.pools.iter();
    for pool in pools.filter(|pool| pool.site == site && pool.time != PoolTime::default()) {
        let times = [pool.time.queued_s, pool.time.used_s, pool.time.idle_s, pool.time.lost_s];
        table.push([pool.name.clone()].into_iter().chain(times.map(|time| seconds(time as f64))));
    }
    table
}

fn foremen(status: &StatusReply, name: &str) -> impl Iterator<Item = Table> {
    let foremen = status.sites.iter().filter(move |site| site.peer.site == name);
    foremen.map(|site| {
        let mut table = Table::new(format!("Foreman {}", site.peer.name), ["figure", "now"]);
        let mut row = |name: &str, value: String| table.push([name.to_owned(), value]);
        let cache = &site.cache;
        row("linked workers and foremen", count(site.below));
        row("slots", count(site.slots));
        row("leased", count(site.leased));
        row("results in transit", count(site.results));
        row("files cached", format!("{} in {}", bytes(cache.bytes as f64), count(cache.files)));
        row("requests served from the cache", hit_rate(cache));
        if let Some(link) = status.links.iter().find(|link| link.peer == site.peer) {
            row("round trip to the master", format!("{:.1} ms", link.rtt_us as f64 / 1e3));
            row("received from the master", bytes(link.sent_bytes as f64));
            row("sent to the master", bytes(link.received_bytes as f64));
        }
        row("sent to workers", bytes(site.sent_bytes as f64));
        row("received from workers", bytes(site.received_bytes as f64));
        row("memory", bytes(site.rss_bytes as f64));
        table
    })
}

/// Formats the share of requests that hit the cache or joined a transfer in progress.
pub(super) fn hit_rate(cache: &CacheStatus) -> String {
    match cache.wanted {
        0 => DASH.to_owned(),
        wanted => percent(cache.hits.saturating_add(cache.joined) as f64 / wanted as f64),
    }
}
