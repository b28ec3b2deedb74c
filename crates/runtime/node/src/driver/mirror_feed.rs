//! The state that a master's event loop shares with its replication tasks. These tasks mirror the
//! master to a standby, take backups, and fence the master once another process has taken over.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_proto::machine::Record;
use muster_proto::reason::NoteKind;
use muster_proto::sync::Locked as _;
use muster_proto::wire::{StandbyState, StandbyStatus, StatusReply};
use muster_proto::{Digest, Epoch, Lsn, Peer, Role, Span, Time};
use muster_standby::Backlog;
use muster_transport::endpoint::Link;
use tokio::sync::Notify;

/// Passes the event loop's journal records and file deletions to the standby. Also tells the event
/// loop up to which record it may send acknowledgements.
#[derive(Debug)]
pub struct MirrorFeed {
    state: Mutex<FeedState>,
    /// Wakes the threads that send the backlog.
    appended: Condvar,
    /// Wakes the event loop.
    changed: Notify,
}

/// What the master knows about its standby.
#[derive(Clone, Debug)]
pub(crate) struct StandbyProgress {
    pub host: String,
    pub state: StandbyState,
    /// The last record that the standby has confirmed.
    pub confirmed: Lsn,
}

/// A host that was refused as a standby.
#[derive(Debug)]
pub(crate) struct RefusedHost {
    pub at: Time,
    pub host: String,
    pub key: Digest,
}

/// The shared state. One lock covers both `last_record` and `limit`, so that no record can be
/// appended while a new limit is being computed.
#[derive(Debug)]
pub(crate) struct FeedState {
    /// The last record of the journal.
    pub last_record: Lsn,
    /// The last record on this host's disk.
    pub durable: Lsn,
    /// The last record that may be acknowledged to peers. Later records wait for the standby.
    pub limit: Lsn,
    /// Changes that the standby has not confirmed. `None` if there is no standby or it fell too far
    /// behind.
    pub backlog: Option<Backlog>,
    /// Number of running backups. No file is deleted while this is non-zero.
    pub backups: u32,
    pub standby: Option<StandbyProgress>,
    pub last_refused_host: Option<RefusedHost>,
    /// Whether the project's owner has revoked the permission of the most recent standby. The
    /// status then does not report that standby as lost.
    pub is_standby_denied: bool,
    /// The keys of the hosts that may run a standby. Their users may submit tasks.
    pub standby_hosts: Vec<Digest>,
    /// The keys of the standby hosts whose users may act as the project's owner.
    pub deputies: Vec<Digest>,
    /// Standby hosts that this master could not connect to, with the addresses that it tried.
    pub unreachable_hosts: BTreeMap<String, Vec<String>>,
    /// Sites whose policy excludes this project, with the time of each site's last report.
    pub excluding_sites: BTreeMap<String, Time>,
    /// Whether users are to be disconnected, so that they look for a successor.
    pub redirects_users: bool,
    /// Set once this master has been replaced and must stop.
    pub successor: Option<SuccessorNotice>,
}

impl FeedState {
    /// Stops the master. Only the first reason is kept.
    pub fn fence(&mut self, successor: SuccessorNotice) {
        self.successor.get_or_insert(successor);
    }
}

/// How a master learned that another process has taken over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SuccessorNotice {
    /// The catalog names a successor. Contains the successor's epoch, if known.
    Catalog(Option<Epoch>),
    /// Another project has taken the name in the catalog, and sites now serve that project.
    Name,
    /// The given foreman serves the successor.
    Foreman(Peer),
    /// Another process holds the state directory's lock. The text describes that process.
    Lock(String),
}

impl fmt::Display for SuccessorNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SuccessorNotice::Catalog(Some(epoch)) => write!(
                f,
                "the catalog names another master of this project, with epoch {}",
                epoch.0
            ),
            SuccessorNotice::Catalog(None) => {
                f.write_str("the catalog names a later master of this project")
            }
            SuccessorNotice::Name => {
                f.write_str("another project has taken this project's name in the catalog")
            }
            SuccessorNotice::Foreman(peer) => write!(
                f,
                "the foreman {}/{} serves another master with a copy of this state",
                peer.site, peer.name
            ),
            SuccessorNotice::Lock(holder) => {
                write!(f, "the lock on the state directory was lost: {holder}")
            }
        }
    }
}

impl MirrorFeed {
    /// Returns whether the peer is a submitter on one of the hosts in `deputies`.
    pub(crate) fn is_deputy(&self, link: &Link) -> bool {
        link.peer().role == Role::Submitter
            && link.host_key().is_some_and(|key| self.lock().deputies.contains(&key))
    }

    /// Returns whether the peer is on one of the `standby_hosts`.
    pub(crate) fn is_on_standby_host(&self, link: &Link) -> bool {
        link.host_key().is_some_and(|key| self.lock().standby_hosts.contains(&key))
    }

    /// Creates the feed of a journal whose records up to `last` are durable.
    pub(crate) fn new(last: Lsn) -> MirrorFeed {
        let state = FeedState {
            last_record: last,
            durable: last,
            limit: Lsn(u64::MAX),
            backlog: None,
            backups: 0,
            standby: None,
            last_refused_host: None,
            is_standby_denied: false,
            standby_hosts: Vec::new(),
            deputies: Vec::new(),
            unreachable_hosts: BTreeMap::new(),
            excluding_sites: BTreeMap::new(),
            redirects_users: false,
            successor: None,
        };
        MirrorFeed { state: Mutex::new(state), appended: Condvar::new(), changed: Notify::new() }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, FeedState> {
        self.state.locked()
    }

    /// Changes the state, and wakes the event loop.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut FeedState) -> T) -> T {
        let result = change(&mut self.lock());
        self.changed.notify_one();
        result
    }

    /// Stops the master.
    pub(crate) fn fence(&self, successor: SuccessorNotice) {
        self.change(|state| state.fence(successor));
    }

    /// Blocks until the event loop calls `flush` or `timeout` expires.
    pub(crate) fn wait<'a>(
        &self,
        state: MutexGuard<'a, FeedState>,
        timeout: Duration,
    ) -> MutexGuard<'a, FeedState> {
        self.appended.wait_timeout(state, timeout).unwrap_or_else(PoisonError::into_inner).0
    }

    /// Waits until another task has changed the state; cancel safe.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Returns the last record that may be acknowledged once it is locally durable.
    pub(super) fn ack_limit(&self) -> Lsn {
        let state = self.lock();
        if state.successor.is_some() { Lsn(0) } else { state.limit }
    }

    pub(super) fn add_record(&self, now: Time, record: &impl Record) {
        let mut state = self.lock();
        state.last_record.0 += 1;
        if let Some(backlog) = &mut state.backlog {
            let mut bytes = Vec::new();
            record.encode(&mut bytes);
            backlog.push_record(now, bytes, record.files());
        }
        state.backlog.take_if(|backlog| backlog.is_full());
    }

    pub(super) fn add_deletions(&self, digests: &[Digest]) {
        if let Some(backlog) = &mut self.lock().backlog {
            digests.iter().for_each(|digest| backlog.push_deletion(*digest));
        }
    }

    /// Publishes the last durable record and wakes the sender threads. Called at the end of each
    /// event loop iteration.
    pub(super) fn flush(&self, durable: Lsn) {
        let mut state = self.lock();
        state.durable = durable;
        if state.backlog.is_some() || state.backups > 0 {
            self.appended.notify_all();
        }
    }

    /// Adds the standby's state and any related warnings to a status reply.
    pub(super) fn fill_status(&self, now: Time, reply: &mut StatusReply) {
        let feed = self.lock();
        let standby = feed
            .standby
            .clone()
            .filter(|standby| standby.state != StandbyState::Lost || !feed.is_standby_denied);
        reply.standby = standby.map(|standby| {
            let oldest = feed.backlog.as_ref().and_then(Backlog::oldest_record_time);
            let lag = oldest.map_or(Span::ZERO, |at| now.since(at));
            Box::new(StandbyStatus {
                host: standby.host,
                state: standby.state,
                lag_records: feed.last_record.0.saturating_sub(standby.confirmed.0),
                lag,
            })
        });
        let unresponsive = reply
            .standby
            .as_deref()
            .filter(|standby| matches!(standby.state, StandbyState::Blocking | StandbyState::Lost));
        reply
            .notes
            .extend(unresponsive.map(|standby| NoteKind::StandbySilent(standby.clone()).into()));
        if let Some(RefusedHost { host, key, .. }) = feed
            .last_refused_host
            .as_ref()
            .filter(|refused| now.since(refused.at) < REFUSAL_DISPLAY_TIME)
        {
            let host = host.clone();
            let key = key.to_string();
            reply.notes.push(NoteKind::StandbyRefused { host, key }.into());
        }
        if let Some(StandbyProgress { host, state, .. }) = &feed.standby
            && *state != StandbyState::Lost
            && let Some(addresses) = feed.unreachable_hosts.get(host).cloned()
        {
            let host = host.clone();
            reply.notes.push(NoteKind::StandbyUnreachable { host, addresses }.into());
        }
    }

    /// Returns the sites that have recently reported that their policy excludes this project.
    pub(super) fn excluding_sites(&self, now: Time) -> Vec<String> {
        let sites = &mut self.lock().excluding_sites;
        sites.retain(|_, reported_at| now.since(*reported_at) < REFUSAL_DISPLAY_TIME);
        sites.keys().cloned().collect()
    }
}

/// How long the status shows a refused standby, or a site that excludes the project. The standby
/// and the site contact the master more often than this, so the note stays while the problem lasts.
const REFUSAL_DISPLAY_TIME: Span = Span::secs(15);
