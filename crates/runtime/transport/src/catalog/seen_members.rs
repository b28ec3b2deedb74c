//! A process-wide cache of the addresses of the catalog's servers.
//!
//! A client starts with configured addresses (`replicas`), and then learns the addresses of the
//! current servers (`members`).
//!
//! A daemon creates new clients long after it starts, for example when a standby master takes over.
//! The configured servers may no longer exist by then, so a new client also tries the members that
//! earlier clients have seen.

use std::collections::BTreeMap;
use std::sync::Mutex;

use muster_proto::sync::Locked as _;

/// The latest member addresses of each catalog. The key is the federation and the address of one
/// configured replica.
static SEEN: Mutex<BTreeMap<(String, String), Vec<String>>> = Mutex::new(BTreeMap::new());

/// Records the `members` reported to a client that is configured with `replicas`.
pub(super) fn record(federation: &str, replicas: &[String], members: &[String]) {
    let mut seen = SEEN.locked();
    for replica in replicas {
        seen.insert((federation.to_owned(), replica.clone()), members.to_vec());
    }
}

/// Returns the member addresses last recorded for any of `replicas`.
pub(super) fn lookup(federation: &str, replicas: &[String]) -> Vec<String> {
    let seen = SEEN.locked();
    let lists =
        replicas.iter().filter_map(|replica| seen.get(&(federation.to_owned(), replica.clone())));
    lists.flatten().cloned().collect()
}
