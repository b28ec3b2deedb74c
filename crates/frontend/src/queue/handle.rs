//! An application's handle to a queue: its connection, its inputs, and any master and workers that
//! it started.
//!
//! The application refers to a task by its *number* in this queue, which may differ from the id
//! that the master assigns.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_proto::limits::{PREDECESSORS_MAX, SANDBOX_FILES_MAX};
use muster_proto::task::{TaskBody, Template};
use muster_proto::wire::OutputSource;
use muster_proto::{Role, TaskId};
use muster_store::glob::ExcludedPaths;

use super::new_task::parse_outputs;
use super::task_inputs::{TaskInputs, buffers};
use super::{
    CallError, CheckedOptions, MasterSettings, NewTask, OutputReceiver, PendingTask,
    QueueConnection, QueueOptions, QueueRequest, QueueState, RemoteMaster, ReplySender,
    WatchedOutput, check_template, parse_command, parse_name,
};
use crate::connect::client::task_limits::check_limits;
use crate::connect::find_master::RECONNECT_TIMEOUT;
use crate::describe::task_options::{OptionValue, parse_update};
use crate::local::local_sites::{LocalSites, LocalSitesPlan, StopMode};
use crate::local::own_workers::{OwnWorkers, check_own_workers};
use crate::local::scratch::Scratch;
use crate::{ClientOptions, EmbeddedMaster, MasterUse, ShareDir, issue_user_credentials};

/// A queue of tasks at a master. Any thread may use it. In a forked process its calls fail with
/// [`CallError::Forked`].
#[derive(Debug)]
pub struct QueueHandle {
    state: Arc<QueueState>,
    inputs: TaskInputs,
    /// Recently used *templates* (the settings that several tasks share), newest first.
    templates: Mutex<VecDeque<Arc<Template>>>,
    /// `None` once the queue is closed.
    open: Mutex<Option<OpenQueue>>,
    address: SocketAddr,
    /// Whether only the workers that this queue starts can connect to its master.
    is_private: bool,
    /// The process that created the queue. Used to detect a fork, which the queue's threads do not
    /// survive.
    pid: u32,
}

/// The parts of an open queue. Fields are dropped in this order.
#[derive(Debug)]
struct OpenQueue {
    /// One group of local foremen and workers for each call to `add_sites`.
    sites: Vec<LocalSites>,
    /// The numbers of foremen and workers in each of these groups.
    own_workers: Vec<OwnWorkers>,
    connection: QueueConnection,
    master: Option<EmbeddedMaster>,
    scratch: Scratch,
    keys: PathBuf,
}

/// Returns the directory for the queue's `number`th group of local foremen and workers.
pub(super) fn sites_dir(scratch: &Path, number: usize) -> PathBuf {
    scratch.join(format!("sites-{number}"))
}

/// The resources from which a `QueueHandle` is built.
pub(super) struct QueueParts {
    pub scratch: Scratch,
    /// The directory with the federation's TLS keys.
    pub keys: PathBuf,
    /// The master, if it runs in this process.
    pub master: Option<EmbeddedMaster>,
    pub address: SocketAddr,
    /// The project, if the master was found by its name.
    pub project: Option<String>,
    /// Where to look for the master if it stops answering at `address`.
    pub relocation: crate::Relocation,
    /// How long the master may be unreachable, if the application has set a limit.
    pub reconnect_timeout: Option<Duration>,
    /// The log from which a later process can resume the submitted tasks.
    pub submission_log: Option<PathBuf>,
    /// The directory that lists this host's file stores, including the store of a local master.
    pub share_dir: ShareDir,
    /// Whether only the workers that this queue starts can connect to its master.
    pub is_private: bool,
}

/// Foremen and workers on this host.
#[derive(Debug)]
pub struct LocalWorkers {
    /// The path of the `muster` executable.
    pub binary: PathBuf,
    /// Number of foremen. Without any, workers connect to the master.
    pub sites: u32,
    /// Number of workers in total.
    pub workers: u32,
    /// Cores of each worker.
    pub cores: u32,
    /// Memory of each worker; by default all that the host has.
    pub memory_bytes: Option<u64>,
}

impl QueueHandle {
    /// Creates a queue whose master runs in this process. `program` is the kind of client, as shown
    /// on status pages.
    pub fn open(settings: &MasterSettings, program: &str) -> Result<QueueHandle, CallError> {
        QueueHandle::start(settings.start()?, program)
    }

    /// Creates a queue on a running master. `project` is a project name or `HOST:PORT`.
    pub fn connect(
        project: &str,
        remote: RemoteMaster,
        program: &str,
    ) -> Result<QueueHandle, CallError> {
        QueueHandle::start(remote.find(project)?, program)
    }

    fn start(parts: QueueParts, program: &str) -> Result<QueueHandle, CallError> {
        let credentials = issue_user_credentials(&parts.keys, program).map_err(CallError::Keys)?;
        let inputs = TaskInputs::new(&parts.scratch)?;
        let state = Arc::new(QueueState::default());
        state.notes.set_program(program);
        // A master in this process is always reachable, so a short timeout is enough.
        let default_timeout = parts.master.as_ref().map_or(RECONNECT_TIMEOUT, |_| CONNECT_TIMEOUT);
        let options = QueueOptions {
            client: ClientOptions {
                durability: parts
                    .master
                    .as_ref()
                    .map_or(muster_store::Durability::Synced, |master| master.durability),
                role: Role::Master,
                address: parts.address,
                project: parts.project,
                relocation: parts.relocation,
                credentials: Arc::new(credentials),
                reconnect_timeout: parts.reconnect_timeout.unwrap_or(default_timeout),
                share_dir: parts.share_dir,
            },
            connect_timeout: parts.reconnect_timeout.unwrap_or(CONNECT_TIMEOUT),
            master_use: match parts.master {
                Some(_) => MasterUse::Exclusive,
                None => MasterUse::Shared,
            },
            streams_dir: parts.scratch.create_dir("streams")?,
            submission_log: parts.submission_log,
            inputs: Arc::clone(&inputs.inputs),
            url_inputs: Arc::clone(&inputs.url_inputs),
        };
        let open = OpenQueue {
            sites: Vec::new(),
            own_workers: Vec::new(),
            connection: QueueConnection::start(options, Arc::clone(&state))?,
            master: parts.master,
            scratch: parts.scratch,
            keys: parts.keys,
        };
        Ok(QueueHandle {
            state,
            inputs,
            templates: Mutex::default(),
            open: Mutex::new(Some(open)),
            address: parts.address,
            is_private: parts.is_private,
            pid: std::process::id(),
        })
    }

    /// Returns the shared state, from which callers take finished tasks.
    pub fn state(&self) -> &QueueState {
        &self.state
    }

    /// The master's address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Starts foremen and workers for the master.
    pub fn add_sites(&self, request: LocalWorkers) -> Result<(), CallError> {
        let mut open = self.lock_open()?;
        let open = open.as_mut().ok_or_else(|| self.state.failure())?;
        let sites = LocalSites::start(LocalSitesPlan {
            binary: request.binary,
            dir: sites_dir(open.scratch.path(), open.sites.len()),
            keys: open.keys.clone(),
            master: self.address,
            sites: request.sites,
            workers: request.workers,
            cores_per_worker: request.cores,
            memory_bytes_per_worker: request.memory_bytes,
        })?;
        open.sites.push(sites);
        open.own_workers.push(OwnWorkers { sites: request.sites, workers: request.workers });
        Ok(())
    }

    /// Stops the foremen and workers that were started last.
    pub fn stop_last_sites(&self, stop_mode: StopMode) -> Result<(), CallError> {
        let last = self.lock_open()?.as_mut().and_then(|open| {
            open.own_workers.pop();
            open.sites.pop()
        });
        if let Some(sites) = last {
            sites.stop(stop_mode);
        }
        Ok(())
    }

    /// Checks and interns a template. Equal templates share one `Arc`, because tasks are batched by
    /// pointer equality.
    pub fn share_template(&self, template: Template) -> Result<Arc<Template>, CallError> {
        self.check_not_forked()?;
        check_template(&template)?;
        Ok(self.intern_template(&Arc::new(template)))
    }

    /// Rejects a task that excludes all the workers that this queue started, if no other workers
    /// can connect.
    fn check_own_workers(&self, excluded: &[String]) -> Result<(), CallError> {
        if !self.is_private || excluded.is_empty() {
            return Ok(());
        }
        let open = self.lock_open()?;
        let workers = open.as_ref().map_or(&[][..], |open| &open.own_workers);
        check_own_workers(excluded, workers).map_err(|error| CallError::invalid(error.to_string()))
    }

    /// Returns the interned template that equals `template`, adding it if there is none.
    fn intern_template(&self, template: &Arc<Template>) -> Arc<Template> {
        let mut interned = self.templates.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(equal) = interned.iter().find(|interned| *interned == template) {
            return Arc::clone(equal);
        }
        interned.truncate(TEMPLATES_MAX - 1);
        interned.push_front(Arc::clone(template));
        Arc::clone(template)
    }

    /// Like [`submit`](Self::submit), but takes the template and further files from `options`.
    pub fn submit_with(
        &self,
        number: u64,
        options: &CheckedOptions,
        mut task: NewTask,
    ) -> Result<(), CallError> {
        self.check_not_forked()?;
        // A dependency is normally a range of this queue's task numbers, which must be lower than
        // this task's number. The exception is `first == 0`, where `last` is a task id that the
        // master assigned.
        let mut numbered =
            task.dependencies.iter().filter(|dependency| dependency.first != TaskId(0));
        if let Some(dependency) = numbered.find(|dependency| dependency.last.0 >= number) {
            let unknown_task = dependency.last.0;
            return Err(CallError::invalid(format!("task {unknown_task} is not in this queue")));
        }
        self.check_own_workers(&options.template().excluded)?;
        options.add_files(&mut task)?;
        self.state.notes.add_submitted(number, options, &task, self.is_private);
        super::site_data::find_inputs(self, &mut task)?;
        let mut template = Arc::clone(options.template());
        if self.is_private && !(template.features.is_empty() && template.counted.is_empty()) {
            // Drop the required features and named resources. As with `muster run`, workers started
            // by the queue accept every task.
            let private_template = Arc::make_mut(&mut template);
            (private_template.features, private_template.counted) = Default::default();
        }
        let mut prepared = self.prepare(number, &self.intern_template(&template), task)?;
        if let Err(error) =
            super::site_data::add_destinations(self, options.options(), &mut prepared)
        {
            self.discard(prepared);
            return Err(error);
        }
        self.send_task(prepared)
    }

    /// Hashes a task's inputs, and submits it under a previously reserved number. The task is
    /// durable after the next flush.
    pub fn submit(
        &self,
        number: u64,
        template: &Arc<Template>,
        task: NewTask,
    ) -> Result<(), CallError> {
        self.send_task(self.prepare(number, template, task)?)
    }

    /// Checks a task and hashes its inputs. It must then be sent or discarded.
    pub fn prepare(
        &self,
        number: u64,
        template: &Arc<Template>,
        task: NewTask,
    ) -> Result<PendingTask, CallError> {
        self.check_not_forked()?;
        check_counts(&task)?;
        let argv = parse_command(&task.command)?;
        let (outputs, mut destinations) = parse_outputs(task.outputs, template)?;
        if template.in_place.is_some() {
            // The task runs in the user's directory, so its outputs need no download.
            destinations.clear();
        }
        let (body_with_inputs, local_inputs) = if task.inputs.is_empty() {
            (TaskBody::default(), Vec::new())
        } else {
            self.inputs.add(task.inputs, &ExcludedPaths::new(&template.excluded_paths))?
        };
        let buffers = buffers(&local_inputs);
        let body = TaskBody {
            argv,
            outputs: outputs.into(),
            dependencies: task.dependencies.into(),
            ..body_with_inputs
        };
        if let Err(error) = check_limits(template, &body) {
            self.inputs.release_buffers(buffers);
            return Err(CallError::invalid(error.to_string()));
        }
        let files = local_inputs.into_iter().map(|input| (input.file.digest, input.path));
        Ok(PendingTask {
            number,
            template: Arc::clone(template),
            body,
            files: files.collect(),
            buffers,
            destinations,
            note: task.note,
            key: task.key,
        })
    }

    /// Submits a prepared task.
    pub fn send_task(&self, task: PendingTask) -> Result<(), CallError> {
        Ok(self.state.send_request(QueueRequest::Submit(Box::new(task)))?)
    }

    /// Releases the inputs of a prepared task that is not submitted. Returns its body.
    pub fn discard(&self, task: PendingTask) -> TaskBody {
        self.inputs.release_buffers(task.buffers);
        task.body
    }

    /// Streams outputs of a running task to local files. Each pair is an output name and its local
    /// path.
    pub fn watch(&self, number: u64, outputs: Vec<(String, PathBuf)>) -> Result<(), CallError> {
        let mut watched = Vec::new();
        for (name, path) in outputs {
            watched.push(WatchedOutput {
                source: OutputSource::File(parse_name(&name)?),
                receiver: OutputReceiver::File(path),
            });
        }
        self.state.watch_outputs(number, watched);
        Ok(())
    }

    /// Sends a request, and waits for its reply.
    pub fn request<T>(
        &self,
        request: impl FnOnce(ReplySender<T>) -> QueueRequest,
    ) -> Result<T, CallError> {
        Ok(self.send(request)?.recv().map_err(|_| self.state.failure())?)
    }

    /// Changes tasks like `muster update`, and returns how many were unfinished.
    ///
    /// # Errors
    /// Fails if an option is invalid, or the master is too old or unreachable.
    pub fn update(
        &self,
        numbers: Vec<u64>,
        settings: &[(String, OptionValue)],
    ) -> Result<u64, CallError> {
        let request = Box::new(parse_update(settings).map_err(CallError::invalid)?);
        let count = self.request(|reply| QueueRequest::Update(numbers, request, reply))?;
        count.ok_or_else(|| {
            CallError::invalid("the master runs an earlier release, which cannot update tasks")
        })
    }

    /// Sends a request. The channel closes without a reply if the queue fails.
    pub fn send<T>(
        &self,
        request: impl FnOnce(ReplySender<T>) -> QueueRequest,
    ) -> Result<Receiver<T>, CallError> {
        self.check_not_forked()?;
        let (sender, reply) = sync_channel(1);
        self.state.send_request(request(sender))?;
        Ok(reply)
    }

    /// Closes the queue, and stops any master and workers that it started. Does nothing in a forked
    /// process.
    pub fn close(&self, stop_mode: StopMode) {
        let Some(mut open) = self.lock_open().ok().and_then(|mut open| open.take()) else {
            return;
        };
        if stop_mode == StopMode::Ask {
            open.sites.drain(..).for_each(|sites| sites.stop(stop_mode));
        }
        // Stop the master before killing the sites. A stopping master waits for its peers to
        // confirm that the connections are closed, which a killed site cannot do.
        drop((open.connection, open.master, open.sites, open.scratch));
    }

    /// Returns an error in a forked process.
    pub fn check_not_forked(&self) -> Result<(), CallError> {
        if std::process::id() == self.pid { Ok(()) } else { Err(CallError::Forked) }
    }

    fn lock_open(&self) -> Result<MutexGuard<'_, Option<OpenQueue>>, CallError> {
        self.check_not_forked()?;
        Ok(self.open.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Drop for QueueHandle {
    fn drop(&mut self) {
        if self.check_not_forked().is_err() {
            // In a forked process, leak the queue: its threads cannot be joined here, and its files
            // belong to the parent.
            let open = self.open.get_mut().unwrap_or_else(PoisonError::into_inner);
            std::mem::forget(open.take());
        }
    }
}

fn check_counts(task: &NewTask) -> Result<(), CallError> {
    if task.inputs.len() as u64 > SANDBOX_FILES_MAX {
        return Err(CallError::invalid(format!(
            "a task has {} inputs; the limit is {SANDBOX_FILES_MAX}",
            task.inputs.len()
        )));
    }
    // Count every task in a range. Tasks with consecutive numbers in this queue may not get
    // consecutive ids at the master, so the range may have to be split.
    let counts = task.dependencies.iter().map(|dependency| match dependency.first {
        // Not a range: `last` is a single task id at the master.
        TaskId(0) => 1,
        TaskId(first) => dependency.last.0 - first + 1,
    });
    if counts.sum::<u64>() > PREDECESSORS_MAX as u64 {
        return Err(CallError::invalid(format!(
            "a task may wait for at most {PREDECESSORS_MAX} others"
        )));
    }
    Ok(())
}

/// Default timeout for the initial connection to the master.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of interned templates.
const TEMPLATES_MAX: usize = 256;
