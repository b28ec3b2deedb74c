//! Options for creating a local queue or connecting to a master.

use std::path::PathBuf;
use std::time::Duration;

use muster_session::queue::RemoteMaster;

/// The subdirectory that holds the queues' files. It must contain nothing else, because queues
/// delete abandoned entries there.
const SCRATCH_NAME: &str = "muster-queues";

/// Options for [`Queue::local_with`](crate::Queue::local_with).
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct LocalOptions {
    pub(super) cores: Option<u32>,
    pub(super) program: Option<PathBuf>,
    pub(super) scratch_dir: Option<PathBuf>,
}

impl LocalOptions {
    /// Sets the number of CPU cores that tasks share. Defaults to all cores available to this
    /// process.
    pub fn cores(mut self, cores: u32) -> LocalOptions {
        self.cores = Some(cores);
        self
    }

    /// Sets the path of the `muster` executable. Defaults to `MUSTER_BIN`, then a search of `PATH`.
    pub fn program(mut self, path: impl Into<PathBuf>) -> LocalOptions {
        self.program = Some(path.into());
        self
    }

    /// Sets the directory below which the queue keeps sandboxes and copies of files until it is
    /// closed. The default is `~/.local/state/muster/queues`.
    pub fn scratch_dir(mut self, path: impl Into<PathBuf>) -> LocalOptions {
        self.scratch_dir = Some(path.into().join(SCRATCH_NAME));
        self
    }
}

/// Options for [`Queue::connect_with`](crate::Queue::connect_with).
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct ConnectOptions(pub(super) RemoteMaster);

impl ConnectOptions {
    /// Sets the directory of the federation's keys. The default is the same as for the `muster`
    /// command.
    pub fn keys(mut self, path: impl Into<PathBuf>) -> ConnectOptions {
        self.0.keys = Some(path.into());
        self
    }

    /// Sets the addresses of the catalog's replicas, separated by commas. The default is
    /// `MUSTER_CATALOG`.
    pub fn catalog(mut self, addresses: impl Into<String>) -> ConnectOptions {
        self.0.catalog = Some(addresses.into());
        self
    }

    /// Sets how long the master may be unreachable before the queue fails. The default is one
    /// minute for the initial connection, and 15 minutes afterwards.
    pub fn reconnect_timeout(mut self, timeout: Duration) -> ConnectOptions {
        self.0.reconnect_timeout = Some(timeout);
        self
    }

    /// Sets the directory below which the queue keeps temporary files. The default is
    /// `~/.local/state/muster/queues`.
    pub fn scratch_dir(mut self, path: impl Into<PathBuf>) -> ConnectOptions {
        self.0.base = Some(path.into().join(SCRATCH_NAME));
        self
    }
}
