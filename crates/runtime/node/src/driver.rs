//! Runs a state machine against real links, disks and processes.
//!
//! ```text
//! frames, transfers, ──inputs──> state machine ──outputs──> frames, journal records,
//! timers, journal                                           fetches, local effects
//! ```
//!
//! [`run`] owns the state machine and runs its event loop. Each turn handles the inputs that have
//! arrived, up to a limit, and starts every output without waiting for it. The turn then sends one
//! batch to the journal and wakes each link that has new frames. Slow work (disks, transfers,
//! handshakes, processes) runs in other async tasks and threads, whose results arrive as inputs, so
//! a turn never blocks.
//!
//! Every queue is bounded. If the state machine falls behind, the driver pauses reading from links.
//! If a peer stops reading, the driver disconnects it.
//!
//! `link_task` runs links, `link_table` tracks them, `journal_writer` owns the journal's thread,
//! and [`muster_transfer`] moves files.
//!
//! Masters, foremen and workers share this driver. An effect that only one of these roles has, such
//! as starting a task's process, is performed by that role's [`LocalEffects`].

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use muster_foreman::ServedProjects;
use muster_host::clock::Clock;
use muster_proto::machine::{Input, Machine, Never, Output, Record, Relation};
use muster_proto::{Lsn, Peer, Role};
use muster_transfer::StoreHandle;
use muster_transport::catalog::addresses::GivenAddress;
use muster_transport::endpoint::{Link, LinkRate, Listener};
use muster_transport::identity::Credentials;
use tokio::sync::{mpsc, watch};

use crate::catalog::NamePattern;

mod address_book;
mod admission;
mod child_links;
mod event_loop;
pub(crate) mod journal_writer;
pub(crate) mod link_log;
mod link_table;
mod link_task;
mod linked_masters;
pub(crate) mod mirror_feed;
pub(crate) mod pending_effects;
mod pushed_files;
mod reconnect;
mod shutdown_signals;
mod stall_watch;
mod status;
mod store_tasks;
mod submit_guard;
pub mod waiting_workers;

pub use address_book::{AddressBook, ExpectedSites};
pub use journal_writer::{JournalBackend, JournalLost};
pub use mirror_feed::{MirrorFeed, SuccessorNotice};
pub use shutdown_signals::listen_for_shutdown;
pub(crate) use shutdown_signals::{SHUTDOWN_SIGNALS, exit_after, listen_for_prompt_shutdown};

/// Everything that a driver needs to run the state machine `M`. `H` performs its role-specific
/// effects, whose results have the type `L`.
pub struct DriverConfig<M, L, H> {
    /// The clock for the time stamps of inputs.
    pub clock: Clock,
    /// The identity of this process.
    pub credentials: Arc<Credentials>,
    /// The journal and the number of its next record; `None` for a machine that makes no records.
    pub journal: Option<(Box<dyn JournalBackend>, Lsn)>,
    pub store: StoreHandle,
    /// Rate limit for file contents on links to other sites.
    pub link_rate: Option<LinkRate>,
    /// The parents to dial.
    pub parents: Parents,
    /// Accepts children and users; `None` for a process that does not listen.
    pub acceptor: Option<Acceptor>,
    /// Connects a master to its standby and its backups; `None` for other roles.
    pub copies: Option<Copies>,
    /// Observes the machine between turns.
    pub observer: Option<Observer<M>>,
    /// Performs the effects that only this role has.
    pub effects: H,
    /// The results of `effects`. The caller chooses the channel's capacity.
    pub local_inputs: mpsc::Receiver<L>,
    /// Completes when the machine should start a graceful shutdown (drain); see
    /// [`listen_for_shutdown`].
    pub shutdown: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// Returns whether a draining machine has nothing left to do.
    pub is_drained: fn(&M) -> bool,
    /// Returns how long to wait for `is_drained`. Unfinished work remains in the journal.
    pub drain_timeout: fn(&M) -> Duration,
}

/// Connects a master's driver to the async tasks that copy its state to a standby or a backup.
#[derive(Clone, Debug)]
pub struct Copies {
    /// Receives each new journal record, and holds back acknowledgements until the standby has the
    /// record.
    pub feed: Arc<MirrorFeed>,
    /// Receives incoming replication connections.
    pub links: mpsc::Sender<Link>,
}

/// The parents to dial, and the parents that are connected.
#[derive(Debug)]
pub struct Parents {
    /// The current list of parents. Each is redialled for as long as it stays in the list.
    pub wanted: watch::Receiver<Vec<Parent>>,
    /// Whether to close the link to a parent that is removed from `wanted`. Otherwise the link is
    /// used until it breaks.
    pub closes_unwanted: bool,
    /// The parents that are currently connected.
    pub linked: watch::Sender<BTreeSet<Peer>>,
    /// The projects whose masters may be dialled.
    pub project_rules: watch::Receiver<ProjectRules>,
    /// The catalog's addresses, which are learned from parents and passed on to children. The
    /// catalog is queried when a master stops answering at its configured address.
    pub addresses: AddressBook,
}

/// The projects that a site serves. By default, it serves all projects.
#[derive(Clone, Debug, Default)]
pub struct ProjectRules {
    /// If set, only matching projects are served.
    pub served: Option<NamePattern>,
    /// Matching projects are never served.
    pub banned: Option<NamePattern>,
}

impl ProjectRules {
    /// Returns whether `peer` may send tasks. A foreman is always allowed, because it forwards
    /// tasks from many projects. Those tasks are checked one by one instead.
    fn allow(&self, peer: &Peer) -> bool {
        peer.role != Role::Master || self.allow_project(&peer.name)
    }

    /// Returns whether the site serves a project.
    pub fn allow_project(&self, name: &str) -> bool {
        let matches =
            |pattern: &Option<NamePattern>| pattern.as_ref().map(|pattern| pattern.matches(name));
        matches(&self.served) != Some(false) && matches(&self.banned) != Some(true)
    }

    /// Converts the rules to the form in which the foreman's state machine checks individual tasks.
    pub(crate) fn for_tasks(&self) -> Option<ServedProjects> {
        let rules = self.clone();
        (self.served.is_some() || self.banned.is_some()).then(|| ServedProjects {
            text: format!("{self:?}"),
            allows: Arc::new(move |name| rules.allow_project(name)),
        })
    }
}

impl Parents {
    /// Returns rules that allow all projects.
    pub(crate) fn all_projects() -> watch::Receiver<ProjectRules> {
        let (_, rules) = watch::channel(ProjectRules::default());
        rules
    }

    /// Returns a list that never changes.
    pub fn fixed(parents: Vec<Parent>) -> Parents {
        let (_, wanted) = watch::channel(parents);
        let linked = watch::Sender::default();
        let closes_unwanted = false;
        Parents {
            wanted,
            closes_unwanted,
            linked,
            project_rules: Parents::all_projects(),
            addresses: AddressBook::default(),
        }
    }
}

/// A parent to dial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parent {
    /// Tried in order.
    pub addresses: Vec<SocketAddr>,
    /// The roles that the parent may have.
    pub roles: Vec<Role>,
    /// The expected peer, if it is known.
    pub peer: Option<Peer>,
    /// The configured `HOST:PORT`. It is resolved again when the parent is unreachable, in case the
    /// parent has moved.
    pub name: Option<String>,
}

impl Parent {
    /// Returns a parent that is known by its address only.
    pub fn at(address: SocketAddr, roles: &[Role]) -> Parent {
        Parent { addresses: vec![address], roles: roles.to_vec(), peer: None, name: None }
    }

    /// Returns a parent whose host name is resolved again if it becomes unreachable.
    pub fn named(given: &GivenAddress, roles: &[Role]) -> Parent {
        Parent { name: Some(given.text.clone()), ..Parent::at(given.address, roles) }
    }

    /// Returns whether `other` is the same parent, perhaps at other addresses.
    fn is_same(&self, other: &Parent) -> bool {
        match (&self.peer, &other.peer) {
            (Some(peer), Some(other)) => peer == other,
            (None, None) => self.addresses == other.addresses,
            (Some(_), None) | (None, Some(_)) => false,
        }
    }
}

/// Observes a machine between turns.
pub struct Observer<M> {
    /// Minimum time between two calls.
    pub interval: Duration,
    /// Runs on the event loop, so it must return quickly.
    pub observe: Box<dyn FnMut(&M) + Send>,
}

impl<M> Observer<M> {
    /// Returns an observer that publishes the result of `summarize` whenever it changes.
    pub fn publishing<T>(
        interval: Duration,
        summary: watch::Sender<T>,
        summarize: impl Fn(&M) -> T + Send + 'static,
    ) -> Observer<M>
    where
        T: PartialEq + Send + Sync + 'static,
    {
        let observe = move |machine: &M| {
            let current = summarize(machine);
            summary.send_if_modified(|summary| {
                let has_changed = *summary != current;
                *summary = current;
                has_changed
            });
        };
        Observer { interval, observe: Box::new(observe) }
    }
}

/// Accepts connections.
#[derive(Debug)]
pub struct Acceptor {
    /// The listener, which admits the roles in `relations`.
    pub listener: Listener,
    /// For each role, whether its peers count as children or as users.
    pub relations: Vec<(Role, Relation)>,
    /// The owner of a master's project, who has owner rights even with a submitter certificate, or
    /// the person whose account runs a foreman.
    pub owner: Option<String>,
}

/// Performs role-specific effects. Results are returned through [`DriverConfig::local_inputs`].
pub trait LocalEffects<C> {
    /// Starts `effect` without waiting for it.
    fn perform(&mut self, effect: C);

    /// Starts the effects that were waiting for journal records up to `lsn`. Called after each
    /// turn.
    fn release(&mut self, _lsn: Lsn) {}

    /// Returns whether the driver should regularly pass the machine's status to `observe_status`.
    fn watches_status(&self) -> bool {
        false
    }

    fn observe_status(&mut self, _status: &muster_proto::wire::StatusReply) {}

    /// Returns whether so many log entries wait for the disk that no more tasks should start.
    fn is_behind(&self) -> bool {
        false
    }
}

impl LocalEffects<Never> for () {
    fn perform(&mut self, effect: Never) {
        match effect {}
    }
}

/// The reason why a driver stopped without being asked to.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// The journal's thread could not be started.
    #[error("cannot start the journal's thread: {}", muster_host::runtime::limits::describe(.0))]
    Thread(#[source] io::Error),
    /// Another worker of this name is connected to the parent.
    #[error("another worker of this name is connected to the parent")]
    NameTaken,
    /// Another process has taken over from this master.
    #[error("this master is replaced: {0}")]
    Replaced(SuccessorNotice),
    /// The journal's thread died, so that nothing can be acknowledged any more.
    #[error(transparent)]
    Journal(#[from] JournalLost),
}

/// Runs `machine` until it is stopped and drained, or until the drain timeout. Returns the state
/// machine in its final state.
///
/// On return, all records are durable unless the disk was still failing.
///
/// # Errors
/// See [`DriverError`].
///
/// # Panics
/// Panics if called outside a tokio runtime, or if a machine without a journal produces a record.
pub async fn run<M, L, E, C, H>(machine: M, setup: DriverConfig<M, L, H>) -> Result<M, DriverError>
where
    M: Machine<Input = Input<L>, Output = Output<E, C>>,
    E: Record,
    H: LocalEffects<C>,
{
    event_loop::Driver::start(machine, setup)?.with_maintenance().run().await
}
