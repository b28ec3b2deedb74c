//! Preserves the progress of long-running attempts, in two situations.
//!
//! An attempt that must move to another host is vacated.
//!
//! When a child disconnects, the foreman eventually gives up the child's attempts. If the child
//! reconnects and is still running one, the foreman *adopts* that attempt by creating a lease for
//! it.

use muster_bookkeeping::Cache;
use muster_proto::machine::{Gate, Output};
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::wire::{HeldAttempt, Inventory, Vacate};
use muster_proto::{AttemptId, LinkId, Span, TaskKey, Time};

use crate::attempts::leases::{Lease, LeaseStage, SiteLeases};
use crate::durable::journal::SpoolJournal;
use crate::links::parent_links::ParentLinks;
use crate::links::site_links::SiteLinks;
use crate::links::site_rules::SitePolicy;
use crate::{Effect, SiteState, Spool};

/// Which attempt continues when a parent assigns a task that may already be leased.
pub(crate) enum Precedence {
    /// The new attempt continues. Any lease of an earlier attempt has ended.
    New,
    /// The assignment is stale: its attempt is not newer than the leased attempt, which continues.
    Stale,
    /// The earlier, leased attempt continues, because it has made much more progress. The parent
    /// must adopt or cancel it.
    Earlier(HeldAttempt),
}

/// Vacates the attempts that a parent wants to run elsewhere.
pub(crate) fn vacate_attempts(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    link: LinkId,
    frame: &Vacate,
) {
    for (task, attempt_no) in &frame.attempts {
        let attempt = AttemptId::new(frame.master, *task, *attempt_no);
        if links.parents.is_route_to(link, frame.master) && leases.has_lease(attempt) {
            vacate(leases, cache, links, attempt.key, Loss::Evicted);
        }
    }
}

/// Returns a lease to its parent. If the task can save a checkpoint, the child is asked to save
/// one, and the lease ends only when the child reports the attempt. Does nothing if the attempt has
/// already ended and its result files are `Arriving`.
pub(crate) fn vacate(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    key: TaskKey,
    loss: Loss,
) {
    let Some(lease) =
        leases.by_task.get_mut(&key).filter(|lease| lease.stage != LeaseStage::Arriving)
    else {
        return;
    };
    if let LeaseStage::Leased { child } = lease.stage {
        let may_save = lease.assigned().is_none_or(|task| task.template.checkpoint);
        if let Some(link) = links.children.link_of(child).filter(|_| may_save) {
            lease.is_revoked = true;
            links.outbox.vacate(link, AttemptId { key, attempt_no: lease.attempt_no });
            return leases.end_speculative_execution(links, key);
        }
        leases.cancel_at(links, child, key);
    }
    leases.end_as_lost(cache, links, key, loss);
}

/// Returns whether to adopt `held`, an attempt that a child is running without a lease. It must
/// have run for at least `ADOPTION_RUN_TIME_MIN`, and for longer than any leased attempt of the
/// same task.
pub(crate) fn is_worth_adopting(
    now: Time,
    leases: &SiteLeases,
    spool: &Spool,
    policy: &SitePolicy,
    held: &HeldAttempt,
) -> bool {
    let HeldAttempt { attempt, run_time, .. } = *held;
    // Whether the current lease is for another attempt that has made less progress and may be
    // replaced.
    let is_replaceable = |lease: &Lease| {
        lease.attempt_no != attempt.attempt_no
            && lease.stage != LeaseStage::Arriving
            && lease.run_time(now) < run_time
            && may_prefer_earlier(lease)
    };
    run_time >= ADOPTION_RUN_TIME_MIN
        && policy.rules.state != SiteState::Stopped
        && spool.parent_by_master.contains_key(&attempt.key.master)
        && leases.by_task.get(&attempt.key).is_none_or(is_replaceable)
        && !leases.arrivals.contains(attempt)
        && !spool.results.contains_key(&attempt)
}

/// Decides whether the newly assigned attempt `new` replaces the attempt that is already leased.
/// For example, attempt 1 has run here for an hour, but the master considered it lost and now
/// assigns attempt 2. Attempt 1 continues, unless attempt 2 starts from a checkpoint that covers
/// almost the whole hour. `saved` is the run time that this checkpoint covers.
///
/// The attempt that does not continue is reported as evicted. That may seem unnecessary for attempt
/// 1, which the parent has already given up, but the parent may be adopting it at this moment.
pub(crate) fn resolve_precedence(
    now: Time,
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    new: AttemptId,
    saved: Span,
) -> Precedence {
    let key = new.key;
    let Some(lease) = leases.by_task.get(&key) else {
        return Precedence::New;
    };
    let held = lease.to_held(now, key);
    if held.attempt.attempt_no >= new.attempt_no {
        return Precedence::Stale;
    }
    let evicted = AttemptEnd::Lost(Loss::Evicted);
    // Keep the earlier attempt if it is well ahead of the checkpoint that the new one starts from.
    if !lease.is_revoked
        && may_prefer_earlier(lease)
        && held.run_time >= saved + ADOPTION_RUN_TIME_MIN
    {
        links.report(key, new.attempt_no, evicted);
        Precedence::Earlier(held)
    } else {
        leases.cancel(cache, links, key);
        links.report(key, held.attempt.attempt_no, evicted);
        Precedence::New
    }
}

/// Returns whether the task's options allow an earlier attempt to replace a later one. The options
/// of an adopted lease are unknown here, so this returns `true` and leaves the check to the master.
fn may_prefer_earlier(lease: &Lease) -> bool {
    lease
        .assigned()
        .is_none_or(|task| muster_bookkeeping::may_prefer_earlier_attempt(&task.template))
}

/// Tells the parent that the attempt `held` is running, so that the parent adopts or cancels it.
pub(crate) fn report_running_attempt(
    parents: &ParentLinks,
    journal: &SpoolJournal,
    held: HeldAttempt,
    out: &mut Vec<Effect>,
) {
    if let Some(link) = parents.link_to(held.attempt.key.master) {
        // Mark the list as incomplete, so that the parent does not give up the unlisted attempts.
        let frame =
            Inventory { held: vec![held], last: false, settled: false, ..Default::default() }
                .into();
        out.push(Output::Send { link, frame, gate: Gate::Durable(journal.last()) });
    }
}

/// The run time that an attempt needs to be adopted after it was given up. A shorter attempt is
/// cheap to repeat, and may have been cancelled deliberately.
const ADOPTION_RUN_TIME_MIN: Span = Span::secs(10);
