//! Starts, queues, kills and finishes runs.
//!
//! A worker can queue a run behind another run, to start as soon as that run's slot is free.
//! Recalling a run withdraws it from this queue.
//!
//! There are two kinds of tasks. Tasks from a scenario follow their `TaskModel`. Tasks of the
//! random fault-injection tests are computed by `scripted_task`.
//!
//! Each scheduled event carries an `incarnation`, so that events from before a restart are ignored.

use std::collections::VecDeque;

use muster_proto::Span;
use muster_proto::machine::Input;
use muster_proto::outcome::Loss;
use muster_proto::wire::OutputChunk;
use muster_worker::OutputRead;

use crate::actor::{ActorId, LocalInput, Observation, Observer, RoleStateMachine, SimulatedRun};
use crate::scripted_task;
use crate::task_model::TaskModel;
use crate::world::{ScheduledEvent, World};

/// Maximum delay of a kill, in microseconds.
const KILL_US_MAX: u64 = 300_000;
/// Maximum delay of recalling a queued run, in microseconds.
const RECALL_US_MAX: u64 = 1_000;
/// Maximum delay of reading a run's live output, in microseconds.
const READ_OUTPUT_US_MAX: u64 = 100_000;

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    /// Starts a run, or queues it behind the run that must end first.
    pub(super) fn start_run(&mut self, actor: ActorId, run_spec: SimulatedRun) {
        let Some(process) = &mut self.actors[actor.0].process else {
            return;
        };
        let Some(preceding_run) = run_spec.after_run else {
            return self.execute_run(actor, run_spec);
        };
        let is_in_queue = |queue: &VecDeque<SimulatedRun>| {
            queue.iter().any(|run_spec| run_spec.run == preceding_run)
        };
        let mut queues = process.queued_runs.values_mut();
        if process.runs.contains_key(preceding_run) {
            process.queued_runs.entry(preceding_run).or_default().push_back(run_spec);
        } else if let Some(queue) = queues.find(|queue| is_in_queue(queue)) {
            queue.push_back(run_spec);
        } else {
            self.execute_run(actor, run_spec);
        }
    }

    fn execute_run(&mut self, actor: ActorId, mut run_spec: SimulatedRun) {
        run_spec.started = self.now;
        run_spec.lacks_program = self.config.workers_without_program.contains(&actor);
        if self.refuse_run(actor, &run_spec) {
            return;
        }
        let host = &mut self.actors[actor.0];
        let incarnation = host.incarnation;
        let attempt = run_spec.attempt;
        let run = run_spec.run;
        let stored = &host.details.contents;
        let missing_file = run_spec
            .files()
            .map(|input| input.file.digest)
            .find(|digest| !stored.contains_key(digest));
        let Some(process) = &mut host.process else {
            return;
        };
        let is_duplicate_id = process.runs.contains_key(run);
        if let Some(digest) = missing_file {
            self.report_violation("staging", format!("{attempt} starts without {digest:?}"));
        }
        if is_duplicate_id {
            self.report_violation(
                "ledger",
                format!("actor {} uses the number of a run twice", actor.0),
            );
        }
        self.observe(&Observation::RunStarted { actor, run: &run_spec });
        if let Some(duration) = self.run_time(actor, &run_spec) {
            let at = self.now + duration;
            self.latest_run_end = self.latest_run_end.max(at);
            let event = ScheduledEvent::RunDone { actor, incarnation, run };
            self.event_queue.schedule(at, event);
        }
        if let Some(process) = &mut self.actors[actor.0].process {
            process.runs.insert(run, Box::new(run_spec));
        }
    }

    /// Returns how long a run takes, or `None` if it never ends.
    fn run_time(&self, actor: ActorId, run_spec: &SimulatedRun) -> Option<Span> {
        let model =
            TaskModel::index_from_argv(&run_spec.argv).and_then(|n| self.config.task_models.get(n));
        match model {
            Some(model) => {
                let speed = self.actors[actor.0].speed;
                model.run_time(run_spec, speed)
            }
            None => Some(scripted_task::run_result(run_spec).measured.wall),
        }
    }

    /// Removes a run that has started.
    fn remove_run(
        &mut self,
        actor: ActorId,
        incarnation: u32,
        run: u64,
    ) -> Option<Box<SimulatedRun>> {
        self.process(actor, incarnation)?.runs.remove(run)
    }

    /// Starts the first run queued behind `run`, before the state machine learns that the slot is
    /// free.
    pub(super) fn start_next_queued(&mut self, actor: ActorId, run: u64) {
        let Some(process) = &mut self.actors[actor.0].process else {
            return;
        };
        let mut queue = process.queued_runs.remove(&run).unwrap_or_default();
        let Some(first) = queue.pop_front() else {
            return;
        };
        process.queued_runs.insert(first.run, queue);
        self.execute_run(actor, first);
    }

    /// Finishes a run, unless a raised time limit has moved the run's end to a later time.
    pub(super) fn run_done(&mut self, actor: ActorId, incarnation: u32, run: u64) {
        if self.extended_ends.get(&(actor, incarnation, run)).is_some_and(|end| self.now < *end) {
            return;
        }
        let Some(run_spec) = self.remove_run(actor, incarnation, run) else {
            return;
        };
        let attempt = run_spec.attempt;
        let host = &mut self.actors[actor.0];
        let mut result = match TaskModel::index_from_argv(&run_spec.argv)
            .and_then(|n| self.config.task_models.get(n))
        {
            Some(model) => model.run_result(&run_spec, host.speed),
            None => scripted_task::run_result(&run_spec),
        };
        if !self.store_outputs(actor, &run_spec, &result) {
            return self.run_lost(actor, run, attempt, Loss::DiskFull);
        }
        // A test may have injected a bug that alters results.
        self.mutate_result(&mut result);
        let ended = Observation::RunEnded { actor, attempt, result: &result };
        self.observer.observe(self.now, &ended);
        self.start_next_queued(actor, run);
        self.handle_input(actor, Input::Local(LocalInput::RunEnded(run, Box::new(result))));
    }

    /// Raises the time limit of a run that has not reached its limit yet.
    pub(super) fn extend_run(&mut self, actor: ActorId, run: u64, limit: Option<Span>) {
        let now = self.now;
        let incarnation = self.actors[actor.0].incarnation;
        if let Some(run_spec) =
            self.process(actor, incarnation).and_then(|process| process.runs.get_mut(run))
            && let Some(old_limit) = run_spec.time_limit
            && now < run_spec.started + old_limit
            && limit.is_none_or(|new| new > old_limit)
        {
            run_spec.time_limit = limit;
            let end = run_spec.started + scripted_task::run_result(run_spec).measured.wall;
            self.extended_ends.insert((actor, incarnation, run), end);
            self.event_queue
                .schedule(end.max(now), ScheduledEvent::RunDone { actor, incarnation, run });
        }
    }

    /// Asks a run to exit gracefully. There are two exceptions. A run that is still queued is
    /// reported as lost. A run from a scenario is killed if its task makes no checkpoints.
    pub(super) fn stop_run(&mut self, actor: ActorId, run: u64) {
        let now = self.now;
        let incarnation = self.actors[actor.0].incarnation;
        self.extended_ends.remove(&(actor, incarnation, run));
        let Some(process) = self.process(actor, incarnation) else {
            return;
        };
        let queued = process.queued_runs.values().flatten().find(|queued| queued.run == run);
        if let Some(attempt) = queued.map(|queued| queued.attempt) {
            self.remove_queued_run(actor, incarnation, run);
            let loss = Loss::Evicted;
            return self
                .event_queue
                .schedule(now, ScheduledEvent::RunLost { actor, incarnation, run, attempt, loss });
        }
        let Some(run_spec) = process.runs.get_mut(run) else {
            return;
        };
        let is_scenario_task = TaskModel::index_from_argv(&run_spec.argv).is_some();
        if is_scenario_task && run_spec.checkpoint.is_none() {
            return self.kill_run(actor, run);
        }
        let elapsed = now.since(run_spec.started);
        run_spec.stop_after =
            Some(run_spec.stop_after.map_or(elapsed, |existing| existing.min(elapsed)));
        // Schedule a new `RunDone` event, which removes the run. The run's original `RunDone` event
        // then has no effect.
        let end = if is_scenario_task {
            now
        } else {
            run_spec.started + scripted_task::run_result(run_spec).measured.wall
        };
        self.event_queue
            .schedule(end.max(now), ScheduledEvent::RunDone { actor, incarnation, run });
    }

    /// Kills a run after a random delay, during which the run may end by itself.
    pub(super) fn kill_run(&mut self, actor: ActorId, run: u64) {
        let incarnation = self.actors[actor.0].incarnation;
        let at = self.now + Span(self.rng.between(500, KILL_US_MAX));
        self.event_queue.schedule(at, ScheduledEvent::KillDone { actor, incarnation, run });
    }

    pub(super) fn kill_done(&mut self, actor: ActorId, incarnation: u32, run: u64) {
        if self.remove_queued_run(actor, incarnation, run) {
            return self.handle_input(actor, Input::Local(LocalInput::RunKilled(run)));
        }
        let Some(run_spec) = self.remove_run(actor, incarnation, run) else {
            return;
        };
        let attempt = run_spec.attempt;
        self.observe(&Observation::RunKilled { actor, attempt, loss: None });
        self.start_next_queued(actor, run);
        self.handle_input(actor, Input::Local(LocalInput::RunKilled(run)));
    }

    /// Reads a run's live output after a random delay, during which the run may end.
    pub(super) fn read_output(&mut self, actor: ActorId, request: Box<OutputRead>) {
        let incarnation = self.actors[actor.0].incarnation;
        let at = self.now + Span(self.rng.between(50, READ_OUTPUT_US_MAX));
        self.event_queue.schedule(at, ScheduledEvent::OutputRead { actor, incarnation, request });
    }

    pub(super) fn output_read(
        &mut self,
        actor: ActorId,
        incarnation: u32,
        request: Box<OutputRead>,
    ) {
        let Some(process) = self.process(actor, incarnation) else {
            return;
        };
        // The simulated output of a run is its task ID. If the run has ended, return deliberately
        // wrong output, to test that the worker discards it.
        let run_spec = process.runs.get(request.execution.0);
        let written = run_spec.map(|run_spec| run_spec.attempt.key.task.to_string());
        let chunk = OutputChunk {
            attempt_no: request.attempt.attempt_no,
            at: 0,
            bytes: written.unwrap_or_else(|| "another's".to_owned()).into_bytes(),
        };
        self.handle_input(actor, Input::Local(LocalInput::OutputRead(request, chunk)));
    }

    /// Recalls a queued run after a random delay, during which the run may start.
    pub(super) fn recall_run(&mut self, actor: ActorId, run: u64) {
        let incarnation = self.actors[actor.0].incarnation;
        let at = self.now + Span(self.rng.between(50, RECALL_US_MAX));
        self.event_queue.schedule(at, ScheduledEvent::RecallDone { actor, incarnation, run });
    }

    pub(super) fn recall_done(&mut self, actor: ActorId, incarnation: u32, run: u64) {
        if self.remove_queued_run(actor, incarnation, run) {
            self.handle_input(actor, Input::Local(LocalInput::RunRecalled(run)));
        }
    }

    /// Removes a queued run. Returns `false` if it was not queued.
    fn remove_queued_run(&mut self, actor: ActorId, incarnation: u32, run: u64) -> bool {
        let Some(process) = self.process(actor, incarnation) else {
            return false;
        };
        let mut was_removed = false;
        for queue in process.queued_runs.values_mut() {
            let before = queue.len();
            queue.retain(|run_spec| run_spec.run != run);
            was_removed |= queue.len() < before;
        }
        was_removed
    }
}
