//! Connects a workflow to its master, waiting if a standby master is taking over from a failed
//! primary.

use std::time::Duration;

use muster_host::clock::Clock;
use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_session::connect::find_master::{CONNECT_TIMEOUT, MasterLocation};
use muster_session::{Client, Relocation};

/// Connects to the master. It waits for a takeover only if the catalog is replicated, because no
/// takeover is possible otherwise.
pub(crate) async fn connect(master: &MasterLocation) -> Result<Client, CommandError> {
    let is_replicated =
        matches!(master.relocation(), Relocation::Catalog(replicas) if replicas.len() > 1);
    if !is_replicated || master.project.is_none() {
        return master.connect(CONNECT_TIMEOUT).await;
    }
    let clock = Clock::start();
    let timeout = Duration::from_micros(TAKEOVER_TIMEOUT.0);
    let deadline = clock.now() + TAKEOVER_TIMEOUT;
    let mut result = master.connect(timeout).await;
    // Do not retry if the first attempt returned quickly. A mistyped project name is refused at
    // once, whereas a lost master makes the connection time out.
    if clock.until(deadline) > timeout - CONNECT_TIMEOUT {
        return result;
    }
    while clock.now() < deadline
        && result.as_ref().is_err_and(|error| error.exit_code() == ExitCode::Unreachable)
    {
        // Blocking is harmless here, because no other task runs on this runtime yet.
        std::thread::sleep(Duration::from_secs(1));
        result = master.connect(timeout).await;
    }
    result
}

/// How long to wait for a takeover. This covers the standby's failure detection and a leader
/// election in the catalog.
const TAKEOVER_TIMEOUT: Span = Span::secs(60);
