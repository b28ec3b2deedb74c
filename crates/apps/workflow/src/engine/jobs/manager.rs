//! Runs a workflow's jobs on workers, by submitting each job as a task to a master. The master is
//! either embedded in this process or remote.
//!
//! A job has three identifiers. The caller gives it a job number, counted from 0. The client
//! library's queue (`OwningQueue`) counts from 1, so the job's queue number is one higher. The
//! master later assigns a `TaskId`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender};
use std::time::Duration;
use std::{io, thread};

use muster_embedded::local_sites::StopMode;
use muster_embedded::queue::{LocalWorkers, MasterSettings, OwningQueue};
use muster_node::runtime::SystemError;
use muster_plan::destinations::OutputDestination;
use muster_plan::library::{
    InputSource, NewInput, NewOutput, NewTask, default_template, shell_words,
};
use muster_plan::sandbox_path::parse_sandbox_path;
use muster_plan::task_options::{InheritedVariables, select_variables};
use muster_proto::counted::Counted;
use muster_proto::diagnostic::CommandError;
use muster_proto::numbering::TaskIdentity;
use muster_proto::outcome::Failure;
use muster_proto::outcome::OWN_OUTPUT;
use muster_proto::task::{
    Dependency, DependencyKind, InputFile, OutputLocation, OutputNeed, Policy, ReturnWhen, Template,
};
use muster_proto::{RelPath, TaskId};
use muster_session::FileError;
use muster_session::connect::find_master::RECONNECT_TIMEOUT;
use muster_session::queue::{
    CallError, EndedTask, PendingTask, QueueRequest, QueueState, RemoteMaster, TaskError,
};

use super::batch_workers::BatchWorkers;
use super::{JobEnd, JobSource, Skipped, WorkflowJob, WorkflowJobEvent};

/// Where the master is.
#[derive(Clone, Debug)]
pub enum WorkflowMaster {
    /// In this process, for workers that connect to this address.
    Embedded {
        listen: SocketAddr,
        project: String,
        /// The catalog replicas to register with.
        catalog: Vec<String>,
    },
    /// In another process.
    Remote {
        /// The project name, or `HOST:PORT`.
        name: String,
        /// The comma-separated catalog replicas in which to look up the name.
        catalog: String,
    },
}

/// A queue of jobs at a master. Dropping it closes the connection and stops an embedded master.
#[derive(Debug)]
pub struct MasterQueue {
    batch_workers: Option<BatchWorkers>,
    queue: Arc<OwningQueue>,
    keys: PathBuf,
    /// The task settings that all jobs share. Only the scheduling policy and the hosts to avoid
    /// (`excluded`) are used.
    settings: Template,
}

impl MasterQueue {
    /// Opens a queue that sends job completions to `events`. `settings` gives the scheduling policy
    /// and the hosts to avoid for all jobs.
    ///
    /// # Errors
    /// Fails if the master cannot start, or cannot be reached.
    pub fn open(
        place: &WorkflowMaster,
        keys: PathBuf,
        settings: Template,
        events: Sender<WorkflowJobEvent>,
    ) -> Result<MasterQueue, CommandError> {
        let queue = Arc::new(open_queue(place, keys.clone()).map_err(command_error)?);
        let thread_queue = Arc::clone(&queue);
        let thread = thread::Builder::new().name("outcomes".to_owned());
        thread
            .spawn(move || forward_completions(thread_queue.state(), &events))
            .map_err(SystemError)?;
        Ok(MasterQueue { batch_workers: None, queue, keys, settings })
    }

    /// Returns the address to which workers connect.
    pub fn address(&self) -> SocketAddr {
        self.queue.address()
    }

    /// Starts a worker on this host.
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub fn add_local_worker(&mut self, cores: u32) -> Result<(), CommandError> {
        let workers = LocalWorkers {
            binary: std::env::current_exe().map_err(SystemError)?,
            sites: 0,
            workers: 1,
            cores,
            memory_bytes: None,
        };
        self.queue.add_sites(workers).map_err(command_error)
    }

    /// Enables starting workers through a batch system, such as Slurm, whenever the workflow has
    /// waiting jobs.
    pub fn add_batch_workers(&mut self, system: &str, workers: usize, options: Option<&str>) {
        self.batch_workers = Some(BatchWorkers::new(
            system,
            workers,
            options,
            self.address().port(),
            self.keys.clone(),
        ));
    }

    /// Returns whether a job with these batch options can be submitted now.
    pub fn has_room_for(&self, batch_options: Option<&str>) -> bool {
        self.batch_workers.as_ref().is_none_or(|batch| batch.has_room_for(batch_options))
    }

    /// Records that a job with these batch options has ended.
    pub fn record_job_end(&mut self, batch_options: Option<&str>) {
        self.batch_workers.iter_mut().for_each(|batch| batch.remove_job(batch_options));
    }

    /// Checks that workers can be submitted to the batch system.
    ///
    /// # Errors
    /// Fails if workers cannot be submitted.
    pub fn check_batch_workers(&mut self) -> Result<(), CommandError> {
        Ok(self.batch_workers.as_mut().map_or(Ok(()), BatchWorkers::check).map_err(SystemError)?)
    }

    /// Returns whether a worker could not find the directory of an in-place job.
    pub fn has_worker_without_directory(&self) -> bool {
        let losses = self.queue.request(QueueRequest::Status).map(|status| status.losses);
        losses.is_ok_and(|losses| {
            losses.iter().any(|(cause, count)| cause == "no_directory" && *count > 0)
        })
    }

    /// Cancels the given jobs unless a worker already has them. Errors are ignored, because a lost
    /// master is reported as an event.
    pub fn cancel_waiting(&self, jobs: impl Iterator<Item = u64>) {
        let mut numbers: BTreeSet<u64> = jobs.map(to_queue_number).collect();
        if let Ok(running) = self
            .queue
            .request(|reply| QueueRequest::FindRunning(Vec::from_iter(numbers.clone()), reply))
        {
            numbers = &numbers - &BTreeSet::from_iter(running);
            self.queue.request(|reply| QueueRequest::Cancel(Vec::from_iter(numbers), reply)).ok();
        }
    }

    /// Submits a job. Returns the job's input files with their digests.
    ///
    /// # Errors
    /// Fails if one of the job's files cannot be read or has no valid name in the sandbox.
    pub fn submit(&mut self, job: &WorkflowJob) -> Result<Vec<InputFile>, CommandError> {
        // A custom resource ties the job to the workers that were started with its batch options.
        let custom_resources =
            self.batch_workers.as_mut().map(|batch| batch.add_job(job.batch_options.as_deref()));
        let task = self
            .prepare(job, custom_resources.transpose().map_err(SystemError)?.unwrap_or_default())?;
        let inputs = task.body.inputs.to_vec();
        self.queue.send_task(task).map_err(command_error)?;
        Ok(inputs)
    }

    /// Returns a job's input files with their digests, without submitting the job.
    ///
    /// # Errors
    /// Fails if one of the job's files cannot be read or has no valid name in the sandbox.
    pub fn hash_inputs(&self, job: &WorkflowJob) -> Result<Vec<InputFile>, CommandError> {
        Ok(self.queue.discard(self.prepare(job, Counted::NONE)?).inputs.to_vec())
    }

    /// Waits until the master has all submitted jobs. Meanwhile calls `on_ids` with (job number,
    /// task) pairs as the master assigns task IDs.
    ///
    /// # Errors
    /// Fails if the master is no longer reachable, or if `on_ids` fails.
    pub fn wait_for_task_ids(
        &self,
        mut on_ids: impl FnMut(Vec<(u64, TaskIdentity)>) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let flush_reply = self.queue.send(QueueRequest::Flush).map_err(command_error)?;
        loop {
            let flush_result = flush_reply.recv_timeout(IDS_INTERVAL);
            if matches!(flush_result, Err(RecvTimeoutError::Disconnected)) {
                return Err(self.queue.state().failure().into());
            }
            let new_ids = self.queue.state().take_new_ids().into_iter();
            on_ids(new_ids.map(|(number, task)| (to_job_number(number), task)).collect())?;
            if flush_result.is_ok() {
                return Ok(());
            }
        }
    }

    /// Starts recording the task IDs that `wait_for_task_ids` reports. The queue records none until
    /// `take_new_ids` is first called.
    pub fn start_recording_ids(&self) {
        self.queue.state().take_new_ids();
    }

    /// Acknowledges a job's result, so that the master may discard it.
    pub fn acknowledge(&self, task: Option<TaskId>) {
        self.queue.state().accept_outcomes(task);
    }

    /// Takes over jobs that an earlier run submitted, so that this process receives their results
    /// and outputs.
    ///
    /// # Errors
    /// Fails if an output has no valid name in the sandbox.
    pub fn adopt(&self, jobs: Vec<(WorkflowJob, TaskId)>) -> Result<(), CommandError> {
        let adopted = jobs.into_iter().map(|(job, task)| {
            let destinations = outputs(&job)?.into_iter().map(|output| OutputDestination {
                required: output.when == ReturnWhen::Always,
                name: output.name,
                path: output.path,
            });
            Ok((to_queue_number(job.number), task, destinations.collect()))
        });
        let adopted = adopted.collect::<Result<Vec<_>, CommandError>>()?;
        self.queue.state().adopt(adopted);
        Ok(())
    }

    /// Converts a job into a task that is ready to send. An in-place job also gets this process's
    /// environment, which the job's own variables override.
    fn prepare(
        &self,
        job: &WorkflowJob,
        custom_resources: Counted,
    ) -> Result<PendingTask, CommandError> {
        let mut environment = job
            .in_place
            .as_ref()
            .map_or_else(Vec::new, |_| select_variables(&[], InheritedVariables::All));
        environment.retain(|(name, _)| {
            job.environment.iter().all(|(job_variable, _)| job_variable != name)
        });
        environment.extend(job.environment.iter().cloned());
        let template = Template {
            environment,
            in_place: job.in_place.clone(),
            counted: custom_resources,
            resources: job.resources,
            policy: Policy {
                retries: job.retries,
                wall_max: job.wall_max,
                ..self.settings.policy.clone()
            },
            excluded: self.settings.excluded.clone(),
            category: job.category.clone(),
            side_effects: job.has_side_effects,
            ..default_template()
        };
        let template = self.queue.share_template(template).map_err(command_error)?;
        let task = NewTask {
            command: shell_words(job.command.clone()),
            inputs: inputs(job)?,
            outputs: outputs(job)?,
            dependencies: dependencies(job)?,
            ..NewTask::default()
        };
        let prepared = self.queue.prepare(to_queue_number(job.number), &template, task);
        let mut prepared = prepared.map_err(command_error)?;
        let outputs = prepared.body.outputs.iter_mut();
        for output in outputs.filter(|output| output.when != ReturnWhen::Failure) {
            // Every output is required, even if its name looks like a wildcard pattern.
            output.need = OutputNeed::Required;
        }
        Ok(prepared)
    }
}

impl Drop for MasterQueue {
    fn drop(&mut self) {
        // Stop the batch workers first, while their master is still running.
        drop(self.batch_workers.take());
        self.queue.close(StopMode::Kill);
    }
}

fn open_queue(place: &WorkflowMaster, keys: PathBuf) -> Result<OwningQueue, CallError> {
    let keys = Some(keys);
    match place {
        WorkflowMaster::Remote { name, catalog } => {
            let remote = RemoteMaster {
                keys,
                catalog: Some(catalog.clone()),
                reconnect_timeout: Some(RECONNECT_TIMEOUT),
                ..RemoteMaster::default()
            };
            OwningQueue::connect(name, remote, CLIENT_TYPE)
        }
        WorkflowMaster::Embedded { listen, project, catalog } => {
            let settings = MasterSettings {
                host: listen.ip().to_string(),
                ports: (listen.port(), listen.port()),
                keys,
                catalog: catalog.clone(),
                ..MasterSettings::private(project)?
            };
            OwningQueue::open(&settings, CLIENT_TYPE)
        }
    }
}

/// Returns a job's inputs, except those that other jobs produce.
fn inputs(job: &WorkflowJob) -> Result<Vec<NewInput>, CommandError> {
    let mut inputs = Vec::new();
    for input in &job.inputs {
        let source = match &input.source {
            JobSource::Bytes(bytes) => InputSource::Bytes(bytes.to_vec().into()),
            JobSource::Path(path) => InputSource::Path(path.clone()),
            JobSource::OutputOf(_) => continue,
        };
        let name = parse_sandbox_name(&input.sandbox_name)?.as_str().to_owned();
        inputs.push(NewInput { source, name, kind: None });
    }
    Ok(inputs)
}

/// Returns a dependency for each input that another job produces.
fn dependencies(job: &WorkflowJob) -> Result<Vec<Dependency>, CommandError> {
    let mut dependencies = Vec::new();
    for input in &job.inputs {
        if let JobSource::OutputOf(producer) = input.source {
            // A dependency names a range of tasks, here just the producer. The queue later replaces
            // the queue number with the master's task ID.
            let first = TaskId(to_queue_number(producer));
            let last = TaskId(to_queue_number(producer));
            let kind = DependencyKind::Output(parse_sandbox_name(&input.sandbox_name)?);
            dependencies.push(Dependency { first, last, kind });
        }
    }
    Ok(dependencies)
}

/// Converts a job number to the queue's numbering, which starts at 1.
fn to_queue_number(job: u64) -> u64 {
    job + 1
}

/// The inverse of `to_queue_number`.
fn to_job_number(number: u64) -> u64 {
    number - 1
}

/// How often `wait_for_task_ids` reports new task IDs.
const IDS_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the outputs of a job, with their local destinations.
fn outputs(job: &WorkflowJob) -> Result<Vec<NewOutput>, CommandError> {
    let mut outputs = Vec::with_capacity(job.outputs.len());
    for output in &job.outputs {
        let JobSource::Path(local_path) = &output.source else {
            continue;
        };
        let name = parse_sandbox_name(&output.sandbox_name)?.as_str().to_owned();
        // Download destinations must be absolute.
        let path = std::path::absolute(local_path).map_err(SystemError)?;
        let mut declared = NewOutput::required(name, path);
        // An output that stays at the worker's site is still downloaded if the job fails. So
        // declare it twice, once for success and once for failure.
        if job.outputs_kept_at_site.contains(&output.sandbox_name) {
            outputs.push(NewOutput {
                name: declared.name.clone(),
                path: None,
                need: OutputNeed::Required,
                when: ReturnWhen::Success,
                location: OutputLocation::Site,
            });
            declared.when = ReturnWhen::Failure;
        }
        outputs.push(declared);
    }
    Ok(outputs)
}

/// Returns a checksum of the outputs that were kept at the task's site, or `None` if there are
/// none.
fn site_checksum(ended: &EndedTask) -> Option<String> {
    let site_outputs = &ended.downloaded.site_outputs;
    let mut hasher = blake3::Hasher::new();
    for (name, reference) in site_outputs {
        hasher.update(format!("{name}\0{reference}\0").as_bytes());
    }
    // Hash `site_layout`, which covers executable bits, symbolic links and empty directories. An
    // archive of the whole directory would not do: with symbolic links it contains timestamps,
    // which differ from run to run.
    let layout = &ended.downloaded.site_layout;
    hasher.update(layout.join("\0").as_bytes());
    (!site_outputs.is_empty() || !layout.is_empty())
        .then(|| hasher.finalize().to_hex()[..CHECKSUM_DIGITS].to_owned())
}

/// The length of a site checksum in hexadecimal digits.
const CHECKSUM_DIGITS: usize = 16;

fn parse_sandbox_name(name: &str) -> Result<RelPath, CommandError> {
    let parsed = parse_sandbox_path(name);
    let parsed = parsed.map_err(|reason| {
        let text = format!(
            "{reason}. A rule that runs on a worker can only name files below the working directory: \
             mark the rule LOCAL, or rename the file with FILE->REMOTE_NAME"
        );
        FileError::new(Path::new(name), io::Error::other(text))
    });
    Ok(parsed?)
}

fn command_error(error: CallError) -> CommandError {
    match error {
        CallError::File(error) => error.into(),
        CallError::System(error) => SystemError(error).into(),
        CallError::Master(error) => error,
        CallError::Keys(error) => error.into(),
        CallError::Unreachable(error) => error.into(),
        CallError::Failed(error) => error.into(),
        CallError::Invalid(_) | CallError::NotFound(_) | CallError::Forked => {
            SystemError(io::Error::other(error)).into()
        }
    }
}

/// Forwards job completions to `events` until the connection is closed.
fn forward_completions(state: &QueueState, events: &Sender<WorkflowJobEvent>) {
    loop {
        match state.wait_for_ended(WAIT_TIMEOUT) {
            Ok(_) => {}
            Err(failure) => {
                // Ignore a send error, which means that the command is exiting.
                events.send(WorkflowJobEvent::MasterFailed(failure)).ok();
                return;
            }
        }
        for ended in state.take_ended(usize::MAX) {
            if events.send(WorkflowJobEvent::Ended(to_job_end(ended))).is_err() {
                return;
            }
        }
    }
}

fn to_job_end(ended: EndedTask) -> JobEnd {
    // Use the same wording as for local jobs.
    let failure = match ended.failure() {
        Some(Failure::Exit(code)) => Some(format!("ended with exit code {code}")),
        Some(Failure::OutputMissing(name) | Failure::OutputUnchanged(name)) => {
            Some(format!("did not make {name}"))
        }
        Some(Failure::TimeLimit) => Some("ran longer than its time limit".to_owned()),
        _ => ended.error.as_ref().map(ToString::to_string),
    };
    // Treat an unreadable stream as empty. A stream is unreadable only if its file was deleted with
    // the job's directory.
    let read = |stream: &muster_session::StreamContents| stream.read().unwrap_or_default();
    let mut stderr = read(&ended.downloaded.stderr);
    for name in &ended.downloaded.left_out {
        let warning = format!(
            "muster: warning: the output {} was not returned: it is a socket, a pipe, a device or \
             a symbolic link that leaves the sandbox\n",
            muster_proto::text::escape::escape_control(name)
        );
        stderr.extend(warning.as_bytes());
    }
    let has_lost_output = matches!(ended.failure(), Some(Failure::OutputGone(OWN_OUTPUT, _)));
    JobEnd {
        number: ended.record.number - 1,
        task: (ended.task > 0).then_some(TaskId(ended.task)),
        failure,
        skipped: match ended.error {
            Some(
                TaskError::Failed(Failure::Dependency(_)) | TaskError::PredecessorNotSubmitted(_),
            ) => Some(Skipped::Dependency),
            Some(TaskError::ResultTaken) => Some(Skipped::Delivered),
            _ => None,
        },
        has_error_status: matches!(ended.failure(), Some(Failure::Exit(_))),
        has_too_much_output: ended.failure() == Some(&Failure::TooMuchOutput),
        lacks_input: !has_lost_output
            && matches!(
                ended.error,
                Some(
                    TaskError::Failed(Failure::InputMissing(_) | Failure::OutputGone(..))
                        | TaskError::InputUnreadable(_)
                )
            ),
        lacks_output: has_lost_output
            || matches!(ended.error, Some(TaskError::NotDownloaded { .. })),
        site_checksum: site_checksum(&ended),
        is_cancelled: ended.failure() == Some(&Failure::Cancelled),
        stdout: read(&ended.downloaded.stdout),
        stderr,
        wall: ended.usage.wall,
        renamed: ended.downloaded.renamed,
    }
}

/// The client type shown on status pages.
const CLIENT_TYPE: &str = "workflow";
/// The timeout of each wait for job completions.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1);
