//! The queue of incoming connections that wait for a handshake, served newest first.
//!
//! A peer that gets no answer times out and dials again. Hundreds of peers may dial at once, for
//! example after a parent restarts. If the oldest were served first, every answer could go to a
//! peer that has already timed out.

use std::time::Duration;

use muster_proto::{Span, Time};

/// Peers whose first packet has not been answered yet.
#[derive(Debug)]
pub(super) struct Arrivals<P> {
    /// Peers with their arrival times, oldest first.
    waiting: Vec<(Time, P)>,
}

impl<P> Arrivals<P> {
    pub(super) fn new() -> Arrivals<P> {
        Arrivals { waiting: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns whether the backlog is so long that this process counts as overloaded.
    pub(super) fn is_overloaded(&self) -> bool {
        self.waiting.len() > OVERLOAD_BACKLOG
    }

    pub(super) fn push(&mut self, now: Time, peer: P) {
        self.waiting.push((now, peer));
    }

    /// Removes the peer that arrived last.
    pub(super) fn pop(&mut self) -> Option<P> {
        self.waiting.pop().map(|(_, peer)| peer)
    }

    /// Removes the peers that have waited too long. They have either given up or will resend their
    /// first packet.
    pub(super) fn remove_stale(&mut self, now: Time) -> impl Iterator<Item = P> {
        let is_stale = |(since, _): &(Time, P)| now.since(*since) > WAIT_MAX;
        let stale = self.waiting.partition_point(is_stale);
        self.waiting.drain(..stale).map(|(_, peer)| peer)
    }
}

/// Backlog above which the process is overloaded: about a tenth of a second's worth of handshakes.
const OVERLOAD_BACKLOG: usize = 32;
/// How long a peer stays queued. This is a little less than `ANSWER_TIMEOUT`, after which the peer
/// dials again.
const WAIT_MAX: Span = Span::millis(1_500);

/// How long a daemon waits for an answer before it dials again: enough for the first packet and
/// three retransmissions.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_peer_is_served_first_and_stale_peers_are_dropped() {
        let at = |ms: u64| Time(ms * 1_000);
        let mut arrivals = Arrivals::new();
        for (ms, peer) in [(0, "a"), (400, "b"), (1_000, "c"), (1_600, "d")] {
            arrivals.push(at(ms), peer);
        }
        assert_eq!(arrivals.pop(), Some("d"));
        let stale: Vec<_> = arrivals.remove_stale(at(2_000)).collect();
        assert_eq!(stale, ["a", "b"]);
        assert_eq!(arrivals.pop(), Some("c"));
        assert!(arrivals.is_empty());
    }
}
