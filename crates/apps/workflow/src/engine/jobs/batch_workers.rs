//! Starts workers through a batch system, such as Slurm, to run a workflow's jobs. In this file, a
//! "batch job" runs a worker, whereas a plain "job" is one of the workflow's commands.
//!
//! The batch jobs are submitted by factories, which are `work_queue_factory` child processes. There
//! is one factory for each distinct set of batch options.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use muster_proto::counted::Counted;
use muster_proto::text::shell::quote;

/// The name prefix of the custom resources that tie a job to one factory's workers, as in
/// `options-1`.
pub const OPTIONS_RESOURCE: &str = "options-";

/// The factories of a workflow. Dropping this value waits until the factories have cancelled their
/// batch jobs. A factory stops when its standard input is closed.
#[derive(Debug)]
pub struct BatchWorkers {
    batch_system: String,
    workers_max: usize,
    common_options: Option<String>,
    master_port: u16,
    /// The directory of the master's keys.
    master_keys: PathBuf,
    /// Keyed by the batch options that are added to `common_options`.
    factories: BTreeMap<Option<String>, Factory>,
    /// Factories that were told to stop and may still be cancelling their batch jobs.
    stopping_processes: Vec<Child>,
    factories_started: u64,
}

#[derive(Debug)]
struct Factory {
    process: Child,
    /// A custom resource, such as `options-1`, that only this factory's workers have. A job that
    /// needs this factory's batch options requests it, and so cannot run elsewhere. Each worker has
    /// one unit and each job requests one unit, so a worker runs one job at a time. Empty for the
    /// factory that uses only `common_options`.
    job_resource: Counted,
    unfinished_jobs: usize,
}

impl BatchWorkers {
    pub fn new(
        system: &str,
        workers_max: usize,
        options: Option<&str>,
        master_port: u16,
        master_keys: PathBuf,
    ) -> BatchWorkers {
        BatchWorkers {
            batch_system: system.to_owned(),
            workers_max,
            common_options: options.map(str::to_owned),
            master_port,
            master_keys,
            factories: BTreeMap::new(),
            stopping_processes: Vec::new(),
            factories_started: 0,
        }
    }

    /// Returns whether a job with these options can be added without exceeding `FACTORIES_MAX`.
    pub fn has_room_for(&self, options: Option<&str>) -> bool {
        let other_active = self.factories.iter().filter(|(factory_options, factory)| {
            factory.unfinished_jobs > 0 && factory_options.as_deref() != options
        });
        other_active.count() < FACTORIES_MAX
    }

    /// Registers a new job and starts its factory if necessary. Returns the custom resource that
    /// the job must request.
    pub fn add_job(&mut self, options: Option<&str>) -> io::Result<Counted> {
        let key = options.map(str::to_owned);
        let mut factory =
            self.factories.remove(&key).map_or_else(|| self.start_factory(options), Ok)?;
        factory.unfinished_jobs += 1;
        let resource = factory.job_resource.clone();
        self.factories.insert(key, factory);
        Ok(resource)
    }

    /// Records that a job has ended.
    pub fn remove_job(&mut self, options: Option<&str>) {
        if let Some(factory) = self.factories.get_mut(&options.map(str::to_owned)) {
            factory.unfinished_jobs = factory.unfinished_jobs.saturating_sub(1);
        }
    }

    /// Fails if a factory has exited unexpectedly. The factory has already printed the reason.
    pub fn check(&mut self) -> io::Result<()> {
        self.stopping_processes.retain_mut(|process| matches!(process.try_wait(), Ok(None)));
        for factory in self.factories.values_mut() {
            if factory.process.try_wait()?.is_some() {
                return Err(io::Error::other(format!(
                    "no jobs can be submitted to {}",
                    self.batch_system
                )));
            }
        }
        Ok(())
    }

    fn start_factory(&mut self, options: Option<&str>) -> io::Result<Factory> {
        // At the limit, stop an idle factory to make way for the new one.
        let idle = self.factories.iter().find(|(_, factory)| {
            factory.unfinished_jobs == 0 && self.factories.len() >= FACTORIES_MAX
        });
        if let Some(mut idle) =
            idle.map(|(key, _)| key.clone()).and_then(|key| self.factories.remove(&key))
        {
            drop(idle.process.stdin.take());
            self.stopping_processes.push(idle.process);
        }
        self.factories_started += 1;
        let resource = Counted::from_iter(
            options.map(|_| (format!("{OPTIONS_RESOURCE}{}", self.factories_started), 1)),
        );
        let job_options = options.map(|options| {
            // HTCondor options are submit file lines, so pass each line with `-append`.
            if self.batch_system == "condor" && !options.starts_with('-') {
                Vec::from_iter(options.lines().map(|line| format!("-append {}", quote(line))))
                    .join(" ")
            } else {
                options.to_owned()
            }
        });
        let all_options =
            Vec::from_iter(self.common_options.iter().cloned().chain(job_options)).join(" ");
        let mut command = Command::new(std::env::current_exe()?);
        command.args([
            "work_queue_factory",
            "--end-with-input",
            "--fit-tasks",
            "--min-workers=0",
            "-T",
            &self.batch_system,
        ]);
        command.args([
            format!("--max-workers={}", self.workers_max),
            format!("--batch-options={all_options}"),
        ]);
        command.args((!resource.is_empty()).then(|| format!("--resource={resource}")));
        command.arg("localhost").arg(self.master_port.to_string());
        let process =
            command.env("MUSTER_KEYS", &self.master_keys).stdin(Stdio::piped()).spawn()?;
        Ok(Factory { process, job_resource: resource, unfinished_jobs: 0 })
    }
}

impl Drop for BatchWorkers {
    fn drop(&mut self) {
        self.stopping_processes.extend(
            std::mem::take(&mut self.factories).into_values().map(|factory| factory.process),
        );
        self.stopping_processes.iter_mut().for_each(|process| drop(process.stdin.take()));
        for process in &mut self.stopping_processes {
            process.wait().ok();
        }
    }
}

/// The maximum number of concurrent factories, and so of distinct sets of batch options.
const FACTORIES_MAX: usize = 10;
