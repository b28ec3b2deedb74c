//! Decides how soon a connection attempt (a dial) falls back from UDP to TCP. The delay
//! depends on how the address answered earlier dials.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_proto::sync::Locked as _;
use muster_proto::{Peer, Role};

/// The delay before also trying TCP, for an address that has never answered.
const FIRST_TCP_DELAY: Duration = Duration::from_millis(200);
/// After a TCP fallback has opened, UDP is probed once more. The probe times out after
/// `UDP_PROBE_TIME` plus the time that the fallback took to open.
pub(super) const UDP_PROBE_TIME: Duration = Duration::from_millis(100);
/// Number of failed attempts before TCP is tried for an address that has answered over UDP before.
///
/// If such a peer stops answering, it is more likely to be restarting than to be behind a new
/// firewall. Trying TCP at once would only make thousands of workers dial it twice.
const FAILURES_BEFORE_TCP: u32 = 3;
/// The delay before also trying TCP, for an address that has answered over UDP before, but has
/// since failed `FAILURES_BEFORE_TCP` times.
pub(crate) const TCP_DELAY: Duration = Duration::from_secs(1);
/// The delay before also trying TCP, for an address that was last reached over TCP.
pub(super) const KNOWN_TCP_DELAY: Duration = Duration::from_millis(50);
/// Maximum number of addresses to remember. A full map is cleared, which only slows down the next
/// attempts.
const ADDRESSES_MAX: usize = 10_000;

/// Returns this process's dial history. Workers that share a process, as in a benchmark, each have
/// their own history.
pub(super) fn dial_history(peer: &Peer) -> Arc<DialHistory> {
    // Keyed by worker name. All other roles share the entry `None`.
    static HISTORIES: Mutex<BTreeMap<Option<String>, Arc<DialHistory>>> =
        Mutex::new(BTreeMap::new());
    let worker = (peer.role == Role::Worker).then(|| peer.name.clone());
    Arc::clone(HISTORIES.locked().entry(worker).or_default())
}

/// The number of failed attempts since each address last answered. An address that was last reached
/// over TCP has the marker [`u32::MAX`] instead. An address that has never answered has no entry.
#[derive(Debug, Default)]
pub(super) struct DialHistory(Mutex<BTreeMap<SocketAddr, u32>>);

/// How a dial attempt reached the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DialOutcome {
    ByUdp,
    ByTcp,
    /// The peer answered over neither UDP nor TCP.
    Not,
}

impl DialHistory {
    /// Returns the delay before also trying TCP, or `None` if UDP has not failed often enough.
    pub(super) fn tcp_delay(&self, address: SocketAddr) -> Option<Duration> {
        let history = self.0.locked();
        match history.get(&address) {
            None => Some(FIRST_TCP_DELAY),
            Some(&u32::MAX) => Some(KNOWN_TCP_DELAY),
            Some(failures) => (*failures >= FAILURES_BEFORE_TCP).then_some(TCP_DELAY),
        }
    }

    /// Records the result of a dial attempt.
    pub(super) fn record(&self, address: SocketAddr, outcome: DialOutcome) {
        let mut history = self.0.locked();
        if history.len() >= ADDRESSES_MAX {
            history.clear();
        }
        match outcome {
            DialOutcome::ByUdp => drop(history.insert(address, 0)),
            DialOutcome::ByTcp => drop(history.insert(address, u32::MAX)),
            DialOutcome::Not => {
                history
                    .entry(address)
                    .and_modify(|failures| *failures = failures.saturating_add(1));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tcp_is_tried_when_udp_has_failed_several_times() {
        let history = DialHistory(Mutex::new(BTreeMap::new()));
        let address = SocketAddr::from(([127, 0, 0, 1], 9_123));
        history.record(address, DialOutcome::Not);
        assert_eq!(history.tcp_delay(address), Some(FIRST_TCP_DELAY));
        history.record(address, DialOutcome::ByUdp);
        // Once UDP has worked, the next three attempts use only UDP, although they all fail.
        let delays = [DialOutcome::Not; 3].map(|outcome| {
            let delay = history.tcp_delay(address);
            history.record(address, outcome);
            delay
        });
        assert_eq!(delays, [None; 3]);
        assert_eq!(history.tcp_delay(address), Some(TCP_DELAY));
        history.record(address, DialOutcome::ByTcp);
        assert_eq!(history.tcp_delay(address), Some(KNOWN_TCP_DELAY));
        history.record(address, DialOutcome::ByUdp);
        assert_eq!(history.tcp_delay(address), None);
    }
}
