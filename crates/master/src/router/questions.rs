//! Routes read-only queries from users and the driver to the `views` module.

use muster_bookkeeping::send_now;
use muster_proto::machine::Output;
use muster_proto::reason::CurrentState;
use muster_proto::wire::{
    Answer, ExplainSubject, Inspect, InspectReply, Question, ReadOutput, TaskCounts,
};
use muster_proto::{LinkId, TaskId, Time};

use crate::attempts::leases::Leases;
use crate::views::event_log::log_pools;
use crate::views::explain::Explainer;
use crate::views::inspect::{overview, records_in, records_queued_with};
use crate::views::phases::PhaseView;
use crate::views::status::{StatusView, count_tasks, link_to_task};
use crate::views::task_list::list_tasks;
use crate::{Effect, LogEvent, LogQuestion, LogRequest, Master};

impl Master {
    /// Returns the number of one-core tasks that the connected children can run at once. Costs
    /// O(children).
    pub fn slots(&self) -> u64 {
        let Leases { sched, children, .. } = &self.attempts.leases;
        let slots = children.connected().map(|child| sched.slot_count(child.id));
        slots.map(u64::from).sum()
    }

    /// Returns the number of tasks in each state. Costs O(1).
    pub fn counts(&self) -> TaskCounts {
        count_tasks(self.state(), &self.attempts.leases)
    }

    /// Returns the number of running tasks, as reported by the workers. Costs O(children).
    pub fn running_count(&self) -> u64 {
        self.phase_view().running_count()
    }

    /// Returns where a task is running, or the reason why it is waiting (guarantee M14).
    pub fn current_state(&self, now: Time, task: TaskId) -> CurrentState {
        self.explainer().current_state(now, task)
    }

    pub(super) fn explain(
        &mut self,
        now: Time,
        link: LinkId,
        subject: ExplainSubject,
        out: &mut Vec<Effect>,
    ) {
        match subject {
            ExplainSubject::Task(task) => {
                out.push(send_now(link, self.explainer().explain_task(now, task)));
            }
            ExplainSubject::Tasks(first, last) => {
                list_tasks(self.phase_view(), link, first, last, out)
            }
            ExplainSubject::File(digest) => {
                let local_explanation = self.explainer().explain_file(digest);
                let queries = &mut self.views.queries;
                let children = &self.attempts.leases.children;
                queries.ask_about_file(now, link, digest, local_explanation, children, out);
            }
        }
    }

    /// Answers an `Inspect` query, or forwards it to the foremen or to the event log.
    pub(super) fn inspect(
        &mut self,
        now: Time,
        link: LinkId,
        inspect: Inspect,
        out: &mut Vec<Effect>,
    ) {
        let request_id = inspect.ask;
        let mut answer =
            |answer| out.push(send_now(link, InspectReply { ask: request_id, answer }));
        let question = match inspect.question {
            Question::Overview => {
                let overview = overview(now, &self.status_view(), &self.explainer());
                return answer(Answer::Overview(Box::new(overview)));
            }
            Question::Workers { after, .. } => {
                let Some(table) = self.views.activity_table() else {
                    return answer(Answer::Unavailable);
                };
                let master = Some(self.state().master);
                let leases = &self.attempts.leases;
                let local_workers = table.workers(now, master, after.as_ref(), &leases.sched);
                let question = Question::Workers { master, after };
                let inspect = Inspect { ask: request_id, question };
                let queries = &mut self.views.queries;
                return queries.ask_workers(
                    now,
                    link,
                    inspect,
                    local_workers,
                    &leases.children,
                    out,
                );
            }
            Question::Tasks(range, phase) => {
                LogQuestion::Tasks(records_in(self.phase_view(), range, phase))
            }
            Question::TasksQueuedWith(range, other) => {
                LogQuestion::Tasks(records_queued_with(self.phase_view(), range, other))
            }
            Question::Usage(hour, skipped) => {
                let sums =
                    self.state().usage.since(hour).skip(skipped as usize).take(ACCOUNTS_PER_PAGE);
                return answer(Answer::Usage(
                    sums.map(|(account, usage)| (account.clone(), usage)).collect(),
                ));
            }
            Question::Failures => LogQuestion::Failures,
            Question::History(after_ms) => LogQuestion::History(after_ms),
            Question::Events(position) => LogQuestion::Events(position),
        };
        out.push(Output::Local(LogRequest::Answer { link, ask: request_id, question }));
    }

    /// Forwards a request for a task's live output to the child that has the task.
    pub(super) fn read_output(&mut self, link: LinkId, read: ReadOutput, out: &mut Vec<Effect>) {
        let child = link_to_task(self.state(), &self.attempts.leases, read.task);
        let read = ReadOutput { master: Some(self.state().master), ..read };
        self.views.queries.read_output(link, read, child, out);
    }

    /// Answers the queries for which all sites have replied or timed out.
    pub(super) fn send_answers(&mut self, now: Time, out: &mut Vec<Effect>) {
        let children = &self.attempts.leases.children;
        for (link, answer) in self.views.queries.take_answers(now, children) {
            let frame = self.status_view().complete_answer(now, answer);
            out.push(send_now(link, frame));
        }
    }

    /// Writes changes in slots and pools to the event log.
    pub(super) fn log_capacity(&mut self, out: &mut Vec<Effect>) {
        let Leases { sched, children, .. } = &self.attempts.leases;
        self.views.logged_slots.log_changes(&self.journal, sched, children, out);
        log_pools(&self.journal, &mut self.views.pools, out);
    }

    pub(super) fn sample_load(&mut self, now: Time, out: &mut Vec<Effect>) {
        let state = self.journal.state();
        let leases = &self.attempts.leases;
        let wall = self.config.wall;
        let dependents = &self.chains.dependents;
        if let Some(activity) = &mut self.views.activity
            && let Some(sample) = activity.sample_load(now, wall, state, leases, dependents)
        {
            self.journal.log(LogEvent::Sampled(sample), out);
        }
    }

    pub(super) fn owner(&self) -> Option<&str> {
        self.project.as_ref().map(|project| &*project.owner)
    }

    fn explainer(&self) -> Explainer<'_> {
        Explainer {
            state: self.state(),
            leases: &self.attempts.leases,
            queues: &self.attempts.queues,
            awaited_outputs: &self.chains.awaited_outputs,
            pools: &self.views.pools,
            wall: self.config.wall,
        }
    }

    fn phase_view(&self) -> PhaseView<'_> {
        PhaseView {
            state: self.state(),
            leases: &self.attempts.leases,
            dependents: &self.chains.dependents,
            activity: self.views.activity_table(),
        }
    }

    fn status_view(&self) -> StatusView<'_> {
        StatusView {
            core_times: &self.journal.core_times,
            users: &self.users,
            calling_tasks: &self.views.calling_tasks,
            file_names: &self.views.file_names,
            phases: self.phase_view(),
            recovery: self.attempts.queues.recovery(),
            job_ends: &self.attempts.queues.job_ends,
            pools: &self.views.pools,
            owner: self.owner(),
            wall: self.config.wall,
        }
    }
}

/// The maximum number of usage totals in one reply.
const ACCOUNTS_PER_PAGE: usize = 500;
