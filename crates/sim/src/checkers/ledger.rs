//! Checks that each acknowledged task gets exactly one outcome, from a run that took place, and does not run again
//! afterwards.

use std::collections::{BTreeMap, BTreeSet};

use muster_master::MasterEvent;
use muster_proto::machine::{FetchResult, Record};
use muster_proto::outcome::{Failure, Outcome, OutcomeKind, RunResult};
use muster_proto::task::{Dependency, TaskBody};
use muster_proto::wire::{Ack, Assign, CancelTasks, Frame, StopTasks, Submit, Submitted};
use muster_proto::{AttemptId, Digest, TaskId, TaskKey, Time};

use crate::actor::{ActorId, Observation};
use crate::chaos_task::ChaosTask;
use crate::checkers::{ActorsByRole, Findings};

/// All tasks of all masters.
#[derive(Debug)]
pub struct OutcomeChecker {
    actors: ActorsByRole,
    /// The contents of each submit.
    submits: BTreeMap<(ActorId, u64), PendingSubmit>,
    tasks: BTreeMap<TaskKey, TaskEntry>,
    /// The results of runs that ended by themselves. An attempt at a slow task may run twice.
    ended_runs: BTreeMap<AttemptId, Vec<RunResult>>,
    /// Runs whose report was acknowledged by a parent.
    acknowledged_runs: BTreeMap<AttemptId, Time>,
    /// Acknowledgements that reached the worker.
    acknowledged_to_worker: BTreeSet<(ActorId, AttemptId)>,
    runs_started: u64,
    /// Tasks that masters ran again because a site had lost their outputs.
    recomputed: u64,
}

#[derive(Debug)]
struct PendingSubmit {
    uids: Vec<u64>,
    /// What each task waits for.
    waits: Vec<Vec<Dependency>>,
    retries: u16,
    first_task: Option<TaskId>,
}

#[derive(Debug, Default)]
struct TaskEntry {
    uid: Option<u64>,
    waits: Vec<Dependency>,
    retries: u16,
    is_cancelled: bool,
    /// The time at which its outcome became durable at the master.
    accounted_at: Option<Time>,
    outcome: Option<Outcome>,
    is_delivered: bool,
}

impl OutcomeChecker {
    pub(super) fn new(actors: ActorsByRole) -> Self {
        Self {
            actors,
            submits: BTreeMap::new(),
            tasks: BTreeMap::new(),
            ended_runs: BTreeMap::new(),
            acknowledged_runs: BTreeMap::new(),
            acknowledged_to_worker: BTreeSet::new(),
            runs_started: 0,
            recomputed: 0,
        }
    }

    /// Returns how many tasks of a master were acknowledged to users.
    pub fn acknowledged_runs(&self, master: ActorId) -> Option<u64> {
        let queue = self.actors.queue_of(master)?;
        let known = self
            .tasks
            .iter()
            .filter(|(key, entry)| key.master == queue && entry.uid.is_some());
        Some(known.count() as u64)
    }

    /// Returns the acknowledged tasks whose user has no outcome.
    pub fn tasks_without_outcome(&self) -> Vec<TaskKey> {
        let open = self
            .tasks
            .iter()
            .filter(|(_, entry)| entry.uid.is_some() && !entry.is_delivered);
        open.map(|(key, _)| *key).collect()
    }

    /// Returns every output that travels to a user; others may stay at their sites.
    pub fn result_files(&self) -> BTreeSet<Digest> {
        let files = self.ended_runs.values().flatten();
        let files = files.flat_map(RunResult::travelling);
        files.map(|file| file.digest).collect()
    }

    /// Returns how many tasks were acknowledged, how many runs started, and how many tasks masters repeated by
    /// themselves.
    pub fn totals(&self) -> (u64, u64, u64) {
        (self.tasks.len() as u64, self.runs_started, self.recomputed)
    }

    pub(super) fn observe(&mut self, observation: &Observation<'_>, findings: &mut Findings<'_>) {
        match observation {
            Observation::FrameSent {
                from,
                frame: Frame::Assign(assign),
                queued_at,
                ..
            } => self.check_assign((*from, *queued_at), assign, findings),
            Observation::FrameSent {
                from, to, frame, ..
            } => self.frame_sent(*from, *to, frame, findings),
            Observation::FrameReceived {
                from, to, frame, ..
            } => self.frame_received(*from, *to, frame, findings),
            Observation::RecordDurable { actor, record } => {
                self.record_durable(*actor, record, findings)
            }
            Observation::RunStarted {
                actor,
                run: run_spec,
            } => {
                self.runs_started += 1;
                let attempt = run_spec.attempt;
                if self.acknowledged_to_worker.contains(&(*actor, attempt)) {
                    let what = format!(
                        "{attempt} was acknowledged to worker {} and runs there again",
                        actor.0
                    );
                    findings.add("ledger", what, vec![attempt.key]);
                }
                let uid = ChaosTask::from_argv(&run_spec.argv).task_uid;
                let entry = self.tasks.get(&attempt.key);
                if let Some(wanted) = entry
                    .and_then(|entry| entry.uid)
                    .filter(|wanted| *wanted != uid)
                {
                    let what = format!("{} is u{wanted} and runs as u{uid}", attempt.key);
                    findings.add("ledger", what, vec![attempt.key]);
                }
            }
            Observation::RunEnded {
                attempt, result, ..
            } => {
                let results = self.ended_runs.entry(*attempt).or_default();
                results.push((*result).clone());
            }
            Observation::FetchEnded {
                actor,
                result: FetchResult::Absent,
                digest,
                ..
            } if self.is_user(*actor) && self.result_files().contains(digest) => {
                let what =
                    format!("the master does not hold {digest:?} of an outcome it gave its user");
                findings.add("ledger", what, Vec::new());
            }
            _ => {}
        }
    }

    fn is_user(&self, actor: ActorId) -> bool {
        self.submits
            .range((actor, 0)..=(actor, u64::MAX))
            .next()
            .is_some()
    }

    fn frame_sent(
        &mut self,
        from: ActorId,
        to: ActorId,
        frame: &Frame,
        findings: &mut Findings<'_>,
    ) {
        match frame {
            Frame::Submit(submit) => self.submit_sent(from, submit),
            Frame::CancelTasks(CancelTasks { ranges }) | Frame::StopTasks(StopTasks { ranges }) => {
                for task in ranges.iter().flat_map(|(first, last)| first.0..=last.0) {
                    if let Some(key) = self.actors.task_key(to, TaskId(task)) {
                        self.tasks.entry(key).or_default().is_cancelled = true;
                    }
                }
            }
            Frame::Delivered(delivered) => {
                for task in &delivered.tasks {
                    if let Some(key) = self.actors.task_key(to, *task) {
                        self.tasks.entry(key).or_default().is_delivered = true;
                    }
                }
            }
            Frame::Ack(ack) => self.ended_attempts(ack).for_each(|attempt| {
                self.acknowledged_runs
                    .entry(attempt)
                    .or_insert(findings.now);
            }),
            _ => {}
        }
    }

    fn frame_received(
        &mut self,
        from: ActorId,
        to: ActorId,
        frame: &Frame,
        findings: &mut Findings<'_>,
    ) {
        match frame {
            Frame::Submitted(answer) => self.submit_answered(from, to, answer, findings),
            Frame::Outcomes(outcomes) => {
                for outcome in &outcomes.outcomes {
                    self.check_outcome(from, outcome, findings);
                }
            }
            Frame::Ack(ack) => {
                let acknowledged = self.ended_attempts(ack);
                self.acknowledged_to_worker
                    .extend(acknowledged.map(|attempt| (to, attempt)));
            }
            _ => {}
        }
    }

    fn submit_sent(&mut self, user: ActorId, submit: &Submit) {
        let uid = |body: &TaskBody| ChaosTask::from_argv(&body.argv).task_uid;
        let waits = |body: &TaskBody| body.dependencies.to_vec();
        self.submits
            .entry((user, submit.sequence))
            .or_insert_with(|| PendingSubmit {
                uids: submit.tasks.iter().map(uid).collect(),
                waits: submit.tasks.iter().map(waits).collect(),
                retries: submit.template.policy.retries,
                first_task: None,
            });
    }

    fn submit_answered(
        &mut self,
        master: ActorId,
        user: ActorId,
        answer: &Submitted,
        findings: &mut Findings<'_>,
    ) {
        let (Ok((first, count)), Some(asked)) = (
            answer.result,
            self.submits.get_mut(&(user, answer.sequence)),
        ) else {
            return;
        };
        if asked.uids.len() != count as usize
            || asked.first_task.is_some_and(|before| before != first)
        {
            let what = format!(
                "submit {} was answered {:?}, now {first}+{count}",
                answer.sequence, asked.first_task
            );
            return findings.add("ledger", what, Vec::new());
        }
        if asked.first_task.replace(first).is_some() {
            return;
        }
        let waits = std::mem::take(&mut asked.waits);
        let asked_tasks = asked.uids.iter().zip(waits);
        for (task, (uid, waits)) in (first.0..).map(TaskId).zip(asked_tasks) {
            let Some(key) = self.actors.task_key(master, task) else {
                return;
            };
            let entry = self.tasks.entry(key).or_default();
            entry.retries = asked.retries;
            entry.waits = waits;
            if let Some(other) = entry.uid.replace(*uid) {
                let what = format!("{key} was acknowledged twice: as u{other} and as u{uid}");
                findings.add("ledger", what, vec![key]);
            }
        }
    }

    /// Compares with the time at which the frame was sent: it may have waited for a record that makes it obsolete.
    fn check_assign(
        &mut self,
        (from, sent): (ActorId, Time),
        assign: &Assign,
        findings: &mut Findings<'_>,
    ) {
        for assigned in &assign.tasks {
            let key = TaskKey {
                master: assign.master,
                task: assigned.task,
            };
            let waits = self.tasks.get(&key).map_or(&[][..], |entry| &entry.waits);
            let has_ended = |task| {
                let awaited = TaskKey {
                    master: assign.master,
                    task: TaskId(task),
                };
                let entry = self.tasks.get(&awaited);
                entry.is_some_and(|entry| entry.accounted_at.is_some())
            };
            let mut awaited = waits.iter().flat_map(|it| it.first.0..=it.last.0);
            if let Some(open) = awaited.find(|task| !has_ended(*task)) {
                let what = format!("{key} runs before task {open}, for which it waits");
                findings.add("ledger", what, vec![key]);
            }
            let attempt = AttemptId {
                key,
                attempt_no: assigned.attempt_no,
            };
            let from_master = self.actors.queue_of(from).is_some();
            let accounted = self.tasks.get(&key).and_then(|entry| entry.accounted_at);
            if from_master && accounted.is_some_and(|at| at < sent) {
                findings.add(
                    "ledger",
                    format!("{attempt} is handed down after its task's outcome"),
                    vec![key],
                );
            }
            if self
                .acknowledged_runs
                .get(&attempt)
                .is_some_and(|at| *at < sent)
            {
                findings.add(
                    "ledger",
                    format!("{attempt} was acknowledged and is handed down again"),
                    vec![key],
                );
            }
        }
    }

    fn ended_attempts(&self, ack: &Ack) -> impl Iterator<Item = AttemptId> + use<> {
        let attempt = |(task, attempt_no): &(TaskId, _)| AttemptId {
            key: TaskKey {
                master: ack.master,
                task: *task,
            },
            attempt_no: *attempt_no,
        };
        let ended: Vec<AttemptId> = ack
            .attempts
            .iter()
            .map(attempt)
            .filter(|a| self.ended_runs.contains_key(a))
            .collect();
        ended.into_iter()
    }

    fn record_durable(&mut self, actor: ActorId, record: &[u8], findings: &mut Findings<'_>) {
        if self.actors.queue_of(actor).is_none() {
            return;
        }
        let event = match MasterEvent::decode(record) {
            Ok(event) => event,
            Err(bad) => {
                return findings.add(
                    "journal",
                    format!("a master wrote a record that is none: {bad}"),
                    Vec::new(),
                );
            }
        };
        if let MasterEvent::Submitted(submitted) = &event {
            self.recomputed += u64::from(submitted.session == muster_master::RECOMPUTE_SESSION);
        }
        let MasterEvent::Accounted(outcomes) = event else {
            return;
        };
        for outcome in outcomes {
            if let Some(key) = self.actors.task_key(actor, outcome.task) {
                let entry = self.tasks.entry(key).or_default();
                if entry.accounted_at.replace(findings.now).is_some() {
                    findings.add("ledger", format!("{key} is accounted twice"), vec![key]);
                }
            }
        }
    }

    fn check_outcome(&mut self, master: ActorId, outcome: &Outcome, findings: &mut Findings<'_>) {
        let Some(key) = self.actors.task_key(master, outcome.task) else {
            return;
        };
        let failed = self
            .ended_runs
            .range(first_attempt(key)..)
            .take_while(|(attempt, _)| attempt.key == key)
            .flat_map(|(_, results)| results);
        let failed = failed.filter(|ran| ran.result.is_err()).count();
        let entry = self.tasks.entry(key).or_default();
        let mut complain = |what: String| findings.add("ledger", what, vec![key]);
        if entry.uid.is_none() {
            complain(format!("{key} has an outcome and was never acknowledged"));
        }
        if entry
            .outcome
            .as_ref()
            .is_some_and(|before| before.kind != outcome.kind)
        {
            complain(format!("{key} has two outcomes"));
        }
        match &outcome.kind {
            OutcomeKind::Ran { attempt_no, ran } => match self.ended_runs.get(&AttemptId {
                key,
                attempt_no: *attempt_no,
            }) {
                None => complain(format!("{key}#{attempt_no} counts and never ended")),
                Some(seen) if !seen.contains(ran) => {
                    complain(format!("{key}#{attempt_no} brought something else"))
                }
                Some(_) if ran.result.is_err() && failed <= usize::from(entry.retries) => {
                    complain(format!(
                        "{key} failed {failed} times and has {} retries",
                        entry.retries
                    ));
                }
                Some(_) => {}
            },
            // `given_up` judges these.
            OutcomeKind::GivenUp(Failure::LostTooOften | Failure::Dependency(_)) => {}
            OutcomeKind::GivenUp(failure) => complain(format!("{key} was given up: {failure:?}")),
            OutcomeKind::Cancelled if !entry.is_cancelled => {
                complain(format!("{key} was cancelled without a request"))
            }
            OutcomeKind::Cancelled => {}
        }
        entry.outcome = Some(outcome.clone());
    }
}

fn first_attempt(key: TaskKey) -> AttemptId {
    let attempt_no = muster_proto::AttemptNo {
        epoch: muster_proto::Epoch(0),
        n: 0,
    };
    AttemptId { key, attempt_no }
}
