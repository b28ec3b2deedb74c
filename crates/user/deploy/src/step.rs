//! Records of what was done while setting up or removing a site, for commands to print. They are
//! serialisable because a remote site returns them over ssh.

use muster_proto::Peer;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// The site's host received a certificate with this identity.
    Joined(Peer),
    /// A daemon is ready.
    Daemon(Started),
    /// The master that runs as `service` was restarted, so that it registers with a new catalog.
    CatalogAdopted {
        service: String,
    },
    /// The site may hold a reserve of `hours` of tasks, to run while its master is unreachable.
    /// `rules` is the path of the site's rules file.
    ReserveSet {
        hours: u32,
        rules: String,
    },
    /// The foreman offers data to tasks through these arguments, such as `--data=NAME=DIR`.
    DataOffered(Vec<String>),
    /// The foreman no longer has these data arguments.
    DataWithdrawn(Vec<String>),
    /// The site's worker pool was saved. `before` is its previous description, if that has changed.
    Pool {
        change: PoolChangeKind,
        description: String,
        before: Option<String>,
    },
    /// The pool has gained the arguments `added`, and lost the arguments `removed`.
    OptionsChanged {
        added: Vec<String>,
        removed: Vec<String>,
    },
    /// The site has no worker pool. `is_requested` is set if the user chose `--pool none`.
    NoPool {
        is_requested: bool,
    },
    /// The site also has the named pool, which keeps running unchanged.
    OtherPoolKept(String),
    /// The site serves only the projects that match `pattern`.
    ProjectsRestricted {
        pattern: String,
        rules: String,
    },
    TunnelOpen {
        host: String,
    },
    /// The services on this host have been switched to a new executable.
    HostUpgraded,
    SiteUpgraded(String),
    SiteStarted(String),
    SiteNotReady {
        site: String,
        problem: SiteProblem,
    },
    /// The account that runs this site's standby master became a deputy: it has the same rights as
    /// the project's owner.
    DeputyAdded {
        site: String,
    },
    PoolRemoved(String),
    ServiceRemoved(String),
    ReplicaRemoved,
    /// The data that a removed site offered was left on its disk.
    DataLeft(Vec<String>),
    /// The state directory of a removed site was left on its disk.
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
    /// The service was left alone, because it runs on the named login node.
    LeftOn(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolChangeKind {
    /// A new pool was created. Any previous pool was removed together with its jobs.
    New,
    Same,
    /// Only limits, such as the number of workers, have changed.
    Limits,
    /// The batch job settings have changed, so pending jobs are resubmitted.
    Jobs,
}

/// Why a previously added site is not running tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteProblem {
    /// `muster down` has stopped the site.
    Down,
    /// `muster site stop` has stopped the site.
    Stopped,
    /// The foreman runs, but has not reached the master.
    NotConnected,
    /// The site's services could not be restarted over ssh, for the given reason.
    NotRepaired(String),
    /// The site still has another build, for the given reason.
    NotUpgraded(String),
}
