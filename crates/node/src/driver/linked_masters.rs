//! Chooses between two masters with the same name that a foreman can reach, and notifies the master
//! that has been replaced.
//!
//! The other master is queried on a separate connection, because a second control link would
//! supersede the first.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_proto::wire::copies::{CopyRequest, Reply};
use muster_proto::wire::{CloseCode, MasterProcess};
use muster_proto::{Peer, Role, Time};
use muster_transfer::stream;
use muster_transport::clock::Clock;
use muster_transport::endpoint::Link;
use muster_transport::identity::Credentials;
use tokio::time::{sleep, timeout};

use crate::copy_request::ask;

/// The process of each master that this foreman serves, or served last.
#[derive(Clone, Debug)]
pub(super) struct LinkedMasters {
    clock: Clock,
    known: Arc<Mutex<BTreeMap<Peer, KnownMaster>>>,
}

#[derive(Clone, Debug)]
struct KnownMaster {
    process: MasterProcess,
    since: Time,
    link: Option<Link>,
}

impl LinkedMasters {
    pub fn new(clock: Clock) -> LinkedMasters {
        LinkedMasters {
            clock,
            known: Arc::default(),
        }
    }

    /// Notes the process at the other end of a link.
    pub fn note(&self, link: &Link, process: MasterProcess) {
        let mut known = self.lock();
        let before = known
            .get(link.peer())
            .filter(|known| known.process.process == process.process);
        let since = before.map_or_else(|| self.clock.now(), |known| known.since);
        known.insert(
            link.peer().clone(),
            KnownMaster {
                process,
                since,
                link: Some(link.clone()),
            },
        );
    }

    /// Notes the end of the link to a peer.
    pub fn disconnect(&self, peer: &Peer) {
        if let Some(known) = self.lock().get_mut(peer) {
            known.link = None;
        }
    }

    /// Compares the master at `address` with the connected master of the same name, and notifies
    /// and disconnects whichever has been replaced.
    pub async fn compare(&self, peer: &Peer, address: SocketAddr, credentials: &Credentials) {
        if peer.role == Role::Master && credentials.peer().role == Role::Foreman {
            // If the comparison times out, both masters keep running.
            timeout(
                COMPARE_TIMEOUT,
                self.try_to_compare(peer, address, credentials),
            )
            .await
            .ok();
        }
    }

    async fn try_to_compare(
        &self,
        peer: &Peer,
        address: SocketAddr,
        credentials: &Credentials,
    ) -> Option<()> {
        let mut other = ask(address, credentials, &CopyRequest::Identify)
            .await
            .ok()?;
        let (Reply::Process(running), true) = (&other.reply, other.link.peer() == peer) else {
            return None;
        };
        // A link that has just been opened has not named its process yet.
        let (linked, known) = loop {
            let known = self.lock().get(peer).cloned();
            match known.and_then(|known| Some((known.link.clone()?, known))) {
                Some(found) => break found,
                None => sleep(POLL_INTERVAL).await,
            }
        };
        match running.rank(known.process, self.clock.now().since(known.since))? {
            Ordering::Greater => linked.close(CloseCode::OtherCopy),
            Ordering::Less => {
                stream::write(&mut other.sending, &[1]).await.ok()?;
                other.link.closed().await;
            }
            Ordering::Equal => {}
        }
        Some(())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Peer, KnownMaster>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

const COMPARE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
