//! The main loop of a slot supervisor. It runs one task at a time, and reports the result once all
//! of the task's processes are dead.
//!
//! The worker sends executions over a socket. `execute` takes each execution through these steps:
//!
//! 1. It places the inputs in the sandbox, and prepares the software.
//! 2. It starts the program. If the task is a function call, it instead sends the call to the
//!    slot's function server.
//! 3. `wait_for_end` enforces the limits, reads the worker's messages, and kills leftover
//!    processes.
//! 4. `build_result` stores the streams, the outputs and a checkpoint.
//! 5. `clean_up` removes the task's changes from the sandbox.
//!
//! `execute_in_place` performs the same steps in the user's own directory instead of a sandbox.
//! `docs/decisions/0002-slot-supervisor.md` explains why each slot has a process, and
//! `0004-queued-runs.md` explains why executions are queued in that process.

mod confined_tasks;
mod end_task;
mod full_disk;
mod in_place;
mod interruption;
mod prepare_software;
mod wait_ready;

use std::collections::VecDeque;
use std::fs;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use muster_host::clock::{Clock, wall_ms};
use muster_proto::limits::LINGER;
use muster_proto::outcome::Resource;
use muster_proto::{Span, Time};
use muster_store::content::ContentStore;
use rustix::fs::Mode;
use rustix::process::{Pid, Signal};

use self::interruption::CheckpointAction;
use super::checkpoint::SavedFiles;
use super::collect_outputs::{self, OutputSources};
use super::control_group::ControlGroup;
use super::disk_quota::DiskQuota;
use super::fork_server_main::StartSupervisor;
use super::function_server::FunctionServer;
use super::io_counter::IoCounter;
use super::kept_sandboxes::keep_sandbox;
use super::message::{
    Confinement, Decoder, EXECUTIONS_QUEUED_MAX, ExecutionSpec, ExitReason, FinishedExecution,
    FromSupervisor, MissingOutput, MissingReason, SharedSpec, ToSupervisor, encode,
};
use super::orphan_guard::OrphanGuard;
use super::result_log::ResultLog;
use super::running_program::{PeriodicWork, RunningProgram};
use super::sandbox::Sandbox;
use super::software::{Software, SoftwareDir};
use super::space_watch::SpaceWatch;
use super::start_program::{ProgramContext, ProgramStarter};
use super::streams::{Streams, is_truncated};
use super::sys;
use super::usage_watch::UsageWatch;
use crate::in_place::claim::Heartbeat;

/// Runs a supervisor until the worker closes `link`. The process has just been forked from the fork
/// server.
pub(super) fn run_supervisor(
    request: &StartSupervisor,
    confinement: Confinement,
    link: &UnixStream,
    fork_server_exit: BorrowedFd<'_>,
) -> io::Result<()> {
    let guard = OrphanGuard::new(fork_server_exit)?;
    // Make the OOM killer prefer tasks to the worker, largest first. If the write fails, all
    // processes are treated alike.
    let _ = fs::write("/proc/self/oom_score_adj", OOM_SCORE);
    let cgroup = ControlGroup::join(&request.slot_dir);
    // Switch to a private umask, and save the worker's umask for tasks that have none.
    let umask = rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let mut supervisor = SlotSupervisor::create(request, confinement, umask, cgroup, guard, link)?;
    supervisor.send(&FromSupervisor::Ready(confinement))?;
    // Do not return early on an error, because the task's processes must be killed in any case.
    let result = supervisor.serve();
    supervisor.kill_survivors(None)?;
    result
}

struct SlotSupervisor<'a> {
    link: &'a UnixStream,
    slot_dir: &'a str,
    /// A short path to the slot's temporary directory.
    temp_path: &'a str,
    guard: OrphanGuard<'a>,
    worker_umask: u16,
    cgroup: ControlGroup,
    /// The CPUs on which this process and its tasks run. An empty list allows all CPUs.
    processors: Vec<u32>,
    io_counter: IoCounter,
    clock: Clock,
    /// Readable when children have exited.
    child_signals: OwnedFd,
    starter: ProgramStarter,
    /// The function server, which is kept running between calls.
    function_server: Option<FunctionServer>,
    sandbox: Sandbox,
    /// The file with which the last in-place execution kept other attempts out of the user's
    /// directory. The next in-place execution reuses it.
    heartbeat: Option<Heartbeat>,
    streams: Streams,
    space_watch: SpaceWatch,
    store: ContentStore,
    result_log: ResultLog,
    /// The directory for copies of failed tasks' sandboxes; empty for none.
    kept_dir: &'a str,
    decoder: Decoder,
    /// The executions that have not started yet.
    queue: VecDeque<Box<ExecutionSpec>>,
    /// The settings from the worker's latest `Shared` message. They apply to all executions that
    /// follow.
    shared: Arc<SharedSpec>,
    /// The [`SharedSpec::guests`] of the last execution.
    guests: Vec<String>,
    software: SoftwareDir,
    /// Buffer for reading from the link.
    buffer: Vec<u8>,
    /// Encoded results that are to be sent together.
    unsent_messages: Vec<u8>,
    /// When to send `unsent_messages`, even if more executions are queued.
    flush_at: Option<Time>,
    /// The size of the slot's input copies, as last reported to the worker.
    reported_copies_bytes: u64,
}

/// Whether the socket to the worker is still open.
enum LinkState {
    Open,
    Closed,
}

impl<'a> SlotSupervisor<'a> {
    fn create(
        request: &'a StartSupervisor,
        confinement: Confinement,
        umask: Mode,
        cgroup: ControlGroup,
        guard: OrphanGuard<'a>,
        link: &'a UnixStream,
    ) -> io::Result<Self> {
        // Do this first, because files opened earlier belong to the previous mount namespace.
        let mounts = sys::enter_mount_namespace(confinement);
        let store = ContentStore::open(request.store_dir.as_ref())?;
        let sandbox = Sandbox::create(&request.slot_dir, mounts, request.cache_bytes_max)?;
        // Do this last, because it redirects this process's own standard output and error to the
        // task's pipes.
        let streams = Streams::create(sandbox.slot()?)?;
        let worker_umask = umask.as_raw_mode() as u16;
        Ok(Self {
            link,
            slot_dir: &request.slot_dir,
            temp_path: &request.temp_path,
            guard,
            worker_umask,
            cgroup,
            processors: Vec::new(),
            io_counter: IoCounter::new(),
            clock: Clock::start(),
            child_signals: sys::child_signals()?,
            starter: ProgramStarter::new(request.slot, &request.slot_dir, confinement),
            function_server: None,
            sandbox,
            heartbeat: None,
            streams,
            store,
            space_watch: SpaceWatch::default(),
            kept_dir: &request.kept_dir,
            result_log: ResultLog::create(&request.results_dir, request.slot),
            decoder: Decoder::default(),
            queue: VecDeque::new(),
            shared: Arc::new(SharedSpec { umask: Some(worker_umask), ..SharedSpec::default() }),
            guests: Vec::new(),
            software: SoftwareDir::new(request.slot_dir.as_ref(), request.slot),
            buffer: vec![0; READ_BYTES],
            unsent_messages: Vec::new(),
            flush_at: None,
            reported_copies_bytes: 0,
        })
    }

    fn serve(&mut self) -> io::Result<()> {
        loop {
            while let Some(execution) = self.queue.pop_front() {
                // A result that is logged for crash recovery needs its outputs on disk. Outputs up
                // to a size limit normally stay in memory, so set that limit to 0.
                let is_logged = execution.call.is_none() && self.result_log.is_open();
                self.store.begin_attempt(
                    &execution.small_inputs,
                    if is_logged { 0 } else { execution.small_output_bytes_max },
                );
                let Some(finished) = self.execute(&execution)? else {
                    return Ok(());
                };
                let outputs = self.store.end_attempt();
                if !outputs.is_empty() {
                    encode(&FromSupervisor::SmallOutputs(outputs), &mut self.unsent_messages);
                }
                self.disarm_if_childless()?;
                // Do not log function calls. Recovery identifies results by command line, and all
                // calls share the server's command line.
                if execution.call.is_none() {
                    self.result_log.add(execution.program(), &finished);
                }
                self.report_copies();
                self.queue_result(finished)?;
            }
            // The queue is empty, so send the batched results now to tell the worker that the slot
            // is free.
            self.flush()?;
            match self.wait_idle()? {
                LinkState::Open => {}
                LinkState::Closed => return Ok(()),
            }
        }
    }

    /// Waits for the worker's next messages. Kills the function server if it stays idle for too
    /// long.
    fn wait_idle(&mut self) -> io::Result<LinkState> {
        while let Some(server) = &self.function_server {
            let pid = server.pid().as_raw_pid();
            let ready = self.wait_ready(SERVER_IDLE_TIMEOUT)?;
            if ready.has_exited_children {
                sys::drain_signals(self.child_signals.as_fd());
                let mut idle = RunningProgram::new(pid, self.clock, Span::ZERO);
                idle.reap_all()?;
                if idle.exit.is_some() {
                    self.kill_survivors(None)?;
                }
            } else if !ready.has_message {
                self.kill_survivors(None)?;
            }
            if ready.has_message {
                break;
            }
        }
        self.read_messages(None)
    }

    /// Executes `execution` from staging to cleanup. Returns `None` if the worker has closed the
    /// link meanwhile.
    fn execute(&mut self, execution: &ExecutionSpec) -> io::Result<Option<FinishedExecution>> {
        if self.function_server.as_ref().is_some_and(|server| !server.can_handle(execution)) {
            // Kill the function server before it can access this execution's files.
            self.kill_survivors(None)?;
        }
        self.separate_people(&execution.shared)?;
        self.assign_cpus(&execution.shared)?;
        let kernel_limits_memory = self.cgroup.limit_memory(execution.memory_bytes_max);
        if let Some(in_place) = &execution.in_place {
            return self.execute_in_place(execution, in_place, kernel_limits_memory);
        }
        let staged_ms = wall_ms();
        let staging_result = self.sandbox.stage_inputs(&self.store, execution);
        let quota = DiskQuota::new(execution, &self.sandbox, self.clock.now());
        let mut periodic_work = PeriodicWork::Quota(quota);
        let software = match staging_result {
            Ok(()) => self.prepare_software(execution)?,
            Err(reason) => Err(reason),
        };
        // An idle supervisor dies with the fork server. Arming the guard lets the supervisor
        // survive long enough to kill its task. Until now, there was no task to kill.
        self.guard.arm()?;
        let start_result = software.and_then(|software| {
            let checkpoint_before =
                self.begin_checkpointed_attempt(execution, self.sandbox.dir())?;
            let start_time = self.clock.now();
            let pid = self.start_program(execution, software.as_ref())?;
            Ok((pid, start_time, checkpoint_before))
        });
        let mut finished = match start_result {
            Ok((pid, start_time, checkpoint_before)) => {
                let mut program =
                    self.track_program(execution, pid, start_time, kernel_limits_memory);
                match self.wait_for_end(execution, &mut program, &mut periodic_work)? {
                    LinkState::Open => {
                        self.sandbox.restore_slot_mode()?;
                        // Check the disk quota once more, because the task may have exceeded it
                        // after the last periodic check.
                        if let (None, PeriodicWork::Quota(quota)) =
                            (&program.stop, &mut periodic_work)
                            && let Some(reason) = quota.check_final(&self.sandbox)?
                        {
                            program.stop(reason, Span::ZERO);
                        }
                        let corrupted_inputs =
                            self.sandbox.find_corrupted_inputs(&self.store, staged_ms);
                        let checkpoint_action = self.choose_checkpoint_action(
                            execution,
                            &program,
                            checkpoint_before.as_ref(),
                            self.sandbox.dir(),
                        )?;
                        let mut finished =
                            self.build_result(execution, program, checkpoint_action)?;
                        if let PeriodicWork::Quota(quota) = &mut periodic_work {
                            self.add_disk_usage(quota, &mut finished)?;
                        }
                        // Copy a failed task's sandbox now, before `clean_up` empties it.
                        if finished.has_failed() {
                            keep_sandbox(self.kept_dir, execution, self.sandbox.dir());
                        }
                        FinishedExecution { corrupted_inputs, ..finished }
                    }
                    LinkState::Closed => return Ok(None),
                }
            }
            Err(reason) => self.report_failed_start(execution, reason)?,
        };
        self.clean_up(&mut finished)?;
        Ok(Some(finished))
    }

    /// Adds the peak size of the sandbox to the result.
    fn add_disk_usage(
        &mut self,
        quota: &mut DiskQuota,
        finished: &mut FinishedExecution,
    ) -> io::Result<()> {
        if finished.reason == ExitReason::NoSpace {
            // Measure the sandbox once more, only to update `quota.peak_bytes`.
            quota.find_exceeded_limit(&self.sandbox)?;
            // Include space that the task used for temporary files and has
            // freed again.
            let deleted_bytes = self.space_watch.filled_bytes().saturating_sub(quota.peak_bytes);
            finished.disk_bytes = finished.disk_bytes.max(deleted_bytes);
        }
        finished.disk_bytes += quota.peak_bytes;
        Ok(())
    }

    /// Makes the sandbox ready for the next execution.
    fn clean_up(&mut self, finished: &mut FinishedExecution) -> io::Result<()> {
        // Check for a full disk before the reset frees the task's space.
        if finished.reason != ExitReason::Exited(0) {
            self.store.record_if_disk_full();
        }
        self.starter.drop_expired_restriction();
        self.sandbox.reset()?;
        // If the disk is still full without this task's files, report `DiskFull`, which means that
        // the lack of space is not the task's fault.
        if finished.reason == ExitReason::NoSpace
            && (self.sandbox.is_nearly_full()? || self.store.record_if_disk_full())
        {
            finished.reason = ExitReason::DiskFull;
        }
        if !self.sandbox.is_at_expected_path()? {
            self.kill_survivors(None)?;
            self.recreate_slot()?;
        }
        Ok(())
    }

    /// Gives the next task its share of the CPUs.
    fn assign_cpus(&mut self, shared: &SharedSpec) -> io::Result<()> {
        self.cgroup.set_cores(shared.cores_milli);
        if self.processors != shared.processors {
            sys::set_cpu_affinity(&shared.processors)?;
            self.processors.clone_from(&shared.processors);
        }
        Ok(())
    }

    /// Tracks a started program. `start_time` is read before the start, because on a busy host the
    /// program may run for a while before this process gets the CPU again.
    fn track_program(
        &self,
        execution: &ExecutionSpec,
        pid: Pid,
        start_time: Time,
        kernel_limits_memory: bool,
    ) -> RunningProgram {
        self.guard.register_program(pid);
        // A function server is not told about cancelled calls, so a grace period is useless.
        let grace = match execution.call {
            Some(_) => Span::ZERO,
            None => execution.grace,
        };
        let mut program = RunningProgram::new(pid.as_raw_pid(), self.clock, grace);
        program.started = start_time;
        program.usage_watch =
            UsageWatch::new(execution.memory_bytes_max, kernel_limits_memory, program.started);
        program
    }

    /// Starts the execution's program. For a function call, sends the call to the function server,
    /// starting the server if necessary.
    fn start_program(
        &mut self,
        execution: &ExecutionSpec,
        software: Option<&Software>,
    ) -> Result<Pid, ExitReason> {
        let path = self.sandbox.path();
        let context = ProgramContext {
            dir: self.sandbox.dir(),
            umask: execution.umask(),
            sandbox: Some((&path, self.temp_path)),
            software,
            has_own_mounts: self.sandbox.has_layer(),
        };
        let Some(call) = &execution.call else {
            return self.starter.start(execution, &context);
        };
        let mut server = match self.function_server.take() {
            Some(server) => server,
            None => FunctionServer::start(&mut self.starter, execution, &context)?,
        };
        server.send_call(call);
        Ok(self.function_server.insert(server).pid())
    }

    /// Replaces the slot's directory with an empty one.
    fn recreate_slot(&mut self) -> io::Result<()> {
        self.starter.forget_restriction();
        let new_sandbox =
            Sandbox::create(self.slot_dir, self.sandbox.mounts, self.sandbox.cache_bytes_max)?;
        self.streams = Streams::create(new_sandbox.slot()?)?;
        std::mem::replace(&mut self.sandbox, new_sandbox).remove_slot()
    }

    /// Collects streams and outputs into the result. All of the task's processes must be dead.
    fn build_result(
        &mut self,
        execution: &ExecutionSpec,
        program: RunningProgram,
        checkpoint_action: CheckpointAction,
    ) -> io::Result<FinishedExecution> {
        let (code, exit_time) =
            program.exit.unwrap_or((Err(Signal::KILL.as_raw()), self.clock.now()));
        let oom_reason = program.usage_watch.exceeded_memory(&self.cgroup);
        let reason = program.stop.and_then(|stop| stop.reason).or(oom_reason);
        let reason = match (reason, code) {
            (Some(reason), _) => reason,
            (None, Ok(code)) => ExitReason::Exited(code),
            (None, Err(signal)) => ExitReason::Signalled(signal),
        };
        let mut finished = FinishedExecution::not_started(execution.execution_id, reason);
        if matches!(
            finished.reason,
            ExitReason::Exited(_)
                | ExitReason::Signalled(_)
                | ExitReason::Stopped
                | ExitReason::TimedOut
                | ExitReason::NoSpace
        ) && self.was_disk_full_since(program.started)?
        {
            // Report the full disk even if the task succeeded, because most scripts ignore failed
            // writes. The task is then retried elsewhere (guarantee W4).
            finished.reason = ExitReason::NoSpace;
            finished.disk_bytes = self.streams.bytes()?;
            if finished.disk_bytes > execution.tail_bytes_max as u64 {
                // Discard the streams. No result would refer to them in the store, so they would
                // leak.
                self.streams.clear()?;
            }
        }
        finished.ran_in_bash = self.starter.has_started_bash;
        finished.killed_processes = program.killed_processes;
        finished.wall = exit_time.since(program.started);
        finished.user = Span(program.user_us);
        finished.system = Span(program.system_us);
        finished.rss_bytes_max = program.rss_bytes_max.max(program.usage_watch.peak_bytes);
        if let ExitReason::Exhausted { resource: Resource::Memory, measured, .. } = finished.reason
        {
            // Use the value that exceeded the limit, because the periodic checks may have missed
            // the peak.
            finished.rss_bytes_max = finished.rss_bytes_max.max(measured);
        }
        [finished.read_bytes, finished.written_bytes] = self.io_counter.take();
        self.explain_denied_path(execution, &mut finished.reason)?;
        match self.streams.collect(&self.store, execution)? {
            Ok((stdout, stderr)) => {
                if is_truncated(&stdout, execution) || is_truncated(&stderr, execution) {
                    finished.reason = ExitReason::TooMuchOutput;
                }
                (finished.stdout, finished.stderr) = (stdout, stderr);
            }
            Err(reason) => finished.reason = reason,
        }
        // Collect outputs from stopped or killed programs too, because they may have saved partial
        // results.
        let may_have_outputs = matches!(
            finished.reason,
            ExitReason::Exited(_)
                | ExitReason::Signalled(_)
                | ExitReason::TimedOut
                | ExitReason::Stopped
                | ExitReason::Exhausted { .. }
        );
        let mut checkpoint_files = self.prepare_snapshot(execution, checkpoint_action);
        if checkpoint_action == CheckpointAction::CutShort {
            // The program did not finish saving its state, so the files may be incomplete.
            self.sandbox.roll_back_checkpoint_files(&self.store, execution);
        }
        if may_have_outputs && execution.in_place.is_none() {
            self.collect_outputs(execution, &mut finished, &mut checkpoint_files)?;
        }
        if checkpoint_files.is_some()
            || matches!(checkpoint_action, CheckpointAction::Nothing | CheckpointAction::CutShort)
        {
            self.add_interruption(execution, &mut finished, checkpoint_files.as_ref());
        }
        Ok(finished)
    }

    fn collect_outputs(
        &mut self,
        execution: &ExecutionSpec,
        finished: &mut FinishedExecution,
        checkpoint_files: &mut Option<SavedFiles>,
    ) -> io::Result<()> {
        self.sandbox.find_changes(execution);
        let returns_everything = finished.reason == ExitReason::Exited(0)
            && execution.outputs.iter().any(|output| output.is_whole_directory());
        let outside = returns_everything.then(|| self.sandbox.find_outside_write()).flatten();
        let slot = self.sandbox.slot()?;
        let sources = OutputSources {
            store: &self.store,
            work: self.sandbox.dir(),
            slot: slot.as_fd(),
            staged: &self.sandbox.staged,
        };
        match collect_outputs::collect(sources, execution, &finished.reason, checkpoint_files) {
            Ok(collected) => {
                if !collected.outputs.is_empty() {
                    finished.output_modes = collected.modes;
                }
                finished.outputs = collected.outputs;
                finished.dropped_files = collected.dropped;
                finished.missing = collected.missing;
                let reason = MissingReason::Outside;
                finished.missing.extend(outside.map(|name| MissingOutput { name, reason }));
            }
            Err(reason) => finished.reason = reason,
        }
        Ok(())
    }

    /// Reads from the link, blocking if it has no data, and handles the worker's messages.
    /// `running` is the ID and program of the current execution, if any.
    fn read_messages(
        &mut self,
        mut running: Option<(u64, &mut RunningProgram)>,
    ) -> io::Result<LinkState> {
        let length = match self.link.read(&mut self.buffer) {
            Ok(0) => return Ok(LinkState::Closed),
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
                return Ok(LinkState::Closed);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(LinkState::Open),
            result => result?,
        };
        self.decoder.push(&self.buffer[..length]);
        while let Some(message) = self.decoder.next_message().map_err(io::Error::other)? {
            match (message, &mut running) {
                (ToSupervisor::Shared(mut shared), _) => {
                    Arc::make_mut(&mut shared).umask.get_or_insert(self.worker_umask);
                    self.shared = shared;
                }
                (ToSupervisor::Execute(mut execution), _) => {
                    execution.shared = Arc::clone(&self.shared);
                    self.queue.push_back(execution);
                    if self.queue.len() > EXECUTIONS_QUEUED_MAX {
                        return Err(io::Error::other(
                            "the worker sent more runs than the slot's queue holds",
                        ));
                    }
                }
                (ToSupervisor::Cancel { execution_id, grace_max }, Some((current, program)))
                    if execution_id == *current =>
                {
                    program.stop(ExitReason::Cancelled, program.grace.min(grace_max));
                }
                (ToSupervisor::Stop { execution_id }, Some((current, program)))
                    if execution_id == *current =>
                {
                    program.stop(ExitReason::Stopped, program.grace);
                }
                (
                    ToSupervisor::Cancel { execution_id, .. } | ToSupervisor::Stop { execution_id },
                    _,
                ) => self.remove_queued(execution_id, ExitReason::Cancelled)?,
                (ToSupervisor::Extend { execution_id, wall_max }, Some((current, program)))
                    if execution_id == *current =>
                {
                    // Keep the longer limit. `None` means unlimited, so it always wins.
                    program.extended_limit =
                        program.extended_limit.zip(wall_max).map(|(old, new)| old.max(new));
                }
                (ToSupervisor::Extend { execution_id, wall_max }, _) => {
                    for execution in self
                        .queue
                        .iter_mut()
                        .filter(|execution| execution.execution_id == execution_id)
                    {
                        execution.wall_max =
                            execution.wall_max.zip(wall_max).map(|(old, new)| old.max(new));
                    }
                }
                (ToSupervisor::Recall { execution_id }, _) => {
                    // Only a queued execution is recalled. One that has started meanwhile
                    // continues.
                    self.remove_queued(execution_id, ExitReason::Recalled)?
                }
                (ToSupervisor::DropIdleCopies, _) => {
                    self.store.record_if_disk_full();
                    self.sandbox.drop_idle_copies()?;
                    self.report_copies();
                    self.flush()?;
                }
            }
        }
        Ok(LinkState::Open)
    }

    fn remove_queued(&mut self, execution_id: u64, reason: ExitReason) -> io::Result<()> {
        let Some(index) = self.queue.iter().position(|queued| queued.execution_id == execution_id)
        else {
            // The execution has started; its result has been or will be sent.
            return Ok(());
        };
        self.queue.remove(index);
        self.send(&FromSupervisor::Finished(Box::new(FinishedExecution::not_started(
            execution_id,
            reason,
        ))))
    }

    /// Queues a report of the size of the slot's cached input copies, if it has changed by at least
    /// 1 MiB.
    fn report_copies(&mut self) {
        let bytes = self.sandbox.copies_bytes();
        if bytes.abs_diff(self.reported_copies_bytes) >= 1 << 20 {
            self.reported_copies_bytes = bytes;
            encode(&FromSupervisor::CopiesKept(bytes), &mut self.unsent_messages);
        }
    }

    /// Queues a result. Results are batched for up to [`LINGER`], because every write wakes the
    /// worker.
    fn queue_result(&mut self, finished: FinishedExecution) -> io::Result<()> {
        encode(&FromSupervisor::Finished(Box::new(finished)), &mut self.unsent_messages);
        let now = self.clock.now();
        let due = *self.flush_at.get_or_insert(now + LINGER);
        if due <= now { self.flush() } else { Ok(()) }
    }

    fn send(&mut self, message: &FromSupervisor) -> io::Result<()> {
        encode(message, &mut self.unsent_messages);
        self.flush()
    }

    fn flush(&mut self) -> io::Result<()> {
        self.flush_at = None;
        if !self.unsent_messages.is_empty() {
            self.link.write_all(&self.unsent_messages)?;
            self.unsent_messages.clear();
        }
        Ok(())
    }
}

/// How long an idle function server is kept. This is longer than a program usually computes between
/// two calls, but does not tie up the server's memory for long.
const SERVER_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The `oom_score_adj` of tasks. The OOM killer treats them as using an extra half of all memory.
const OOM_SCORE: &str = "500";

/// The size of the link's read buffer, enough for about a hundred small executions.
const READ_BYTES: usize = 16 << 10;
