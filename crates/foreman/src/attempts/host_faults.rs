//! Moves a task that failed immediately to another host of the site, if the scheduler suspects the
//! host (S2).

use std::sync::Arc;

use muster_proto::outcome::RunResult;
use muster_proto::{AttemptId, Time};
use muster_sched::{Cache, HostRun, HostVerdict, MoveScope};

use crate::attempts::leases::SiteLeases;
use crate::links::site_rules::SitePolicy;

/// The result of a leased attempt.
pub(crate) struct LeasedRun<'a> {
    pub attempt: AttemptId,
    pub ran: &'a mut Arc<RunResult>,
}

/// Drops a result and requeues its lease if the host may be at fault. Returns `true` in that case,
/// and the caller then cancels the attempt at the child. Otherwise, a failed result is annotated so
/// that the parent can decide whether this site is at fault.
pub(crate) fn move_if_host_fails(
    now: Time,
    leases: &mut SiteLeases,
    cache: &mut Cache,
    policy: &SitePolicy,
    run: LeasedRun<'_>,
) -> bool {
    let LeasedRun { attempt, ran } = run;
    let key = attempt.key;
    let Some(lease) = leases.by_task.get(&key) else {
        return false;
    };
    let Some(task) = lease.assigned() else {
        return false;
    };
    // With `--delay`, only the master can permit another start.
    let may_move = ran.result.is_err() && !lease.is_paced() && leases.may_place_again(policy, key);
    let judged = HostRun {
        ran,
        template: &task.template,
        body: &task.body,
        scope: if may_move {
            MoveScope::Site
        } else {
            MoveScope::None
        },
    };
    let verdict = leases.sched.judge_host(now, key, judged);
    if verdict == HostVerdict::Move {
        leases.counts.add_move();
        leases.sched.remove(key);
        leases.enqueue(cache, key, None);
        return true;
    }
    if ran.result.is_err() {
        let ran = Arc::make_mut(ran);
        ran.moves = ran.moves.max(leases.sched.moves_of(key));
        ran.kind_works_here |= verdict == HostVerdict::Works;
    }
    false
}
