//! Runs jobs at workers: a master in this process to which they connect, or one that runs elsewhere.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{self, Stdio};
use std::sync::mpsc::{RecvTimeoutError, Sender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use muster_client::local_sites::{LocalSites, LocalSitesPlan};
use muster_client::queue::{
    EndedTask, OutputDestination, PendingTask, QueueConnection, QueueInput, QueueInputs,
    QueueOptions, QueueRequest, QueueState,
};
use muster_client::sandbox_path::parse_sandbox_path;
use muster_client::scratch::{Cleanup, Scratch, command_scratch};
use muster_client::url_inputs::UrlInputs;
use muster_client::{
    ClientOptions, EmbeddedMaster, EmbeddedMasterOptions, FileError, MasterUse, ShareDir,
    issue_user_credentials,
};
use muster_node::runtime::SystemError;
use muster_proto::diagnostic::CommandError;
use muster_proto::numbering::TaskIdentity;
use muster_proto::task::{
    Argv, Command, Dependency, DependencyKind, InputFile, OutputFile, OutputLocation, OutputNeed,
    Policy, ReturnWhen, TaskBody, Template,
};
use muster_proto::{RelPath, Role, TaskId};

use super::{Job, JobEnd, JobEvent, JobFile, JobSource, Skipped};

/// Where the master is.
#[derive(Clone, Debug)]
pub enum ManagerPlace {
    /// In this process, for workers that connect to this address.
    Here {
        /// The address.
        listen: SocketAddr,
        /// The project's name.
        project: String,
        /// Replicas of the catalog in which it registers.
        catalog: Vec<String>,
    },
    /// At this address.
    At(SocketAddr),
}

/// A queue of jobs at a master. Dropped, it closes the connection; its own master ends.
#[derive(Debug)]
pub struct JobManager {
    // Dropped in this order.
    factory: Option<BatchWorkers>,
    sites: Vec<LocalSites>,
    _connection: QueueConnection,
    _master: Option<EmbeddedMaster>,
    state: Arc<QueueState>,
    inputs: Arc<Mutex<QueueInputs>>,
    scratch: Scratch,
    keys: PathBuf,
    address: SocketAddr,
    policy: Policy,
    /// The last template, which most jobs share.
    last_template: Option<Arc<Template>>,
}

impl JobManager {
    /// Opens a queue whose jobs' ends are sent to `events`.
    ///
    /// # Errors
    /// The master cannot start, or cannot be reached.
    pub fn open(
        place: &ManagerPlace,
        keys: PathBuf,
        policy: Policy,
        events: Sender<JobEvent>,
    ) -> Result<JobManager, CommandError> {
        let scratch = command_scratch(Cleanup::Remove)?;
        let (master, address, master_use) = match place {
            ManagerPlace::At(address) => (None, *address, MasterUse::Shared),
            ManagerPlace::Here {
                listen,
                project,
                catalog,
            } => {
                let master = EmbeddedMaster::start(EmbeddedMasterOptions {
                    project: project.clone(),
                    listen: *listen,
                    state_dir: scratch.path().join("master"),
                    keys_dir: keys.clone(),
                    register: None,
                    catalog: catalog.clone(),
                })?;
                let mut address = master.address();
                if address.ip().is_unspecified() {
                    address.set_ip(IpAddr::from([127, 0, 0, 1]));
                }
                (Some(master), address, MasterUse::Exclusive)
            }
        };
        let dir = |name: &str| {
            let made = scratch.create_dir(name);
            made.map_err(|source| FileError::new(scratch.path(), source))
        };
        let inputs = Arc::new(Mutex::new(QueueInputs::new(dir("buffers")?)));
        let state = Arc::new(QueueState::default());
        let options = QueueOptions {
            client: ClientOptions {
                role: Role::Master,
                address,
                project: None,
                credentials: Arc::new(issue_user_credentials(&keys, "workflow")?),
                reconnect_timeout: RECONNECT_TIMEOUT,
                share_dir: ShareDir::PerUser,
            },
            master_use,
            streams_dir: dir("streams")?,
            submission_log: None,
            inputs: Arc::clone(&inputs),
            url_inputs: Arc::new(UrlInputs::new(dir("web")?)),
        };
        let connection =
            QueueConnection::start(options, Arc::clone(&state)).map_err(queue_error)?;
        let ended = Arc::clone(&state);
        let thread = thread::Builder::new().name("outcomes".to_owned());
        thread
            .spawn(move || pass_on(&ended, &events))
            .map_err(SystemError)?;
        Ok(JobManager {
            factory: None,
            sites: Vec::new(),
            _connection: connection,
            _master: master,
            state,
            inputs,
            scratch,
            keys,
            address,
            policy,
            last_template: None,
        })
    }

    /// The address at which workers find the master.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Starts a worker on this host as well.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn add_local_worker(&mut self, cores: u32) -> Result<(), CommandError> {
        let binary = std::env::current_exe().map_err(SystemError)?;
        let sites = LocalSites::start(LocalSitesPlan {
            binary,
            dir: self.scratch.path().join("sites"),
            keys: self.keys.clone(),
            master: self.address,
            sites: 0,
            workers: 1,
            cores_per_worker: cores,
            memory_bytes_per_worker: None,
        });
        self.sites.push(sites.map_err(SystemError)?);
        Ok(())
    }

    /// Starts workers in jobs of a batch system as well, as long as jobs wait.
    ///
    /// # Errors
    /// They cannot be started.
    pub fn add_batch_workers(
        &mut self,
        system: &str,
        workers: usize,
        options: Option<&str>,
    ) -> Result<(), CommandError> {
        let mut command = process::Command::new(std::env::current_exe().map_err(SystemError)?);
        command.args(["work_queue_factory", "--end-with-input", "--min-workers=0"]);
        command.args(["-T", system, &format!("--max-workers={workers}")]);
        command.args(options.map(|options| format!("--batch-options={options}")));
        command
            .arg("localhost")
            .arg(self.address.port().to_string());
        command.env("MUSTER_KEYS", &self.keys).stdin(Stdio::piped());
        let factory = command.spawn().map_err(SystemError)?;
        self.factory = Some(BatchWorkers(factory));
        Ok(())
    }

    /// Submits a job, and returns its inputs.
    ///
    /// # Errors
    /// One of its files cannot be read or has no name there.
    pub fn submit(&mut self, job: &Job) -> Result<Vec<InputFile>, CommandError> {
        let (inputs, local) = self.add_inputs(job)?;
        let destinations = destinations(&job.outputs)?;
        let output = |name: &OutputDestination| {
            Ok(OutputFile {
                name: name_there(&name.name)?,
                need: OutputNeed::Required,
                when: ReturnWhen::Success,
                location: OutputLocation::Master,
            })
        };
        let outputs: Result<Vec<OutputFile>, CommandError> =
            destinations.iter().map(output).collect();
        let outputs = outputs?;
        let words = ["/bin/sh", "-c", &job.command];
        let argv = Argv::new(&words).map_err(|why| SystemError(io::Error::other(why)))?;
        let body = TaskBody {
            argv,
            inputs: inputs.clone().into(),
            dependencies: dependencies(job)?.into(),
            outputs: outputs.into(),
            ..TaskBody::default()
        };
        let buffers = local.iter().filter(|input| input.is_buffer);
        let buffers = buffers.map(|input| input.file.digest).collect();
        let pending = PendingTask {
            number: number_of(job.number),
            template: self.template(job),
            body,
            files: local
                .into_iter()
                .map(|input| (input.file.digest, input.path))
                .collect(),
            buffers,
            destinations,
            note: None,
        };
        let request = QueueRequest::Submit(Box::new(pending));
        self.state.send_request(request)?;
        Ok(inputs)
    }

    /// Returns the inputs that a job would have if it were submitted now.
    ///
    /// # Errors
    /// One of its files cannot be read or has no name there.
    pub fn hash_inputs(&self, job: &Job) -> Result<Vec<InputFile>, CommandError> {
        let (inputs, local) = self.add_inputs(job)?;
        let buffers = local.iter().filter(|input| input.is_buffer);
        let mut all = self.inputs.lock().unwrap_or_else(PoisonError::into_inner);
        all.release_buffers(buffers.map(|input| input.file.digest));
        Ok(inputs)
    }

    /// Waits until the master has all jobs that were begun. `note` gets their ids as they come.
    ///
    /// # Errors
    /// The master cannot be reached any more, or `note` has failed.
    pub fn follow_ids(
        &self,
        mut note: impl FnMut(Vec<(u64, TaskIdentity)>) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let (reply, received) = sync_channel(1);
        self.state.send_request(QueueRequest::Flush(reply))?;
        loop {
            let waited = received.recv_timeout(IDS_INTERVAL);
            if matches!(waited, Err(RecvTimeoutError::Disconnected)) {
                return Err(self.state.failure().into());
            }
            let new = self.state.take_new_ids().into_iter();
            note(new.map(|(number, task)| (job_of(number), task)).collect())?;
            if waited.is_ok() {
                return Ok(());
            }
        }
    }

    /// Begins to collect the ids of jobs.
    pub fn collect_ids(&self) {
        self.state.take_new_ids();
    }

    /// Notes that the result of a job is safe here, so the master may forget it.
    pub fn accept(&self, task: Option<TaskId>) {
        self.state.accept_outcomes(task);
    }

    /// Takes over jobs that an earlier process has submitted, with their outputs.
    ///
    /// # Errors
    /// An output has no name there.
    pub fn adopt(&self, jobs: Vec<(u64, TaskId, Vec<JobFile>)>) -> Result<(), CommandError> {
        let adopted = jobs.into_iter().map(|(job, task, outputs)| {
            let destinations = destinations(&outputs)?;
            Ok((number_of(job), task, destinations))
        });
        let adopted = adopted.collect::<Result<Vec<_>, CommandError>>()?;
        self.state.adopt(adopted);
        Ok(())
    }

    fn template(&mut self, job: &Job) -> Arc<Template> {
        let template = Template {
            // Each job has its own command.
            command: Command::Exec(Argv::new(&["/bin/true"]).unwrap_or_default()),
            environment: job.environment.to_vec(),
            inputs: Vec::new(),
            outputs: Vec::new(),
            resources: job.resources,
            policy: Policy {
                retries: job.retries,
                wall_max: job.wall_max,
                ..self.policy.clone()
            },
            category: job.category.clone(),
            ..Template::default()
        };
        let last = self.last_template.take();
        let shared = last.filter(|last| **last == template);
        let shared = shared.unwrap_or_else(|| Arc::new(template));
        self.last_template = Some(Arc::clone(&shared));
        shared
    }

    fn add_inputs(&self, job: &Job) -> Result<(Vec<InputFile>, Vec<QueueInput>), CommandError> {
        let mut all = self.inputs.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut files, mut local) = (Vec::new(), Vec::new());
        for input in &job.inputs {
            let name = name_there(&input.there)?;
            let mut add = |name, added: QueueInput| {
                files.push(InputFile {
                    name,
                    file: added.file,
                    kind: added.kind,
                });
                local.push(added);
            };
            match &input.here {
                JobSource::Bytes(bytes) => {
                    let added = all.add_bytes(bytes);
                    add(
                        name,
                        added.map_err(|source| FileError::new(self.scratch.path(), source))?,
                    );
                }
                JobSource::Made(_) => {}
                JobSource::Path(path) if path.is_dir() => {
                    let found = all.add_directory(path);
                    for (below, added) in found.map_err(|source| FileError::new(path, source))? {
                        let full = match below.as_str() {
                            "" => name.clone(),
                            below => name_there(&format!("{name}/{below}"))?,
                        };
                        add(full, added);
                    }
                }
                JobSource::Path(path) => {
                    let added = all.add_file(path);
                    add(name, added.map_err(|source| FileError::new(path, source))?);
                }
            }
        }
        Ok((files, local))
    }
}

/// Returns the outputs of other jobs that a job waits for.
fn dependencies(job: &Job) -> Result<Vec<Dependency>, CommandError> {
    let mut dependencies = Vec::new();
    for input in &job.inputs {
        if let JobSource::Made(maker) = input.here {
            // The queue puts the master's number there.
            let (first, last) = (TaskId(number_of(maker)), TaskId(number_of(maker)));
            let kind = DependencyKind::Output(name_there(&input.there)?);
            dependencies.push(Dependency { first, last, kind });
        }
    }
    Ok(dependencies)
}

/// The number of a job at its queue, which counts from 1.
fn number_of(job: u64) -> u64 {
    job + 1
}

/// The job with a number at the queue.
fn job_of(number: u64) -> u64 {
    number - 1
}

/// How often ids are noted while jobs are submitted.
const IDS_INTERVAL: Duration = Duration::from_millis(10);

/// Where outputs go.
fn destinations(outputs: &[JobFile]) -> Result<Vec<OutputDestination>, CommandError> {
    let mut destinations = Vec::with_capacity(outputs.len());
    for output in outputs {
        if let JobSource::Path(here) = &output.here {
            destinations.push(OutputDestination {
                name: name_there(&output.there)?.as_str().to_owned(),
                // Downloads begin at the root.
                path: Some(std::path::absolute(here).map_err(SystemError)?),
                required: true,
            });
        }
    }
    Ok(destinations)
}

fn name_there(name: &str) -> Result<RelPath, CommandError> {
    let parsed = parse_sandbox_path(name);
    let parsed = parsed.map_err(|why| {
        let text = format!(
            "{why}: files of jobs at workers have names below the directory; run the rule here, or name it FILE->NAME_THERE"
        );
        FileError::new(Path::new(name), io::Error::other(text))
    });
    Ok(parsed?)
}

fn queue_error(error: muster_client::queue::QueueError) -> CommandError {
    match error {
        muster_client::queue::QueueError::Client(error) => error.into(),
        muster_client::queue::QueueError::System(error) => SystemError(error).into(),
    }
}

/// The process that keeps workers in a batch system. Dropped, it ends them.
#[derive(Debug)]
struct BatchWorkers(process::Child);

impl Drop for BatchWorkers {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        // It has cancelled its jobs then.
        self.0.wait().ok();
    }
}

/// Passes ended jobs on until the connection is closed.
fn pass_on(state: &QueueState, events: &Sender<JobEvent>) {
    loop {
        match state.wait_for_ended(WAIT) {
            Ok(_) => {}
            Err(failed) => {
                // Nobody listens when the command ends.
                events.send(JobEvent::ManagerFailed(failed)).ok();
                return;
            }
        }
        for ended in state.take_ended(usize::MAX) {
            if events.send(JobEvent::Ended(end_of(ended))).is_err() {
                return;
            }
        }
    }
}

fn end_of(ended: EndedTask) -> JobEnd {
    let failure = match (ended.kind, ended.code) {
        ("done", _) => None,
        ("exit", code) => Some(format!("ended with code {code}")),
        ("signal", signal) => Some(format!("was ended by signal {signal}")),
        ("output_missing", _) => Some(format!("did not make {}", ended.detail)),
        ("time_limit", _) => Some("ended because it took longer than its time limit".to_owned()),
        (kind, _) => Some(format!("{} {}", kind.replace('_', " "), ended.detail)),
    };
    // What cannot be read any more is lost with the job's directory.
    let read = |stream: &muster_client::StreamContents| stream.read().unwrap_or_default();
    JobEnd {
        number: ended.record.number - 1,
        task: (ended.task > 0).then_some(TaskId(ended.task)),
        failure,
        skipped: match ended.kind {
            "dependency" => Some(Skipped::Dependency),
            "delivered" => Some(Skipped::Delivered),
            _ => None,
        },
        stdout: read(&ended.downloaded.stdout),
        stderr: read(&ended.downloaded.stderr),
        wall: ended.usage.wall,
    }
}

/// Writes a port to a file, whole or not at all.
///
/// # Errors
/// The file cannot be written.
pub fn write_port(path: &Path, port: u16) -> Result<(), FileError> {
    let draft = path.with_extension("new");
    let written = fs::write(&draft, format!("{port}\n")).and_then(|()| fs::rename(&draft, path));
    written.map_err(|source| FileError::new(path, source))
}

const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// The time after which the thread looks whether anyone still listens.
const WAIT: Duration = Duration::from_secs(1);
