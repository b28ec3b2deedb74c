//! Records when, and from which address, each federation member last connected to a daemon on the
//! certificate authority's host.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Mutex;

use muster_proto::Digest;
use muster_proto::sync::Locked as _;

use super::{Credentials, key_files};
use muster_host::clock::wall_ms;

/// A member's most recent connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contact {
    /// The member's IP address.
    pub host: IpAddr,
    /// The time of the connection, in milliseconds since 1970.
    pub at_ms: u64,
}

/// Records that the member with `key` has connected from `host`. The record is written in the
/// background, at most once a minute per member. Does nothing if this process has no access to the
/// authority's directory.
pub(crate) fn record(credentials: &Credentials, key: Digest, host: IpAddr) {
    static LAST_CONTACTS: Mutex<BTreeMap<Digest, Contact>> = Mutex::new(BTreeMap::new());
    let Some(dir) = credentials.authority_dir() else {
        return;
    };
    let host = host.to_canonical();
    let at_ms = wall_ms();
    let mut recorded = LAST_CONTACTS.locked();
    if recorded.get(&key).is_some_and(|last| at_ms.abs_diff(last.at_ms) < INTERVAL_MS) {
        return;
    }
    recorded.insert(key, Contact { host, at_ms });
    muster_host::runtime::key_files::pool().try_spawn(move || {
        // Ignore errors, because the member list then just shows an older contact.
        if dir.join(format!("members/{key}.pem")).exists()
            && key_files::ensure_private_dir(&dir.join(DIR)).is_ok()
        {
            fs::write(dir.join(DIR).join(key.to_string()), format!("{host} {at_ms}\n")).ok();
        }
    });
}

/// Returns the last contact of the member `key`. `dir` is the authority's directory.
pub(super) fn read(dir: &Path, key: &Digest) -> Option<Contact> {
    let text = fs::read_to_string(dir.join(DIR).join(key.to_string())).ok()?;
    let (host, at_ms) = text.trim().split_once(' ')?;
    Some(Contact { host: host.parse().ok()?, at_ms: at_ms.parse().ok()? })
}

const DIR: &str = "contacts";
const INTERVAL_MS: u64 = 60_000;
