//! Records when, and from which address, each member last connected to a daemon on the authority's
//! host.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use muster_proto::Digest;

use super::{Credentials, key_files};
use crate::clock::wall_ms;

/// The last connection of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contact {
    /// The member's IP address.
    pub host: IpAddr,
    /// The time of the connection, in milliseconds since 1970.
    pub at_ms: u64,
}

/// Records a connection from the member with this key, if `own` has access to the authority. The
/// record is written in the background, at most once a minute per member.
pub(crate) fn note(own: &Credentials, key: Digest, host: IpAddr) {
    static NOTED: Mutex<BTreeMap<Digest, Contact>> = Mutex::new(BTreeMap::new());
    let Some(dir) = own.authority_dir() else {
        return;
    };
    let (host, at_ms) = (host.to_canonical(), wall_ms());
    let mut noted = NOTED.lock().unwrap_or_else(PoisonError::into_inner);
    if noted
        .get(&key)
        .is_some_and(|last| at_ms.abs_diff(last.at_ms) < INTERVAL_MS)
    {
        return;
    }
    noted.insert(key, Contact { host, at_ms });
    crate::runtime::key_files::pool().try_spawn(move || {
        // If this fails, the member list shows an earlier contact.
        if dir.join(format!("members/{key}.pem")).exists()
            && key_files::private_dir(&dir.join(DIR)).is_ok()
        {
            fs::write(
                dir.join(DIR).join(key.to_string()),
                format!("{host} {at_ms}\n"),
            )
            .ok();
        }
    });
}

/// Returns the last contact of a member of the authority in `dir`.
pub(super) fn read(dir: &Path, key: &Digest) -> Option<Contact> {
    let text = fs::read_to_string(dir.join(DIR).join(key.to_string())).ok()?;
    let (host, at_ms) = text.trim().split_once(' ')?;
    Some(Contact {
        host: host.parse().ok()?,
        at_ms: at_ms.parse().ok()?,
    })
}

const DIR: &str = "contacts";
const INTERVAL_MS: u64 = 60_000;
