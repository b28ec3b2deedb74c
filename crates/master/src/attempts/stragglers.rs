//! Attempts that take much longer than others: they are aborted, or run a second time at another child.

use muster_proto::outcome::Loss;
use muster_proto::wire::Speculate;
use muster_proto::{AttemptId, Capabilities, LinkId, TaskId, Time};
use muster_sched::{ChildId, RunClock};

use crate::attempts::leases::{LiveTask, TaskStage};
use crate::views::history::TaskEvent;
use crate::{Effect, Master};

impl Master {
    /// Aborts slow attempts, or starts them at another child, too.
    pub(crate) fn handle_stragglers(&mut self, now: Time, out: &mut Vec<Effect>) {
        let stragglers = self.sched.take_stragglers(now);
        // They are placed in the next turn.
        self.needs_tick |= !stragglers.aborted.is_empty();
        for straggler in stragglers.aborted {
            self.abort(now, straggler.key.task, out);
        }
        for second in stragglers.speculative_runs {
            self.assign_speculative_run(now, second.key.task, second.child, out);
        }
    }

    /// Permits a foreman those speculative runs that the limits of their submits have room for.
    pub(crate) fn permit_speculation(&mut self, link: LinkId, frame: &Speculate) {
        let child = self
            .children
            .child_at(link)
            .filter(|_| frame.master == self.state.master);
        for (task, attempt_no) in &frame.attempts {
            let attempt = self.attempt(*task, *attempt_no);
            if child.is_some_and(|child| self.is_leased(attempt, child))
                && self.sched.permit_speculation(attempt.key)
            {
                self.outbox.speculate(link, attempt);
            }
        }
    }

    fn abort(&mut self, now: Time, task: TaskId, out: &mut Vec<Effect>) {
        if let Some(LiveTask {
            stage: TaskStage::Leased { attempt_no, child },
            ..
        }) = self.live_tasks.get(&task)
            && let Some(link) = self.children.link_of(*child)
        {
            let attempt_no = *attempt_no;
            let saves = self
                .state
                .described(task)
                .is_some_and(|(template, _)| template.checkpoint);
            if saves && self.sched.is_capable(*child, Capabilities::SNAPSHOTS) {
                // The lease ends with the child's report.
                return self.outbox.vacate(link, self.attempt(task, attempt_no));
            }
            self.outbox.cancel(link, self.attempt(task, attempt_no));
            self.lose_attempt(now, task, Loss::FastAbort, out);
            if let Some(live) = self.live_tasks.get_mut(&task) {
                live.closed = Some(attempt_no);
            }
        }
    }

    fn assign_speculative_run(
        &mut self,
        now: Time,
        task: TaskId,
        child: ChildId,
        out: &mut Vec<Effect>,
    ) {
        let is_ahead =
            { self.state.open.get(&task) }.is_some_and(|it| it.body.lease_ahead().is_some());
        // Only the site of the predecessors has the inputs, and an earlier release drops the basis.
        if self.state.is_dependent(task)
            || is_ahead && !self.sched.is_capable(child, Capabilities::LEASES_AHEAD)
        {
            self.sched.end_speculative_run(self.key(task));
            return;
        }
        let live = self.live_tasks.get_mut(&task);
        if let (Some(live), Some(open)) = (live, self.state.open.get(&task))
            && let TaskStage::Leased { attempt_no, .. } = live.stage
        {
            live.speculative_clock = RunClock::start(now, open.body.saved_time());
            let assigned = self.assigned(task, attempt_no, open);
            self.attempts.add_lease();
            self.history
                .add(now, task, TaskEvent::SpeculativeRun(attempt_no, child));
            self.assign(child, vec![assigned], out);
        }
    }

    /// Ends the other run of an attempt whose result `child` has. The lease is that of `child` afterwards.
    pub(crate) fn end_other_run(&mut self, attempt: AttemptId, child: ChildId) {
        let task = attempt.key.task;
        let Some(second) = self.sched.second_child_of(attempt.key) else {
            return;
        };
        if self.is_leased(attempt, child) {
            self.end_speculative_run(task);
        } else if let Some(first) = self.sched.child_of(attempt.key)
            && second == child
            && self.is_leased(attempt, first)
        {
            self.cancel_at(first, task);
            self.lease_to_second(task);
        }
    }

    /// Goes on with the speculative run of a task whose first is lost. Returns whether there is one.
    pub(crate) fn go_on_with_speculative_run(
        &mut self,
        now: Time,
        task: TaskId,
        loss: Loss,
    ) -> bool {
        let key = self.key(task);
        if self.sched.second_child_of(key).is_none() {
            return false;
        }
        self.sched.note_loss(now, key, loss);
        self.attempts.add_loss(loss);
        if let Some(TaskStage::Leased { attempt_no, .. }) =
            self.live_tasks.get(&task).map(|live| &live.stage)
        {
            let event = TaskEvent::Lost(*attempt_no, loss);
            self.history.add(now, task, event);
        }
        self.lease_to_second(task);
        true
    }

    /// Ends the speculative run of a task, if there is one.
    pub(crate) fn end_speculative_run(&mut self, task: TaskId) {
        if let Some(child) = self.sched.end_speculative_run(self.key(task)) {
            self.cancel_at(child, task);
        }
    }

    fn lease_to_second(&mut self, task: TaskId) {
        let second = self.sched.end_first_run(self.key(task));
        if let Some(live) = self.live_tasks.get_mut(&task)
            && let (Some(second), TaskStage::Leased { child, .. }) = (second, &mut live.stage)
        {
            *child = second;
            live.clock = live.speculative_clock;
        }
    }

    pub(crate) fn cancel_at(&mut self, child: ChildId, task: TaskId) {
        let stage = self.live_tasks.get(&task).map(|live| &live.stage);
        if let (Some(link), Some(TaskStage::Leased { attempt_no, .. })) =
            (self.children.link_of(child), stage)
        {
            self.outbox.cancel(link, self.attempt(task, *attempt_no));
        }
    }
}
