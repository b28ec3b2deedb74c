//! Fills in the parts of a status reply that only the driver knows, such as link statistics and
//! notes.

use muster_host::clock::wall_ms;
use muster_host::runtime::stalls;
use muster_proto::reason::{NoteKind, OmittedItems, Sentence};
use muster_proto::wire::{Answer, Frame, LinkStatus, StatusReply};
use muster_proto::{Peer, Span, Time};
use muster_transfer::ConnectionPool;
use muster_transport::endpoint::{Carrier, Link};
use muster_transport::identity::Credentials;

use super::address_book::NAMED_SITES_MAX;
use super::link_table::LinkTable;

/// Returns the status reply inside a frame, if any.
pub(super) fn status_reply_mut(frame: &mut Frame) -> Option<&mut StatusReply> {
    if let Frame::StatusReply(reply) = frame {
        Some(reply)
    } else if let Frame::InspectReply(reply) = frame
        && let Answer::Overview(overview) = &mut reply.answer
    {
        Some(&mut overview.status)
    } else {
        None
    }
}

/// Adds memory, traffic, and the journal's error, which the state machine does not know.
pub(super) fn fill_status(
    reply: &mut StatusReply,
    links: &LinkTable,
    connections: &ConnectionPool,
    journal_error: Option<&str>,
    now: Time,
) {
    reply.rss_bytes = rss_bytes();
    for status in &mut reply.links {
        fill_link_status(status, links, connections);
    }
    let mut notes = Vec::new();
    for status in &reply.links {
        let Some(link) = links.link_to(&status.peer) else {
            continue;
        };
        let peer = &status.peer;
        notes.extend(
            link.silence(now).map(|time| NoteKind::LinkSilent { peer: peer.clone(), time }),
        );
        // Report the quality of links to children only. The parent reports the link to this
        // process.
        if status.is_below {
            notes.extend(link_quality_notes(peer, link));
        }
    }
    // Limit the notes, because thousands of links may fail at once and would not fit in a reply.
    let omitted_count = notes.len().saturating_sub(NOTES_MAX);
    notes.truncate(NOTES_MAX);
    notes.extend(NoteKind::omitted(omitted_count, OmittedItems::LinkNotes));
    notes.extend(journal_error.map(|error| NoteKind::JournalFailed { error: error.to_owned() }));
    reply.notes.extend(notes.into_iter().map(Sentence::from));
}

/// Adds notes about sites that are not connected to the master: sites whose rules exclude the
/// project, and sites that should have connected.
pub(super) fn add_missing_sites(
    reply: &mut StatusReply,
    addresses: &super::AddressBook,
    mut excluding_sites: Vec<String>,
) {
    let is_linked = |site: &str| {
        let peers = reply.links.iter().map(|link| &link.peer);
        (peers.chain(reply.sites.iter().map(|status| &status.peer))).any(|peer| peer.site == site)
    };
    excluding_sites.retain(|site| !is_linked(site));
    let note = addresses
        .unreached_note(|site| is_linked(site) || excluding_sites.iter().any(|name| name == site));
    reply.notes.splice(..0, note.map(Sentence::from));
    if excluding_sites.is_empty() {
        return;
    }
    // Do not report these sites as lost, because they disconnected on purpose.
    reply.notes.retain(|note| !matches!(note.typed().map(|note| &note.kind), Some(NoteKind::SiteLost { site }) if excluding_sites.contains(site)));
    if let Some(activity) = &mut reply.activity {
        activity.sites.retain(|site| !site.is_lost() || !excluding_sites.contains(&site.site));
    }
    excluding_sites.truncate(NAMED_SITES_MAX);
    let has_other_sites = !reply.links.is_empty();
    reply
        .notes
        .insert(0, NoteKind::ExcludedBySites { sites: excluding_sites, has_other_sites }.into());
}

/// Adds the time until this process's and its host's certificates expire, and any renewal problems.
pub(super) fn add_certificates(reply: &mut StatusReply, credentials: &Credentials) {
    let report = credentials.report();
    let time_left = Span(report.expires_ms.saturating_sub(wall_ms()).saturating_mul(1_000));
    reply.certificates_left = Some(
        reply.certificates_left.map_or(time_left, |children_left| children_left.min(time_left)),
    );
    // Insert at the front, because a parent forwards only a site's first few notes.
    let notes = report.notes.into_iter().map(Sentence::from);
    reply.notes.splice(..0, notes);
}

/// Returns notes if the link to a peer uses TCP or loses many packets.
fn link_quality_notes(peer: &Peer, link: &Link) -> impl Iterator<Item = NoteKind> {
    let statistics = link.statistics();
    let loss_rate = statistics.lost_packets as f64 / statistics.sent_packets.max(1) as f64;
    let is_lossy = statistics.sent_packets >= LOSS_PACKETS_MIN && loss_rate > LOSS_RATE_THRESHOLD;
    let lossy = is_lossy.then(|| NoteKind::LinkLossy {
        peer: peer.clone(),
        lost_per_mille: (1e3 * loss_rate).round() as u32,
    });
    let by_tcp =
        matches!(link.carrier(), Carrier::Tcp).then(|| NoteKind::LinkByTcp { peer: peer.clone() });
    by_tcp.into_iter().chain(lossy)
}

/// Maximum number of notes about links in a reply.
const NOTES_MAX: usize = 20;
/// The minimum number of sent packets for a meaningful loss rate.
const LOSS_PACKETS_MIN: u64 = 1_000;
/// The loss rate above which a note is shown. Congestion alone causes less loss.
const LOSS_RATE_THRESHOLD: f64 = 0.02;

fn fill_link_status(status: &mut LinkStatus, links: &LinkTable, connections: &ConnectionPool) {
    let control = links.link_to(&status.peer).map(|link| link.statistics());
    let bulk = connections.statistics(&status.peer);
    for statistics in control.iter().chain(&bulk) {
        status.sent_bytes += statistics.sent_bytes;
        status.received_bytes += statistics.received_bytes;
    }
    if let Some(statistics) = control.or(bulk) {
        status.rtt_us = u64::try_from(statistics.rtt.as_micros()).unwrap_or(u64::MAX);
    }
}

/// Returns this process's resident memory, or 0 if it is unknown. Safe to call in the event loop,
/// because reading the `/proc` file takes only microseconds.
fn rss_bytes() -> u64 {
    let memory = procfs::process::Process::myself().and_then(|process| process.statm());
    memory.map_or(0, |memory| memory.resident * procfs::page_size())
}

/// Adds notes about this host's problems. They go at the front, because a parent forwards only the
/// first few notes.
pub(super) fn add_host_notes(reply: &mut StatusReply, credentials: &Credentials) {
    let notes = stalls::stalled_disks()
        .into_iter()
        .map(|disk| NoteKind::DiskStalled { worker: None, disk })
        .chain(crate::host_notes::for_project(&credentials.peer().name))
        .chain(crate::host_notes::refusal_notes(credentials));
    reply.notes.splice(..0, notes.map(Sentence::from));
    // Refusals are remembered and passed on for a while, so they outlast a site's upgrade.
    reply.notes.retain(|note| match note.typed().map(|note| &note.kind) {
        Some(NoteKind::ReleaseMismatch(refused)) => {
            reply.links.iter().all(|link| link.peer != refused.peer)
        }
        _ => true,
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_is_measured() {
        assert!(rss_bytes() > 1 << 20);
    }
}
