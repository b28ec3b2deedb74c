//! Workloads for one distant site, which `muster bench wide-area` runs and simulates.

use muster_proto::outcome::{ResourceUsage, ReturnedFile, RunResult};
use muster_proto::task::{
    Argv, Dependency, DependencyKind, FileRef, InputFile, InputKind, OutputFile, OutputLocation,
    OutputNeed, ReturnWhen, TaskBody,
};
use muster_proto::{Digest, Span, TaskId};

use super::model::{HostParameters, MASTER, SUBMIT_AT};
use super::tasks::{OUTPUT, contents, template};
use crate::run::{RecordedWork, RunOptions, run_recorded};
use crate::scenario::{InvalidScenario, Scenario};
use crate::scripted_task::{digest_from_seed, path};

/// Number of workers at the site.
pub const SITE_WORKERS: u32 = 4;
/// Cores per worker. This may exceed the host's cores, because tasks mostly sleep.
pub const SITE_WORKER_CORES: u32 = 8;

/// The link between the master and the site.
#[derive(Clone, Copy, Debug)]
pub struct WideAreaLink {
    pub round_trip: Span,
    /// The bandwidth in each direction.
    pub bytes_per_s: u64,
}

/// The structure of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkShape {
    /// Independent tasks without files.
    Tasks,
    /// Independent tasks, each with a small input and output.
    Files,
    /// Chains of dependent tasks without files.
    Chains,
    /// Chains in which each task passes a large file to the next.
    Pipelines,
}

/// A batch of identical tasks that forms one step of a workload.
struct Step {
    tasks: u64,
    sleep: Span,
    script: &'static str,
    /// Each task's dependency on its counterpart in the previous step.
    dependency_kind: Option<DependencyKind>,
    input_bytes: Option<u64>,
    /// The size in bytes of each task's output, and where the output is stored.
    output: Option<(u64, OutputLocation)>,
}

impl WorkShape {
    /// All shapes, in the order in which they are run.
    pub const ALL: [WorkShape; 4] =
        [WorkShape::Tasks, WorkShape::Files, WorkShape::Chains, WorkShape::Pipelines];

    /// Returns the workload's command-line name.
    pub fn name(self) -> &'static str {
        match self {
            WorkShape::Tasks => "tasks",
            WorkShape::Files => "files",
            WorkShape::Chains => "chains",
            WorkShape::Pipelines => "pipelines",
        }
    }

    /// Returns a short description of the workload.
    pub fn description(self) -> &'static str {
        match self {
            WorkShape::Tasks => "1600 tasks of 0.1 s",
            WorkShape::Files => "the same, 20 kB in and out",
            WorkShape::Chains => "32 chains of 30 such tasks",
            WorkShape::Pipelines => "8 pipelines, 4 MB between 6 steps of 0.5 s",
        }
    }

    /// Returns a lower bound on the makespan, the time from the submit to the last result. The
    /// bound is the time for sleeping or for uploading the inputs, whichever is longer, plus one
    /// round trip. Tasks with files add a second round trip.
    pub fn makespan_lower_bound(self, link: WideAreaLink) -> Span {
        let slots = u64::from(SITE_WORKERS * SITE_WORKER_CORES);
        let steps = self.steps();
        let sleeps = steps.iter().map(|step| step.sleep.0 * step.tasks.div_ceil(slots));
        let inputs = steps.iter().filter_map(|step| Some(step.input_bytes? * step.tasks));
        let upload_us = inputs.sum::<u64>() * 1_000_000 / link.bytes_per_s.max(1);
        let has_files = steps.iter().any(|step| step.output.is_some());
        let round_trips_us = link.round_trip.0 * (1 + u64::from(has_files));
        Span(sleeps.sum::<u64>().max(upload_us) + round_trips_us)
    }

    /// Returns the workload's submits, with the results that `host` would produce. Task IDs are
    /// assumed to start at 1. `store` receives the contents of each input file.
    ///
    /// # Errors
    /// Returns any error from `store`.
    pub fn work<E>(
        self,
        host: &HostParameters,
        mut store: impl FnMut(Digest, &[u8]) -> Result<(), E>,
    ) -> Result<Vec<RecordedWork>, E> {
        let mut submits = Vec::new();
        let mut number = 0;
        for step in self.steps() {
            let mut tasks = Vec::new();
            for _ in 0..step.tasks {
                number += 1;
                let mut body = step.body(number);
                if let Some(bytes) = step.input_bytes {
                    let contents = contents(bytes, number);
                    let digest = Digest(*blake3::hash(&contents).as_bytes());
                    store(digest, &contents)?;
                    body.inputs.push(InputFile {
                        name: path("in"),
                        file: FileRef { digest, bytes },
                        kind: InputKind::Data,
                    });
                }
                tasks.push((body, step.result(number, host)));
            }
            submits.push(RecordedWork {
                at: SUBMIT_AT,
                template: template(self.name().to_owned()),
                tasks,
            });
        }
        Ok(submits)
    }

    fn steps(self) -> Vec<Step> {
        let sleep = |tasks| Step {
            tasks,
            sleep: Span::millis(100),
            script: "sleep .1",
            dependency_kind: None,
            input_bytes: None,
            output: None,
        };
        match self {
            WorkShape::Tasks => vec![sleep(1_600)],
            WorkShape::Files => vec![Step {
                script: "sleep .1; { echo; cat in; } > out",
                input_bytes: Some(20_000),
                output: Some((20_001, OutputLocation::Master)),
                ..sleep(1_600)
            }],
            WorkShape::Chains => Vec::from_iter((0..30).map(|step| Step {
                dependency_kind: (step > 0).then_some(DependencyKind::Succeeded),
                ..sleep(32)
            })),
            WorkShape::Pipelines => pipeline_steps(),
        }
    }
}

fn pipeline_steps() -> Vec<Step> {
    let reads_output = || Some(DependencyKind::of_output(path(OUTPUT), path("in")));
    let large_step = |script, dependency| Step {
        tasks: 8,
        sleep: Span::millis(500),
        script,
        dependency_kind: dependency,
        input_bytes: None,
        output: Some((4 << 20, OutputLocation::Site)),
    };
    let mut steps = vec![large_step("sleep .5; head -c 4194304 /dev/urandom > out", None)];
    steps.extend((0..5).map(|_| large_step("sleep .5; { cat in; echo; } > out", reads_output())));
    steps.push(Step {
        sleep: Span::ZERO,
        output: Some((20, OutputLocation::Master)),
        ..large_step("cksum in > out", reads_output())
    });
    steps
}

impl Step {
    /// Builds the task with ID `number`. The caller adds its input file.
    fn body(&self, number: u64) -> TaskBody {
        // All steps have equally many tasks. With 32 per step, task 40 follows task 8.
        let predecessor = TaskId(number.saturating_sub(self.tasks));
        let dependency = self.dependency_kind.clone().map(|kind| Dependency {
            first: predecessor,
            last: predecessor,
            kind,
        });
        let output = self.output.map(|(_, location)| OutputFile {
            name: path(OUTPUT),
            need: OutputNeed::Required,
            when: ReturnWhen::Success,
            location,
        });
        TaskBody {
            argv: Argv::new(&["/bin/sh", "-c", self.script]).unwrap_or_default(),
            outputs: output.into_iter().collect(),
            dependencies: dependency.into_iter().collect(),
            ..TaskBody::default()
        }
    }

    fn result(&self, number: u64, host: &HostParameters) -> RunResult {
        let output = self.output.map(|(bytes, location)| {
            ReturnedFile::new(
                path(OUTPUT),
                FileRef { digest: digest_from_seed(number), bytes },
                location,
            )
        });
        let overhead_us = if output.is_some() { host.script_us } else { host.start_us };
        RunResult {
            measured: ResourceUsage {
                wall: self.sleep + Span(overhead_us),
                ..ResourceUsage::default()
            },
            outputs: output.into_iter().collect(),
            ..RunResult::without_run(String::new(), Ok(()))
        }
    }
}

/// Returns the simulated makespan of `work` at a site behind `link`, in seconds.
///
/// # Errors
/// Fails if the link's parameters are outside the range that a scenario allows.
pub fn predict_seconds(
    work: &[RecordedWork],
    host: &HostParameters,
    link: WideAreaLink,
) -> Result<f64, InvalidScenario> {
    let link_toml = |latency_us: u64, bytes_per_s: u64| {
        format!("{{ latency = \"{latency_us}us\", bandwidth = \"{bytes_per_s}B/s\" }}")
    };
    let local_link = link_toml(host.latency_us, host.bytes_per_s);
    let site_link = link_toml(link.round_trip.0 / 2, link.bytes_per_s);
    // The `[[work]]` table is a placeholder, which `run_recorded` replaces with `work`.
    let toml = format!(
        "about = \"A distant site.\"\n\
         [disk]\nfsync = \"{}us\"\n\
         [[master]]\nname = \"{MASTER}\"\nlink = {local_link}\n\
         [[work]]\ncategory = \"recorded\"\ntasks = 1\nrun = \"1s\"\n\
         [[site]]\nname = \"far\"\nlink = {site_link}\nlan = {local_link}\n\
         [[pool]]\nname = \"w\"\nsite = \"far\"\nmachines = {SITE_WORKERS}\n\
         at_once = {SITE_WORKERS}\ncores = {SITE_WORKER_CORES}\n",
        host.fsync_us
    );
    let report = run_recorded(&Scenario::parse(&toml)?, work, &RunOptions::default());
    Ok(report.makespan_s)
}
