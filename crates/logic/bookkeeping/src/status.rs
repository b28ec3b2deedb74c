//! Builds the list of network links and the notes (warnings) for `muster status`. The IO driver
//! later fills in each link's byte counts and round-trip time.

use muster_proto::limits::NOTES_PER_SITE_MAX;
use muster_proto::reason::{HostFailure, NoteKind, OmittedItems};
use muster_proto::wire::LinkStatus;
use muster_proto::{MasterId, Peer, Role, Time};

use crate::{ChildRegistry, ConnectedChild};
use muster_sched::Scheduler;

impl ChildRegistry {
    /// Describes the links to connected workers and foremen whose role passes `is_listed`.
    pub fn link_statuses(
        &self,
        sched: &Scheduler,
        is_listed: fn(Role) -> bool,
    ) -> impl Iterator<Item = LinkStatus> {
        let listed = self.connected().filter(move |child| is_listed(child.peer.role));
        listed.map(|ConnectedChild { id, peer, .. }| LinkStatus {
            is_below: true,
            slots: sched.slot_count(id),
            leased: sched.lease_count(id),
            ..parent_link_status(peer)
        })
    }

    /// Returns notes about workers and foremen that are disconnected, or quarantined after
    /// failures.
    pub fn notes(&self, now: Time, sched: &Scheduler) -> Vec<NoteKind> {
        let mut disconnected = self.disconnected();
        let listed = disconnected.by_ref().take(NAMED_MAX);
        let mut notes: Vec<NoteKind> = listed
            .filter_map(|(child, until)| {
                Some(NoteKind::ChildSilent {
                    child: self.peer_of(child)?.clone(),
                    tasks: sched.lease_count(child),
                    wait: until.since(now),
                })
            })
            .collect();
        notes.extend(NoteKind::omitted(disconnected.count(), OmittedItems::SilentChildren));
        let mut quarantined = sched.quarantined();
        let listed = quarantined.by_ref().take(NAMED_MAX);
        notes.extend(listed.filter_map(|quarantine| {
            Some(NoteKind::Quarantined {
                child: self.peer_of(quarantine.child)?.clone(),
                wait: quarantine.until.since(now),
                cause: quarantine.cause,
            })
        }));
        notes.extend(NoteKind::omitted(quarantined.count(), OmittedItems::QuarantinedChildren));
        notes
    }
}

/// Returns notes about the hosts and sites on which tasks fail. Includes only masters that pass
/// `is_visible`.
pub fn host_notes(
    now: Time,
    sched: &Scheduler,
    is_visible: impl Fn(MasterId) -> bool,
) -> Vec<NoteKind> {
    let mut failures: Vec<&HostFailure> = Vec::new();
    for (_, failure) in sched.failing_hosts(now).filter(|(master, _)| is_visible(*master)) {
        // Deduplicate, so that several workers on one host produce one note.
        let is_duplicate = failures.iter().any(|existing| {
            (&existing.site, &existing.host, &existing.program)
                == (&failure.site, &failure.host, &failure.program)
        });
        failures.extend((!is_duplicate).then_some(failure));
    }
    let listed = failures.into_iter().take(NAMED_MAX).cloned();
    listed.map(NoteKind::HostFails).collect()
}

/// The maximum number of notes of one kind that each name a worker, foreman or host. The kinds
/// "disconnected" and "quarantined" each get half of a site's notes, and each needs one last note
/// to say how many names were omitted.
const NAMED_MAX: usize = NOTES_PER_SITE_MAX / 2 - 1;

/// Describes the link to a parent.
pub fn parent_link_status(peer: &Peer) -> LinkStatus {
    LinkStatus {
        peer: peer.clone(),
        is_below: false,
        slots: 0,
        leased: 0,
        sent_bytes: 0,
        received_bytes: 0,
        rtt_us: 0,
    }
}
