//! Waits for late sites.
//!
//! Such a site has probably been working, so the master neither repeats nor automatically cancels
//! its tasks for a while. Other tasks are leased as usual. The master counts as having been away
//! if it has slept or restarted, or if it was cut off from all its sites.

use std::collections::BTreeMap;

use muster_bookkeeping::ChildRegistry;
use muster_proto::limits::FOREMAN_GRACE;
use muster_proto::reason::NoteKind;
use muster_proto::{LinkId, Peer, Span, TaskId, Time};

use super::{ReserveSite, Reserves};
use crate::DurableState;
use crate::attempts::Attempts;
use crate::attempts::leases::Leases;

/// A time in which the master was away.
#[derive(Clone, Copy, Debug)]
pub(super) struct Absence {
    end: Time,
    length: Span,
    /// Whether the absence was not measured, but inferred from another site's results.
    is_inferred: bool,
}

impl Absence {
    /// Whether the sites have given up their links meanwhile. Such a link may look alive for
    /// minutes, because QUIC takes the absence for a long round trip.
    fn has_ended_links(&self) -> bool {
        self.length >= DEAD_LINK_DELAY
    }
}

/// The late sites, each with the end of its wait.
#[derive(Debug, Default)]
pub(super) struct LateSites {
    pub until: BTreeMap<Peer, Time>,
    /// Whether `until` must be computed again.
    pub is_stale: bool,
}

impl Reserves {
    /// Notes that the master has been away for `length`, until now.
    pub fn note_absence(&mut self, now: Time, length: Span) {
        for site in self.sites.values_mut() {
            site.forget_survived_absence(now);
            let earlier = site.missed.map_or(Span::ZERO, |absence| absence.length);
            site.missed = Some(Absence { end: now, length: earlier + length, is_inferred: false });
        }
        self.late.is_stale = true;
    }

    /// Called before a known site reconnects. If no site is connected, the master was cut off, and
    /// the other sites will probably follow.
    pub(super) fn note_first_return(&mut self, now: Time) {
        let is_cut_off = self.sites.values().all(|site| site.connection.is_none());
        let last_contact = self.sites.values().filter_map(|site| site.absent_since).max();
        if is_cut_off && let Some(length) = last_contact.map(|at| now.since(at)) {
            for site in self.sites.values_mut() {
                site.missed.get_or_insert(Absence { end: now, length, is_inferred: false });
            }
        }
    }

    /// Notes a result from a site's reserve. If the master never noticed that the site was cut off,
    /// its host was suspended with its clock, and the links of the other sites are dead too.
    pub(super) fn note_result(&mut self, now: Time, link: LinkId) {
        if self.site_at(link).is_some_and(|(_, site)| std::mem::take(&mut site.had_dead_link)) {
            for site in self
                .sites
                .values_mut()
                .filter(|site| site.reconciled().is_some_and(|(_, own)| own != link))
            {
                site.missed.get_or_insert(Absence {
                    end: now,
                    length: Span::ZERO,
                    is_inferred: true,
                });
            }
            self.late.is_stale = true;
        }
    }

    /// Notes a frame from `link`. Unless the frame was buffered, the link has outlasted the absence.
    pub fn note_frame(&mut self, now: Time, link: LinkId) {
        if !self.late.until.is_empty()
            && let Some((_, site)) =
                self.site_at(link).filter(|(_, site)| site.absent_since.is_none())
        {
            self.late.is_stale |=
                site.missed.take_if(|absence| now > absence.end + BUFFER_DELAY).is_some();
        }
    }

    /// Returns a note for each late site, unless it is reporting or may be about to.
    pub fn late_notes(&self, now: Time) -> impl Iterator<Item = NoteKind> {
        self.late.until.iter().filter_map(move |(foreman, until)| {
            let site = self.sites.get(foreman)?;
            let is_silent = site.connection.is_none()
                || !site.is_reporting && now > site.missed?.end + DEAD_LINK_DELAY;
            is_silent
                .then(|| NoteKind::SiteLate { site: foreman.site.clone(), wait: until.since(now) })
        })
    }

    /// Returns until when the master waits for a foreman, if it is late.
    pub fn late_until(&self, foreman: &Peer) -> Option<Time> {
        self.late.until.get(foreman).copied()
    }
}

impl ReserveSite {
    /// Forgets an absence of the master if the site's link has outlasted it.
    pub(super) fn forget_survived_absence(&mut self, now: Time) {
        if self.reconciled().is_some() {
            self.missed.take_if(|absence| {
                !absence.has_ended_links() && now > absence.end + DEAD_LINK_DELAY
            });
        }
    }

    fn late_until(&self, name: &str, children: &ChildRegistry) -> Option<Time> {
        let after_absence = self.missed.and_then(|absence| {
            if self.reconciled().is_none() || absence.has_ended_links() {
                Some(absence.end + children.grace_after_absence(name, absence.length))
            } else {
                absence.is_inferred.then_some(absence.end + DEAD_LINK_DELAY)
            }
        });
        // The results of a site that has just reconnected come in several frames.
        let while_reporting = self.absent_since.filter(|_| self.is_reporting);
        after_absence.max(while_reporting.map(|since| since + FOREMAN_GRACE))
    }
}

impl Leases {
    /// Returns the late site that may have run `task`, if there is one.
    pub fn late_site_of(&self, state: &DurableState, task: TaskId) -> Option<&Peer> {
        let late = &self.reserves.late.until;
        if late.is_empty() {
            return None;
        }
        // A restarted master has forgotten its leases, but a chain's reserved successors show
        // where its first task was.
        let mut chain = [task].into_iter().chain(state.successors_of(task));
        let foreman = match self.tasks.holder_of(task) {
            Some(child) => self.children.peer_of(child)?,
            None => &chain.find_map(|task| state.reserves.get(task))?.holder,
        };
        late.get_key_value(foreman).map(|(foreman, _)| foreman)
    }
}

impl Attempts {
    /// Withholds the tasks of the sites that have become late, and releases those of the sites that
    /// no longer are. Returns whether a wait has ended.
    pub fn update_late_sites(&mut self, now: Time, state: &DurableState) -> bool {
        let Leases { reserves, children, sched, .. } = &mut self.leases;
        let is_due = reserves.late.until.values().any(|until| *until <= now);
        if !std::mem::take(&mut reserves.late.is_stale) && !is_due {
            return false;
        }
        let late = reserves.sites.iter().filter_map(|(foreman, site)| {
            let until = site.late_until(&foreman.site, children).filter(|until| *until > now)?;
            Some((foreman.clone(), until))
        });
        let mut ended = std::mem::replace(&mut reserves.late.until, late.collect());
        for (foreman, until) in &reserves.late.until {
            children.postpone_grace_end(now, foreman, Some(*until));
            if ended.remove(foreman).is_some() {
                continue;
            }
            let reserved = state.reserves.held_by(foreman).map(|(task, _)| task);
            for task in reserved
                .flat_map(|task| state.open_predecessors_of(task).iter().copied().chain([task]))
            {
                let key = state.key(task);
                if sched.is_queued(key) {
                    // Without its hint, the task keeps its entry when it leaves the queue.
                    sched.set_reserve_hint(key, None);
                    sched.remove(key);
                    self.queues.withheld.insert(task);
                }
            }
        }
        for foreman in ended.keys() {
            children.postpone_grace_end(now, foreman, None);
        }
        if ended.is_empty() {
            return false;
        }
        reserves.request_plan();
        let withheld = std::mem::take(&mut self.queues.withheld);
        for task in withheld.ranges().flat_map(muster_proto::task_set::tasks_of) {
            if self.leases.tasks.holder_of(task).is_none() {
                self.queues.enqueue(state, &mut self.leases, task, None);
            }
        }
        true
    }
}

/// How long the frames that arrived during an absence may take to be handled.
const BUFFER_DELAY: Span = Span::secs(5);
/// The time in which either end normally notices that a link is dead.
const DEAD_LINK_DELAY: Span = Span::secs(20);
