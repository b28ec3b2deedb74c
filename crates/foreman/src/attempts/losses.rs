//! Handles attempts that end without a result. The foreman either retries such an attempt on
//! another child, or gives the lease back to the parent that assigned the task.

use muster_bookkeeping::Cache;
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::{AttemptId, LinkId, TaskKey};
use muster_sched::ChildId;

use crate::attempts::arrivals;
use crate::attempts::leases::{Lease, LeaseStage, SiteLeases};
use crate::files::full_disk;
use crate::links::offers::ChildOffers;
use crate::links::site_links::SiteLinks;
use crate::links::site_rules::SitePolicy;
use crate::reserves::is_kept_at_site;

/// Corrects the cause of loss that a child reported, using what only the foreman knows.
pub(crate) fn cause_of_loss(leases: &SiteLeases, key: TaskKey, loss: Loss) -> Loss {
    // `NotStaged` means that the child could not get the task's files. If the foreman itself
    // dropped the inputs because its disk was full, report `Evicted`, as if the worker had been
    // preempted. That cause blames neither the task nor the child.
    let has_dropped_inputs = leases
        .by_task
        .get(&key)
        .is_some_and(|lease| !lease.pins_inputs && lease.assigned().is_some());
    let loss = if loss == Loss::NotStaged && has_dropped_inputs { Loss::Evicted } else { loss };
    // When this foreman aborts an attempt for being too slow, the child reports an eviction. The
    // real cause is `FastAbort`.
    let is_aborted = loss == Loss::Evicted && leases.sched.is_aborted(key);
    if is_aborted { Loss::FastAbort } else { loss }
}

/// Handles the loss of a leased attempt. If `child` refused the task, or its host is faulty or has
/// a full disk, another child retries the attempt. Otherwise the lease goes back to the parent.
pub(crate) fn retry_or_return(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    policy: &SitePolicy,
    child: ChildId,
    key: TaskKey,
    loss: Loss,
) {
    // If a second copy of the attempt is running on another child, that copy takes over.
    if leases.promote_speculative_execution(key) {
        leases.counts.add_loss(loss);
        return;
    }
    // Once a paced task may have started, it is not retried here, because only the master may
    // schedule another start.
    let is_paced = leases.by_task.get(&key).is_some_and(Lease::is_paced);
    let should_retry_here = match loss {
        // This child refuses the task. Exclude it, and check later whether any child is left that
        // could run the task.
        Loss::NotServed => {
            leases.sched.exclude(child, key);
            leases.may_have_stranded = true;
            !(is_paced && leases.sched.is_running(key))
        }
        Loss::HostFault | Loss::DiskFull => leases.sched.can_run_elsewhere(key) && !is_paced,
        Loss::Evicted
        | Loss::LinkLost
        | Loss::Forgotten
        | Loss::FastAbort
        | Loss::WorkerFault
        | Loss::NoSpace
        | Loss::NotStaged
        | Loss::Returned => false,
    };
    if should_retry_here && leases.may_place_again(policy, key) {
        leases.counts.add_loss(loss);
        leases.sched.remove(key);
        leases.enqueue(cache, key, Some(child));
    } else if loss == Loss::NotServed {
        // Report an eviction instead, or the parent would conclude that the whole site refuses the
        // task.
        leases.end_as_lost(cache, links, key, Loss::Evicted);
    } else {
        leases.end_as_lost(cache, links, key, loss);
    }
}

/// Gives up a task that the foreman lists as held by `child`, but that the child no longer has.
/// Ends the lease, and drops any result that was still being downloaded over an earlier connection.
pub(crate) fn give_up_held(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    key: TaskKey,
    child: ChildId,
    loss: Loss,
) {
    let link = links.children.link_of(child);
    let child_results = leases
        .arrivals
        .iter()
        .filter(|(attempt, result)| attempt.key == key && result.child == child);
    // A result is stale if the child reported it over an earlier connection.
    let (current, stale): (Vec<_>, Vec<_>) = child_results
        .map(|(attempt, result)| (*attempt, result.link))
        .partition(|(_, result_link)| Some(*result_link) == link);
    for (attempt, _) in stale {
        if let Some(result) = leases.arrivals.remove(attempt) {
            arrivals::unpin_arrived(cache, &result);
        }
    }
    // The child may have reported another attempt of this task since it reconnected. While that
    // result is being downloaded, the child still holds the task.
    if !current.is_empty() {
        links.children.hold_without_slot(child, key);
    }
    let lease = leases.by_task.get(&key);
    // The lease is affected if `child` held it, or if its result was dropped above.
    let is_lease_affected = match lease.map(|lease| (&lease.stage, lease.attempt_no)) {
        Some((LeaseStage::Leased { child: holder }, _)) => *holder == child,
        Some((LeaseStage::Waiting { child: holder }, _)) => *holder == Some(child),
        Some((LeaseStage::Arriving, attempt_no)) => {
            !leases.arrivals.contains(AttemptId { key, attempt_no })
        }
        Some((LeaseStage::Parked | LeaseStage::Staging { .. } | LeaseStage::Ready, _)) | None => {
            false
        }
    };
    if is_lease_affected && !leases.promote_speculative_execution(key) {
        leases.end_as_lost(cache, links, key, loss);
    }
}

/// Gives up a result because one of its files cannot be fetched. The child may drop the result, and
/// the master retries the task.
pub(crate) fn give_up_result(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    link: LinkId,
    attempt: AttemptId,
) {
    let result = leases.arrivals.get(attempt);
    if result.is_none_or(|result| result.link != link) {
        return;
    }
    leases.arrivals.cancel(cache, links, attempt);
    if leases.has_lease(attempt) {
        leases.end_as_lost(cache, links, attempt.key, Loss::NotStaged);
    } else {
        let end = AttemptEnd::Lost(Loss::NotStaged);
        links.report(attempt.key, attempt.attempt_no, end);
    }
}

/// Gives stranded leases, which no child can run, back to their parents, because another site may
/// be able to run them.
pub(crate) fn return_stranded(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    offers: &ChildOffers,
    spool: &crate::Spool,
) {
    let may_have_stranded = std::mem::take(&mut leases.may_have_stranded);
    if !offers.has_changed() && !may_have_stranded {
        return;
    }
    full_disk::return_too_large(leases, cache, links);
    let must_stay = |key| {
        leases
            .by_task
            .get(&key)
            .is_some_and(|lease| is_kept_at_site(spool, &links.parents, key, lease))
    };
    for (key, loss) in leases.sched.take_stranded(must_stay) {
        leases.end_as_lost(cache, links, key, loss);
    }
}
