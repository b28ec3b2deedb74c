//! Fills in the parts of a status reply that only the driver knows.

use std::fs;

use muster_proto::wire::{Answer, ExplainReply, Frame, LinkStatus, StatusReply};
use muster_proto::{Span, Time};

use super::link_table::LinkTable;
use muster_transfer::ConnectionPool;
use muster_transport::clock::wall_ms;
use muster_transport::endpoint::{Carrier, Link};
use muster_transport::identity::Credentials;

/// Returns the status that a frame has.
pub(super) fn status_in(frame: &mut Frame) -> Option<&mut StatusReply> {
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
        // The other end mentions the paths that lead up.
        let path = status.is_below.then(|| describe_path(link)).flatten();
        let silence = link.silence(now);
        let silence =
            silence.map(|time| format!("no answer for {} s", time.as_secs_f64().max(1.0).round()));
        let peer = &status.peer;
        let found = silence.into_iter().chain(path);
        notes.extend(found.map(|note| format!("{}/{}: {note}", peer.site, peer.name)));
    }
    // Thousands of links that fail at once would not fit a reply.
    let more = notes.len().saturating_sub(NOTES_MAX);
    notes.truncate(NOTES_MAX);
    notes.extend((more > 0).then(|| format!("{more} more notes about links")));
    reply.notes.extend(notes);
    if let Some(why) = journal_error {
        reply
            .notes
            .push(format!("the journal cannot be written: {why}"));
    }
}

/// Adds when the certificates of this process and its host expire, and what holds up their renewal.
pub(super) fn add_certificates(reply: &mut StatusReply, credentials: &Credentials) {
    let report = credentials.report();
    let left = Span(
        report
            .expires_ms
            .saturating_sub(wall_ms())
            .saturating_mul(1_000),
    );
    reply.certificates_left = Some(
        reply
            .certificates_left
            .map_or(left, |below| below.min(left)),
    );
    // A parent passes on only the first notes of a site.
    let notes = report
        .notes
        .into_iter()
        .map(|note| ExplainReply::line(note.replace(char::is_control, " ")));
    reply.notes.splice(..0, notes);
}

/// Says what is unusual about the way to a peer; nothing about an ordinary one.
fn describe_path(link: &Link) -> Option<String> {
    let statistics = link.statistics();
    let lost = statistics.lost_packets as f64 / statistics.sent_packets.max(1) as f64;
    let is_lossy = statistics.sent_packets >= LOSS_PACKETS_MIN && lost > LOSS_NOTED;
    let lost = is_lossy.then(|| format!("{:.1} % of the packets are lost", 100.0 * lost));
    let by_tcp = "linked by TCP, as UDP is blocked".to_owned();
    match (link.carrier(), lost) {
        (Carrier::Udp, lost) => lost,
        (Carrier::Tcp, Some(lost)) => Some(format!("{by_tcp}; {lost}")),
        (Carrier::Tcp, None) => Some(by_tcp),
    }
}

/// Notes about links in a reply.
const NOTES_MAX: usize = 20;
/// The least packets after which their loss means something.
const LOSS_PACKETS_MIN: u64 = 1_000;
/// The share of lost packets from which it is mentioned. Congestion alone costs less.
const LOSS_NOTED: f64 = 0.02;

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

/// Resident memory of this process; zero if the system does not tell. The kernel generates the file within
/// microseconds, so it may be read in the event loop.
fn rss_bytes() -> u64 {
    let Ok(text) = fs::read_to_string("/proc/self/status") else {
        return 0;
    };
    let kib = text.lines().find_map(|line| {
        line.strip_prefix("VmRSS:")?
            .split_whitespace()
            .next()?
            .parse::<u64>()
            .ok()
    });
    kib.unwrap_or(0) * 1_024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_has_a_size() {
        assert!(rss_bytes() > 1 << 20);
    }
}
