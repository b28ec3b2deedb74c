//! Keeps a standby master's mirror of the primary master's state up to date. The follower finds the
//! primary, reconnects when needed, and stores the *items* that the primary sends, such as journal
//! records and files.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use muster_host::machine::host_name;
use muster_proto::MasterId;
use muster_proto::wire::CloseCode;
use muster_proto::wire::copies::{CopyRequest, MirrorStart, Progress, Reply, Signal};
use muster_standby::{LocalCopy, PRIMARY_TIMEOUT};
use muster_transfer::store_handle::blocking;
use muster_transfer::stream::{self, TransferError};
use muster_transport::catalog::CatalogClient;
use muster_transport::catalog::addresses::resolve;
use muster_transport::catalog::find_project::find_project;
use muster_transport::endpoint::Link;
use muster_transport::identity::Credentials;
use quinn::{RecvStream, SendStream};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::{sleep, timeout};

use super::mirror_dir::MirrorDir;
use super::{HEARTBEAT_INTERVAL, pipe};
use crate::catalog::own_addresses::OwnAddresses;
use crate::copy_request::{
    AcceptedRequest, CopyRequestError, read_message, send_request, write_message,
};

/// What a follower reports to the standby's state machine.
pub(super) enum FollowerEvent {
    /// A control message from the primary, such as a heartbeat.
    Signal(Signal),
    /// A snapshot of the given master's state has replaced the local copy.
    Installed(MasterId, LocalCopy),
}

/// Follows the primary of a project.
pub(super) struct Follower {
    pub project: String,
    pub credentials: Arc<Credentials>,
    pub catalog: CatalogClient,
    /// This process's addresses. The follower must not connect to them, although the catalog may
    /// still list them if this process used to be the primary.
    pub own_addresses: OwnAddresses,
    /// Whether the primary could connect to `own_addresses` at the last check.
    pub is_reachable: AtomicBool,
    /// Locked while a thread writes to the directory.
    pub dir: Arc<Mutex<MirrorDir>>,
    pub events: mpsc::Sender<FollowerEvent>,
}

/// The reason why mirroring stopped.
#[derive(Debug, thiserror::Error)]
enum MirrorError {
    #[error("the catalog names no other master of the project")]
    NoPrimary,
    #[error(transparent)]
    Request(#[from] CopyRequestError),
    #[error("the connection to the primary has ended")]
    Ended,
    #[error("the mirror cannot be stored: {0}")]
    Local(io::Error),
}

impl From<io::Error> for MirrorError {
    fn from(error: io::Error) -> MirrorError {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            MirrorError::Ended
        } else {
            MirrorError::Local(error)
        }
    }
}

impl From<TransferError> for MirrorError {
    fn from(_: TransferError) -> MirrorError {
        MirrorError::Ended
    }
}

impl Follower {
    /// Follows the primary until the task is aborted. Uses the last known addresses while the
    /// catalog is unreachable.
    pub async fn run(self) {
        let mut addresses = Vec::new();
        let mut logged_error = String::new();
        for round in 0..=usize::MAX {
            if let Ok(registered) =
                find_project(&self.catalog, &self.project, CATALOG_TIMEOUT).await
            {
                addresses = registered;
                let own_addresses = resolve(&self.own_addresses.current()).await;
                addresses.retain(|address| !own_addresses.contains(address));
            }
            let error = match addresses.get(round % addresses.len().max(1)) {
                Some(address) => self.follow(*address).await.err().unwrap_or(MirrorError::Ended),
                None => MirrorError::NoPrimary,
            };
            let message = error.to_string();
            let is_logged = message == logged_error
                || matches!(error, MirrorError::Request(CopyRequestError::OtherRelease(_)));
            if !is_logged || matches!(error, MirrorError::Ended) {
                tracing::warn!(why = %message,
                    "not connected to a primary; this master takes over if the catalog lists it \
                     as the primary or as an in-sync standby, and otherwise needs --take-over"
                );
                logged_error = message;
            }
            sleep(if matches!(error, MirrorError::Local(_)) { DISK_PAUSE } else { RETRY_PAUSE })
                .await;
        }
    }

    async fn follow(&self, address: SocketAddr) -> Result<(), MirrorError> {
        // Check reachability before mirroring starts, so that the catalog never lists an
        // unreachable standby.
        if !self.is_reachable.load(Ordering::Relaxed) {
            self.check_reachability(address).await;
        }
        let mut dir = Arc::clone(&self.dir).lock_owned().await;
        let (master, position) = blocking(move || Ok((dir.master(), dir.position()?))).await?;
        let request = CopyRequest::Mirror { host: host_name(), master, position };
        let AcceptedRequest { reply, link, sending: mut send_stream, receiving: mut recv_stream } =
            send_request(address, &self.credentials, &request).await?;
        let (Reply::Mirror(start), true) = (reply, link.peer().name == self.project) else {
            return Err(MirrorError::NoPrimary);
        };
        // A mirror id identifies one snapshot and the journal records that follow it. If the
        // primary replies with the id that this standby has stored, it continues after the last
        // durable record. Otherwise it starts over with a new snapshot.
        let durable = position
            .filter(|position| position.mirror == start.mirror)
            .map(|position| position.durable);
        tracing::info!(%address, epoch = start.epoch.0, needs_snapshot = durable.is_none(), "following the primary");
        let (progress, progress_receiver) = watch::channel(Progress { durable, items: 0 });
        let result = tokio::select! {
            result = self.read_signals(&mut recv_stream) => result,
            result = send_progress(&mut send_stream, progress_receiver) => result,
            result = self.receive_items(&link, start, progress) => result,
            () = self.poll_reachability(address) => Ok(()),
            () = link.close_when_revoked() => Ok(()),
        };
        link.close(CloseCode::Done);
        result
    }

    /// Asks the primary to test whether it can connect to this process, and records the result.
    async fn check_reachability(&self, primary: SocketAddr) {
        let request =
            CopyRequest::CheckReach { host: host_name(), addresses: self.own_addresses.current() };
        match send_request(primary, &self.credentials, &request).await {
            Ok(accepted) => {
                accepted.link.close(CloseCode::Done);
                self.is_reachable.store(true, Ordering::Relaxed);
            }
            Err(CopyRequestError::Refused(_)) => self.is_reachable.store(false, Ordering::Relaxed),
            // Keep the previous result: the primary is down.
            Err(_) => {}
        }
    }

    async fn poll_reachability(&self, primary: SocketAddr) {
        loop {
            sleep(REACHABILITY_INTERVAL).await;
            self.check_reachability(primary).await;
        }
    }

    async fn read_signals(&self, recv_stream: &mut RecvStream) -> Result<(), MirrorError> {
        // The reply to the request counts as the first heartbeat.
        self.events.send(FollowerEvent::Signal(Signal::Heartbeat)).await.ok();
        loop {
            let read =
                timeout(Duration::from_micros(PRIMARY_TIMEOUT.0), read_message(recv_stream)).await;
            let signal = read.map_err(|_| MirrorError::Ended)??;
            self.events.send(FollowerEvent::Signal(signal)).await.ok();
        }
    }

    async fn receive_items(
        &self,
        link: &Link,
        start: MirrorStart,
        progress: watch::Sender<Progress>,
    ) -> Result<(), MirrorError> {
        let mut dir = Arc::clone(&self.dir).lock_owned().await;
        let prepared = blocking(move || {
            let stored_digests = dir.prepare(start, || !progress.is_closed())?;
            Ok((dir, progress, stored_digests))
        });
        let (mut dir, progress, stored_digests) = prepared.await?;
        let (mut send_stream, mut recv_stream) =
            link.open().await.map_err(|_| MirrorError::Ended)?;
        // Tell the primary which files are already stored: a count, followed by the digests.
        let mut list = (stored_digests.len() as u64).to_le_bytes().to_vec();
        list.extend(stored_digests.into_iter().flat_map(|digest| digest.0));
        stream::write(&mut send_stream, &list).await?;
        let events = self.events.clone();
        let on_snapshot = move |(master, copy)| {
            drop(events.blocking_send(FollowerEvent::Installed(master, copy)))
        };
        let (input, receive) = pipe::from_stream(&mut recv_stream);
        let (stored, ()) = tokio::join!(
            blocking(move || dir.receive(start, input, &progress, on_snapshot)),
            receive
        );
        Ok(stored?)
    }
}

/// Reports progress to the primary as soon as more records are durable, and at least once per
/// heartbeat interval.
async fn send_progress(
    send_stream: &mut SendStream,
    mut progress: watch::Receiver<Progress>,
) -> Result<(), MirrorError> {
    loop {
        let current = *progress.borrow_and_update();
        write_message(send_stream, &current).await?;
        if let Ok(Err(_)) = timeout(HEARTBEAT_INTERVAL, progress.changed()).await {
            // The thread that stores the items has exited. Do not return, so that the `select!` in
            // `follow` ends with that thread's error from `receive_items`.
            return std::future::pending().await;
        }
    }
}

const CATALOG_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Retry delay after a disk error. It is long because each attempt may make the primary send a full
/// snapshot.
const DISK_PAUSE: Duration = Duration::from_secs(5);
/// How often reachability is rechecked, in case firewall rules change.
const REACHABILITY_INTERVAL: Duration = Duration::from_secs(5);
