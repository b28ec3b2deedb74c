//! Resolves split brain at a foreman. If the foreman can reach two masters with the same name, it
//! works out which master has been replaced, and tells that master to stop.
//!
//! The foreman already has a control link to one master. It queries the other master, the rival,
//! over a replication connection, because a second control link would supersede the first.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_host::clock::Clock;
use muster_proto::sync::Locked as _;
use muster_proto::wire::copies::{CopyRequest, Reply};
use muster_proto::wire::{CloseCode, MasterProcess};
use muster_proto::{Peer, Role, Time};
use muster_transfer::stream;
use muster_transport::endpoint::Link;
use muster_transport::identity::Credentials;
use tokio::time::{sleep, timeout};

use crate::copy_request::send_request;

/// For each master name, the process that this foreman is serving or served last.
#[derive(Clone, Debug)]
pub(super) struct LinkedMasters {
    clock: Clock,
    known: Arc<Mutex<BTreeMap<Peer, KnownMaster>>>,
}

#[derive(Clone, Debug)]
struct KnownMaster {
    /// The master's id, its epoch, and its process's random number.
    identity: MasterProcess,
    /// When the foreman first connected to this process.
    first_connected_at: Time,
    link: Option<Link>,
}

impl LinkedMasters {
    pub fn new(clock: Clock) -> LinkedMasters {
        LinkedMasters { clock, known: Arc::default() }
    }

    /// Records which master process is at the other end of `link`.
    pub fn record_process(&self, link: &Link, identity: MasterProcess) {
        let mut known = self.known.locked();
        let previous =
            known.get(link.peer()).filter(|known| known.identity.process == identity.process);
        let since = previous.map_or_else(|| self.clock.now(), |known| known.first_connected_at);
        known.insert(
            link.peer().clone(),
            KnownMaster { identity, first_connected_at: since, link: Some(link.clone()) },
        );
    }

    /// Records that the link to `peer` has closed.
    pub fn disconnect(&self, peer: &Peer) {
        if let Some(known) = self.known.locked().get_mut(peer) {
            known.link = None;
        }
    }

    /// Compares the master at `address` with the connected master of the same name. The master that
    /// has been replaced is notified and disconnected.
    pub async fn compare(&self, peer: &Peer, address: SocketAddr, credentials: &Credentials) {
        if peer.role == Role::Master && credentials.peer().role == Role::Foreman {
            // If the comparison times out, both masters keep running.
            timeout(COMPARE_TIMEOUT, self.try_to_compare(peer, address, credentials)).await.ok();
        }
    }

    async fn try_to_compare(
        &self,
        peer: &Peer,
        address: SocketAddr,
        credentials: &Credentials,
    ) -> Option<()> {
        let mut rival = send_request(address, credentials, &CopyRequest::Identify).await.ok()?;
        let (Reply::Process(rival_process), true) = (&rival.reply, rival.link.peer() == peer)
        else {
            return None;
        };
        // Wait until the connected master has identified its process, which a new link may not have
        // done yet.
        let (current_link, known) = loop {
            let known = self.known.locked().get(peer).cloned();
            match known.and_then(|known| Some((known.link.clone()?, known))) {
                Some(found) => break found,
                None => sleep(POLL_INTERVAL).await,
            }
        };
        // The rival has replaced the connected master (`Greater`) if it has a higher epoch, or if
        // it took over after the foreman first connected. `Equal` means the same process.
        match rival_process
            .rank(known.identity, self.clock.now().since(known.first_connected_at))?
        {
            Ordering::Greater => current_link.close(CloseCode::OtherCopy),
            Ordering::Less => {
                // This byte tells the rival that it has been replaced.
                stream::write(&mut rival.sending, &[1]).await.ok()?;
                rival.link.closed().await;
            }
            Ordering::Equal => {}
        }
        Some(())
    }
}

const COMPARE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
