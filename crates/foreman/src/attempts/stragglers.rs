//! Attempts that take much longer than others: they are aborted, or run speculatively at another
//! child.

use muster_proto::outcome::Loss;
use muster_proto::wire::Speculate;
use muster_proto::{AttemptId, LinkId, Time};
use muster_sched::{Cache, ChildId, Placement};

use crate::Effect;
use crate::attempts::leases::SiteLeases;
use crate::attempts::{long_runs, placement};
use crate::durable::journal::SpoolJournal;
use crate::links::site_links::SiteLinks;
use crate::links::site_rules::SitePolicy;

/// Aborts slow attempts, or starts speculative runs of them on other children.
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
    leases.needs_turn |= !stragglers.aborted.is_empty();
    for straggler in stragglers.aborted {
        long_runs::vacate(leases, cache, links, straggler.key, Loss::FastAbort);
    }
    for second in stragglers.speculative_runs {
        if leases.may_place_again(policy, second.key) {
            assign_speculative_run(leases, links, journal, second, out);
        } else {
            leases.sched.end_speculative_run(second.key);
        }
    }
    for key in stragglers.requests {
        if let Some((lease, link)) = leases
            .by_task
            .get(&key)
            .zip(links.parents.link_to(key.master))
        {
            links.outbox.speculate(
                link,
                AttemptId {
                    key,
                    attempt_no: lease.attempt_no,
                },
            );
        }
    }
}

/// Forwards a request for speculative runs up to the master, or the master's permit down to the
/// foreman that has the workers and starts the runs.
pub(crate) fn pass_speculation(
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
        let holder = leases
            .sched
            .child_of(attempt.key)
            .filter(|child| leases.is_leased(attempt, *child));
        let below = holder.and_then(|child| links.children.link_of(child));
        let above = links.parents.link_to(frame.master);
        if Some(link) == above && leases.has_lease(attempt) {
            use_permit(leases, links, journal, policy, attempt, below, out);
        } else if let Some(above) = above.filter(|_| Some(link) == below) {
            links.outbox.speculate(above, attempt);
        }
    }
}

/// Starts a permitted speculative run, or passes the permit on over the link `below`.
fn use_permit(
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    journal: &mut SpoolJournal,
    policy: &SitePolicy,
    attempt: AttemptId,
    below: Option<LinkId>,
    out: &mut Vec<Effect>,
) {
    if let Some(below) = below.filter(|link| links.children.foreman_links().contains(link)) {
        links.outbox.speculate(below, attempt);
    } else if leases.may_place_again(policy, attempt.key)
        && let Some(second) = leases.sched.speculate(attempt.key)
    {
        assign_speculative_run(leases, links, journal, second, out);
    } else if leases.sched.speculative_child_of(attempt.key).is_none() {
        placement::report_paced_start(&leases.by_task, links, attempt.key);
    }
}

fn assign_speculative_run(
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    journal: &mut SpoolJournal,
    second: Placement,
    out: &mut Vec<Effect>,
) {
    leases.counts.add_lease();
    placement::assign(
        leases,
        links,
        journal,
        second.child,
        second.key.master,
        &[second.key],
        out,
    );
}

/// Ends the other run of an attempt for which `child` has reported a result. Afterwards, `child`
/// holds the lease.
pub(crate) fn end_other_run(
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    attempt: AttemptId,
    child: ChildId,
) {
    let key = attempt.key;
    let Some(second) = leases.sched.speculative_child_of(key) else {
        return;
    };
    if leases.is_leased(attempt, child) {
        leases.end_speculative_run(links, key);
    } else if second == child && leases.has_lease(attempt) {
        if let Some(first) = leases.sched.child_of(key) {
            leases.cancel_at(links, first, key);
        }
        leases.promote_speculative_run(key);
    }
}
