//! Records a readable transcript of a chaos run, for debugging.
//!
//! The transcript follows a few selected tasks, normally those involved in the failure. Each line
//! has the virtual time in seconds and an event. Actors appear as numbers.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Write;

use muster_master::MasterEvent;
use muster_proto::machine::Record;
use muster_proto::outcome::{AttemptEnd, AttemptReport};
use muster_proto::wire::Frame;
use muster_proto::{AttemptNo, MasterId, TaskId, TaskKey, Time};

use crate::checkers::ActorsByRole;
use muster_sim::actor::{ActorId, Observation, Observer, OperatorAction};

/// Records the events that involve the selected tasks or the processes that handled them.
#[derive(Debug, Default)]
pub struct Transcript {
    tasks: BTreeSet<TaskKey>,
    /// The actors that have handled any of the tasks so far.
    involved_actors: BTreeSet<ActorId>,
    /// The masters of the tasks.
    masters: BTreeSet<ActorId>,
    lines: VecDeque<String>,
}

impl Transcript {
    /// Creates a transcript that follows `tasks`. If `tasks` is empty, it records all events.
    pub fn for_tasks(tasks: &[TaskKey], actors: &ActorsByRole) -> Self {
        let masters = actors
            .masters
            .iter()
            .filter(|(_, master_id)| tasks.iter().any(|key| key.master == *master_id));
        let masters: BTreeSet<ActorId> = masters.map(|(actor, _)| *actor).collect();
        Self {
            tasks: tasks.iter().copied().collect(),
            involved_actors: masters.clone(),
            masters,
            lines: VecDeque::new(),
        }
    }

    /// Returns the lines, oldest first.
    pub fn lines(self) -> Vec<String> {
        self.lines.into()
    }

    fn add_line(&mut self, now: Time, line: &str) {
        if self.lines.len() == LINES_MAX {
            // Drop a line from the middle. If the failure is an endless loop, the first lines show
            // how it began.
            self.lines.remove(LINES_MAX / 2);
        }
        let mut entry = String::new();
        if write!(entry, "{:>12.6} {line}", now.0 as f64 / 1e6).is_ok() {
            self.lines.push_back(entry);
        }
    }

    /// Describes what a frame says about the selected tasks, if anything.
    fn describe_frame(&mut self, frame: &Frame, endpoints: [ActorId; 2]) -> Option<String> {
        let kind = frame.kind();
        if matches!(
            frame,
            Frame::Status(_)
                | Frame::StatusReply(_)
                | Frame::ReadOutput(_)
                | Frame::ReadOutputReply(_)
        ) {
            return None;
        }
        if self.tasks.is_empty() {
            return Some(format!("{kind:?}"));
        }
        if let Frame::Backlog(backlog) = frame {
            let shapes = backlog.startable.shapes.iter();
            let free: u64 = shapes.map(|shape| shape.cores_milli * u64::from(shape.workers)).sum();
            let free = free.div_ceil(1_000);
            let tasks = &backlog.tasks;
            let task_ids = Vec::from_iter(tasks.iter().map(|task| task.0));
            let line = format!("{kind:?} {task_ids:?} with {free} free cores");
            let is_to_master = endpoints.iter().any(|actor| self.masters.contains(actor));
            return (is_to_master || self.is_relevant(&endpoints)).then_some(line);
        }
        let attempts = self.attempts_in_frame(frame);
        if !attempts.is_empty() {
            self.involved_actors.extend(endpoints);
            return Some(format!("{kind:?} {}", attempts.join(", ")));
        }
        // An inventory lists the attempts that a child still has, so it also matters when it lacks
        // the selected tasks.
        let Frame::Inventory(inventory) = frame else {
            return None;
        };
        if !self.is_relevant(&endpoints) {
            return None;
        }
        let last = inventory.last;
        let settled = inventory.settled;
        Some(format!("{kind:?} without it, last={last} settled={settled}"))
    }

    /// Describes what a master's journal record says about the selected tasks, if anything.
    #[expect(clippy::wildcard_enum_match_arm, reason = "frames show the rest")]
    fn describe_record(&self, record: &[u8]) -> Option<String> {
        let lines: Vec<(TaskId, String)> = match MasterEvent::decode(record).ok()? {
            // To recompute a lost output, the master submits a task to itself. `first` is then the
            // new task, and `sequence` is the ID of the original task.
            MasterEvent::Submitted(submitted)
                if submitted.session == muster_master::RECOMPUTE_SESSION =>
            {
                vec![
                    (submitted.first, format!("recomputes t{}", submitted.sequence)),
                    (TaskId(submitted.sequence), format!("is recomputed by {}", submitted.first)),
                ]
            }
            MasterEvent::Accounted(outcomes) => outcomes
                .iter()
                .map(|outcome| (outcome.task, format!("has ended, done={}", outcome.is_done())))
                .collect(),
            MasterEvent::Retried(tasks) => {
                tasks.iter().map(|(task, new)| (*new, format!("retries {task}"))).collect()
            }
            MasterEvent::Received(task, inputs) => inputs
                .iter()
                .map(|input| (task, format!("gets {} of {}", input.output, input.producer)))
                .collect(),
            MasterEvent::Checkpointed(task, saved) => {
                vec![(task, format!("has saved {}", saved.run_time))]
            }
            _ => Vec::new(),
        };
        let relevant =
            lines.iter().filter(|(task, _)| self.tasks.iter().any(|key| key.task == *task));
        let relevant: Vec<String> =
            relevant.map(|(task, description)| format!("{task} {description}")).collect();
        (!relevant.is_empty()).then(|| relevant.join(", "))
    }

    fn actor_line(&self, actor: ActorId, event: &str) -> Option<String> {
        self.is_relevant(&[actor]).then(|| format!("{} {event}", actor.0))
    }

    fn is_relevant(&self, actors: &[ActorId]) -> bool {
        self.tasks.is_empty() || actors.iter().all(|actor| self.involved_actors.contains(actor))
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "most frames name no attempts")]
    fn attempts_in_frame(&self, frame: &Frame) -> Vec<String> {
        let is_selected =
            |master: MasterId, task: TaskId| self.tasks.contains(&TaskKey { master, task });
        let format_attempts = |master, attempts: &[(TaskId, AttemptNo)]| -> Vec<String> {
            let selected = attempts.iter().filter(|(task, _)| is_selected(master, *task));
            selected.map(|(task, attempt_no)| format!("{task}#{attempt_no}")).collect()
        };
        // Compares only the task ID, whichever master the task belongs to.
        let is_selected_id = |task: &TaskId| self.tasks.iter().any(|key| key.task == *task);
        let format_tasks = |tasks: &mut dyn Iterator<Item = TaskId>| -> Vec<String> {
            let selected = tasks.filter(is_selected_id);
            selected.map(|task| task.to_string()).collect()
        };
        match frame {
            Frame::Assign(assign) => {
                let selected =
                    assign.tasks.iter().filter(|task| is_selected(assign.master, task.task));
                selected
                    .map(|task| format!("{}#{} as {}", task.task, task.attempt_no, assign.epoch))
                    .collect()
            }
            Frame::Reports(reports) => {
                let selected = reports
                    .reports
                    .iter()
                    .filter(|report| is_selected(reports.master, report.task));
                selected.map(describe_report).collect()
            }
            Frame::Ack(ack) => format_attempts(ack.master, &ack.attempts),
            Frame::Cancel(cancel) => format_attempts(cancel.master, &cancel.attempts),
            Frame::Stop(stop) => format_attempts(stop.master, &stop.attempts),
            Frame::Vacate(vacate) => format_attempts(vacate.master, &vacate.attempts),
            Frame::Speculate(frame) => format_attempts(frame.master, &frame.attempts),
            Frame::Recall(recall) => format_attempts(recall.master, &recall.attempts),
            Frame::Started(started) => format_attempts(started.master, &started.attempts),
            Frame::Inventory(inventory) => {
                let selected =
                    inventory.held.iter().filter(|held| self.tasks.contains(&held.attempt.key));
                selected.map(|held| format!("{} after {}", held.attempt, held.run_time)).collect()
            }
            Frame::Outcomes(outcomes) => {
                format_tasks(&mut outcomes.outcomes.iter().map(|outcome| outcome.task))
            }
            Frame::Delivered(delivered) => format_tasks(&mut delivered.tasks.iter().copied()),
            _ => Vec::new(),
        }
    }

    fn includes(&self, key: TaskKey) -> bool {
        self.tasks.is_empty() || self.tasks.contains(&key)
    }
}

impl Observer for Transcript {
    fn observe(&mut self, now: Time, observation: &Observation<'_>) {
        let line = match observation {
            Observation::ProcessStarted { actor, incarnation } => {
                self.actor_line(*actor, &format!("starts, life {incarnation}"))
            }
            Observation::ProcessKilled { actor } => self.actor_line(*actor, "is killed"),
            Observation::DiskStalled { actor } => self.actor_line(*actor, "notices a stalled disk"),
            Observation::FilesDestroyed { actor, .. } => self.actor_line(*actor, "loses results"),
            Observation::DiskLost { actor } => self.actor_line(*actor, "loses its disk"),
            Observation::LinkUp { actor, peer } => self
                .is_relevant(&[*actor, *peer])
                .then(|| format!("{} has a link to {}", actor.0, peer.0)),
            Observation::LinkDown { actor, peer } => self
                .is_relevant(&[*actor, *peer])
                .then(|| format!("{} lost its link to {}", actor.0, peer.0)),
            Observation::FrameSent { from, to, frame, .. } => self
                .describe_frame(frame, [*from, *to])
                .map(|summary| format!("{} sends {} {summary}", from.0, to.0)),
            Observation::FrameReceived { from, to, frame, .. } => self
                .describe_frame(frame, [*from, *to])
                .map(|summary| format!("{} hears {} {summary}", to.0, from.0)),
            Observation::RunStarted { actor, run } => self
                .includes(run.attempt.key)
                .then(|| format!("{} starts {}", actor.0, run.attempt)),
            Observation::RunEnded { actor, attempt, result: ran } => self
                .includes(attempt.key)
                .then(|| format!("{} ends {attempt}: {:?}", actor.0, ran.result)),
            Observation::RunKilled { actor, attempt, .. } => {
                self.includes(attempt.key).then(|| format!("{} cuts {attempt} short", actor.0))
            }
            Observation::FetchEnded { actor, digest, result, .. } => {
                self.tasks.is_empty().then(|| format!("{} fetched {digest:?}: {result:?}", actor.0))
            }
            Observation::DataWritten { place, file, writer } => {
                Some(format!("{writer} wrote {:?} to {place}", file.digest))
            }
            Observation::ContentDeleted { actor, digest } => {
                self.tasks.is_empty().then(|| format!("{} forgot {digest:?}", actor.0))
            }
            Observation::TaskRepeated { .. } => None,
            Observation::Operated { actor, action } => {
                self.actor_line(*actor, &describe_action(action))
            }
            Observation::RecordDurable { actor, record } if self.masters.contains(actor) => {
                self.describe_record(record).map(|summary| format!("{} records {summary}", actor.0))
            }
            Observation::RecordDurable { .. } => None,
            Observation::InvariantBroken { checker, description } => {
                Some(format!("{checker}: {description}"))
            }
        };
        if let Some(line) = line {
            self.add_line(now, &line);
        }
    }
}

/// The maximum number of lines. Beyond it, lines are dropped from the middle.
const LINES_MAX: usize = 400;

fn describe_report(report: &AttemptReport) -> String {
    let end = match &report.end {
        AttemptEnd::Ran(ran) => match ran.checkpoint() {
            Some(saved) => format!("{:?} saving {}", ran.result, saved.run_time),
            None => format!("{:?}", ran.result),
        },
        AttemptEnd::TooLarge(bytes) => format!("too large: {bytes} bytes"),
        AttemptEnd::Lost(loss) => format!("lost {loss:?}"),
    };
    format!("{}#{} {end}", report.task, report.attempt_no)
}

fn describe_action(action: &OperatorAction) -> String {
    if let OperatorAction::SetRules(rules) = action {
        format!("gets rules: {:?}, {:?}", rules.state, rules.people)
    } else {
        format!("is operated: {action:?}")
    }
}
