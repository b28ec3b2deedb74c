//! The members of the catalog that any client of this process has seen.
//!
//! A daemon creates new clients long after it starts, for example when a standby takes over. The
//! replicas that were configured at startup may no longer exist by then.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// The addresses of the members, by federation and by an address through which they were learned.
static SEEN: Mutex<BTreeMap<(String, String), Vec<String>>> = Mutex::new(BTreeMap::new());

/// Notes the `members` of the catalog that a client of these `replicas` has reached.
pub(super) fn note(federation: &str, replicas: &[String], members: &[String]) {
    let mut seen = SEEN.lock().unwrap_or_else(PoisonError::into_inner);
    for replica in replicas {
        seen.insert((federation.to_owned(), replica.clone()), members.to_vec());
    }
}

/// Returns the members that were seen last through any of these replicas.
pub(super) fn beside(federation: &str, replicas: &[String]) -> Vec<String> {
    let seen = SEEN.lock().unwrap_or_else(PoisonError::into_inner);
    let lists = replicas
        .iter()
        .filter_map(|replica| seen.get(&(federation.to_owned(), replica.clone())));
    lists.flatten().cloned().collect()
}
