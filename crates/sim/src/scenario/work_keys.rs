//! Reads a table `[[work]]`. Its keys have the names of the options of `submit`.

use std::collections::BTreeSet;

use muster_proto::limits::PREFERRED_MAX;
use muster_proto::served_people::OWNER;
use muster_proto::task::Algorithm;

use super::parse::{CORES_MAX, GPUS_MAX, InvalidScenario, TASKS_MAX};
use super::table_reader::TableReader;
use super::validate::ReferenceKind;
use super::{Bytes, Dist, Duration, JobKind, JobList, WorkSpec, category_name};

/// Reads the work of one table: of a list of jobs, an entry for each kind.
pub(super) fn read(mut keys: TableReader<'_, '_>) -> Result<Vec<WorkSpec>, InvalidScenario> {
    let has_list = keys.has("from") || keys.has("list");
    let category = if has_list {
        keys.name("category")?.unwrap_or_else(|| "jobs".to_owned())
    } else {
        keys.require("category", TableReader::name)?
    };
    let mut spec = read_settings(&mut keys, category)?;
    let all = if has_list {
        let usual = JobKind {
            category: spec.category.clone(),
            cores: spec.cores,
            memory_bytes: spec.memory.0,
            priority: 0,
            gpus: spec.gpus,
            time_limit: spec.time_limit.map(|limit| limit.0),
            submitter: spec.submitter.clone(),
        };
        let list = match keys.jobs("from", &usual)? {
            Some(list) => list,
            None => keys.require("list", |keys, key| keys.inline_jobs(key, &usual))?,
        };
        split_by_kind(&mut keys, &spec, list)?
    } else {
        spec.tasks_per_worker = keys.count("tasks_per_worker", 1..=TASKS_MAX)?;
        if spec.tasks_per_worker.is_none() {
            spec.tasks = keys
                .require("tasks", |keys, key| keys.count(key, 1..=TASKS_MAX))?
                .into();
        } else if keys.count("tasks", 1..=TASKS_MAX)?.is_some() {
            return Err(keys.complain(
                "has both `tasks` and `tasks_per_worker`; the value `none` removes a key",
            ));
        }
        spec.run_time = keys.require("run", TableReader::dist)?;
        vec![spec]
    };
    keys.finish().map(|()| all)
}

/// Reads all but the tasks and their run times.
fn read_settings(
    keys: &mut TableReader<'_, '_>,
    category: String,
) -> Result<WorkSpec, InvalidScenario> {
    let fast_abort = keys.number("fast_abort", 1.0..=FAST_ABORT_MAX)?;
    let speculate = keys.number("speculate", 1.0..=FAST_ABORT_MAX)?;
    if fast_abort.is_some() && speculate.is_some() {
        return Err(
            keys.complain("has both `fast_abort` and `speculate`; the value `none` removes a key")
        );
    }
    let preferred = keys.texts("prefer")?.unwrap_or_default();
    if preferred.len() > PREFERRED_MAX {
        return Err(keys.complain(&format!(
            "may prefer at most {PREFERRED_MAX} sites and machines"
        )));
    }
    let checkpoint_interval = keys.nonzero_duration("checkpoint_every")?;
    Ok(WorkSpec {
        table: 0,
        master: keys.reference("master", ReferenceKind::Masters)?,
        tasks: 0,
        tasks_per_worker: None,
        at: keys.duration("at")?.unwrap_or_default(),
        after: keys.name("after")?,
        category,
        cores: keys.count("cores", 1..=CORES_MAX)?.unwrap_or(1),
        gpus: keys.count("gpus", 0..=GPUS_MAX)?.unwrap_or(0),
        time_limit: keys.nonzero_duration("time_limit")?,
        submitter: keys.name("submitter")?.filter(|name| name != OWNER),
        memory: keys.bytes("memory")?.unwrap_or_default(),
        run_time: Dist::Fixed(Duration::default()),
        jobs: None,
        failure_probability: keys.number("fails", 0.0..=1.0)?.unwrap_or(0.0),
        hang_probability: keys.number("hangs", 0.0..=1.0)?.unwrap_or(0.0),
        // Both conversions are within their bounds.
        retries: keys.count("retries", 0..=65_535)?.unwrap_or(0) as u16,
        priority: keys
            .integer("priority", i32::MIN.into()..=i32::MAX.into())?
            .unwrap_or(0) as i32,
        fast_abort: fast_abort.or(speculate),
        speculation: speculate.is_some(),
        algorithm: keys
            .one_of("algorithm", &Algorithm::ALL)?
            .or(preferred.first().map(|_| Algorithm::PreferredHosts)),
        preferred,
        running_max: keys.count("jobs", 1..=TASKS_MAX)?,
        checkpoint_bytes: keys
            .bytes("checkpoint")?
            .or(checkpoint_interval.map(|_| Bytes(1))),
        checkpoint_interval,
        keeps_intermediates: keys.boolean("site_outputs")?.unwrap_or(false),
        shared_inputs: keys.file_sizes("shared_inputs")?.unwrap_or_default(),
        own_input_bytes: keys.bytes("own_input")?.unwrap_or_default(),
        output_bytes: keys.bytes("output")?.unwrap_or_default(),
    })
}

/// Returns an entry for each kind of a list.
fn split_by_kind(
    keys: &mut TableReader<'_, '_>,
    spec: &WorkSpec,
    list: JobList,
) -> Result<Vec<WorkSpec>, InvalidScenario> {
    let (usual, by_category) = (
        keys.dist("run")?,
        keys.durations("runs")?.unwrap_or_default(),
    );
    let is_listed = |name: &str| list.keys().any(|it| it.category == category_name(name));
    if let Some((name, _)) = by_category.iter().find(|it| !is_listed(&it.0)) {
        return Err(keys.complain(&format!(
            "has `{name}` in `runs`, but its list has no such category"
        )));
    }
    let kinds = list.into_iter().map(|(kind, jobs)| {
        let own = by_category
            .iter()
            .find(|it| category_name(&it.0) == kind.category);
        let run_time = own.map(|it| Dist::Fixed(it.1)).or_else(|| usual.clone());
        if run_time.is_none() && jobs.iter().any(|it| it.is_untimed) {
            return Err(keys.complain(&format!(
                "has tasks without a run time; give `run`, or `runs = {{ {} = \"5min\" }}`",
                kind.category
            )));
        }
        Ok(WorkSpec {
            tasks: jobs.len() as u64,
            category: kind.category,
            cores: kind.cores,
            gpus: kind.gpus,
            time_limit: kind.time_limit.map(Duration),
            submitter: kind.submitter,
            memory: Bytes(kind.memory_bytes),
            priority: spec.priority.saturating_add(kind.priority),
            run_time: run_time.unwrap_or_else(|| spec.run_time.clone()),
            jobs: Some(jobs),
            ..spec.clone()
        })
    });
    kinds.collect()
}

/// Says which keys have no effect, and what is assumed.
pub(super) fn notes(all: &[WorkSpec]) -> BTreeSet<String> {
    let mut notes = BTreeSet::new();
    for work in all {
        if work.algorithm == Some(Algorithm::PreferredHosts) && work.preferred.is_empty() {
            notes.insert("the algorithm `hosts` acts like `fcfs`, because `prefer` names no host");
        }
        let jobs = work.jobs.as_deref().unwrap_or_default();
        if work.run_time.mean().0 > 0 && jobs.iter().any(|it| !it.is_untimed) {
            notes.insert("tasks whose list or log has a run time keep it; `run` and `runs` are for the others");
        }
        let mut files = jobs
            .iter()
            .flat_map(|it| &it.links)
            .flat_map(|it| it.inputs.iter().chain(&it.outputs));
        if work.own_input_bytes.0.max(work.output_bytes.0) > 0
            && files.clone().any(|it| it.bytes.is_some())
        {
            notes.insert(
                "listed files keep their sizes; `own_input` and `output` apply to files without a size",
            );
        }
        if files.any(|it| it.bytes.is_none()) {
            notes.insert(
                "files of unknown size get the size of `own_input` or `output`, by default 0",
            );
        }
    }
    notes.into_iter().map(str::to_owned).collect()
}

/// Far above any useful value, and fits into percent.
const FAST_ABORT_MAX: f64 = 10_000.0;
