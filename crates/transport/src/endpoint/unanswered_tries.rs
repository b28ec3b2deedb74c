//! Which addresses do not answer by UDP.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_proto::{Peer, Role};

/// Tries by UDP after which TCP is tried as well. Before, a parent is more likely to restart than to be behind a firewall.
const UDP_TRIES: u32 = 3;
/// The time that UDP has before TCP is tried as well.
pub(crate) const TCP_DELAY: Duration = Duration::from_secs(1);
/// The same for addresses that were reached by TCP only.
pub(super) const KNOWN_TCP_DELAY: Duration = Duration::from_millis(200);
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

/// For each address, how often it was tried without an answer by UDP. A link by TCP counts as [`u32::MAX`] tries.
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
        match known.get(&address)? {
            &u32::MAX => Some(KNOWN_TCP_DELAY),
            tries => (*tries >= UDP_TRIES).then_some(TCP_DELAY),
        }
    }

    /// Remembers what came of a try.
    pub(super) fn note(&self, address: SocketAddr, reached: Reached) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= ADDRESSES_MAX {
            known.clear();
        }
        match reached {
            Reached::ByUdp => drop(known.remove(&address)),
            Reached::ByTcp => drop(known.insert(address, u32::MAX)),
            Reached::Not => {
                let tries = known.entry(address).or_default();
                *tries = tries.saturating_add(1);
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
