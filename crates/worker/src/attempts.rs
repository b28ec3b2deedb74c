//! The life of an attempt at a worker: staging, waiting for resources, and running.
//!
//! An attempt goes through these methods. The crate documentation has a diagram of its stages.
//!
//! 1. `accept` takes it from the parent, and the `staging` module requests its inputs.
//! 2. `add_input` counts the arriving inputs, and `finish_staging` lets the attempt wait for
//!    resources.
//! 3. `start_executions` gives it a slot, or queues it behind a short attempt in a busy slot.
//!    `send_to_runner` hands it to the task runner as a new execution.
//! 4. `finish_execution` frees the slot, and `finish_attempt` reports the result. Between the two,
//!    the `held_results` module may hold the result back.
//!
//! One attempt can have several executions. It returns to step 3 if its execution finds the disk
//! full (see `full_disk`), or is *recalled* from a slot's queue before it starts (see
//! `slot_queue`).
//!
//! An attempt's inputs are pinned in the cache from step 1 until `end_attempt`. The exception is a
//! parked attempt.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use muster_bookkeeping::cache::inputs;
use muster_bookkeeping::{Admission, RunClock};
use muster_proto::features::{processor_level, suffice};
use muster_proto::fit::Request;
use muster_proto::limits::{
    AT_ONCE_MAX, BODY_BYTES_MAX, FILES_PER_TASK_MAX, LEAVING_GRACE_MAX, METERED_RUN_MIN,
    RESULTS_HELD_MAX,
};
use muster_proto::machine::{FetchResult, Output};
use muster_proto::outcome::{AttemptEnd, Failure, Loss, Resource, RunResult};
use muster_proto::task::{Command, FileRef, InputFile, InputKind, TaskBody, Template};
use muster_proto::usage::RunCost;
use muster_proto::{AttemptId, AttemptNo, Digest, RelPath, Resources, Role, Span, TaskKey, Time};

use crate::devices::needs_devices;
use crate::slot_queue::{OpenSlot, ResourceWait};
use crate::{Effect, ExecutionId, RunnerCommand, StartExecution, Worker};

/// The maximum number of waiting attempts that one tick skips because they do not fit. This bounds
/// the work per tick.
const SKIPPED_MAX: usize = 64;

/// A position in the order in which attempts start: by priority, then by arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StartPosition {
    priority: Reverse<i32>,
    arrival: u64,
    pub key: TaskKey,
}

/// An attempt that has not ended.
#[derive(Debug)]
pub(crate) struct ActiveAttempt {
    pub attempt_no: AttemptNo,
    /// The settings that the task shares with other tasks.
    pub template: Arc<Template>,
    /// The task's own settings.
    pub body: TaskBody,
    arrival: u64,
    pub stage: AttemptStage,
    /// Measures the run time while the attempt runs.
    pub clock: RunClock,
    /// Why the execution was told to exit, if it was.
    pub stop: Option<StopCause>,
    /// Whether the task's options have changed since it was handed to the task runner. If its
    /// execution is then recalled, the attempt goes back to the parent instead of starting with the
    /// old options.
    pub has_changed_options: bool,
}

/// The reason why an execution was told to exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopCause {
    /// The user cancelled the task, and receives its output so far.
    Cancelled,
    /// The task will continue on another worker.
    Vacated,
}

/// The state of an attempt.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AttemptStage {
    /// Waiting for space: the disk is full, and its inputs are not requested.
    Parked,
    /// Waiting for inputs that are being fetched.
    Staging { missing: u32 },
    /// Waiting for resources.
    Waiting,
    /// Handed to the task runner: running, or queued in a slot.
    Running { execution: ExecutionId },
    /// The execution has ended, and its result is held back.
    Held { until: Time, run_result: Arc<RunResult> },
}

impl Worker {
    /// Accepts an attempt from the parent. It replaces any earlier attempt at the same task.
    pub(crate) fn accept(
        &mut self,
        attempt: AttemptId,
        template: Arc<Template>,
        body: TaskBody,
        out: &mut Vec<Effect>,
    ) {
        let AttemptId { key, attempt_no } = attempt;
        if let Some(active) = self.attempts.get(&key) {
            // Ignore a duplicate or late assignment. The master numbers attempts in increasing
            // order.
            if active.attempt_no >= attempt_no {
                return;
            }
            self.drop_attempt(key, out);
        }
        // The worker must have the task's required features, and enough of each counted resource
        // for one execution.
        let meets_requirements = suffice(&self.config.features, &template)
            && template.request().times_in_counted(&self.devices.counted) > 0;
        let is_unconfinable = (self.protection.as_ref())
            .is_some_and(|protection| protection.treat_template(&template).is_err());
        if !self.config.people.allow(&template) || !meets_requirements || is_unconfinable {
            // Report the attempt as lost instead of failed, because another worker may be able to
            // run it.
            return self.report(attempt, AttemptEnd::Lost(Loss::NotServed));
        }
        if let Some(limit) = self.input_bytes_max
            && let measured = muster_bookkeeping::input_bytes(&template, &body)
            && measured > limit
        {
            let failure = Failure::Exhausted { resource: Resource::Disk, measured, limit };
            return self
                .report(attempt, AttemptEnd::Ran(self.result_without_execution(Err(failure))));
        }
        self.accepted_count += 1;
        let active = ActiveAttempt {
            attempt_no,
            template,
            body,
            arrival: self.accepted_count,
            stage: AttemptStage::Parked,
            clock: RunClock::default(),
            stop: None,
            has_changed_options: false,
        };
        self.attempts.insert(key, Box::new(active));
        self.stage_or_park(key, out);
    }

    /// Notes that an input of an attempt has arrived.
    pub(crate) fn add_input(&mut self, key: TaskKey) {
        if let Some(attempt) = self.attempts.get_mut(&key)
            && let AttemptStage::Staging { missing } = &mut attempt.stage
        {
            *missing -= 1;
            if *missing == 0 {
                self.finish_staging(key);
            }
        }
    }

    /// Ends an attempt whose input could not be fetched. The attempt fails if the master does not
    /// have the file. Otherwise the attempt is reported as lost, or as too large for the disk.
    pub(crate) fn fail_input(&mut self, key: TaskKey, digest: Digest, result: FetchResult) {
        let Some(attempt) = self.attempts.get(&key) else {
            return;
        };
        let inputs = inputs(&attempt.template, &attempt.body);
        let input = inputs.get(&digest);
        let bytes = muster_bookkeeping::input_bytes(&attempt.template, &attempt.body);
        let name = input.map(|input| input.name.clone());
        let id = attempt.id(key);
        self.end_attempt(key);
        // Only a master can say that a file does not exist; a foreman may have lost its files.
        let parent = self.parent.as_ref();
        let is_authoritative = parent.is_some_and(|parent| parent.peer.role == Role::Master);
        match (result, name) {
            (FetchResult::Absent, Some(name)) if is_authoritative => {
                let run_result = self.result_without_execution(Err(Failure::InputMissing(name)));
                self.report(id, AttemptEnd::Ran(run_result));
            }
            (FetchResult::DiskFull, _) if self.exceeds_disk(bytes) => {
                self.report(id, AttemptEnd::TooLarge(bytes));
            }
            (FetchResult::DiskFull, _) => self.report(id, AttemptEnd::Lost(Loss::DiskFull)),
            (
                FetchResult::Absent
                | FetchResult::Failed
                | FetchResult::Unreadable
                | FetchResult::Stored,
                _,
            ) => {
                self.report(id, AttemptEnd::Lost(Loss::NotStaged));
            }
        }
    }

    /// Queues a fully staged attempt for resources. A no-op task finishes at once.
    pub(crate) fn finish_staging(&mut self, key: TaskKey) {
        let Some(attempt) = self.attempts.get(&key) else {
            return;
        };
        if attempt.template.command == Command::Noop && attempt.body.argv.is_empty() {
            let id = attempt.id(key);
            let mut run_result = self.result_without_execution(Ok(()));
            self.end_with_result(key, &mut run_result);
            return self.report(id, AttemptEnd::Ran(run_result));
        }
        self.wait_for_resources(key);
    }

    fn wait_for_resources(&mut self, key: TaskKey) {
        if let Some(attempt) = self.attempts.get_mut(&key) {
            attempt.stage = AttemptStage::Waiting;
            self.waiting.insert(attempt.position(key));
        }
    }

    /// Starts the waiting attempts that fit, in order. Smaller attempts may overtake one that does
    /// not fit. Nothing starts while the disk is stalled or too many results are unacknowledged.
    pub(crate) fn start_executions(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.results.len() < RESULTS_HELD_MAX && !self.is_stalled {
            self.fill_free_resources(now, out);
            self.fill_queues(now, out);
        }
        let backlog =
            if self.waiting.is_empty() { ResourceWait::Empty } else { ResourceWait::Waiting };
        for execution in self.slots.recall(now, backlog) {
            out.push(Output::Local(RunnerCommand::Recall(execution)));
        }
    }

    /// Starts attempts that fit into the free resources.
    fn fill_free_resources(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.attempts.is_empty() {
            // Lift the full-disk limits when idle, because whatever filled the disk may be gone by
            // the time new work arrives.
            self.concurrent_max = usize::MAX;
            self.admission = Admission::default();
        }
        if now < self.paused_until {
            return;
        }
        self.paused_until = Time(0);
        // An execution that is retried on a full disk runs alone, to show whether it fits at all.
        let concurrent_max = if self.full_disk_retries > 0 { 1 } else { self.concurrent_max };
        let allowed = match concurrent_max {
            usize::MAX => usize::MAX,
            max => max.saturating_sub(self.slots.running_count()),
        };
        let mut free = self.slots.free();
        let mut executions_left = self.slots.remaining_execution_capacity().min(allowed);
        let mut chosen = Vec::new();
        let mut skipped = 0;
        for position in &self.waiting {
            let Some(attempt) = self.attempts.get(&position.key) else {
                continue;
            };
            if executions_left == 0 || skipped == SKIPPED_MAX {
                break;
            }
            let request = self.request_of(attempt);
            // Leave GPUs out here. `devices` allocates them, because executions may share one.
            let resources = Resources { gpus: 0, ..request.resources };
            if resources.fits(&free)
                && let Some(grant) = self
                    .devices
                    .allocate(&request, self.devices.wanted_cpus(&attempt.template, &request))
            {
                free = free.minus(&resources);
                executions_left -= 1;
                chosen.push((*position, resources, grant));
            } else {
                skipped += 1;
            }
        }
        for (position, resources, grant) in chosen {
            self.waiting.remove(&position);
            let execution = self.slots.start(now, position.key, resources);
            self.devices.assign(execution, grant);
            self.send_to_runner(now, position.key, execution, None, out);
        }
    }

    /// Queues attempts, strictly in order, behind running attempts with exactly the same resources.
    /// Attempts that must report their start or need a device are never queued.
    fn fill_queues(&mut self, now: Time, out: &mut Vec<Effect>) {
        // Do not queue while disk space is short, because queued executions would bypass the
        // concurrency limit.
        if self.waiting.is_empty() || self.task_short_of_space.is_some() {
            return;
        }
        let (mut open_slots, queued_max) = self.slots.open_slots(now);
        open_slots.retain(|slot| !self.devices.holds_gpu_or_counted(slot.running));
        while !open_slots.is_empty() && self.slots.remaining_execution_capacity() > 0 {
            let Some(key) = self.waiting.first().map(|position| position.key) else {
                return;
            };
            let Some(attempt) = self.attempts.get(&key) else {
                return;
            };
            let request = self.request_of(attempt);
            let cpu_count = self.devices.wanted_cpus(&attempt.template, &request);
            let slot = open_slots.iter().find(|slot| {
                slot.resources == request.resources
                    && self.devices.cpus_of(slot.running).len() == cpu_count
            });
            let (Some(slot), false) =
                (slot.copied(), attempt.is_start_reported() || needs_devices(&request))
            else {
                return;
            };
            open_slots.remove(&slot);
            self.waiting.pop_first();
            let execution = self.slots.enqueue(now, key, slot.running);
            self.devices.share_cpus(slot.running, execution);
            self.send_to_runner(now, key, execution, Some(slot.last), out);
            let queued = slot.queued + 1;
            if queued < queued_max {
                open_slots.insert(OpenSlot { queued, last: execution, ..slot });
            }
        }
    }

    /// Hands an attempt to the task runner. If `after` is set, the new execution is queued behind
    /// that execution.
    fn send_to_runner(
        &mut self,
        now: Time,
        key: TaskKey,
        execution: ExecutionId,
        after: Option<ExecutionId>,
        out: &mut Vec<Effect>,
    ) {
        let Some(attempt) = self.attempts.get(&key) else {
            return;
        };
        let spec = StartExecution {
            resources: self.request_of(attempt).resources,
            gpus: self.devices.gpus_of(execution),
            cpus: self.devices.cpus_of(execution).to_vec(),
            checkpoint: self.checkpoint_settings(now, attempt),
            ..attempt.to_start_command(key, execution, after)
        };
        if let (true, Some(link)) = (attempt.is_start_reported(), self.link()) {
            self.outbox.report_started(link, spec.attempt);
        }
        if let Some(attempt) = self.attempts.get_mut(&key) {
            attempt.stage = AttemptStage::Running { execution };
            attempt.clock = RunClock::start(now, attempt.body.saved_time());
        }
        out.push(Output::Local(RunnerCommand::Start(Box::new(spec))));
    }

    /// Handles the end of an execution: reports its result, or lets its attempt wait again. `end`
    /// is `None` if the execution was recalled from a slot's queue before it started.
    pub(crate) fn finish_execution(
        &mut self,
        now: Time,
        execution: ExecutionId,
        end: Option<AttemptEnd>,
        out: &mut Vec<Effect>,
    ) {
        if let Some(AttemptEnd::Ran(run_result)) = &end {
            self.slots.record_run_time(run_result.measured.wall);
            self.count_success();
        }
        // Release the inputs that `drop_attempt` kept pinned for this execution.
        for file in self.abandoned_inputs.remove(&execution).into_iter().flatten() {
            self.cache.unpin(file.digest);
        }
        self.devices.release(execution);
        let abandoned = self.abandoned_in_place.remove(&execution);
        let Some(key) = self.slots.remove(now, execution) else {
            if let Some(AttemptEnd::Ran(run_result)) = end {
                // A dropped attempt is reported in only one case: it ran in place while another
                // attempt used the same directory. The task's files may then be corrupt.
                if let Some(attempt) = abandoned
                    && run_result.has_overlapped()
                {
                    return self.report_result(attempt, run_result);
                }
                // Otherwise the result is not needed, so let the cache evict its files.
                run_result.files().for_each(|file| self.add_unneeded_file(file));
            }
            return;
        };
        let Some(attempt) = self.attempts.get(&key) else {
            return;
        };
        let id = attempt.id(key);
        let stop = attempt.stop;
        // If the execution was recalled (`end` is `None`) and the task's options have changed, give
        // the attempt back to the parent.
        let end = end.or(attempt.has_changed_options.then_some(AttemptEnd::Lost(Loss::Returned)));
        // Any other recalled attempt waits for another slot, unless it was told to exit.
        let Some(mut end) = end.or(stop.map(|_| AttemptEnd::Lost(Loss::Evicted))) else {
            return self.wait_for_resources(key);
        };
        if matches!(end.loss(), Some(Loss::NoSpace | Loss::DiskFull)) {
            if stop.is_none() && self.free_space_for(now, key, out) {
                return self.wait_for_resources(key);
            }
            if let AttemptEnd::TooLarge(bytes) = end {
                end = self.confirm_too_large(key, bytes);
            }
        }
        let AttemptEnd::Ran(mut run_result) = end else {
            self.end_attempt(key);
            return self.report(id, end);
        };
        self.flag_if_sibling_works(now, key, &mut run_result);
        if run_result.measured.wall >= METERED_RUN_MIN
            && let Some((activity, attempt)) = self.activity.as_mut().zip(self.attempts.get(&key))
        {
            activity.result_costs.insert(id, RunCost::of(&attempt.template));
        }
        match self.holds.duration(&run_result) {
            Some(duration) => self.hold_result(now + duration, key, run_result),
            None => self.finish_attempt(key, run_result),
        }
    }

    /// Ends an attempt, and reports its result.
    pub(crate) fn finish_attempt(&mut self, key: TaskKey, mut run_result: Arc<RunResult>) {
        let Some(attempt) = self.attempts.get(&key) else {
            return;
        };
        let id = attempt.id(key);
        let stop = attempt.stop;
        let mut checkpoints = attempt.body.checkpoint().into_iter().chain(run_result.checkpoint());
        if checkpoints.any(|checkpoint| checkpoint.has_lost_output) {
            Arc::make_mut(&mut run_result).has_lost_output = true;
        }
        self.end_with_result(key, &mut run_result);
        if stop == Some(StopCause::Vacated) && !run_result.has_overlapped() {
            self.report_vacated(id, run_result);
        } else {
            self.report_result(id, run_result);
        }
    }

    /// Adds this worker's details to a result from the task runner, and reports it.
    pub(crate) fn report_result(&mut self, attempt: AttemptId, mut run_result: Arc<RunResult>) {
        let result = Arc::make_mut(&mut run_result);
        result.worker.clone_from(&self.config.name);
        result.measured.processor_level = processor_level(&self.config.features);
        if result.listed_count() > FILES_PER_TASK_MAX || result.weight() > BODY_BYTES_MAX {
            // Fail the attempt and drop its files, because a report that lists them all would not
            // fit in a frame.
            result.files().for_each(|file| self.add_unneeded_file(file));
            (result.outputs, result.interruption) = (Vec::new(), None);
            result.dropped_files.clear();
            result.lower_limits.clear();
            result.result = Err(Failure::TooMuchOutput);
        }
        self.report(attempt, AttemptEnd::Ran(run_result));
    }

    /// Returns the result of an attempt for which nothing was executed.
    fn result_without_execution(&self, result: Result<(), Failure>) -> Arc<RunResult> {
        Arc::new(RunResult::without_run(self.config.name.clone(), result))
    }

    /// Registers an unneeded file with the cache, so that it is eventually evicted.
    pub(crate) fn add_unneeded_file(&mut self, file: FileRef) {
        self.cache.insert_pinned(file);
        self.cache.unpin(file.digest);
    }

    /// Drops an attempt without reporting it, and kills its execution if it has one.
    pub(crate) fn drop_attempt(&mut self, key: TaskKey, out: &mut Vec<Effect>) {
        let Some(attempt) = self.attempts.get(&key) else {
            return;
        };
        match attempt.stage {
            AttemptStage::Parked | AttemptStage::Staging { .. } => {}
            AttemptStage::Waiting => {
                self.waiting.remove(&attempt.position(key));
            }
            AttemptStage::Held { .. } => drop(self.take_held(key)),
            AttemptStage::Running { execution } => {
                if attempt.template.in_place.is_some() {
                    self.abandoned_in_place.insert(execution, attempt.id(key));
                }
                // A queued execution may start before the kill command takes effect, so its inputs
                // must not be evicted yet.
                if self.slots.abandon(execution) {
                    let inputs = inputs(&attempt.template, &attempt.body).into_values();
                    let files: Vec<FileRef> = inputs.map(|input| input.file).collect();
                    files.iter().for_each(|file| self.cache.insert_pinned(*file));
                    self.abandoned_inputs.insert(execution, files);
                }
                // Cap the task's grace time during shutdown, because the worker has only ten
                // seconds in total.
                let grace_max = if self.is_draining { LEAVING_GRACE_MAX } else { Span(u64::MAX) };
                out.push(Output::Local(RunnerCommand::Kill(execution, grace_max)));
            }
        }
        self.end_attempt(key);
    }

    /// Tells the parent that a failure is probably not the host's fault, by setting
    /// `kind_works_here` in the result. The evidence is that another task with the same template
    /// has been running here for `AT_ONCE_MAX` or longer, and so did not fail at start-up.
    fn flag_if_sibling_works(&self, now: Time, key: TaskKey, run_result: &mut Arc<RunResult>) {
        let Some(failed) = self.attempts.get(&key).filter(|_| run_result.result.is_err()) else {
            return;
        };
        let has_working_sibling = self.attempts.iter().any(|(other_key, other)| {
            *other_key != key
                && Arc::ptr_eq(&other.template, &failed.template)
                && matches!(other.stage, AttemptStage::Running { .. })
                && other.clock.read(now) >= other.body.saved_time() + AT_ONCE_MAX
        });
        if has_working_sibling {
            Arc::make_mut(run_result).kind_works_here = true;
        }
    }

    /// Removes a finished attempt. Also sets the result's `basis`, which
    /// identifies the results of other tasks that the attempt used as inputs.
    fn end_with_result(&mut self, key: TaskKey, run_result: &mut Arc<RunResult>) {
        let Some(attempt) = self.end_attempt(key) else {
            return;
        };
        self.cache.mark_old_checkpoint_obsolete(&attempt.body, run_result);
        if let Some(progress) = attempt.body.progress {
            self.has_urgent_report |= progress.is_awaited;
            if let Some(lease) = progress.lease_ahead {
                Arc::make_mut(run_result).basis = lease.basis;
            }
        }
    }

    /// Removes an attempt and releases its inputs.
    pub(crate) fn end_attempt(&mut self, key: TaskKey) -> Option<Box<ActiveAttempt>> {
        let attempt = self.attempts.remove(&key)?;
        if self.task_short_of_space.take_if(|short| *short == key).is_some() {
            self.full_disk_retries = 0;
        }
        self.admission.unpark(attempt.position(key));
        // A parked attempt holds no inputs.
        if attempt.stage != AttemptStage::Parked {
            self.cache.release_inputs(key, &attempt.template, &attempt.body);
        }
        Some(attempt)
    }

    /// Returns the resources that an attempt occupies: its request, or the whole worker if it
    /// requests nothing.
    fn request_of(&self, attempt: &ActiveAttempt) -> Request {
        let mut request = attempt.template.request();
        if request.resources == Resources::default() {
            request.resources = self.config.shape;
        }
        request
    }

    pub(crate) fn check_attempts(&self) {
        self.slots.check();
        for (key, attempt) in &self.attempts {
            let position = attempt.position(*key);
            assert_eq!(
                self.waiting.contains(&position),
                attempt.stage == AttemptStage::Waiting,
                "{key} waits as its stage says"
            );
            assert_eq!(
                self.admission.is_parked(position),
                attempt.stage == AttemptStage::Parked,
                "{key} is parked as its stage says"
            );
        }
    }
}

impl ActiveAttempt {
    /// Returns the attempt's position in the start order.
    pub(crate) fn position(&self, key: TaskKey) -> StartPosition {
        StartPosition {
            priority: Reverse(self.template.policy.priority),
            arrival: self.arrival,
            key,
        }
    }

    /// Returns whether the worker must report the attempt's start. The parent uses start reports to
    /// detect slow attempts, limit the start rate and measure a link's speed.
    fn is_start_reported(&self) -> bool {
        self.template.policy.fast_abort_percent.is_some()
            || self.template.start_interval.is_some()
            || self.body.progress.as_ref().is_some_and(|progress| progress.reports_start)
    }

    /// Returns whether the attempt has been handed to the task runner.
    pub(crate) fn has_started(&self) -> bool {
        matches!(self.stage, AttemptStage::Running { .. } | AttemptStage::Held { .. })
    }

    pub(crate) fn is_held(&self) -> bool {
        matches!(self.stage, AttemptStage::Held { .. })
    }

    pub(crate) fn id(&self, key: TaskKey) -> AttemptId {
        AttemptId { key, attempt_no: self.attempt_no }
    }

    /// Builds the task runner's command for this attempt.
    fn to_start_command(
        &self,
        key: TaskKey,
        execution: ExecutionId,
        after: Option<ExecutionId>,
    ) -> StartExecution {
        let template = &self.template;
        let own_argv = &self.body.argv;
        // For a function call, the command starts the server and the task's arguments are the call.
        // Otherwise the task's own command line, if any, replaces the template's.
        let (argv, call) = match &template.command {
            Command::Call(server) => (server.clone(), Some(own_argv.clone())),
            command if own_argv.is_empty() => (command.argv().cloned().unwrap_or_default(), None),
            Command::Exec(_) | Command::Noop => (own_argv.clone(), None),
        };
        let software = self.body.software.as_ref().or(template.software.as_ref());
        // A task's own input overrides a template input of the same name, except that all archives
        // are unpacked. Inputs produced by other tasks override both.
        let own_inputs = self.body.inputs.iter();
        let own_inputs = own_inputs.filter(|input| input.kind != InputKind::Archive);
        let own_input_names: BTreeSet<&RelPath> = own_inputs.map(|input| &input.name).collect();
        let is_replaced = |input: &&InputFile| {
            input.kind != InputKind::Archive && own_input_names.contains(&input.name)
        };
        let shared = template.inputs.iter().filter(|input| !is_replaced(input));
        let produced_inputs = self.body.made_inputs();
        let produced_names: BTreeSet<&str> =
            produced_inputs.iter().map(|input| input.name.as_str()).collect();
        // Whether another task's output has this input's path, or the path of one of its parent
        // directories.
        let is_shadowed = |input: &&InputFile| {
            let name = input.name.as_str();
            let mut prefixes =
                name.match_indices('/').map(|(index, _)| &name[..index]).chain([name]);
            !produced_inputs.is_empty() && prefixes.any(|prefix| produced_names.contains(prefix))
        };
        let inputs = shared.chain(&self.body.inputs).filter(|input| !is_shadowed(input));
        let inputs = inputs.chain(produced_inputs.iter().flat_map(|input| &input.files));
        // Subtract the time that earlier attempts have used, because all attempts share one time
        // limit.
        let time_used = self.body.checkpoint().map_or(0, |checkpoint| checkpoint.charged_time.0);
        let outputs = template.outputs.iter().chain(&self.body.outputs);
        StartExecution {
            execution,
            after,
            attempt: self.id(key),
            argv,
            call,
            template: Arc::clone(template),
            inputs: inputs.cloned().collect(),
            direct_inputs: self.body.direct_inputs.to_vec(),
            made_inputs: produced_inputs.to_vec(),
            checkpoint: None,
            outputs: outputs.cloned().collect(),
            resources: template.resources,
            gpus: Vec::new(),
            cpus: Vec::new(),
            wall_max: template.policy.wall_max.map(|limit| Span(limit.0.saturating_sub(time_used))),
            grace: template.grace_time(),
            streams: template.streams.clone(),
            software: software.map(|file| InputFile::clone(file)),
            in_place: template.in_place.clone(),
            excluded_paths: template.excluded_paths.clone(),
        }
    }
}
