//! Retries a task on another worker or site if it failed immediately and the scheduler suspects the
//! host. A faulty host must not fail a task that another host could run (guarantee S2).

use muster_proto::Time;
use muster_proto::outcome::MOVED;
use muster_sched::{HostRun, HostVerdict, MoveScope};

use crate::attempts::Attempts;
use crate::attempts::live_tasks::TaskStage;
use crate::attempts::results::ReportedResult;
use crate::journal::MasterJournal;
use crate::views::history::TaskEvent;
use crate::{Effect, LogEvent};

impl Attempts {
    /// Moves a failed task if its host may be at fault: drops the result and requeues the task.
    /// Returns whether the task was moved.
    ///
    /// `reported` must be the task's current attempt. The caller acknowledges the result.
    pub fn move_if_host_fails(
        &mut self,
        now: Time,
        journal: &MasterJournal,
        reported: &ReportedResult,
        out: &mut Vec<Effect>,
    ) -> bool {
        let state = journal.state();
        let leases = &mut self.leases;
        let key = reported.attempt.key;
        let task = reported.task();
        let attempt_no = reported.attempt.attempt_no;
        let Some((template, open_task)) = state.task_with_template(task) else {
            return false;
        };
        // A task that is being cancelled must not move. Other tasks may move to any host of the
        // project.
        let scope =
            if leases.stopping.contains(task) { MoveScope::None } else { MoveScope::Project };
        let host_run = HostRun { ran: &reported.ran, template, body: &open_task.body, scope };
        let verdict = leases.sched.judge_host(now, key, host_run);
        let (HostVerdict::Move, Err(failure)) = (verdict, &reported.ran.result) else {
            return false;
        };
        leases.sched.remove(key);
        let live = leases.tasks.or_default(task);
        // Close the attempt, so that it is not accepted if it is reported again.
        (live.stage, live.closed_attempt) = (TaskStage::Ready, Some(attempt_no));
        leases.counts.add_move();
        let event = TaskEvent::Moved(attempt_no, reported.child, Box::new(failure.clone()));
        leases.history.add(now, task, event);
        journal.log(LogEvent::Repeated { task, cause: MOVED }, out);
        self.queues.requeue(state, leases, task, None);
        true
    }
}
