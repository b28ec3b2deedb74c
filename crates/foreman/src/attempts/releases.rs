//! Handles a parent's `Ack`, `Cancel`, `Stop` and `Revise` frames, by ending leases and dropping
//! results from the spool.

use std::collections::BTreeSet;

use muster_bookkeeping::Cache;
use muster_proto::machine::Output;
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::task::Template;
use muster_proto::wire::Revise;
use muster_proto::wire::{Ack, Cancel, CloseCode, Stop};
use muster_proto::{AttemptId, LinkId};
use muster_proto::{MasterId, Span, TaskKey};

use crate::attempts::leases::{LeaseStage, SiteLeases};
use crate::durable::journal::SpoolJournal;
use crate::links::parent_links::ParentLinks;
use crate::links::site_links::SiteLinks;
use crate::{Effect, SpoolEvent};

/// Drops results that a parent has acknowledged.
pub(crate) fn release_acknowledged(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    parents: &ParentLinks,
    journal: &mut SpoolJournal,
    link: LinkId,
    ack: &Ack,
    out: &mut Vec<Effect>,
) {
    if !parents.is_route_to(link, ack.master) {
        return;
    }
    let attempts = ack.attempts.iter();
    let attempts =
        attempts.map(|(task, attempt_no)| AttemptId::new(ack.master, *task, *attempt_no));
    let spooled = attempts.filter(|attempt| journal.spool().results.contains_key(attempt));
    release_results(leases, cache, journal, spooled.collect(), out);
}

/// Cancels attempts, including finished attempts whose results are being downloaded or are spooled.
///
/// A result is kept if its attempt overlapped. The master must learn that the task's files may be
/// corrupt.
pub(crate) fn cancel_attempts(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    journal: &mut SpoolJournal,
    link: LinkId,
    cancel: &Cancel,
    out: &mut Vec<Effect>,
) {
    if !links.parents.contains(link) {
        let code = CloseCode::WrongRole;
        return out.push(Output::Close { link, code });
    }
    if !links.parents.is_route_to(link, cancel.master) {
        return;
    }
    let mut spooled = Vec::new();
    for (task, attempt_no) in &cancel.attempts {
        let attempt = AttemptId::new(cancel.master, *task, *attempt_no);
        if leases.has_lease(attempt) {
            leases.cancel(cache, links, attempt.key);
        }
        if leases.arrivals.get(attempt).is_some_and(|result| !result.ran.has_overlapped()) {
            leases.arrivals.cancel(cache, links, attempt);
        }
        if journal
            .spool()
            .results
            .get(&attempt)
            .is_some_and(|run_result| !run_result.has_overlapped())
        {
            spooled.push(attempt);
        }
    }
    release_results(leases, cache, journal, spooled, out);
}

/// Stops attempts. If a connected child holds the attempt, the child stops it and then reports it.
/// Other attempts are reported as evicted at once.
pub(crate) fn stop_attempts(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    link: LinkId,
    stop: &Stop,
) {
    if !links.parents.is_route_to(link, stop.master) {
        return;
    }
    for (task, attempt_no) in &stop.attempts {
        let attempt = AttemptId::new(stop.master, *task, *attempt_no);
        let Some(lease) = leases.by_task.get_mut(&attempt.key) else {
            continue;
        };
        if lease.attempt_no != *attempt_no || lease.stage == LeaseStage::Arriving {
            continue;
        }
        if let LeaseStage::Leased { child } = lease.stage
            && let Some(child_link) = links.children.link_of(child)
        {
            lease.is_revoked = true;
            leases.end_speculative_execution(links, attempt.key);
            links.outbox.stop(child_link, attempt);
        } else {
            leases.cancel(cache, links, attempt.key);
            let end = AttemptEnd::Lost(Loss::Evicted);
            links.report(attempt.key, attempt.attempt_no, end);
        }
    }
}

/// Handles a parent's notice that the options of some attempts have changed. Unstarted attempts go
/// back to the parent, and running ones continue.
pub(crate) fn revise_attempts(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    link: LinkId,
    revise: &Revise,
) {
    for (task, attempt_no) in &revise.attempts {
        let attempt = AttemptId::new(revise.master, *task, *attempt_no);
        if links.parents.is_route_to(link, revise.master) && leases.has_lease(attempt) {
            return_unless_started(leases, cache, links, attempt.key, revise.time_limit);
        }
    }
}

/// Gives back the unstarted leases for which `is_barred` returns `true`. Running attempts continue.
pub(crate) fn return_unstarted(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    is_barred: impl Fn(MasterId, &Template) -> bool,
) {
    let barred = leases.by_task.iter().filter(|(key, lease)| {
        lease.assigned().is_some_and(|task| is_barred(key.master, &task.template))
    });
    for key in BTreeSet::from_iter(barred.map(|(key, _)| *key)) {
        // Pass a time limit of zero to leave running attempts unchanged: a child only applies a new
        // limit if it is longer than the current one.
        return_unless_started(leases, cache, links, key, Some(Span::ZERO));
    }
}

/// Gives a lease back to the parent unless its attempt has started.
///
/// If a child holds the lease, only the child knows whether the attempt has started. The child
/// therefore gets a `Revise` frame. It gives back a waiting attempt, and extends the time limit of
/// a running attempt to `time_limit`.
fn return_unless_started(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    key: TaskKey,
    time_limit: Option<Span>,
) {
    let Some(lease) = leases.by_task.get_mut(&key) else {
        return;
    };
    lease.is_revoked = true;
    let attempt = AttemptId { key, attempt_no: lease.attempt_no };
    match lease.holder() {
        Some(child) => {
            let children = [child].into_iter().chain(leases.sched.speculative_child_of(key));
            for link in children.filter_map(|child| links.children.link_of(child)) {
                links.outbox.revise(link, attempt, time_limit);
            }
        }
        // The attempt has ended, and its result is being downloaded.
        None if lease.stage == LeaseStage::Arriving => {}
        None => leases.end_as_lost(cache, links, key, Loss::Returned),
    }
}

/// Drops results from the spool. Files are unpinned only once, even if a frame names a result
/// twice.
fn release_results(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    journal: &mut SpoolJournal,
    mut attempts: Vec<AttemptId>,
    out: &mut Vec<Effect>,
) {
    if attempts.is_empty() {
        return;
    }
    attempts.sort_unstable();
    attempts.dedup();
    for attempt in &attempts {
        leases.successors.take_successors(attempt.key);
        if let Some(run_result) = journal.spool().results.get(attempt) {
            run_result.files().for_each(|file| cache.unpin(file.digest));
        }
    }
    journal.record(SpoolEvent::Released(attempts), out);
}
