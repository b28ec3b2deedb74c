//! Simulates the tasks of a recorded run on the workers that it had, as far as its journal tells.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::outcome::{OutcomeKind, ResourceUsage, RunResult};
use muster_proto::task::{Policy, TaskBody};
use muster_proto::{Span, TaskId};

use super::recorded_run::{JournaledRun, JournaledSubmit};
use crate::run::{RecordedWork, RunOptions, RunReport, run_recorded};
use crate::scenario::{InvalidScenario, Override, Scenario, WorkSpec};

/// The workers of the simulation, and what is assumed of them.
#[derive(Clone, Debug)]
pub struct AssumedWorkers {
    /// The number of workers of each site, by the site's name in the scenario.
    pub sites: BTreeMap<String, u32>,
    /// Cores of each worker.
    pub cores: u32,
    /// Memory of each worker.
    memory_bytes: u64,
    /// Bytes of each worker's cache and sandboxes.
    disk_bytes: u64,
}

impl AssumedWorkers {
    /// Takes the workers that appear in the outcomes, with as many cores as any task needs; `workers_per_site` and
    /// `cores` override these.
    pub fn of(
        run: &JournaledRun,
        workers_per_site: Option<u32>,
        cores: Option<u32>,
    ) -> AssumedWorkers {
        let mut seen: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (_, outcome, ran) in run.ran() {
            seen.entry(&outcome.site).or_default().insert(&ran.worker);
        }
        let count = |workers: &BTreeSet<&str>| u32::try_from(workers.len()).unwrap_or(u32::MAX);
        let numbered = (1..).zip(&seen);
        let sites = numbered.map(|(n, (site, workers))| {
            let workers = workers_per_site.unwrap_or_else(|| count(workers));
            (site_name(site, n), workers)
        });
        let needs = run.submits.iter().map(|submit| &submit.template.resources);
        let needed = needs
            .clone()
            .map(|needs| needs.cores_milli.div_ceil(1_000))
            .max();
        let cores = cores.or(needed).unwrap_or(1).max(1);
        let each = |most: Option<u64>| most.unwrap_or(0).saturating_mul(u64::from(cores));
        AssumedWorkers {
            sites: sites.collect(),
            cores,
            memory_bytes: each(needs.clone().map(|needs| needs.memory_bytes).max()).max(1),
            disk_bytes: each(needs.map(|needs| needs.disk_bytes).max()).max(DISK_BYTES),
        }
    }

    /// Returns the scenario as TOML. Its work is a placeholder for the recorded tasks.
    fn toml(&self) -> String {
        let mut toml = format!(
            "about = \"A journal, replayed.\"\n[[master]]\nname = \"{MASTER}\"\n\
             [[work]]\ncategory = \"replay\"\nat = \"{}s\"\ntasks = 1\nrun = \"1s\"\n",
            SUBMIT_AT.0 / 1_000_000
        );
        for (site, workers) in &self.sites {
            toml += &format!(
                "[[site]]\nname = \"{site}\"\n\
                 [[pool]]\nname = \"{site}\"\nsite = \"{site}\"\nmachines = {workers}\nat_once = {workers}\n\
                 cores = {}\nmemory = {}\ndisk = {}\n",
                self.cores, self.memory_bytes, self.disk_bytes
            );
        }
        toml
    }
}

/// Returns the name of a site in the scenario: its own if that is valid there.
fn site_name(site: &str, n: u32) -> String {
    let is_short = site.len() <= SITE_BYTES_MAX && !site.is_empty();
    let is_free = site != MASTER && site != "none";
    if is_short && is_free {
        site.to_owned()
    } else {
        format!("replayed-site-{n}")
    }
}

/// Simulates the tasks of `run` on `workers`, with the policy changes of `set`.
///
/// # Errors
/// A change is invalid.
pub fn simulate(
    run: &JournaledRun,
    workers: &AssumedWorkers,
    set: &[Override],
    asked: &RunOptions,
) -> Result<RunReport, InvalidScenario> {
    let mut read = |_: &str| Err("there are no files at hand".to_owned());
    let scenario = Scenario::load(&workers.toml(), set, &mut read)?;
    let (means, mean) = run.means();
    let work = run.submits.iter().filter_map(|submit| {
        let wall = means.get(submit.template.category.as_str());
        let wall = wall.copied().unwrap_or(mean);
        let placeholder = scenario.work.first()?;
        Some(recorded_work(run, submit, wall, placeholder, set))
    });
    let work: Vec<RecordedWork> = work.filter(|work| !work.tasks.is_empty()).collect();
    Ok(run_recorded(&scenario, &work, asked))
}

/// Returns the tasks of a submit, without cancelled ones. Tasks without a measured run take `mean`.
fn recorded_work(
    run: &JournaledRun,
    submit: &JournaledSubmit,
    mean: Span,
    said: &WorkSpec,
    set: &[Override],
) -> RecordedWork {
    let mut template = (*submit.template).clone();
    apply_changes(&mut template.policy, said, set);
    // Simulated pools have no GPUs.
    template.resources.gpus = 0;
    let task = |(task, body): &(TaskId, TaskBody)| {
        let ran = match run.outcomes.get(task).map(|outcome| &outcome.kind) {
            Some(OutcomeKind::Cancelled) => return None,
            Some(OutcomeKind::Ran { ran, .. }) => (**ran).clone(),
            Some(OutcomeKind::GivenUp(_)) | None => unmeasured(mean),
        };
        Some((body.clone(), ran))
    };
    RecordedWork {
        at: SUBMIT_AT,
        template,
        tasks: submit.tasks.iter().filter_map(task).collect(),
    }
}

fn unmeasured(wall: Span) -> RunResult {
    RunResult {
        measured: ResourceUsage {
            wall,
            ..ResourceUsage::default()
        },
        ..RunResult::without_run(String::new(), Ok(()))
    }
}

/// Applies the changes that concern scheduling; the rest of the policy stays as recorded.
fn apply_changes(policy: &mut Policy, said: &WorkSpec, set: &[Override]) {
    for (key, _) in set {
        match key.rsplit('.').next().unwrap_or_default() {
            "algorithm" => policy.algorithm = said.algorithm.unwrap_or(policy.algorithm),
            "fast_abort" => {
                let times = said.fast_abort;
                policy.fast_abort_percent = times.map(|times| (times * 100.0).round() as u32);
            }
            "retries" => policy.retries = said.retries,
            "priority" => policy.priority = said.priority,
            _ => {}
        }
    }
}

const MASTER: &str = "replayed-master";
/// The time after which the tasks are submitted: the workers run by then.
const SUBMIT_AT: Span = Span::secs(10);
/// The default disk of a simulated pool.
const DISK_BYTES: u64 = 20_000_000_000;
/// The longest name that a site of a scenario may have.
const SITE_BYTES_MAX: usize = 24;
