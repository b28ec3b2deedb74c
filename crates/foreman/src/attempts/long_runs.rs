//! Preserves the progress of long attempts. Lets them save a checkpoint before they move, and
//! adopts them again when a lost child reconnects.

use muster_proto::machine::{Gate, Output};
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::wire::{HeldAttempt, Inventory, Vacate};
use muster_proto::{AttemptId, Capabilities, LinkId, Span, TaskKey, Time};
use muster_sched::Cache;

use crate::attempts::leases::{Lease, LeaseStage, SiteLeases};
use crate::durable::journal::SpoolJournal;
use crate::links::parent_links::ParentLinks;
use crate::links::site_links::SiteLinks;
use crate::links::site_rules::SitePolicy;
use crate::{Effect, SiteState, Spool};

/// Which attempt at a task goes on when a parent assigns one.
pub(crate) enum Precedence {
    /// The new one. The lease of an earlier one has ended.
    New,
    /// The leased one, because the new one is not later.
    Stale,
    /// The leased one, because it has come much further. Its parent has to adopt or cancel it.
    Earlier(HeldAttempt),
}

/// Returns the attempts that a parent wants to run elsewhere.
pub(crate) fn vacate_attempts(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    link: LinkId,
    frame: &Vacate,
) {
    for (task, attempt_no) in &frame.attempts {
        let attempt = AttemptId::new(frame.master, *task, *attempt_no);
        if links.parents.brings(link, frame.master) && leases.has_lease(attempt) {
            vacate(leases, cache, links, attempt.key, Loss::Evicted);
        }
    }
}

/// Returns a lease to its parent. One that may have checkpoints ends with its child's report.
pub(crate) fn vacate(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    key: TaskKey,
    loss: Loss,
) {
    let Some(lease) = leases
        .by_task
        .get_mut(&key)
        .filter(|it| it.stage != LeaseStage::Arriving)
    else {
        return;
    };
    if let LeaseStage::Leased { child } = lease.stage {
        let may_save = lease.assigned().is_none_or(|task| task.template.checkpoint)
            && leases.sched.is_capable(child, Capabilities::SNAPSHOTS);
        if let Some(link) = links.children.link_of(child).filter(|_| may_save) {
            lease.is_revoked = true;
            links.outbox.vacate(
                link,
                AttemptId {
                    key,
                    attempt_no: lease.attempt_no,
                },
            );
            return leases.end_speculative_run(links, key);
        }
        leases.cancel_at(links, child, key);
    }
    leases.lose(cache, links, key, loss);
}

/// Whether an attempt without a lease is worth keeping: it has run for long, and is ahead of
/// the attempt that has the lease here.
pub(crate) fn has_come_further(
    now: Time,
    leases: &SiteLeases,
    spool: &Spool,
    policy: &SitePolicy,
    held: &HeldAttempt,
) -> bool {
    let HeldAttempt {
        attempt, run_time, ..
    } = *held;
    let is_behind = |lease: &Lease| {
        lease.attempt_no != attempt.attempt_no
            && lease.stage != LeaseStage::Arriving
            && lease.run_time(now) < run_time
            && may_prefer_earlier(lease)
    };
    run_time >= KEPT_RUN_TIME_MIN
        && policy.rules.state != SiteState::Stopped
        && spool.masters.contains_key(&attempt.key.master)
        && leases.by_task.get(&attempt.key).is_none_or(is_behind)
        && !leases.arrivals.contains(attempt)
        && !spool.results.contains_key(&attempt)
}

/// Ends the lease of an earlier attempt for a new one whose checkpoint holds `saved`, or
/// refuses the new one. The parent learns the end of either: it may be adopting the earlier one
/// at this moment.
pub(crate) fn make_way(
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
    if !lease.is_revoked && may_prefer_earlier(lease) && held.run_time >= saved + KEPT_RUN_TIME_MIN
    {
        links.report(key, new.attempt_no, evicted);
        Precedence::Earlier(held)
    } else {
        leases.cancel(cache, links, key);
        links.report(key, held.attempt.attempt_no, evicted);
        Precedence::New
    }
}

/// A lease that was adopted from a child has no template. Its master then applies the same rule.
fn may_prefer_earlier(lease: &Lease) -> bool {
    lease
        .assigned()
        .is_none_or(|task| muster_sched::may_prefer_earlier_attempt(&task.template))
}

/// Lists an attempt for its parent, which adopts or cancels it.
pub(crate) fn list_for_parent(
    parents: &ParentLinks,
    journal: &SpoolJournal,
    held: HeldAttempt,
    out: &mut Vec<Effect>,
) {
    if let Some(link) = parents.link_to(held.attempt.key.master) {
        let frame = Inventory {
            held: vec![held],
            last: false,
            settled: false,
            ..Default::default()
        }
        .into();
        out.push(Output::Send {
            link,
            frame,
            gate: Gate::Durable(journal.last()),
        });
    }
}

/// The run time from which an attempt that was given up is taken back. A shorter one costs little,
/// and may have been cancelled for a reason.
const KEPT_RUN_TIME_MIN: Span = Span::secs(10);
