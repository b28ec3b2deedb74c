//! The steps that setting up or removing a site has taken. An agent returns them over ssh.

use muster_proto::Peer;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    Joined(Peer),
    /// A daemon is ready.
    Daemon(Started),
    /// This master's service was restarted, so that it registers with a new catalog.
    CatalogAdopted {
        service: String,
    },
    ReserveSet {
        hours: u32,
        rules: String,
    },
    /// The foreman offers the data of these options.
    DataOffered(Vec<String>),
    DataWithdrawn(Vec<String>),
    /// The main pool is stored. `before` is its earlier description, if that differs.
    Pool {
        change: PoolChangeKind,
        description: String,
        before: Option<String>,
    },
    NoPool {
        is_requested: bool,
    },
    OtherPoolKept(String),
    /// The site serves only the projects that match `pattern`.
    ProjectsRestricted {
        pattern: String,
        rules: String,
    },
    TunnelOpen {
        host: String,
    },
    SiteStarted(String),
    SiteNotReady {
        site: String,
        problem: SiteProblem,
    },
    /// The account of this site's standby has an owner's rights in the project.
    DeputyAdded {
        site: String,
    },
    PoolRemoved(String),
    ServiceRemoved(String),
    ReplicaRemoved,
    /// The data of a removed site stays on its disk.
    DataLeft(Vec<String>),
    StateLeft {
        dir: String,
    },
}

/// A daemon that is ready.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Started {
    pub role: String,
    /// The address at which the daemon listens.
    pub address: String,
    pub change: ServiceChange,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceChange {
    Started,
    Restarted,
    WasRunning,
    /// The service belongs to this other login node.
    LeftOn(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolChangeKind {
    /// A new pool. An earlier pool is removed with its jobs.
    New,
    Same,
    /// Only the numbers of jobs have changed.
    Limits,
    /// The jobs have changed, so pending jobs are resubmitted.
    Jobs,
}

/// Why a recorded site does not run tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteProblem {
    /// `muster down` has stopped the site.
    Down,
    /// `muster site stop` has stopped the site.
    Stopped,
    /// The foreman runs, but has not reached the master.
    NotConnected,
    NotRepaired(String),
}
