//! Tells masters which attempts were interrupted because a worker's batch job ended, and why the
//! job ended. If a task can never finish within a job, the master then fails the task instead of
//! retrying it forever (guarantee S2).

use muster_bookkeeping::{Departure, JobEnds, send_now};
use muster_proto::wire::{CutAttempt, JobEnded};
use muster_proto::{LinkId, Span, Time};

use crate::Effect;
use crate::attempts::leases::SiteLeases;
use crate::links::site_links::SiteLinks;

/// Records the attempts that are running on the departing worker at `link`.
pub(crate) fn note_departure(
    now: Time,
    job_ends: &mut JobEnds,
    leases: &SiteLeases,
    links: &SiteLinks,
    link: LinkId,
    departure: Departure,
) {
    let describe = |key| {
        let lease = leases.by_task.get(&key)?;
        Some(CutAttempt {
            task: key.task,
            attempt_no: lease.attempt_no,
            saved: (lease.assigned()).map_or(Span::ZERO, |task| task.body.saved_time()),
            run_time: lease.unsaved_time(now),
        })
    };
    job_ends.note_departure(now, link, departure, &links.children, &leases.sched, describe);
}

/// Reports the end of a batch job to the master, if the master is connected. Dropping the report is
/// harmless, because the master gets a new report if a later job ends in the same way.
pub(crate) fn send_job_end(links: &SiteLinks, frame: JobEnded, out: &mut Vec<Effect>) {
    if let Some(link) = links.parents.link_to(frame.master) {
        out.push(send_now(link, frame));
    }
}
