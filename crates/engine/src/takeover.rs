//! Connects a starting workflow to its master, even while a standby takes over.

use std::time::Duration;

use muster_frontend::connect::find_master::{CONNECT_TIMEOUT, MasterLocation};
use muster_frontend::{Client, Relocation};
use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_transport::clock::Clock;

/// Connects to the master. A take-over needs a replicated catalog, so without one this fails early.
pub(crate) async fn connect(master: &MasterLocation) -> Result<Client, CommandError> {
    let is_replicated =
        matches!(master.relocation(), Relocation::Catalog(replicas) if replicas.len() > 1);
    if !is_replicated || master.project.is_none() {
        return master.connect(CONNECT_TIMEOUT).await;
    }
    let (clock, timeout) = (Clock::start(), Duration::from_micros(TAKEOVER_TIMEOUT.0));
    let deadline = clock.now() + TAKEOVER_TIMEOUT;
    let mut connected = master.connect(timeout).await;
    // A mistyped project is refused at once, whereas a lost master lets the connection time out.
    if clock.until(deadline) > timeout - CONNECT_TIMEOUT {
        return connected;
    }
    while clock.now() < deadline
        && connected
            .as_ref()
            .is_err_and(|error| error.exit_code() == ExitCode::Unreachable)
    {
        // No other task runs on this runtime yet.
        std::thread::sleep(Duration::from_secs(1));
        connected = master.connect(timeout).await;
    }
    connected
}

/// Covers the standby's wait for its primary, and an election in the catalog.
const TAKEOVER_TIMEOUT: Span = Span::secs(60);
