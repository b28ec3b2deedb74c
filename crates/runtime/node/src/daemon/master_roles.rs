//! Runs a master process as the primary or the standby, and switches between these roles.
//!
//! The catalog records which process is the primary.

use std::net::SocketAddr;
use std::pin::Pin;

use tokio::sync::watch;

use super::master::{MasterOptions, MasterStart, PrimaryEnd, PrimaryStart, run_primary};
use super::standby_driver::copy_role::{CopyRole, RoleFile};
use super::standby_driver::standby::run_standby;
use super::{DaemonError, PortFile, embedded_runtime, runtime, state};
use crate::driver::listen_for_prompt_shutdown;

/// Runs a master until it is told to stop by a signal.
///
/// # Errors
/// See [`DaemonError`].
pub fn run_master(options: &MasterOptions) -> Result<(), DaemonError> {
    let shutdown = || listen_for_prompt_shutdown().map_err(DaemonError::System);
    run(options, MasterKind::Daemon, Box::new(shutdown), Box::new(|_| {}))
}

/// Runs a master inside another program, on the calling thread, until `shutdown` completes.
/// Installs no signal handlers. Calls `ready` with the address once the master accepts connections.
///
/// # Errors
/// See [`DaemonError`].
pub fn run_embedded_master(
    options: &MasterOptions,
    shutdown: impl Future<Output = ()> + Send + 'static,
    ready: impl FnOnce(SocketAddr),
) -> Result<(), DaemonError> {
    let shutdown = || Ok(Box::pin(shutdown) as ShutdownFuture);
    run(options, MasterKind::Embedded, Box::new(shutdown), Box::new(ready))
}

/// Completes when the master must stop.
type ShutdownFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Whether the master is a process of its own or runs inside another program.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MasterKind {
    /// A separate process. It refuses to start if its name is in use.
    Daemon,
    /// Part of another program. If its name is in use, it starts anyway and registers once the name
    /// is free.
    Embedded,
}

impl MasterKind {
    fn runtime(self) -> Result<muster_host::runtime::Runtime, DaemonError> {
        match self {
            Self::Daemon => runtime(),
            Self::Embedded => embedded_runtime(),
        }
    }
}

/// Process state that survives a switch between primary and standby.
pub(super) struct RoleContext<'a> {
    pub options: &'a MasterOptions,
    pub kind: MasterKind,
    pub is_stopping: watch::Receiver<bool>,
    ready: Option<Box<dyn FnOnce(SocketAddr) + 'a>>,
    port_file: PortFile,
}

impl RoleContext<'_> {
    /// Returns a future that is ready when the process has to stop.
    pub fn shutdown(&self) -> ShutdownFuture {
        let mut is_stopping = self.is_stopping.clone();
        Box::pin(async move { drop(is_stopping.wait_for(|is_set| *is_set).await) })
    }

    /// Called once the current role accepts connections. Keeps the port file, and calls the `ready`
    /// callback the first time.
    pub fn mark_ready(&mut self, port_file: PortFile, address: Option<SocketAddr>) {
        self.port_file.replace(port_file);
        if let Some((ready, address)) = self.ready.take().zip(address) {
            ready(address);
        }
    }
}

/// Runs the master in one role after another until it stops.
///
/// The closures are boxed because a generic function would recompile the whole driver in each crate
/// that embeds a master.
fn run(
    options: &MasterOptions,
    kind: MasterKind,
    shutdown: Box<dyn FnOnce() -> Result<ShutdownFuture, DaemonError>>,
    ready: Box<dyn FnOnce(SocketAddr) + '_>,
) -> Result<(), DaemonError> {
    state::create_dir(&options.common.state_dir)?;
    // Only a new master puts its store in the scratch directory. An existing store is not moved.
    if let Some(scratch) = &options.common.scratch_dir
        && !options.common.state_dir.join(super::STORE_DIR).exists()
    {
        super::store_dir::relocate_store(
            &options.common.state_dir,
            scratch,
            &std::collections::BTreeSet::new(),
        )?;
    }
    let mut runtime = kind.runtime()?;
    let mut shutdown = runtime.block_on(async { shutdown() })?;
    let (stop, is_stopping) = watch::channel(false);
    let mut context =
        RoleContext { options, kind, is_stopping, ready: Some(ready), port_file: PortFile(None) };
    let mut role = initial_role(options)?;
    loop {
        let forward_shutdown = async {
            shutdown.as_mut().await;
            stop.send_replace(true);
            std::future::pending().await
        };
        let next = runtime.block_on(async {
            tokio::select! {
                next = run_role(&mut context, role) => next,
                never = forward_shutdown => never,
            }
        });
        match next? {
            Some(next) if !*stop.borrow() => role = next,
            Some(_) | None => return Ok(()),
        }
        // Replace the runtime. This cancels the old role's tasks, which releases the port and the
        // state directory.
        runtime = kind.runtime()?;
    }
}

#[derive(Clone, Copy)]
enum MasterRole {
    Primary(PrimaryStart),
    /// Consults the catalog, and follows the primary until promoted.
    Standby,
}

/// Runs one role. Returns the next role, or `None` if the process must stop.
async fn run_role(
    context: &mut RoleContext<'_>,
    role: MasterRole,
) -> Result<Option<MasterRole>, DaemonError> {
    Ok(match role {
        MasterRole::Primary(start) => match run_primary(context, start).await? {
            PrimaryEnd::Stopped => None,
            PrimaryEnd::HandedOver => Some(MasterRole::Standby),
        },
        MasterRole::Standby => run_standby(context)
            .await?
            .map(|process_id| MasterRole::Primary(PrimaryStart::Promoted(process_id))),
    })
}

/// Chooses the first role from the command line and the role saved in the state directory.
///
/// The saved role is `Mirror` for a standby, and `Paired` for a primary that had a standby. Both
/// start as a standby and consult the catalog, because the other process may be the primary now.
///
/// If the previous start had `--take-over` too (`took_over`), the option is ignored when another
/// process may be the primary now. A service repeats its options on every restart, and would
/// otherwise displace that newer primary.
fn initial_role(options: &MasterOptions) -> Result<MasterRole, DaemonError> {
    let mut file = RoleFile::load(&options.common.state_dir)?;
    match (options.start, file.role().clone()) {
        (MasterStart::TakeOver, CopyRole::Paired | CopyRole::Mirror(_)) if file.took_over() => {
            tracing::warn!(
                "--take-over is ignored: the last start had it too, and a standby may have taken \
                 over since. To force a take-over, start once without the option, then with it"
            );
            Ok(MasterRole::Standby)
        }
        (MasterStart::TakeOver, CopyRole::Replaced(reason)) if file.took_over() => {
            let advice = "--take-over is ignored, because the last start had it too; to force a take-over, \
                 start once without the option, then with it";
            Err(DaemonError::Replaced(format!("{reason}. {advice}")))
        }
        (MasterStart::TakeOver, _) => Ok(MasterRole::Primary(PrimaryStart::TakeOver)),
        (MasterStart::Standby, _)
        | (MasterStart::Plain, CopyRole::Paired | CopyRole::Mirror(_)) => Ok(MasterRole::Standby),
        (MasterStart::Plain, CopyRole::Alone) => Ok(MasterRole::Primary(PrimaryStart::Plain)),
        (MasterStart::Plain, CopyRole::Replaced(reason)) => {
            // Clear the saved `took_over` flag, so that the next start with `--take-over` works. If
            // this write fails, that start reports that `--take-over` is ignored.
            file.set_took_over(false).ok();
            Err(DaemonError::Replaced(reason))
        }
    }
}
