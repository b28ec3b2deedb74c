//! Remembers the peers that a process has refused because of their wire version, so that it logs
//! each peer once and can list them in its status.
//!
//! A daemon of another release often reaches only the catalog. Each replica therefore reports its
//! table to its clients, and a master lists those entries too.

use std::collections::BTreeMap;
use std::sync::Mutex;

use muster_host::clock::Clock;
use muster_proto::reason::ReleaseMismatch;
use muster_proto::sync::Locked as _;
use muster_proto::{Peer, Role, Span, Time};

/// The recent refusals of one process.
#[derive(Debug)]
pub struct Refusals {
    clock: Clock,
    table: Mutex<RefusalTable>,
}

impl Default for Refusals {
    fn default() -> Refusals {
        Refusals { clock: Clock::start(), table: Mutex::default() }
    }
}

impl Refusals {
    /// Returns the peers that this process or its catalog has refused, and that may still be
    /// trying. Workers come last, because there may be many.
    pub fn list(&self) -> Vec<ReleaseMismatch> {
        self.table.locked().list(self.clock.now())
    }

    /// Records a refusal, and returns whether the peer is new to the table.
    pub(crate) fn record(&self, mismatch: &ReleaseMismatch) -> bool {
        self.table.locked().record(self.clock.now(), mismatch)
    }

    /// Forgets a daemon that has connected with the right wire version.
    pub(crate) fn forget(&self, peer: &Peer) {
        let mut table = self.table.locked();
        table.own.remove(peer);
        table.of_catalog.retain(|mismatch| mismatch.peer != *peer);
    }

    /// Replaces the refusals that a catalog replica has reported.
    pub(crate) fn set_catalog_report(&self, report: Vec<ReleaseMismatch>) {
        let mut table = self.table.locked();
        table.of_catalog = report;
        table.reported_at = self.clock.now();
    }
}

#[derive(Debug, Default)]
struct RefusalTable {
    /// Each peer's last refusal and its time, by [`key_of`].
    own: BTreeMap<Peer, (ReleaseMismatch, Time)>,
    of_catalog: Vec<ReleaseMismatch>,
    reported_at: Time,
}

impl RefusalTable {
    fn record(&mut self, now: Time, mismatch: &ReleaseMismatch) -> bool {
        self.own.retain(|_, (_, at)| now.since(*at) < REFUSAL_LIFETIME);
        let key = key_of(mismatch);
        // Ignore further peers instead of evicting others, which would be logged again.
        let is_full = self.own.keys().filter(|peer| peer.role == key.role).count() >= PER_ROLE_MAX;
        if is_full && !self.own.contains_key(&key) {
            return false;
        }
        self.own.insert(key, (mismatch.clone(), now)).is_none()
    }

    fn list(&self, now: Time) -> Vec<ReleaseMismatch> {
        let mut latest = BTreeMap::new();
        if now.since(self.reported_at) < REPORT_LIFETIME {
            latest.extend(self.of_catalog.iter().map(|mismatch| (key_of(mismatch), mismatch)));
        }
        for (key, (mismatch, at)) in &self.own {
            if now.since(*at) < REFUSAL_LIFETIME {
                latest.insert(key.clone(), mismatch);
            }
        }
        let mut list = Vec::from_iter(latest.into_values().cloned());
        list.sort_by_key(|mismatch| mismatch.peer.role == Role::Worker);
        list
    }
}

/// Identifies a daemon by its name. A client is identified by its address instead, because every
/// command has a new name.
fn key_of(mismatch: &ReleaseMismatch) -> Peer {
    let peer = &mismatch.peer;
    let name = if peer.role.is_person() { &mismatch.address } else { &peer.name };
    Peer { name: name.clone(), ..peer.clone() }
}

/// The maximum number of remembered peers of each role.
const PER_ROLE_MAX: usize = 256;
/// How long a refusal is remembered. Daemons dial again every two seconds.
const REFUSAL_LIFETIME: Span = Span::secs(30);
/// How long a replica's report holds. The replica repeats it every four seconds.
const REPORT_LIFETIME: Span = Span::secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_new_once_and_is_listed_until_it_stops_trying() {
        let mut table = RefusalTable::default();
        let worker = mismatch(Role::Worker, "w");
        let at = |seconds| Time(0) + Span::secs(seconds);

        let is_new = [0, 20, 40].map(|seconds| table.record(at(seconds), &worker));

        assert_eq!(is_new, [true, false, false]);
        assert_eq!(table.list(at(69)), [worker]);
        assert_eq!(table.list(at(70)), []);
    }

    #[test]
    fn many_workers_and_commands_do_not_displace_a_foreman() {
        let mut table = RefusalTable::default();
        let mut new_count = 0;
        for number in (0..2 * PER_ROLE_MAX).chain(0..2 * PER_ROLE_MAX) {
            for role in [Role::Worker, Role::User] {
                let refused = mismatch(role, &number.to_string());
                new_count += usize::from(table.record(Time(0), &refused));
            }
        }

        table.record(Time(0), &mismatch(Role::Foreman, "f"));

        let roles = Vec::from_iter(table.list(Time(0)).iter().map(|entry| entry.peer.role));
        assert_eq!(
            roles,
            [&[Role::Foreman, Role::User][..], &[Role::Worker; PER_ROLE_MAX]].concat()
        );
        assert_eq!(new_count, PER_ROLE_MAX + 1);
    }

    #[test]
    fn a_report_of_the_catalog_expires_and_repeats_no_own_entry() {
        let own = mismatch(Role::Foreman, "both");
        let reported = |name| ReleaseMismatch {
            own_peer: peer(Role::Catalog, "c"),
            ..mismatch(Role::Foreman, name)
        };
        let of_catalog = vec![reported("both"), reported("other")];
        let mut table = RefusalTable { of_catalog, ..RefusalTable::default() };

        table.record(Time(0), &own);

        assert_eq!(table.list(Time(0)), [own.clone(), reported("other")]);
        assert_eq!(table.list(Time(0) + REPORT_LIFETIME), [own]);
    }

    fn peer(role: Role, name: &str) -> Peer {
        Peer { role, site: "campus".to_owned(), name: name.to_owned() }
    }

    fn mismatch(role: Role, name: &str) -> ReleaseMismatch {
        ReleaseMismatch {
            peer: peer(role, name),
            address: "192.0.2.1".to_owned(),
            release: "a".to_owned(),
            wire_version: 1,
            own_peer: peer(Role::Master, "p"),
            own_release: "b".to_owned(),
            own_wire_version: 2,
        }
    }
}
