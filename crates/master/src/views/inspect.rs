//! Answers the questions of views, or passes them to the foremen or to the event log.

use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::machine::Output;
use muster_proto::phase::Phase;
use muster_proto::task_set::TaskRange;
use muster_proto::wire::{
    Answer, Inspect, InspectReply, KnownState, LogPosition, Overview, Question, WaitingQueue,
};
use muster_proto::{LinkId, Role, TaskId, Time};
use muster_sched::{SiteReplies, send_now};

use crate::{Effect, LISTED_MAX, LogRequest, Master};

/// A question that the event log answers.
#[derive(Debug)]
pub enum LogQuestion {
    /// Complete these records, which are in order: the log knows more of ended tasks.
    Tasks(Vec<TaskRecord>),
    /// See [`Question::Failures`].
    Failures,
    /// See [`Question::History`].
    History(u64),
    /// See [`Question::Events`].
    Events(LogPosition),
}

impl Master {
    pub(crate) fn inspect(
        &mut self,
        now: Time,
        link: LinkId,
        inspect: Inspect,
        out: &mut Vec<Effect>,
    ) {
        let ask = inspect.ask;
        let mut answer = |answer| out.push(send_now(link, InspectReply { ask, answer }));
        let question = match inspect.question {
            Question::Overview => return answer(Answer::Overview(Box::new(self.overview(now)))),
            Question::Workers { after, .. } => {
                let Some(activity) = &self.activity else {
                    return answer(Answer::Unavailable);
                };
                let (master, table) = (Some(self.state.master), &activity.table);
                let own = table.workers(now, master, after.as_ref(), &self.sched);
                let question = Question::Workers { master, after };
                let inspect = Inspect { ask, question };
                return self
                    .queries
                    .ask_workers(now, link, inspect, own, &self.children, out);
            }
            Question::Tasks(range, phase) => LogQuestion::Tasks(self.records_in(range, phase)),
            Question::TasksQueuedWith((first, last), other) => {
                let open = self.state.open.range(first..=last).map(|(task, _)| task);
                let is_queued =
                    |task: &TaskId| self.sched.is_queued_with(self.key(*task), self.key(other));
                LogQuestion::Tasks(self.open_records(open.filter(is_queued)))
            }
            Question::Failures => LogQuestion::Failures,
            Question::History(after_ms) => LogQuestion::History(after_ms),
            Question::Events(position) => LogQuestion::Events(position),
        };
        out.push(Output::Local(LogRequest::Answer {
            link,
            ask,
            question,
        }));
    }

    fn overview(&self, now: Time) -> Overview {
        let queues = self.sched.queues().take(QUEUES_MAX);
        let queues = queues.map(|queue| WaitingQueue {
            tasks: queue.count.into(),
            last: queue.last.task,
            reason: self.describe_state(now, queue.first.task),
            is_blocked: (self.sched.explain_wait(queue.first)).is_some_and(|it| it.is_blocking()),
        });
        Overview {
            at_ms: self.wall_ms(now),
            status: self.status(now, SiteReplies::default(), |role| role != Role::Worker),
            submits: self.submit_progress(),
            queues: queues.collect(),
        }
    }

    /// Returns the first tasks of a range that may be in a phase. Successful tasks are not listed
    /// here: only the event log has them.
    fn records_in(&self, range: TaskRange, phase: Phase) -> Vec<TaskRecord> {
        let (known, state) = match phase {
            Phase::Done => return Vec::new(),
            Phase::Failed => (KnownState::Failed, TaskState::Failed),
            Phase::Cancelled => (KnownState::Cancelled, TaskState::Cancelled),
            Phase::Waiting
            | Phase::Queued
            | Phase::Staging
            | Phase::Running
            | Phase::Unreachable => {
                return self.open_records(self.open_candidates(range, phase));
            }
        };
        let tasks = self.state.unsuccessful_in(range, known).take(LISTED_MAX);
        let records = tasks.map(|task| TaskRecord {
            state,
            ..self.state.ended_record(task)
        });
        records.collect()
    }

    fn open_records(&self, tasks: impl Iterator<Item = TaskId>) -> Vec<TaskRecord> {
        let record = |task| Some(self.open_record(task, self.state.open.get(&task)?));
        tasks.take(LISTED_MAX).filter_map(record).collect()
    }
}

/// Queues in an overview.
const QUEUES_MAX: usize = 8;
