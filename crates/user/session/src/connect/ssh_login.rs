//! Opens the ssh tunnel on demand, for users who joined a federation with `--ssh`.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use muster_host::clock::wall_ms;
use muster_host::runtime::limits::spawn_thread;
use muster_proto::sync::Locked as _;
use muster_transport::keys::block_on;
use muster_transport::route::{RouteRequest, SshRoute};
use tokio::time::sleep;

/// Opens the tunnel configured in the key directory `keys`. Does nothing if there is none, or it is
/// already open.
///
/// A failure is printed to standard error but is not fatal, because the caller may only need a
/// master on this host.
pub(super) fn ensure_open(keys: &Path) {
    static FAILED_AT_MS: Mutex<u64> = Mutex::new(0);
    let Some(route) = SshRoute::of(keys) else {
        return;
    };
    let Some(login) = &route.settings.login else {
        return;
    };
    let mut failed_at_ms = FAILED_AT_MS.locked();
    if wall_ms().abs_diff(*failed_at_ms) < RETRY_AFTER_MS
        || block_on(route.query_tunnel(&RouteRequest::Ping)).is_ok_and(|reply| reply.is_ok())
    {
        return;
    }
    let program = if login.program.exists() {
        Ok(login.program.clone())
    } else {
        crate::program::find_program(&[])
    };
    IS_LOGGING_IN.store(true, Relaxed);
    let status = program.and_then(|program| {
        Command::new(program)
            .args(["__site", "login"])
            .arg(keys)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .status()
    });
    IS_LOGGING_IN.store(false, Relaxed);
    if let Err(error) = &status {
        tracing::warn!(%error, "cannot open the ssh tunnel to {}", login.host);
    }
    if !status.is_ok_and(|status| status.success()) {
        *failed_at_ms = wall_ms();
    }
}

/// Logs in again whenever the session ends while a client is running.
pub(super) async fn keep_open(route: SshRoute) {
    while route.settings.login.is_some() {
        sleep(CHECK_INTERVAL).await;
        if route.query_tunnel(&RouteRequest::Ping).await.is_err() {
            let keys = route.keys().to_owned();
            let (sender, finished) = tokio::sync::oneshot::channel::<()>();
            // Use a plain thread. At exit the runtime waits for its blocking tasks, so an
            // unanswered ssh prompt would hang the process.
            spawn_thread(move || {
                ensure_open(&keys);
                drop(sender);
            });
            finished.await.ok();
        }
    }
}

/// Returns whether `ssh` may be showing a prompt on the terminal.
pub fn is_logging_in() -> bool {
    IS_LOGGING_IN.load(Relaxed)
}

static IS_LOGGING_IN: AtomicBool = AtomicBool::new(false);

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum time between a failed login and the next attempt. A command calls `ensure_open` each
/// time it loads its keys, but should try to log in only once.
const RETRY_AFTER_MS: u64 = 30_000;
