//! Retries a task on another host of the site if it failed immediately and the scheduler suspects
//! the host. A faulty host must not fail a task that another host could run (guarantee S2).

use std::sync::Arc;

use muster_bookkeeping::Cache;
use muster_proto::outcome::RunResult;
use muster_proto::{AttemptId, Time};
use muster_sched::{HostRun, HostVerdict, MoveScope};

use crate::attempts::leases::SiteLeases;
use crate::links::site_rules::SitePolicy;

/// The result of a leased attempt.
pub(crate) struct AttemptWithResult<'a> {
    pub attempt: AttemptId,
    pub ran: &'a mut Arc<RunResult>,
}

/// Moves a failed task back to the site's queue if its host may be at fault, and returns `true`.
/// The caller then drops the result, and cancels the attempt at the child that ran it.
///
/// Any other failure is annotated, so that the parent can decide whether this site is at fault.
pub(crate) fn move_if_host_fails(
    now: Time,
    leases: &mut SiteLeases,
    cache: &mut Cache,
    policy: &SitePolicy,
    reported: AttemptWithResult<'_>,
) -> bool {
    let AttemptWithResult { attempt, ran: run_result } = reported;
    let key = attempt.key;
    let Some(lease) = leases.by_task.get(&key) else {
        return false;
    };
    let Some(task) = lease.assigned() else {
        return false;
    };
    // Do not move a task submitted with `--delay`, because only the master may schedule its starts.
    let may_move =
        run_result.result.is_err() && !lease.is_paced() && leases.may_place_again(policy, key);
    let host_run = HostRun {
        ran: run_result,
        template: &task.template,
        body: &task.body,
        scope: if may_move { MoveScope::Site } else { MoveScope::None },
    };
    let verdict = leases.sched.judge_host(now, key, host_run);
    if verdict == HostVerdict::Move {
        leases.counts.add_move();
        leases.sched.remove(key);
        leases.enqueue(cache, key, None);
        return true;
    }
    // Tell the parent how often the task changed hosts, and whether similar tasks succeed here.
    if run_result.result.is_err() {
        let run_result = Arc::make_mut(run_result);
        run_result.moves = run_result.moves.max(leases.sched.moves_of(key));
        run_result.kind_works_here |= verdict == HostVerdict::Works;
    }
    false
}
