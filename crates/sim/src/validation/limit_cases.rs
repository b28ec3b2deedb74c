//! Workloads that are both simulated and run on real processes, to measure the simulator's error in
//! hard cases: a saturated CPU, a saturated link, and a task graph.
//!
//! Each workload is a list of tasks, with one `ParsedJob` per task. For the simulation, the list is
//! written into a scenario. For the real run, each task becomes a command that sleeps and then
//! writes files of the listed sizes.

use std::collections::BTreeMap;

use muster_proto::rng::Rng;
use muster_proto::task::{
    Argv, Dependency, DependencyKind, FileRef, InputFile, InputKind, OutputFile, OutputLocation,
    OutputNeed, ReturnWhen, TaskBody,
};
use muster_proto::{Digest, Span, TaskId};

use super::model::{HostParameters, MASTER, SUBMIT_AT};
use super::tasks::contents;
use super::wide_area::{SITE_WORKER_CORES, SITE_WORKERS, WideAreaLink};
use crate::scenario::{Costs, JobKind, ListedTask, NamedFile, ParsedJob, TaskNames, write_table};
use crate::scripted_task::path;

/// The number of workers that saturates a slowed master, which gets only a fraction of a core.
pub const MANY_WORKERS: u32 = 300;

/// A workload that tests one limit of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitCase {
    /// Directly connected workers finish tasks faster than a slowed master can lease them.
    Flat,
    /// Like `Flat`, but with foremen between the master and the workers.
    Foremen,
    /// Inputs and outputs that fill both directions of a link.
    Link,
    /// A task graph with files, run at a distant site.
    Graph,
    /// A task graph that is simulated from the event log of its real run.
    Replay,
}

/// The separately measured costs of the slowed master in [`LimitCase::Flat`] and
/// [`LimitCase::Foremen`].
#[derive(Clone, Copy, Debug)]
pub struct SlowMaster {
    pub costs: Costs,
    /// The fraction of a core that the master gets.
    pub speed: f64,
}

impl LimitCase {
    /// All workloads, each with its name and description.
    pub const ALL: [(LimitCase, &str, &str); 5] = [
        (
            LimitCase::Flat,
            "flat",
            "300 workers with short tasks saturate a master that has a small share of a core",
        ),
        (
            LimitCase::Foremen,
            "foremen",
            "the same master and workers with four foremen between them",
        ),
        (LimitCase::Link, "link", "inputs and outputs fill both directions of a link of 8 Mbit/s"),
        (LimitCase::Graph, "graph", "a graph with files runs behind a link of 100 Mbit/s"),
        (LimitCase::Replay, "replay", "a graph is simulated from the event log of its run"),
    ];

    /// Returns the number of foremen, if the workload uses [`MANY_WORKERS`].
    pub fn foremen(self) -> Option<u32> {
        match self {
            LimitCase::Flat => Some(0),
            LimitCase::Foremen => Some(4),
            LimitCase::Link | LimitCase::Graph | LimitCase::Replay => None,
        }
    }

    /// Returns the wide-area link to the workload's site, or `None` for a nearby site.
    pub fn link(self) -> Option<WideAreaLink> {
        let link = |bytes_per_s| Some(WideAreaLink { round_trip: Span::millis(50), bytes_per_s });
        match self {
            LimitCase::Link => link(1_000_000),
            LimitCase::Graph => link(12_500_000),
            LimitCase::Flat | LimitCase::Foremen | LimitCase::Replay => None,
        }
    }

    /// Generates the workload's tasks in layers. Each task of a later layer reads outputs of the
    /// previous layer. `tasks` overrides the total number of tasks.
    pub fn layers(self, tasks: Option<u32>, seed: u64) -> Vec<Vec<ParsedJob>> {
        let (default_count, layer_count, mean_ms, bytes) = match self {
            LimitCase::Flat | LimitCase::Foremen => (6_000, 1, 500, 0),
            LimitCase::Link => (160, 1, 500, 100_000),
            LimitCase::Graph | LimitCase::Replay => (200, 5, 1_200, 200_000),
        };
        let count = u64::from(tasks.unwrap_or(default_count));
        let mut rng = Rng::new(seed).fork(self as u64);
        let layer_size = count.div_ceil(layer_count);
        let file = |name: String| NamedFile { name, bytes: Some(bytes) };
        let jobs = Vec::from_iter((0..count).map(|number| {
            // Read from two tasks of the previous layer: the same position, and a random one.
            let mut inputs = match (number / layer_size).checked_sub(1) {
                Some(previous_layer) => {
                    [number - layer_size, previous_layer * layer_size + rng.below(layer_size)]
                        .map(|task| file(format!("out{task}")))
                        .into()
                }
                None => vec![file(format!("in{number}"))],
            };
            inputs.dedup();
            let names = TaskNames {
                inputs,
                outputs: vec![file(format!("out{number}"))],
                ..TaskNames::default()
            };
            ParsedJob {
                kind: JobKind { category: "validation".to_owned(), cores: 1, ..JobKind::default() },
                job: ListedTask {
                    run_time: Span::millis(rng.between(mean_ms / 2, mean_ms * 3 / 2)),
                    ..ListedTask::default()
                },
                names: (bytes > 0).then(|| Box::new(names)),
            }
        }));
        jobs.chunks(layer_size as usize).map(<[_]>::to_vec).collect()
    }

    /// Returns the workload's scenario as TOML.
    pub fn to_toml(
        self,
        layers: &[Vec<ParsedJob>],
        host: &HostParameters,
        master: Option<SlowMaster>,
    ) -> String {
        // Add the time that a real task takes to write its outputs. `names` lists a task's files.
        let mut jobs = layers.concat();
        for entry in jobs.iter_mut().filter(|entry| entry.names.is_some()) {
            entry.job.run_time += Span(host.script_us);
        }
        let link_toml = |latency_us: u64, bytes_per_s: u64| {
            format!("{{ latency = \"{latency_us}us\", bandwidth = \"{bytes_per_s}B/s\" }}")
        };
        let local_link = link_toml(host.latency_us, host.bytes_per_s);
        let site_link = self.link().map_or_else(
            || local_link.clone(),
            |link| link_toml(link.round_trip.0 / 2, link.bytes_per_s),
        );
        let (sites, workers, cores) = self
            .foremen()
            .map_or((1, SITE_WORKERS, SITE_WORKER_CORES), |foremen| (foremen, MANY_WORKERS, 1));
        let SlowMaster { costs, speed } =
            master.unwrap_or(SlowMaster { costs: Costs::MEASURED, speed: 1.0 });
        format!(
            "about = \"Written by `muster sim validate`.\"\n{}\n[disk]\nfsync = \"{}us\"\n\n\
             [[master]]\nname = \"{MASTER}\"\nlink = {local_link}\nprocessor_speed = {speed:.4}\n\n\
             [[site]]\nname = \"site\"\ncount = {sites}\nlink = {site_link}\nlan = {local_link}\n\n\
             [[pool]]\nname = \"w\"\nsite = \"site\"\ntotal_workers = {workers}\ncores = {cores}\n\n\
             [[work]]\nat = \"{}us\"\nlist = '''\n{}'''\n",
            costs.to_toml(),
            host.fsync_us,
            10 * SUBMIT_AT.0,
            write_table(&jobs),
        )
    }
}

/// Converts the layers to real tasks. The master must not have had any tasks before, because the
/// dependencies assume that task IDs start at 1. `store` is called with the contents of each input.
///
/// # Errors
/// Returns any error from `store`.
pub fn real_tasks<E>(
    layers: &[Vec<ParsedJob>],
    mut store: impl FnMut(Digest, &[u8]) -> Result<(), E>,
) -> Result<Vec<Vec<TaskBody>>, E> {
    let mut writers = BTreeMap::new();
    let mut task_id = 0;
    let mut body_of = |entry: &ParsedJob| {
        task_id += 1;
        // The script receives the run time in seconds as `$0`.
        let mut body = TaskBody::default();
        let mut script = "sleep $0".to_owned();
        let names = entry.names.clone().unwrap_or_default();
        for NamedFile { name, bytes } in names.inputs {
            if let Some(&task) = writers.get(&name) {
                body.dependencies.push(Dependency {
                    first: task,
                    last: task,
                    kind: DependencyKind::Output(path(&name)),
                });
                continue;
            }
            let contents = contents(bytes.unwrap_or(0), task_id);
            let file = FileRef {
                digest: Digest(*blake3::hash(&contents).as_bytes()),
                bytes: contents.len() as u64,
            };
            store(file.digest, &contents)?;
            body.inputs.push(InputFile { name: path(&name), file, kind: InputKind::Data });
        }
        for NamedFile { name, bytes } in names.outputs {
            script += &format!("; head -c {} /dev/urandom > {name}", bytes.unwrap_or(0));
            body.outputs.push(OutputFile {
                name: path(&name),
                need: OutputNeed::Required,
                when: ReturnWhen::Success,
                location: OutputLocation::Master,
            });
            writers.insert(name, TaskId(task_id));
        }
        body.argv =
            Argv::new(&["/bin/sh", "-c", &script, &entry.job.run_time.as_secs_f64().to_string()])
                .unwrap_or_default();
        Ok(body)
    };
    layers.iter().map(|layer| layer.iter().map(&mut body_of).collect()).collect()
}
