//! Handles the start, completion or failure of an input file's download, by updating the leases
//! that wait for the file.
//!
//! A file can be *streamed*: passed on to children while the foreman is still downloading it. A
//! task may therefore be assigned to a child before its inputs are complete.

use std::sync::Arc;

use muster_bookkeeping::Cache;
use muster_proto::machine::FetchResult;
use muster_proto::outcome::{AttemptEnd, Failure, Loss, RunResult};
use muster_proto::{Digest, LinkId, Role, TaskKey};

use crate::Effect;
use crate::attempts::leases::{Lease, LeaseMap, LeaseStage, SiteLeases};
use crate::links::parent_links::ParentLinks;
use crate::links::site_links::SiteLinks;

/// Unblocks the tasks that wait for a file, because the file has begun to arrive and can be
/// streamed to children.
pub(crate) fn start_streaming(leases: &mut SiteLeases, cache: &mut Cache, digest: Digest) {
    if leases.admission.is_limited() {
        // Do not stream while disk space is short, because the whole file may not fit.
        return;
    }
    for key in cache.start_streaming(digest) {
        note_input_arrived(leases, cache, key);
    }
}

/// Handles an interrupted download. The tasks in `streamed_to` were unblocked when the file began
/// to arrive. They now wait for it again, unless they are already assigned to a child.
pub(crate) fn wait_for_input_again(leases: &mut SiteLeases, streamed_to: Vec<TaskKey>) {
    for key in streamed_to {
        match leases.by_task.get_mut(&key).map(|lease| &mut lease.stage) {
            Some(LeaseStage::Staging { missing }) => *missing += 1,
            Some(stage @ (LeaseStage::Ready | LeaseStage::Waiting { child: None })) => {
                *stage = LeaseStage::Staging { missing: 1 };
                leases.sched.forget(key);
            }
            Some(
                LeaseStage::Parked
                | LeaseStage::Waiting { .. }
                | LeaseStage::Leased { .. }
                | LeaseStage::Arriving,
            )
            | None => {}
        }
    }
}

/// Fetches a file again because it is missing or damaged in the store. The file comes from a parent
/// that has assigned a task with this input.
pub(crate) fn replace_missing_input(
    by_task: &LeaseMap,
    cache: &mut Cache,
    parents: &ParentLinks,
    digest: Digest,
    out: &mut Vec<Effect>,
) {
    if !cache.is_stored(digest) {
        return;
    }
    let needs_file = |lease: &Lease| {
        let task = lease.assigned();
        task.is_some_and(|task| task.input_name(digest).is_some())
    };
    let dependent_leases = by_task.iter().filter(|(_, lease)| needs_file(lease));
    let parent_links =
        dependent_leases.filter_map(|(key, _)| Some((*key, parents.link_to(key.master)?)));
    let link = parent_links.min().map(|(_, link)| link);
    cache.replace_missing(digest, link, out);
}

/// Returns whether the peer at `link` can say for certain that a task's input does not exist. Only
/// the task's own master can: another master has other files, and a foreman may have lost its
/// files.
pub(crate) fn is_authoritative(parents: &ParentLinks, link: LinkId, key: TaskKey) -> bool {
    let peer = parents.peer_at(link);
    parents.link_to(key.master) == Some(link) && peer.is_some_and(|peer| peer.role == Role::Master)
}

/// Records that one of a lease's inputs has arrived, and queues the lease if it was the last.
pub(crate) fn note_input_arrived(leases: &mut SiteLeases, cache: &mut Cache, key: TaskKey) {
    let lease = leases.by_task.get_mut(&key);
    if let Some(LeaseStage::Staging { missing }) = lease.map(|lease| &mut lease.stage) {
        *missing -= 1;
        if *missing == 0 {
            leases.enqueue(cache, key, None);
        }
    }
}

/// Ends a lease whose input cannot be fetched. If the master does not have the file, the attempt
/// fails. After any other error, the attempt is reported as lost.
///
/// Does nothing if the task was already assigned to a worker while the file was streaming, because
/// the attempt then fails at that worker.
pub(crate) fn fail_input(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    foreman_name: &str,
    key: TaskKey,
    digest: Digest,
    result: FetchResult,
) {
    let Some(lease) = leases.by_task.get(&key) else {
        return;
    };
    let is_unplaced = matches!(
        lease.stage,
        LeaseStage::Staging { .. } | LeaseStage::Waiting { .. } | LeaseStage::Ready
    );
    let Some(task) = lease.assigned().filter(|_| is_unplaced) else {
        return;
    };
    let attempt_no = lease.attempt_no;
    let name = task.input_name(digest);
    // A missing file fails the task, unless the task was leased ahead. The master may simply not
    // have received its predecessors' outputs yet.
    let is_permanent = result == FetchResult::Absent && !lease.is_ahead();
    leases.sched.forget(key);
    match name {
        Some(name) if is_permanent => {
            leases.end(cache, links, key);
            let failure = Err(Failure::InputMissing(name));
            let run_result = RunResult::without_run(foreman_name.to_owned(), failure);
            links.report(key, attempt_no, AttemptEnd::Ran(Arc::new(run_result)));
        }
        Some(_) | None => leases.end_as_lost(cache, links, key, Loss::NotStaged),
    }
}
