//! A process-wide cache of the catalog's member addresses, shared by all catalog clients.
//!
//! A daemon creates new clients long after it starts, for example when a standby takes over. The
//! replicas that were configured at startup may no longer exist by then, so a new client falls back
//! to this cache.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// The latest member addresses of each catalog. The key is the federation and the address of one
/// configured replica.
static SEEN: Mutex<BTreeMap<(String, String), Vec<String>>> = Mutex::new(BTreeMap::new());

/// Records the `members` reported to a client that is configured with `replicas`.
pub(super) fn record(federation: &str, replicas: &[String], members: &[String]) {
    let mut seen = SEEN.lock().unwrap_or_else(PoisonError::into_inner);
    for replica in replicas {
        seen.insert((federation.to_owned(), replica.clone()), members.to_vec());
    }
}

/// Returns the member addresses last recorded for any of `replicas`.
pub(super) fn lookup(federation: &str, replicas: &[String]) -> Vec<String> {
    let seen = SEEN.lock().unwrap_or_else(PoisonError::into_inner);
    let lists = replicas
        .iter()
        .filter_map(|replica| seen.get(&(federation.to_owned(), replica.clone())));
    lists.flatten().cloned().collect()
}
