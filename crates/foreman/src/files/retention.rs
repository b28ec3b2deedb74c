//! Retention of site outputs. They are protected from eviction until their master frees them.

use std::collections::BTreeMap;

use muster_bookkeeping::{Cache, send_after};
use muster_proto::batch::cut;
use muster_proto::limits::ABSENT_MASTER_GRACE;
use muster_proto::task::FileRef;
use muster_proto::wire::{Inventory, RetainFiles, Retention};
use muster_proto::{Digest, LinkId, MasterId, Peer, Role, Time};

use crate::durable::journal::SpoolJournal;
use crate::links::parent_links::ParentLinks;
use crate::links::site_links::SiteLinks;
use crate::{Effect, SpoolEvent};

/// Retains or frees the files of results, as their master requests.
pub(crate) fn set_retention(
    cache: &mut Cache,
    parents: &ParentLinks,
    journal: &mut SpoolJournal,
    link: LinkId,
    retain: &RetainFiles,
    out: &mut Vec<Effect>,
) {
    let master = retain.master;
    // The request must arrive on the link that leads to the master. A master that has sent no task
    // has no known link yet, so accept any parent link for it. Such a master may already have a
    // file to free, because looking up a file in the site's storage retains that file.
    let is_new_master =
        parents.contains(link) && !journal.spool().parent_by_master.contains_key(&master);
    if !is_new_master && !parents.is_route_to(link, master) {
        return;
    }
    // If the frame names a file twice, the last entry wins.
    let retention_by_file: BTreeMap<Digest, Retention> = retain.files.iter().copied().collect();
    let mut kept = Vec::new();
    let mut freed = Vec::new();
    for (digest, retention) in retention_by_file {
        let is_retained = journal.spool().retained.contains_key(&(master, digest));
        match (retention, cache.bytes_of(digest)) {
            (Retention::Kept, Some(bytes)) if !is_retained => kept.push(FileRef { digest, bytes }),
            (Retention::Freed, _) if is_retained => freed.push(digest),
            (Retention::Kept | Retention::Freed, _) => {}
        }
    }
    kept.iter().for_each(|file| cache.begin_retention(*file));

    if !kept.is_empty() {
        journal.record(SpoolEvent::Kept(master, kept), out);
    }
    if !freed.is_empty() {
        free_retained(cache, journal, master, freed, out);
    }
}

/// Tells a reconnected master which files the site retains for it, so that the master can free the
/// unneeded files. Files would otherwise leak if a request to free them was lost, or if the master
/// was restored from a backup and has forgotten them.
pub(crate) fn send_retained(
    parents: &ParentLinks,
    journal: &SpoolJournal,
    link: LinkId,
    peer: &Peer,
    out: &mut Vec<Effect>,
) {
    let belongs_to_peer = |(master, _): &(MasterId, Digest)| {
        peer.role == Role::Master && parents.is_route_to(link, *master)
    };
    for retained in cut(journal.spool().retained.keys().copied().filter(belongs_to_peer), |_| {
        RETAINED_ENTRY_BYTES
    }) {
        let frame = Inventory {
            held: Vec::new(),
            last: false,
            settled: false,
            retained,
            ..Default::default()
        };
        out.push(send_after(journal.last(), link, frame));
    }
}

/// Frees the outputs of masters that have been disconnected for a long time. A master that
/// reconnects recomputes them. A master that has never connected counts as disconnected since
/// `started`, the foreman's start time.
pub(crate) fn free_outputs_of_absent_masters(
    now: Time,
    cache: &mut Cache,
    links: &SiteLinks,
    journal: &mut SpoolJournal,
    started: Time,
    out: &mut Vec<Effect>,
) {
    for master in Vec::from_iter(journal.spool().parent_by_master.keys().copied()) {
        let since = links
            .masters
            .get(&master)
            .and_then(|master_state| master_state.disconnected_at)
            .unwrap_or(started);
        if links.parents.link_to(master).is_none() && now.since(since) >= ABSENT_MASTER_GRACE {
            free_outputs_of(cache, journal, master, out);
        }
    }
}

/// Frees all files that are retained for a master.
pub(crate) fn free_outputs_of(
    cache: &mut Cache,
    journal: &mut SpoolJournal,
    master: MasterId,
    out: &mut Vec<Effect>,
) {
    let retained_keys = journal.spool().retained.keys().filter(|(owner, _)| *owner == master);
    for freed in cut(retained_keys.map(|(_, digest)| *digest), |_| RETAINED_ENTRY_BYTES) {
        free_retained(cache, journal, master, freed, out);
    }
}

fn free_retained(
    cache: &mut Cache,
    journal: &mut SpoolJournal,
    master: MasterId,
    freed: Vec<Digest>,
    out: &mut Vec<Effect>,
) {
    for digest in &freed {
        cache.mark_obsolete(*digest);
        cache.end_retention(*digest);
    }
    journal.record(SpoolEvent::Freed(master, freed), out);
}

/// The maximum encoded size of a retained file's entry in a frame or record.
const RETAINED_ENTRY_BYTES: usize = 48;
