//! Submits, waits for and cancels tasks, as a Work Queue manager does.
//!
//! A task has an *id*, which the application sees, and a *number* in the underlying Muster queue.
//! While its category is at its concurrency limit, a task is *held* back instead of being sent to
//! the master.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use muster_host::clock::{Clock, wall_ms};
use muster_plan::library::NewTask;
use muster_proto::outcome::Failure;
use muster_proto::sync::Locked as _;
use muster_proto::task::Template;
use muster_proto::text::escape::escape_control;
use muster_session::queue::{CallError, EndedTask, QueueRequest};

use super::fixed_inputs::FixedInputs;
use super::listener::QueueListener;
use super::logs::Logs;
use super::open_inputs::OpenInputs;
use super::task_table::{Entry, Stage, TaskTable};
use super::{
    Amounts, ListenerChange, Settings, Stats, StatsScope, TaskReport, TaskSpec, result_name,
};
use crate::local_sites::StopMode;
use crate::queue::PortRange;

/// A [`Manager`] that several threads share. A waiting thread does not hold the lock.
#[derive(Debug)]
pub struct SharedManager {
    manager: Mutex<Manager>,
    /// The process that created the manager. Checked before locking, because in a forked child the
    /// lock may never be released.
    pid: u32,
}

/// The result of a wait.
#[derive(Debug)]
pub enum Waited {
    /// A task has ended.
    Ended(Box<TaskReport>),
    /// No task ended before the timeout.
    TimedOut,
    /// There is no task to wait for.
    Empty,
}

/// A Work Queue manager, whose master runs in this process.
#[derive(Debug)]
pub struct Manager {
    pub listener: QueueListener,
    /// The settings for the next tasks.
    pub settings: Settings,
    pub logs: Logs,
    pub(super) tasks: TaskTable,
    pub(super) categories: BTreeMap<String, Category>,
    pub(super) started_ms: u64,
    /// The ids of the tasks at the master, keyed by queue number.
    pub(super) ids_by_number: BTreeMap<u64, u64>,
    next_id: u64,
    /// Detects inputs that the application was still writing when it submitted their task.
    open_inputs: OpenInputs,
    /// Fixes the contents of inputs at `submit`, so that the application may then change the files.
    fixed_inputs: FixedInputs,
    /// The channel to which the queue redirects the outcomes of this manager's tasks.
    outcome_channel: (Sender<EndedTask>, Receiver<EndedTask>),
    /// The number of outcomes taken from `outcome_channel`.
    received_count: u64,
}

/// The tasks of a category.
#[derive(Debug, Default)]
pub(super) struct Category {
    pub counters: Stats,
    /// Maximum number of this category's tasks at the master.
    sent_max: Option<u64>,
    sent_count: u64,
    /// The held tasks, by id.
    held: BTreeMap<u64, ReadyTask>,
}

/// A task that has been converted to Muster's form, and is ready to be sent to the master.
#[derive(Debug)]
struct ReadyTask {
    /// The task's settings, such as its resources and category.
    template: Arc<Template>,
    task: NewTask,
    /// The name and local path of each output that is copied back while the task runs.
    watched: Vec<(String, PathBuf)>,
}

impl SharedManager {
    /// Starts a master on the first free port in `ports`. The range `(0, 0)` leaves the choice to
    /// the environment variables or the system.
    pub fn start(ports: PortRange, name: Option<String>) -> Result<SharedManager, CallError> {
        let manager = Manager {
            listener: QueueListener::start(ports, name)?,
            settings: Settings::default(),
            logs: Logs::default(),
            tasks: TaskTable::default(),
            categories: BTreeMap::new(),
            started_ms: wall_ms(),
            ids_by_number: BTreeMap::new(),
            next_id: 1,
            open_inputs: OpenInputs::default(),
            fixed_inputs: FixedInputs::default(),
            outcome_channel: channel(),
            received_count: 0,
        };
        Ok(SharedManager { manager: Mutex::new(manager), pid: std::process::id() })
    }

    /// Locks the manager, and processes the outcomes that have arrived.
    pub fn lock(&self) -> Result<MutexGuard<'_, Manager>, CallError> {
        if std::process::id() != self.pid {
            return Err(CallError::Forked);
        }
        let mut manager = self.manager.locked();
        manager.receive();
        Ok(manager)
    }

    /// Waits for a task to end, and removes that task from the manager. If `tag` is given, only
    /// tasks with that tag count.
    pub fn wait(&self, tag: Option<&str>, timeout: Duration) -> Result<Waited, CallError> {
        let clock = Clock::start();
        let started_at = clock.now();
        loop {
            let mut manager = self.lock()?;
            for path in manager.open_inputs.take_changed() {
                let path = escape_control(&path.to_string_lossy());
                writeln!(
                    io::stderr(),
                    "work_queue: warning: {path} changed after submit; its task has the earlier \
                     contents, so close the file before you submit the task"
                )
                .ok();
            }
            if manager.logs.is_stats_due() {
                manager.log_stats();
            }
            if let Some(report) = manager.take_ended(tag) {
                return Ok(Waited::Ended(Box::new(report)));
            }
            if manager.first_task(tag).is_none() {
                return Ok(Waited::Empty);
            }
            let queue = Arc::clone(&manager.listener.queue);
            let count = manager.received_count;
            drop(manager);
            let remaining =
                timeout.saturating_sub(Duration::from_micros(clock.now().since(started_at).0));
            queue.state().wait_for_redirected(count, remaining.min(WAIT_POLL_INTERVAL))?;
            if remaining.is_zero() {
                return Ok(Waited::TimedOut);
            }
        }
    }
}

impl Manager {
    /// Submits a task, and returns its id and allocated resources. A missing input is reported in
    /// the task's result instead of as an error.
    pub fn submit(&mut self, spec: TaskSpec) -> Result<(u64, Amounts), CallError> {
        let id = self.next_id;
        let mut entry = self.entry_of(&spec);
        let template = self.settings.template(wall_ms(), id, &spec, &entry.allocated)?;
        let template = self.listener.queue.share_template(template)?;
        self.open_inputs.add(&spec);
        let result = spec.translate().and_then(|(mut task, watched)| {
            let must_wait_for_upload = self.fixed_inputs.capture(wall_ms(), &mut task.inputs);
            let ready = ReadyTask { template, task, watched };
            match self.category(&entry.category) {
                category if category.is_full() => drop(category.held.insert(id, ready)),
                _ => {
                    entry.stage = Stage::Sent { number: self.send(id, ready)? };
                    if must_wait_for_upload {
                        self.listener.queue.request(QueueRequest::Flush)?;
                    }
                }
            }
            Ok(())
        });
        let input_error = match result {
            Ok(()) => None,
            Err(error @ CallError::File(_)) => Some(error),
            Err(error) => return Err(error),
        };
        let allocated = entry.allocated.clone();
        self.add(entry);
        if let Some(error) = input_error {
            self.record_report(id, TaskReport::not_submitted(&error));
        }
        Ok((id, allocated))
    }

    /// Adds a task that could not be submitted, so that a wait returns it with the reason. Returns
    /// the task's id.
    pub fn add_refused(&mut self, spec: &TaskSpec, error: &CallError) -> u64 {
        let id = self.add(self.entry_of(spec));
        self.record_report(id, TaskReport::not_submitted(error));
        id
    }

    /// Fails all unfinished tasks with `error`, so that `wait` returns them. Used when the master
    /// is lost.
    pub fn fail_all(&mut self, error: &CallError) {
        let unfinished = self
            .tasks
            .entries()
            .iter()
            .filter(|(_, entry)| !matches!(entry.stage, Stage::Ended { .. }));
        for id in unfinished.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.withdraw(id);
            self.record_report(id, TaskReport::not_submitted(error));
        }
    }

    /// Cancels a task, so that no wait returns it. Returns whether the task existed.
    pub fn cancel(&mut self, id: u64) -> bool {
        self.withdraw(id);
        let Some((entry, _)) = self.tasks.remove(id) else {
            return false;
        };
        self.category(&entry.category).counters.add("tasks_cancelled", 1);
        self.logs.write_task(id, format_args!("CANCELED"));
        self.send_held_tasks(&entry.category);
        true
    }

    /// Returns the oldest task that no wait has returned yet. If `tag` is given, only tasks with
    /// that tag count.
    pub fn first_task(&self, tag: Option<&str>) -> Option<u64> {
        self.tasks.first(tag)
    }

    /// Raises the next task id to at least `minimum`, and returns it.
    pub fn raise_next_id(&mut self, minimum: i64) -> u64 {
        self.next_id = self.next_id.max(minimum.try_into().unwrap_or(0));
        self.next_id
    }

    /// Limits how many tasks of a category are at the master. A negative value means no limit.
    pub fn set_max_concurrent(&mut self, category: &str, limit: i64) {
        self.category(category).sent_max = limit.try_into().ok();
        self.send_held_tasks(category);
    }

    /// Restarts the master to change how workers reach it. Fails once a task has been submitted.
    pub fn restart(&mut self, change: ListenerChange) -> Result<(), CallError> {
        if self.categories.values().any(|category| !category.counters.is_empty()) {
            return Err(CallError::invalid(
                "set the name, password and catalog before the first task",
            ));
        }
        self.listener.restart(change)
    }

    /// Closes the logs, and stops the master and its tasks.
    pub fn close(&mut self) {
        if self.logs.has_stats() {
            self.log_stats();
        }
        self.logs.close();
        self.listener.queue.close(StopMode::Kill);
    }

    fn entry_of(&self, spec: &TaskSpec) -> Entry {
        Entry {
            command: spec.command.clone(),
            tag: spec.tag.clone(),
            category: spec.category.clone(),
            priority: spec.priority,
            allocated: self.settings.allocate(spec),
            end_ms: spec.end_ms,
            stage: Stage::Held,
        }
    }

    fn add(&mut self, entry: Entry) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.category(&entry.category).counters.add("tasks_submitted", 1);
        self.logs.write_task(id, format_args!("WAITING {}", entry.category.escape_debug()));
        self.tasks.insert(id, entry);
        id
    }

    /// Sends a task to the master, and returns its queue number.
    fn send(&mut self, id: u64, ready: ReadyTask) -> Result<u64, CallError> {
        let queue = &self.listener.queue;
        let number = queue.state().reserve_number();
        queue.state().redirect(number, Some(self.outcome_channel.0.clone()));
        let result = queue.submit(number, &ready.template, ready.task);
        result.inspect_err(|_| queue.state().redirect(number, None))?;
        queue.watch(number, ready.watched)?;
        self.ids_by_number.insert(number, id);
        self.category(&ready.template.category).sent_count += 1;
        Ok(number)
    }

    /// Submits a category's held tasks until its concurrency limit is reached.
    fn send_held_tasks(&mut self, name: &str) {
        while !self.category(name).is_full()
            && let Some((id, ready)) = self.category(name).held.pop_first()
        {
            match self.send(id, ready) {
                Ok(number) => self.tasks.mark_sent(id, number),
                Err(error) => self.record_report(id, TaskReport::not_submitted(&error)),
            }
        }
    }

    /// Marks tasks as finished if their outcomes have arrived or their deadlines have passed.
    fn receive(&mut self) {
        while let Ok(ended) = self.outcome_channel.1.try_recv() {
            self.received_count += 1;
            // Skip the outcomes of cancelled tasks, which are no longer in `ids_by_number`.
            let Some(id) = self.ids_by_number.remove(&ended.record.number) else {
                continue;
            };
            // A Work Queue program has no other way to learn that an output has got another name.
            for result in &ended.downloaded.renamed {
                writeln!(io::stderr(), "muster: warning: {result}").ok();
            }
            let end_ms = self.tasks.entries().get(&id).and_then(|entry| entry.end_ms);
            if ended.failure() == Some(&Failure::TimeLimit)
                && end_ms.is_some_and(|end_ms| end_ms <= ended.record.finished_ms)
            {
                self.finish(id, TaskReport::expired(Some(ended)));
            } else {
                self.finish(id, TaskReport::of(ended));
            }
        }
        while let Some(id) = self.tasks.first_expired(wall_ms()) {
            self.finish(id, TaskReport::expired(None));
        }
    }

    /// Ends a held or sent task, and sends the next held task of its category.
    fn finish(&mut self, id: u64, report: TaskReport) {
        let category = self.withdraw(id);
        self.record_report(id, report);
        if let Some(category) = category {
            self.send_held_tasks(&category);
        }
    }

    /// Removes a task from its category, and cancels it at the master if necessary. Returns the
    /// category.
    fn withdraw(&mut self, id: u64) -> Option<String> {
        let entry = self.tasks.entries().get(&id)?;
        let category = self.categories.get_mut(&entry.category)?;
        category.held.remove(&id);
        if let Stage::Sent { number } = entry.stage {
            category.sent_count -= 1;
            if self.ids_by_number.remove(&number).is_some() {
                // Ignore errors: if the master has stopped, the task is not running anyway.
                self.listener.queue.send(|reply| QueueRequest::Cancel(vec![number], reply)).ok();
            }
        }
        Some(entry.category.clone())
    }

    fn record_report(&mut self, id: u64, report: TaskReport) {
        let result = result_name(report.result).to_string_lossy();
        self.logs.write_task(id, format_args!("RETRIEVED {result}"));
        self.tasks.mark_ended(id, report);
    }

    fn take_ended(&mut self, tag: Option<&str>) -> Option<TaskReport> {
        let (entry, report) = self.tasks.remove(self.tasks.first_ended(tag)?)?;
        let report = report?;
        self.category(&entry.category).counters.add_report(&report);
        let result = result_name(report.result).to_string_lossy();
        self.logs.write_task(report.id, format_args!("DONE {result} {}", report.return_status));
        Some(report)
    }

    fn log_stats(&mut self) {
        if let Ok(stats) = self.stats(StatsScope::Master) {
            self.logs.write_stats(&stats);
        }
    }

    fn category(&mut self, name: &str) -> &mut Category {
        self.categories.entry(name.to_owned()).or_default()
    }
}

impl Category {
    fn is_full(&self) -> bool {
        self.sent_max.is_some_and(|limit| self.sent_count >= limit)
    }
}

/// How often a wait checks for expired deadlines and for changes by other threads.
const WAIT_POLL_INTERVAL: Duration = Duration::from_millis(100);
