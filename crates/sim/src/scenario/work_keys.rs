//! Converts a scenario's `[[work]]` table. Its keys are named after the options of `muster submit`.
//!
//! A table describes either a number of similar tasks, or a job list (keys `from` and `list`). Each
//! job of a list becomes one task. A `JobKind` holds the category and the resource needs that
//! several jobs share.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use muster_proto::served_people::OWNER;
use muster_proto::task::Algorithm;
use toml::Spanned;

use super::parse::{Loader, Problem, require};
use super::tables::WorkTable;
use super::validate::ReferenceKind;
use super::values::Name;
use super::{Bytes, Dist, Duration, JobKind, JobList, PoolSpec, WorkSpec, category_name, job_list};

/// Converts the `[[work]]` table with this index.
pub(super) fn build_work(
    loader: &mut Loader<'_>,
    index: usize,
    work: Spanned<WorkTable>,
    pools: &[PoolSpec],
) -> Result<WorkSpec, Problem> {
    let span = work.span();
    let mut work = work.into_inner();
    for (has_both, keys) in [
        (work.fast_abort.is_some() && work.speculate.is_some(), "`fast_abort` and `speculate`"),
        (work.tasks.is_some() && work.tasks_per_worker.is_some(), "`tasks` and `tasks_per_worker`"),
    ] {
        if has_both {
            let message = format!("`work`: has both {keys}; the value `none` removes a key");
            return Err(Problem::new(span, message));
        }
    }
    let run_time = loader.build_dist("work.run", work.run.take())?;
    let mut spec = WorkSpec { table: index, ..build_settings(loader, &work) };
    if spec.algorithm == Some(Algorithm::PreferredHosts) && spec.preferred.is_empty() {
        loader
            .notes
            .insert("the algorithm `hosts` acts like `fcfs`, because `prefer` names no host");
    }
    if let Some(mut list) = read_list(loader, &work, &spec.default_kind())? {
        if work.whole_jobs {
            list.span_nodes();
        } else {
            list.split_by_node(&|kind| pools.iter().any(|pool| has_resources_for(pool, kind)));
        }
        loader.notes.extend(fill_run_times(&work, &span, &mut list, run_time.as_ref())?);
        spec.run_time = run_time.unwrap_or(spec.run_time);
        spec.tasks = list.jobs.len() as u64;
        spec.jobs = Some(Arc::new(list));
        loader.notes.extend(notes_on_files(&spec));
    } else {
        require(work.category, &span, "work", "category")?;
        require(work.tasks.or(work.tasks_per_worker), &span, "work", "tasks")?;
        spec.run_time = require(run_time, &span, "work", "run")?;
    }
    if spec.kinds().iter().any(|kind| exceeds_every_walltime(pools, kind)) {
        loader.notes.insert("some tasks never start, because their time limit is too long for the `walltime` of every suitable pool");
    }
    Ok(spec)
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

/// Converts all keys except the job list and the run times.
fn build_settings(loader: &mut Loader<'_>, work: &WorkTable) -> WorkSpec {
    let name = |name: &Option<Name>| name.as_ref().map(|name| name.0.clone());
    WorkSpec {
        table: 0,
        master: work
            .master
            .clone()
            .map(|name| loader.refer("work.master", ReferenceKind::Masters, name)),
        tasks: work.tasks.map_or(0, |tasks| tasks.0.into()),
        tasks_per_worker: work.tasks_per_worker.map(|tasks| tasks.0),
        at: work.at,
        after: name(&work.after),
        category: name(&work.category).unwrap_or_else(|| "jobs".to_owned()),
        cores: work.cores.map_or(1, |cores| cores.0),
        gpus: work.gpus.map_or(0, |gpus| gpus.0),
        nodes: work.nodes.map(|nodes| nodes.0).filter(|nodes| *nodes > 1).unwrap_or(0),
        time_limit: work.time_limit.map(|limit| limit.0),
        submitter: name(&work.submitter).filter(|name| name != OWNER),
        memory: work.memory,
        run_time: Dist::Fixed(Duration::default()),
        jobs: None,
        failure_probability: work.fails.map_or(0.0, |chance| chance.0),
        hang_probability: work.hangs.map_or(0.0, |chance| chance.0),
        retries: work.retries.map_or(0, |retries| retries.0),
        priority: work.priority.map_or(0, |priority| priority.0),
        fast_abort: work.fast_abort.or(work.speculate).map(|factor| factor.0),
        speculation: work.speculate.is_some(),
        algorithm: work.algorithm.map(|algorithm| algorithm.0).or(work
            .prefer
            .0
            .first()
            .map(|_| Algorithm::PreferredHosts)),
        preferred: work.prefer.0.clone(),
        running_max: work.jobs.map(|jobs| jobs.0),
        checkpoint_bytes: work.checkpoint.or(work.checkpoint_every.map(|_| Bytes(1))),
        checkpoint_interval: work.checkpoint_every.map(|interval| interval.0),
        keeps_intermediates: work.site_outputs,
        shared_inputs: work.shared_inputs.0.clone(),
        own_input_bytes: work.own_input,
        output_bytes: work.output,
    }
}

/// Reads the job list from the file in `from`, or from the text in `list`.
fn read_list(
    loader: &mut Loader<'_>,
    work: &WorkTable,
    defaults: &JobKind,
) -> Result<Option<JobList>, Problem> {
    let list = match (&work.from, &work.list) {
        (Some(file), _) => loader.read_file("work.from", file, |text| {
            let list = job_list::read(file.get_ref(), text, defaults);
            Ok((list.map_err(|cause| cause.to_string())?, None))
        })?,
        (None, Some(text)) => job_list::read("list", text.get_ref(), defaults)
            .map_err(|cause| Problem::new(text.span(), format!("`work.list`: {cause}")))?,
        (None, None) => return Ok(None),
    };
    Ok(Some(list))
}

/// Sets the run times of listed jobs that have none. The key `runs` gives a run time per category,
/// and the key `run` gives `default_dist` for all other categories. Returns a note if the list's
/// own run times take precedence over these keys.
fn fill_run_times(
    work: &WorkTable,
    span: &Range<usize>,
    list: &mut JobList,
    default_dist: Option<&Dist>,
) -> Result<Option<&'static str>, Problem> {
    let mut by_category = BTreeMap::new();
    for (name, Duration(run_time)) in &work.runs {
        let category = category_name(name.get_ref());
        if list.kinds.iter().all(|kind| kind.category != category) {
            let message = format!("`work.runs`: the list has no category `{name}`");
            return Err(Problem::new(name.span(), message));
        }
        by_category.insert(category, *run_time);
    }
    let mut is_overridden = false;
    for job in &mut list.jobs {
        let category = &list.kinds[job.kind].category;
        let category_run_time = by_category.get(category);
        if !job.is_untimed {
            is_overridden |= category_run_time.is_some() || default_dist.is_some();
        } else if let Some(run_time) = category_run_time {
            job.run_time = *run_time;
            job.is_untimed = false;
        } else if default_dist.is_none() {
            let message = format!(
                "`work`: has tasks without a run time; give `run`, or `runs = {{ {category} = \"5min\" }}`"
            );
            return Err(Problem::new(span.clone(), message));
        }
    }
    Ok(is_overridden.then_some(
        "tasks whose list or log has a run time keep it; `run` and `runs` are for the others",
    ))
}

/// Returns notes that tell the user how the sizes of a job list's files are chosen.
fn notes_on_files(work: &WorkSpec) -> Vec<&'static str> {
    let mut notes = Vec::new();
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
