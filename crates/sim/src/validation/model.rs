//! Builds the simulator's side of a validation. A validation runs the same workload of sleeping
//! tasks on real processes and in the simulator, and compares the results.
//!
//! A `Model` is the workload's simulator scenario, with timings that were measured on the host.

use muster_proto::outcome::{ResourceUsage, ReturnedFile, RunResult};
use muster_proto::task::{FileRef, OutputLocation};
use muster_proto::{Digest, RelPath, Span};
use serde::Serialize;

use super::tasks::{OUTPUT, WorkloadTasks, output_bytes};
use super::workload::{SITES, WORKERS, Workload};
use crate::run::{RecordedWork, RunOptions, RunReport, run_recorded};
use crate::scenario::{InvalidScenario, Scenario};

/// The parameters of a model, as measured on the host.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct HostParameters {
    /// Time to make a few bytes durable.
    pub fsync_us: u64,
    /// One-way time of a message between two processes, including the receiver's wake-up.
    pub latency_us: u64,
    /// Throughput of a transfer, including storing and verifying.
    pub bytes_per_s: u64,
    /// Overhead per task: how long it occupies a slot in addition to its sleep.
    pub start_us: u64,
    /// Like `start_us`, for a shell script with input and output files.
    pub script_us: u64,
    /// Time from killing a worker until its replacement accepts tasks.
    pub back_us: u64,
}

/// The model of a workload on one host.
#[derive(Debug)]
pub struct Model {
    name: String,
    toml: String,
    /// The run time of each task in seconds, one per line.
    run_times_csv: String,
    /// The overhead that is added to each task's sleep.
    task_overhead: Span,
    task_input_bytes: Option<u64>,
}

impl Model {
    /// Builds the model of `workload` on a host. `site_name` maps a site's index to its name.
    pub fn new(workload: &Workload, host: &HostParameters, site_name: fn(u32) -> String) -> Model {
        let overhead = Span(match workload.files {
            Some(_) => host.script_us,
            None => host.start_us,
        });
        let name = workload.kind.name().to_owned();
        let rows = workload.sleep_times.iter();
        let rows =
            rows.map(|sleep_time| format!("{:.6}\n", (*sleep_time + overhead).as_secs_f64()));
        Model {
            toml: toml(workload, host, site_name),
            run_times_csv: rows.collect(),
            task_overhead: overhead,
            task_input_bytes: workload.files.map(|files| files.own_bytes),
            name,
        }
    }

    /// Returns the scenario and the trace of run times that it refers to, each with its file name.
    pub fn files(&self) -> [(String, &str); 2] {
        [("toml", &self.toml), ("csv", &self.run_times_csv)]
            .map(|(extension, text)| (format!("{}.{extension}", self.name), text.as_str()))
    }

    /// Simulates the same tasks that are run for real.
    ///
    /// # Errors
    /// Fails if the scenario is invalid, which would be a bug in this module.
    pub fn run(&self, tasks: &WorkloadTasks, seed: u64) -> Result<RunReport, InvalidScenario> {
        let mut read = |_: &str| Ok(self.run_times_csv.clone());
        let scenario = Scenario::load(&self.toml, &[], &mut read)?;
        let bodies = tasks.bodies.iter().zip(&tasks.sleep_times).enumerate();
        let work = RecordedWork {
            at: SUBMIT_AT,
            template: tasks.template.clone(),
            tasks: bodies
                .map(|(n, (body, sleep_time))| (body.clone(), self.task_result(n, *sleep_time)))
                .collect(),
        };
        let options = RunOptions { name: self.name.clone(), seed, ..RunOptions::default() };
        Ok(run_recorded(&scenario, &[work], &options))
    }

    /// Returns the result of task `n`.
    fn task_result(&self, n: usize, sleep_time: Span) -> RunResult {
        let wall = sleep_time + self.task_overhead;
        let output = |own_bytes| {
            ReturnedFile::new(
                RelPath::new(OUTPUT).expect("the output name is a valid path"),
                FileRef {
                    digest: Digest(*blake3::hash(format!("output {n}").as_bytes()).as_bytes()),
                    bytes: output_bytes(own_bytes, sleep_time),
                },
                OutputLocation::Master,
            )
        };
        RunResult {
            measured: ResourceUsage { wall, ..ResourceUsage::default() },
            outputs: self.task_input_bytes.map(output).into_iter().collect(),
            ..RunResult::without_run(String::new(), Ok(()))
        }
    }
}

fn toml(workload: &Workload, host: &HostParameters, site_name: fn(u32) -> String) -> String {
    let HostParameters { fsync_us, latency_us, bytes_per_s, .. } = host;
    let name = workload.kind.name();
    let link = format!("{{ latency = \"{latency_us}us\", bandwidth = \"{bytes_per_s}B/s\" }}");
    let mut toml = format!(
        "# Written by `muster sim validate`. Its own simulation gives each task its own row of {name}.csv, in order;\n\
         # `muster sim run` draws from them.\n\
         about = \"{about}.\"\ncosts = \"measured\"\n\n\
         [disk]\nfsync = \"{fsync_us}us\"\n\n\
         [[master]]\nname = \"{MASTER}\"\nlink = {link}\n\n\
         [[work]]\ncategory = \"{name}\"\nat = \"{at}us\"\ntasks = {tasks}\nrun = {{ trace = \"{name}.csv\" }}\n",
        about = workload.description(),
        at = SUBMIT_AT.0,
        tasks = workload.sleep_times.len(),
    );
    if let Some(files) = workload.files {
        toml += &format!(
            "shared_inputs = [{}]\nown_input = {}\noutput = {}\n",
            files.shared_bytes,
            files.own_bytes,
            output_bytes(files.own_bytes, Span::ZERO),
        );
    }
    for site in 0..SITES {
        let site = site_name(site);
        toml += &format!("\n[[site]]\nname = \"{site}\"\nlink = {link}\nlan = {link}\n");
    }
    for worker in 0..WORKERS {
        toml += &format!(
            "\n[[pool]]\nname = \"w{}\"\nsite = \"{}\"\nmachines = 1\nat_once = 1\ncores = {}\n",
            worker + 1,
            site_name(worker % SITES),
            workload.cores,
        );
        toml += &eviction_keys(workload, worker as usize, Span(host.back_us));
    }
    toml
}

/// Returns the TOML keys that reproduce the killing of a worker in the real run. Each worker has
/// its own simulated batch pool. The pool evicts the worker at the time of the kill, and restarts
/// it after a queue wait of `restart_delay`. The work ends before a second eviction would happen.
fn eviction_keys(workload: &Workload, worker: usize, restart_delay: Span) -> String {
    let kill = workload.kills.iter().find(|(killed, _)| *killed == worker);
    kill.map_or_else(String::new, |(_, at)| {
        // The kill happens at `SUBMIT_AT + at`, but `eviction` counts from the worker's start. The
        // worker starts at `restart_delay`, because the queue wait applies to its first start too.
        let lifetime = SUBMIT_AT + *at - restart_delay;
        format!(
            "queue = \"{}us\"\neviction = \"{}us\"\nstays = \"1d\"\n",
            restart_delay.0, lifetime.0
        )
    })
}

/// The name of the master in the model's scenario.
pub const MASTER: &str = "master";
/// When the work is submitted, which is late enough for all workers to have started.
pub(super) const SUBMIT_AT: Span = Span::secs(60);
