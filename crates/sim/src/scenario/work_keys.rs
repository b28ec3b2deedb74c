//! Parses a scenario's `[[work]]` table. Its keys are named after the options of `muster submit`.
//!
//! A table describes either a number of similar tasks, or a job list (keys `from` and `list`). Each
//! job of a list becomes one task. A `JobKind` holds the category and the resource needs that
//! several jobs share.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::limits::PREFERRED_MAX;
use muster_proto::nodes::NODES_MAX;
use muster_proto::served_people::OWNER;
use muster_proto::task::Algorithm;

use super::parse::{CORES_MAX, GPUS_MAX, InvalidScenario, TASKS_MAX};
use super::table_reader::TableReader;
use super::validate::ReferenceKind;
use super::{Bytes, Dist, Duration, JobKind, JobList, PoolSpec, WorkSpec, category_name};

/// Remarks for the user about keys that have no effect, and about assumptions.
type Notes = Vec<&'static str>;

/// Parses one `[[work]]` table.
pub(super) fn read(
    mut keys: TableReader<'_, '_>,
    pools: &[PoolSpec],
) -> Result<(WorkSpec, Notes), InvalidScenario> {
    let has_list = keys.has("from") || keys.has("list");
    let category = if has_list {
        keys.name("category")?.unwrap_or_else(|| "jobs".to_owned())
    } else {
        keys.require("category", TableReader::name)?
    };
    let mut spec = read_settings(&mut keys, category)?;
    let mut notes = Notes::new();
    if spec.algorithm == Some(Algorithm::PreferredHosts) && spec.preferred.is_empty() {
        notes.push("the algorithm `hosts` acts like `fcfs`, because `prefer` names no host");
    }
    if has_list {
        let defaults = spec.default_kind();
        let mut list = match keys.jobs("from", &defaults)? {
            Some(list) => list,
            None => keys.require("list", |keys, key| keys.inline_jobs(key, &defaults))?,
        };
        if keys.boolean("whole_jobs")? == Some(true) {
            list.span_nodes();
        } else {
            list.split_by_node(&|kind| pools.iter().any(|pool| has_resources_for(pool, kind)));
        }
        notes.extend(read_run_times(&mut keys, &mut spec, &mut list)?);
        (spec.tasks, spec.jobs) = (list.jobs.len() as u64, Some(Arc::new(list)));
        notes.extend(notes_on_files(&spec));
    } else {
        spec.tasks_per_worker = keys.count("tasks_per_worker", 1..=TASKS_MAX)?;
        if spec.tasks_per_worker.is_none() {
            spec.tasks = keys.require("tasks", |keys, key| keys.count(key, 1..=TASKS_MAX))?.into();
        } else if keys.count("tasks", 1..=TASKS_MAX)?.is_some() {
            return Err(keys.table_error(
                "has both `tasks` and `tasks_per_worker`; the value `none` removes a key",
            ));
        }
        spec.run_time = keys.require("run", TableReader::dist)?;
    }
    if spec.kinds().iter().any(|kind| exceeds_every_walltime(pools, kind)) {
        notes.push("some tasks never start, because their time limit is too long for the `walltime` of every suitable pool");
    }
    keys.finish().map(|()| (spec, notes))
}

/// Whether a pool has the nodes, cores, GPUs and memory for a job.
pub(super) fn has_resources_for(pool: &PoolSpec, kind: &JobKind) -> bool {
    let nodes_max = pool.on_demand.as_ref().map_or(0, |on_demand| on_demand.max_workers);
    nodes_max >= kind.nodes
        && pool.cores >= kind.cores
        && pool.gpus >= kind.gpus
        && pool.memory.0 >= kind.memory_bytes
}

/// Whether a job's time limit is too long for every pool that has the resources for the job.
fn exceeds_every_walltime(pools: &[PoolSpec], kind: &JobKind) -> bool {
    let mut suitable = pools.iter().filter(|pool| has_resources_for(pool, kind));
    suitable.all(|pool| {
        pool.walltime.is_some_and(|Duration(wall)| {
            kind.time_limit >= Some(muster_proto::fit::usable_time(wall))
        })
    })
}

/// Reads all keys except the tasks and their run times.
fn read_settings(
    keys: &mut TableReader<'_, '_>,
    category: String,
) -> Result<WorkSpec, InvalidScenario> {
    let fast_abort = keys.number("fast_abort", 1.0..=FAST_ABORT_MAX)?;
    let speculate = keys.number("speculate", 1.0..=FAST_ABORT_MAX)?;
    if fast_abort.is_some() && speculate.is_some() {
        return Err(keys
            .table_error("has both `fast_abort` and `speculate`; the value `none` removes a key"));
    }
    let preferred = keys.texts("prefer")?.unwrap_or_default();
    if preferred.len() > PREFERRED_MAX {
        return Err(
            keys.table_error(&format!("may prefer at most {PREFERRED_MAX} sites and machines"))
        );
    }
    let checkpoint_interval = keys.nonzero_duration("checkpoint_every")?;
    Ok(WorkSpec {
        // The callers fill in `table`, the tasks and their run times.
        table: 0,
        master: keys.reference("master", ReferenceKind::Masters)?,
        tasks: 0,
        tasks_per_worker: None,
        at: keys.duration("at")?.unwrap_or_default(),
        after: keys.name("after")?,
        category,
        cores: keys.count("cores", 1..=CORES_MAX)?.unwrap_or(1),
        gpus: keys.count("gpus", 0..=GPUS_MAX)?.unwrap_or(0),
        nodes: keys.count("nodes", 1..=NODES_MAX)?.filter(|nodes| *nodes > 1).unwrap_or(0),
        time_limit: keys.nonzero_duration("time_limit")?,
        submitter: keys.name("submitter")?.filter(|name| name != OWNER),
        memory: keys.bytes("memory")?.unwrap_or_default(),
        run_time: Dist::Fixed(Duration::default()),
        jobs: None,
        failure_probability: keys.number("fails", 0.0..=1.0)?.unwrap_or(0.0),
        hang_probability: keys.number("hangs", 0.0..=1.0)?.unwrap_or(0.0),
        // These two casts cannot truncate, because the ranges are checked first.
        retries: keys.count("retries", 0..=65_535)?.unwrap_or(0) as u16,
        priority: keys.integer("priority", i32::MIN.into()..=i32::MAX.into())?.unwrap_or(0) as i32,
        fast_abort: fast_abort.or(speculate),
        speculation: speculate.is_some(),
        algorithm: keys
            .one_of("algorithm", &Algorithm::ALL)?
            .or(preferred.first().map(|_| Algorithm::PreferredHosts)),
        preferred,
        running_max: keys.count("jobs", 1..=TASKS_MAX)?,
        checkpoint_bytes: keys.bytes("checkpoint")?.or(checkpoint_interval.map(|_| Bytes(1))),
        checkpoint_interval,
        keeps_intermediates: keys.boolean("site_outputs")?.unwrap_or(false),
        shared_inputs: keys.file_sizes("shared_inputs")?.unwrap_or_default(),
        own_input_bytes: keys.bytes("own_input")?.unwrap_or_default(),
        output_bytes: keys.bytes("output")?.unwrap_or_default(),
    })
}

/// Reads the run times for listed jobs that have none. The key `runs` gives a run time per
/// category, and the key `run` gives a distribution for all other categories. Returns a note if the
/// list's own run times take precedence over these keys.
fn read_run_times(
    keys: &mut TableReader<'_, '_>,
    spec: &mut WorkSpec,
    list: &mut JobList,
) -> Result<Option<&'static str>, InvalidScenario> {
    let default_dist = keys.dist("run")?;
    let mut by_category = BTreeMap::new();
    for (name, Duration(run_time)) in keys.durations("runs")?.unwrap_or_default() {
        let category = category_name(&name);
        if list.kinds.iter().all(|kind| kind.category != category) {
            return Err(keys.table_error(&format!(
                "has `{name}` in `runs`, but its list has no such category"
            )));
        }
        by_category.insert(category, run_time);
    }
    let mut is_overridden = false;
    for job in &mut list.jobs {
        let category = &list.kinds[job.kind].category;
        let category_run_time = by_category.get(category);
        if !job.is_untimed {
            is_overridden |= category_run_time.is_some() || default_dist.is_some();
        } else if let Some(run_time) = category_run_time {
            (job.run_time, job.is_untimed) = (*run_time, false);
        } else if default_dist.is_none() {
            return Err(keys.table_error(&format!(
                "has tasks without a run time; give `run`, or `runs = {{ {category} = \"5min\" }}`"
            )));
        }
    }
    if let Some(default_dist) = default_dist {
        spec.run_time = default_dist;
    }
    Ok(is_overridden.then_some(
        "tasks whose list or log has a run time keep it; `run` and `runs` are for the others",
    ))
}

/// Returns notes that tell the user how the sizes of a job list's files are chosen.
fn notes_on_files(work: &WorkSpec) -> Notes {
    let mut notes = Notes::new();
    let links = work.listed().iter().flat_map(|job| &job.links);
    let mut files = links.flat_map(|links| links.inputs.iter().chain(&links.outputs));
    if work.own_input_bytes.0.max(work.output_bytes.0) > 0
        && files.clone().any(|file| file.bytes.is_some())
    {
        notes.push(
            "listed files keep their sizes; `own_input` and `output` apply to files without a size",
        );
    }
    if files.any(|file| file.bytes.is_none()) {
        notes.push("files of unknown size get the size of `own_input` or `output`, by default 0");
    }
    notes
}

/// Maximum value of `fast_abort` and `speculate`, which say how many times longer than usual a task
/// may run before it counts as a straggler. The limit is far above any useful value, and small
/// enough to store as a percentage.
const FAST_ABORT_MAX: f64 = 10_000.0;
