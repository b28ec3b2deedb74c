//! Handles stragglers. A straggler is either aborted or given a speculative execution.
//!
//! The master may limit how many tasks run at once, or how often they start. A speculative
//! execution of a task with such a limit needs a permit from the master.

use muster_bookkeeping::Cache;
use muster_proto::outcome::Loss;
use muster_proto::wire::Speculate;
use muster_proto::{AttemptId, LinkId, Time};
use muster_sched::{ChildId, Placement};

use crate::Effect;
use crate::attempts::leases::SiteLeases;
use crate::attempts::{long_attempts, placement};
use crate::durable::journal::SpoolJournal;
use crate::links::site_links::SiteLinks;
use crate::links::site_rules::SitePolicy;

/// Aborts slow attempts, or starts speculative executions of them on other children.
pub(crate) fn handle_stragglers(
    now: Time,
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    journal: &mut SpoolJournal,
    policy: &SitePolicy,
    out: &mut Vec<Effect>,
) {
    let stragglers = leases.sched.take_stragglers(now);
    leases.needs_tick |= !stragglers.aborted.is_empty();
    for straggler in stragglers.aborted {
        long_attempts::vacate(leases, cache, links, straggler.key, Loss::FastAbort);
    }
    for speculative_execution in stragglers.speculative_copies {
        if leases.may_place_again(policy, speculative_execution.key) {
            assign_speculative_execution(leases, links, journal, speculative_execution, out);
        } else {
            leases.sched.end_speculative_copy(speculative_execution.key);
        }
    }
    for key in stragglers.permit_requests {
        if let Some((lease, link)) = leases.by_task.get(&key).zip(links.parents.link_to(key.master))
        {
            links.outbox.speculate(link, AttemptId { key, attempt_no: lease.attempt_no });
        }
    }
}

/// Relays a `Speculate` frame. From a child it requests permits, and is forwarded towards the
/// master. From a parent it grants the permits.
pub(crate) fn relay_speculation(
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    journal: &mut SpoolJournal,
    policy: &SitePolicy,
    link: LinkId,
    frame: &Speculate,
    out: &mut Vec<Effect>,
) {
    for (task, attempt_no) in &frame.attempts {
        let attempt = AttemptId::new(frame.master, *task, *attempt_no);
        let holder =
            leases.sched.child_of(attempt.key).filter(|child| leases.is_leased(attempt, *child));
        let child_link = holder.and_then(|child| links.children.link_of(child));
        let parent_link = links.parents.link_to(frame.master);
        if Some(link) == parent_link && leases.has_lease(attempt) {
            use_permit(leases, links, journal, policy, attempt, child_link, out);
        } else if let Some(parent_link) = parent_link.filter(|_| Some(link) == child_link) {
            links.outbox.speculate(parent_link, attempt);
        }
    }
}

/// Starts a speculative execution that the master has permitted. `child_link` leads to the child
/// that holds the attempt. If that child is a foreman, forwards the permit to it instead.
fn use_permit(
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    journal: &mut SpoolJournal,
    policy: &SitePolicy,
    attempt: AttemptId,
    child_link: Option<LinkId>,
    out: &mut Vec<Effect>,
) {
    if let Some(child_link) =
        child_link.filter(|link| links.children.foreman_links().contains(link))
    {
        links.outbox.speculate(child_link, attempt);
    } else if leases.may_place_again(policy, attempt.key)
        && let Some(speculative_execution) = leases.sched.speculate(attempt.key)
    {
        assign_speculative_execution(leases, links, journal, speculative_execution, out);
    } else if leases.sched.speculative_child_of(attempt.key).is_none() {
        // The permit goes unused. For a task submitted with `--delay`, report a start anyway,
        // because the master waits for that report before it starts the next task.
        placement::report_paced_start(&leases.by_task, links, attempt.key);
    }
}

fn assign_speculative_execution(
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    journal: &mut SpoolJournal,
    speculative_execution: Placement,
    out: &mut Vec<Effect>,
) {
    leases.counts.add_lease();
    placement::assign(
        leases,
        links,
        journal,
        speculative_execution.child,
        speculative_execution.key.master,
        &[speculative_execution.key],
        out,
    );
}

/// Cancels the losing copy of an attempt that runs twice, now that `child` has reported a result.
/// Afterwards, `child` holds the lease.
pub(crate) fn end_other_execution(
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    attempt: AttemptId,
    child: ChildId,
) {
    let key = attempt.key;
    let Some(speculative_child) = leases.sched.speculative_child_of(key) else {
        return;
    };
    if leases.is_leased(attempt, child) {
        leases.end_speculative_execution(links, key);
    } else if speculative_child == child && leases.has_lease(attempt) {
        if let Some(original_child) = leases.sched.child_of(key) {
            leases.cancel_at(links, original_child, key);
        }
        leases.promote_speculative_execution(key);
    }
}
