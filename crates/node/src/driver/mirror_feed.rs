//! The state that a master's event loop shares with the async tasks that mirror, back up and fence
//! the master.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_proto::machine::Record;
use muster_proto::reason::NoteKind;
use muster_proto::wire::{StandbyState, StandbyStatus, StatusReply};
use muster_proto::{Digest, Epoch, Lsn, Peer, Role, Span, Time};
use muster_standby::Backlog;
use muster_transport::endpoint::Link;
use tokio::sync::Notify;

/// Feeds the event loop's records and deletions to the standby, and limits which records the event
/// loop may acknowledge.
#[derive(Debug)]
pub struct MirrorFeed {
    state: Mutex<FeedState>,
    /// Wakes the threads that send the backlog.
    appended: Condvar,
    /// Wakes the event loop.
    changed: Notify,
}

/// The shared state. One lock covers `last` and `limit`, so no record escapes a new limit.
#[derive(Debug)]
pub(crate) struct FeedState {
    /// The last record of the journal.
    pub last: Lsn,
    /// The last record on this host's disk.
    pub durable: Lsn,
    /// The last record that may be acknowledged.
    pub limit: Lsn,
    /// What the standby has not confirmed; none without a standby, or if it was too far behind.
    pub backlog: Option<Backlog>,
    /// The backups under way. No file is deleted meanwhile.
    pub backups: u32,
    /// The host and the state of the standby, and the last record that it has confirmed.
    pub standby: Option<(String, StandbyState, Lsn)>,
    /// The last host that was not allowed as the standby, with the time and its key.
    pub refused: Option<(Time, String, Digest)>,
    /// Whether the owner has denied the last standby, which is therefore not shown as lost.
    pub is_standby_denied: bool,
    /// The keys of the standby hosts whose accounts have an owner's rights.
    pub deputies: Vec<Digest>,
    /// The addresses of each standby's host to which the primary could not connect.
    pub unreachable: BTreeMap<String, Vec<String>>,
    /// The sites whose rules exclude the project, each with the time at which it has last said so.
    pub excluding_sites: BTreeMap<String, Time>,
    /// Whether users are to be disconnected, so that they look for a successor.
    pub redirects_users: bool,
    /// The reason to stop.
    pub successor: Option<SuccessorNotice>,
}

impl FeedState {
    /// Stops the master. Only the first reason is kept.
    pub fn fence(&mut self, successor: SuccessorNotice) {
        self.successor.get_or_insert(successor);
    }
}

/// How a master has learned that another process has taken its place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SuccessorNotice {
    /// The catalog names a successor. Contains its epoch, if known.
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
    /// Returns whether the peer is a command of an account that has an owner's rights in this project.
    pub(crate) fn is_deputy(&self, link: &Link) -> bool {
        link.peer().role == Role::Submitter
            && link
                .host_key()
                .is_some_and(|key| self.lock().deputies.contains(&key))
    }

    /// Creates the feed of a journal whose records up to `last` are durable.
    pub(crate) fn new(last: Lsn) -> MirrorFeed {
        let state = FeedState {
            last,
            durable: last,
            limit: Lsn(u64::MAX),
            backlog: None,
            backups: 0,
            standby: None,
            refused: None,
            is_standby_denied: false,
            deputies: Vec::new(),
            unreachable: BTreeMap::new(),
            excluding_sites: BTreeMap::new(),
            redirects_users: false,
            successor: None,
        };
        MirrorFeed {
            state: Mutex::new(state),
            appended: Condvar::new(),
            changed: Notify::new(),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, FeedState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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

    /// Waits until the event loop has added something, or for `timeout`. Blocks.
    pub(crate) fn wait<'a>(
        &self,
        state: MutexGuard<'a, FeedState>,
        timeout: Duration,
    ) -> MutexGuard<'a, FeedState> {
        self.appended
            .wait_timeout(state, timeout)
            .unwrap_or_else(PoisonError::into_inner)
            .0
    }

    /// Waits until another task has changed the state; cancel safe.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Returns the last record that may be acknowledged if it is durable here.
    pub(super) fn limit(&self) -> Lsn {
        let state = self.lock();
        if state.successor.is_some() {
            Lsn(0)
        } else {
            state.limit
        }
    }

    pub(super) fn add_record(&self, now: Time, record: &impl Record) {
        let mut state = self.lock();
        state.last.0 += 1;
        if let Some(backlog) = &mut state.backlog {
            let mut bytes = Vec::new();
            record.encode(&mut bytes);
            backlog.push_record(now, bytes, record.files());
        }
        state.backlog.take_if(|backlog| backlog.is_full());
    }

    pub(super) fn add_deletions(&self, digests: &[Digest]) {
        if let Some(backlog) = &mut self.lock().backlog {
            digests
                .iter()
                .for_each(|digest| backlog.push_forget(*digest));
        }
    }

    /// Ends a turn of the event loop.
    pub(super) fn flush(&self, durable: Lsn) {
        let mut state = self.lock();
        state.durable = durable;
        if state.backlog.is_some() || state.backups > 0 {
            self.appended.notify_all();
        }
    }

    /// Adds the standby to a status.
    pub(super) fn fill_status(&self, now: Time, reply: &mut StatusReply) {
        let feed = self.lock();
        let standby = feed
            .standby
            .clone()
            .filter(|(_, state, _)| *state != StandbyState::Lost || !feed.is_standby_denied);
        reply.standby = standby.map(|(host, state, confirmed)| {
            let oldest = feed.backlog.as_ref().and_then(Backlog::oldest);
            let lag = oldest.map_or(Span::ZERO, |at| now.since(at));
            Box::new(StandbyStatus {
                host,
                state,
                lag_records: feed.last.0.saturating_sub(confirmed.0),
                lag,
            })
        });
        let silent = reply
            .standby
            .as_deref()
            .filter(|standby| matches!(standby.state, StandbyState::Blocking | StandbyState::Lost));
        reply
            .notes
            .extend(silent.map(|standby| NoteKind::StandbySilent(standby.clone()).into()));
        if let Some((_, host, key)) = feed
            .refused
            .as_ref()
            .filter(|(at, ..)| now.since(*at) < REFUSAL_SHOWN)
        {
            let (host, key) = (host.clone(), key.to_string());
            reply
                .notes
                .push(NoteKind::StandbyRefused { host, key }.into());
        }
        if let Some((host, state, _)) = &feed.standby
            && *state != StandbyState::Lost
            && let Some(addresses) = feed.unreachable.get(host).cloned()
        {
            let host = host.clone();
            reply
                .notes
                .push(NoteKind::StandbyUnreachable { host, addresses }.into());
        }
    }

    /// Returns the sites that have lately said that their rules exclude the project.
    pub(super) fn excluding_sites(&self, now: Time) -> Vec<String> {
        let sites = &mut self.lock().excluding_sites;
        sites.retain(|_, told| now.since(*told) < REFUSAL_SHOWN);
        sites.keys().cloned().collect()
    }
}

/// How long the status shows a refused standby or an excluding site. Both repeat their requests at
/// shorter intervals.
const REFUSAL_SHOWN: Span = Span::secs(15);
