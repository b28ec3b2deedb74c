//! Tracks the addresses that do not answer over UDP.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_proto::{Peer, Role};

/// The time after which TCP is tried as well, for an address that has never answered.
const FIRST_TCP_DELAY: Duration = Duration::from_millis(200);
/// The time for which an open tunnel waits for a last answer by UDP, beyond its own set-up time.
pub(super) const UDP_PROBE_TIME: Duration = Duration::from_millis(100);
/// Failed tries after which TCP is tried for an address that has answered by UDP before. Until then,
/// a restart is more likely than a new firewall, and thousands of workers would all dial twice.
const UDP_TRIES: u32 = 3;
/// The time after which TCP is tried as well in that case.
pub(crate) const TCP_DELAY: Duration = Duration::from_secs(1);
/// The same time for an address that was last reached by TCP.
pub(super) const KNOWN_TCP_DELAY: Duration = Duration::from_millis(50);
/// Addresses to remember. Beyond it all are forgotten: the next tries take longer.
const ADDRESSES_MAX: usize = 10_000;

/// Returns what this process has found out. Workers that share a process, as in a benchmark, each count their own tries.
pub(super) fn tries_of(peer: &Peer) -> Arc<UnansweredTries> {
    static ALL: Mutex<BTreeMap<Option<String>, Arc<UnansweredTries>>> = Mutex::new(BTreeMap::new());
    let worker = (peer.role == Role::Worker).then(|| peer.name.clone());
    Arc::clone(
        ALL.lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(worker)
            .or_default(),
    )
}

/// For each address that has answered, the failed tries since then. A link by TCP counts as [`u32::MAX`] tries.
#[derive(Debug, Default)]
pub(super) struct UnansweredTries(Mutex<BTreeMap<SocketAddr, u32>>);

/// What came of a try.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reached {
    ByUdp,
    ByTcp,
    Not,
}

impl UnansweredTries {
    /// The time after which to try TCP as well; `None` if it is too early.
    pub(super) fn tcp_delay(&self, address: SocketAddr) -> Option<Duration> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match known.get(&address) {
            None => Some(FIRST_TCP_DELAY),
            Some(&u32::MAX) => Some(KNOWN_TCP_DELAY),
            Some(tries) => (*tries >= UDP_TRIES).then_some(TCP_DELAY),
        }
    }

    /// Remembers what came of a try.
    pub(super) fn note(&self, address: SocketAddr, reached: Reached) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= ADDRESSES_MAX {
            known.clear();
        }
        match reached {
            Reached::ByUdp => drop(known.insert(address, 0)),
            Reached::ByTcp => drop(known.insert(address, u32::MAX)),
            Reached::Not => {
                known
                    .entry(address)
                    .and_modify(|tries| *tries = tries.saturating_add(1));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tcp_is_tried_when_udp_has_failed_several_times() {
        let known = UnansweredTries(Mutex::new(BTreeMap::new()));
        let address = SocketAddr::from(([127, 0, 0, 1], 9_123));
        known.note(address, Reached::Not);
        assert_eq!(known.tcp_delay(address), Some(FIRST_TCP_DELAY));
        known.note(address, Reached::ByUdp);
        let delays = [Reached::Not; 3].map(|reached| {
            let delay = known.tcp_delay(address);
            known.note(address, reached);
            delay
        });
        assert_eq!(delays, [None; 3]);
        assert_eq!(known.tcp_delay(address), Some(TCP_DELAY));
        known.note(address, Reached::ByTcp);
        assert_eq!(known.tcp_delay(address), Some(KNOWN_TCP_DELAY));
        known.note(address, Reached::ByUdp);
        assert_eq!(known.tcp_delay(address), None);
    }
}
