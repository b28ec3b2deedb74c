//! An application's handle to a queue: its connection and its inputs.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_plan::library::{
    CheckedOptions, NewTask, TaskInputs, buffers, check_template, parse_command, parse_name,
    parse_outputs,
};
use muster_plan::task_options::{OptionValue, parse_update};
use muster_proto::TaskId;
use muster_proto::limits::{PREDECESSORS_MAX, SANDBOX_FILES_MAX};
use muster_proto::sync::Locked as _;
use muster_proto::task::{TaskBody, Template};
use muster_proto::wire::OutputSource;
use muster_store::glob::ExcludedPaths;

use super::task_origin::StateAtSubmit;
use super::{
    CallError, OutputReceiver, PendingTask, QueueConnection, QueueRequest, QueueState, ReplySender,
    WatchedOutput,
};
use crate::scratch::Scratch;
use crate::{MasterUse, ShareDir, issue_user_credentials};
use muster_plan::task_limits::check_limits;

/// A queue of tasks at a master. Any thread may use it. In a forked process its calls fail with
/// [`CallError::Forked`].
#[derive(Debug)]
pub struct QueueHandle {
    state: Arc<QueueState>,
    inputs: Arc<TaskInputs>,
    /// Recently used templates, newest first.
    templates: Mutex<VecDeque<Arc<Template>>>,
    /// `None` once the queue is closed.
    open: Mutex<Option<QueueConnection>>,
    address: SocketAddr,
    is_private: bool,
    /// The process that created the queue. Used to detect a fork, which the queue's threads do not
    /// survive.
    pid: u32,
}

/// The resources from which a `QueueHandle` is built.
#[derive(Debug)]
pub struct QueueParts {
    pub scratch: Arc<Scratch>,
    /// The directory with the federation's TLS keys.
    pub keys: PathBuf,
    /// Whether the master runs in this process, or is shared.
    pub master_use: MasterUse,
    /// Whether downloaded results are synced.
    pub durability: muster_store::Durability,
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

impl QueueHandle {
    /// Connects to the master. `program` is the kind of client, as shown on status pages.
    pub fn start(parts: QueueParts, program: &str) -> Result<QueueHandle, CallError> {
        let credentials = issue_user_credentials(&parts.keys, program).map_err(CallError::Keys)?;
        let inputs = Arc::new(TaskInputs::new(
            parts.scratch.create_dir("buffers")?,
            parts.scratch.create_dir("web")?,
        ));
        let state = Arc::new(QueueState::default());
        let address = parts.address;
        let is_private = parts.is_private;
        state.notes.set_program(program);
        let connection =
            QueueConnection::start(parts, credentials, Arc::clone(&inputs), Arc::clone(&state))?;
        let open = Mutex::new(Some(connection));
        let pid = std::process::id();
        Ok(QueueHandle {
            state,
            inputs,
            templates: Mutex::default(),
            open,
            address,
            is_private,
            pid,
        })
    }

    /// Whether only the workers that this queue starts can connect to its master.
    pub fn is_private(&self) -> bool {
        self.is_private
    }

    /// Returns the shared state, from which callers take finished tasks.
    pub fn state(&self) -> &QueueState {
        &self.state
    }

    /// The master's address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Checks and interns a template. Equal templates share one `Arc`, because tasks are batched by
    /// pointer equality.
    pub fn share_template(&self, template: Template) -> Result<Arc<Template>, CallError> {
        self.check_not_forked()?;
        check_template(&template)?;
        Ok(self.intern_template(&Arc::new(template)))
    }

    /// Returns the interned template that equals `template`, adding it if there is none.
    fn intern_template(&self, template: &Arc<Template>) -> Arc<Template> {
        let mut interned = self.templates.locked();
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
        if self.is_private && options.template().layout().is_some() {
            return Err(CallError::invalid(format!(
                "a local queue has no job for a task of several nodes: {}",
                muster_proto::nodes::WAYS_TO_SPAN_NODES
            )));
        }
        let returns_unnamed_files = options.returns_unnamed_files(&task);
        if options.adds_named_files() {
            super::pending_files::take_from_predecessors(&self.state, &mut task);
        }
        options.add_files(&mut task)?;
        self.state.notes.add_submitted(number, options, &task);
        super::site_data::find_inputs(self, &mut task)?;
        let mut template = Arc::clone(options.template());
        if !template.exported.is_absent() {
            // The caller may reuse its options after it has changed a variable.
            let exported = muster_plan::task_options::exported_variables();
            if template.exported != exported {
                Arc::make_mut(&mut template).exported = exported;
            }
        }
        if self.is_private && !(template.features.is_empty() && template.counted.is_empty()) {
            // Drop the required features and named resources. As with `muster run`, workers started
            // by the queue accept every task.
            let private_template = Arc::make_mut(&mut template);
            (private_template.features, private_template.counted) = Default::default();
        }
        let mut prepared = self.prepare(number, &self.intern_template(&template), task)?;
        prepared.map_directory = options.map_directory().cloned();
        prepared.returns_unnamed_files = returns_unnamed_files;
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
        // Look at the destinations before the inputs are read, because a file may be both.
        let at_submit = StateAtSubmit::now(&destinations);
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
            map_directory: None,
            returns_unnamed_files: false,
            buffers,
            destinations,
            at_submit,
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
    /// Fails if an option is invalid, or the master is unreachable.
    pub fn update(
        &self,
        numbers: Vec<u64>,
        settings: &[(String, OptionValue)],
    ) -> Result<u64, CallError> {
        let request = Box::new(parse_update(settings).map_err(CallError::invalid)?);
        self.request(|reply| QueueRequest::Update(numbers, request, reply))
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

    /// Submits the pending tasks, and closes the connection. Does nothing in a forked process.
    pub fn close(&self) {
        if self.check_not_forked().is_ok() {
            let open = self.open.locked().take();
            drop(open);
        }
    }

    /// Returns an error in a forked process.
    pub fn check_not_forked(&self) -> Result<(), CallError> {
        if std::process::id() == self.pid { Ok(()) } else { Err(CallError::Forked) }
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

/// Maximum number of interned templates.
const TEMPLATES_MAX: usize = 256;
