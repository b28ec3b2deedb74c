//! Reports demand to pools. Also tells users why pools are not starting workers.

use muster_bookkeeping::{ChildRegistry, PoolTracker, send_now};
use muster_proto::reason::{IdlePool, Note, NoteKind, Sentence};
use muster_proto::{LinkId, TaskKey};
use muster_sched::Scheduler;

use crate::Effect;

/// Tells a pool which tasks are waiting. `startable_workers` is the number of additional workers
/// that the pool can start. A site that a user has drained gets an empty answer.
pub(crate) fn answer_demand(
    pools: &mut PoolTracker,
    sched: &mut Scheduler,
    children: &ChildRegistry,
    link: LinkId,
    startable_workers: u32,
    out: &mut Vec<Effect>,
) {
    let drained = sched.drained_names();
    let child = children.child_at(link);
    let site = child.and_then(|child| children.peer_of(child));
    let is_drained = site.is_some_and(|peer| drained.contains(&peer.site));
    let capacity = if is_drained { 0 } else { startable_workers };
    pools.set_spare_capacity(link, capacity);
    if let Some(child) = child {
        sched.set_has_pool(child, pools.is_ready(link));
    }
    let waiting = sched.waiting_tasks(child);
    let demand = pools.demand(link, &waiting, children, sched);
    out.push(send_now(link, demand));
}

/// Tells idle pools that tasks are waiting, so that they need not ask every second.
pub(crate) fn announce_demand(
    pools: &mut PoolTracker,
    sched: &Scheduler,
    children: &ChildRegistry,
    out: &mut Vec<Effect>,
) {
    if sched.counts().ready == 0 {
        return;
    }
    for link in pools.take_idle_foremen() {
        let waiting = sched.waiting_tasks(children.child_at(link));
        if !waiting.is_empty() {
            out.push(send_now(link, pools.demand(link, &waiting, children, sched)));
        }
    }
}

/// Returns status notes about tasks that no connected worker can run. The notes explain why no
/// suitable workers are being started.
pub(crate) fn pool_notes(pools: &PoolTracker, sched: &Scheduler) -> Vec<Sentence<Note>> {
    // A task may request more of a project-wide resource than the project has in total.
    let oversized_request_note = sched.excessive_request().map(|request| {
        Sentence::from(NoteKind::ProjectHasTooFew {
            needed: request.clone(),
            total: sched.project_resources().clone(),
        })
    });
    if pools.notes().is_empty() {
        return Vec::from_iter(oversized_request_note);
    }
    let tasks_without_worker = sched.unserved_tasks();
    let notes = pools
        .notes()
        .iter()
        .filter(|note| tasks_without_worker.iter().any(|tasks| note.concerns(tasks)));
    notes.map(|note| note.note.clone()).chain(oversized_request_note).collect()
}

/// Returns the reasons why pools start no worker for the waiting task `key`.
pub(crate) fn pool_notes_of(pools: &PoolTracker, sched: &Scheduler, key: TaskKey) -> Vec<String> {
    let task_kind = sched.kind_of_waiting(key);
    let notes =
        pools.notes().iter().filter(|note| task_kind.iter().any(|tasks| note.concerns(tasks)));
    notes.map(|note| note.note.to_sent_text()).collect()
}

/// Returns the pools that are idle for a reason that applies to all tasks, each with the name of
/// its site.
pub(crate) fn idle_pools(pools: &PoolTracker) -> impl Iterator<Item = (String, IdlePool)> {
    let general_notes = pools.notes().iter().filter(|note| note.tasks.is_none());
    general_notes.filter_map(|note| {
        let NoteKind::PoolsIdle { site, pools } = &note.note.typed()?.kind else {
            return None;
        };
        Some((site.clone(), pools.first()?.clone()))
    })
}
