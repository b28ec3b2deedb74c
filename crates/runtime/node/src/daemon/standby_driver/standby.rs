//! Runs a master's process as the standby, until the catalog makes it the primary.
//!
//! The `Follower` keeps a local copy of the primary's state, and passes the primary's heartbeats to
//! the `Standby` state machine, which decides when to ask the catalog for promotion.

use std::sync::Arc;

use muster_host::clock::Clock;
use muster_host::random_number;
use muster_host::tasks::Tasks;
use muster_proto::machine::Machine;
use muster_proto::wire::CloseCode;
use muster_proto::wire::copies::Signal;
use muster_proto::{MasterId, Span};
use muster_standby::{Standby, StandbyInput, StandbyOutput};
use muster_transport::catalog::CatalogClient;
use muster_transport::endpoint::Listener;
use muster_transport::endpoint::trust_exchange::keep_exchanging;
use muster_transport::keys::keep_renewed;
use tokio::sync::{Mutex, mpsc};
use tokio::time::sleep;

use super::follower::{Follower, FollowerEvent};
use super::mirror_dir::MirrorDir;
use super::{HEARTBEAT_INTERVAL, primary_record};
use crate::daemon::master::{MasterStart, RELATIONS, load_identity, remove_stale_address};
use crate::daemon::master_roles::RoleContext;
use crate::daemon::{DaemonError, discovery, open_acceptor, report_ready, state};

/// Runs the standby until it is promoted to primary, or told to stop. Returns `None` after a stop.
///
/// After a promotion, returns the random number under which the catalog has recorded this process
/// as the primary. The process must keep that number in its new role.
pub(in crate::daemon) async fn run_standby(
    context: &mut RoleContext<'_>,
) -> Result<Option<u64>, DaemonError> {
    let options = context.options;
    let common = &context.options.common;
    let discovery = options.discovery.as_ref().ok_or(DaemonError::NeedsCatalog)?;
    let journal = state::open_journal(&common.state_dir)?;
    remove_stale_address(options);
    let credentials = Arc::new(load_identity(options)?);
    // Hold the port, so that it is available for a take-over.
    let mut listener =
        open_acceptor(common, &credentials, &RELATIONS, None)?.map(|acceptor| acceptor.listener);
    let mut dir = MirrorDir::open(&common.state_dir, journal)?;
    dir.set_took_over(options.start == MasterStart::TakeOver)?;
    let address = listener.as_ref().map(Listener::local_address);
    let (catalog, own_addresses) = discovery::open(discovery, &credentials, address).await;
    context.mark_ready(report_ready(common, &credentials, listener.as_ref())?, address);
    let clock = Clock::start();
    let process_number = random_number();
    let local_copy = dir.local_copy();
    let machine = Standby::new(
        clock.now(),
        options.project.clone(),
        process_number,
        local_copy.map(|(_, local_copy)| local_copy),
    );
    let dir = Arc::new(Mutex::new(dir));
    let (events, event_receiver) = mpsc::channel(EVENTS_MAX);
    let mut tasks = Tasks::new();
    tasks.spawn("certificate", keep_renewed((*credentials).clone()));
    tasks.spawn("trusted keys", keep_exchanging((*credentials).clone()));
    let follower = Follower {
        project: options.project.clone(),
        credentials,
        catalog: catalog.clone(),
        own_addresses,
        is_reachable: false.into(),
        dir: Arc::clone(&dir),
        events,
    };
    tasks.spawn("follower", follower.run());
    let is_promoted = tokio::select! {
        () = drive(machine, clock, &catalog, local_copy.map(|(master, _)| master), event_receiver) => true,
        () = refuse_links(listener.as_mut()) => false,
        () = context.shutdown() => false,
    };
    tasks.stop().await;
    // Wait for the follower's writer thread to release the directory. The thread exits because
    // stopping the follower has closed its pipe.
    drop(dir.lock().await);
    if is_promoted {
        tracing::info!("the catalog has made this master the primary");
    } else {
        tracing::info!("shutting down");
        // Allow time for the connection close to reach the primary, which then continues without a
        // standby at once.
        sleep(HEARTBEAT_INTERVAL / 10).await;
    }
    catalog.close().await;
    Ok(is_promoted.then_some(process_number))
}

/// Drives the state machine, and returns when this standby is promoted to primary.
async fn drive(
    mut machine: Standby,
    clock: Clock,
    catalog: &CatalogClient,
    mut master: Option<MasterId>,
    mut events: mpsc::Receiver<FollowerEvent>,
) {
    let (answers, mut answer_receiver) = mpsc::channel(1);
    let mut calls = Tasks::new();
    let mut outputs = Vec::new();
    loop {
        let pause = machine
            .deadline()
            .map_or(HEARTBEAT_INTERVAL, |due| clock.until(due.at).min(HEARTBEAT_INTERVAL));
        let wait_start = clock.now();
        let input = tokio::select! {
            // If this process was paused, handle queued heartbeats before the timer.
            biased;
            Some(event) = events.recv() => match event {
                FollowerEvent::Signal(Signal::Heartbeat) => StandbyInput::HeartbeatReceived,
                FollowerEvent::Signal(Signal::TakeOver) => StandbyInput::AskedToTakeOver,
                FollowerEvent::Installed(id, copy) => {
                    master = Some(id);
                    StandbyInput::Installed(copy)
                }
            },
            Some(answer) = answer_receiver.recv() => StandbyInput::Catalog(answer),
            () = sleep(pause) => StandbyInput::Tick,
        };
        if clock.now().since(wait_start) > SUSPEND_THRESHOLD {
            machine.handle(clock.now(), StandbyInput::WokeUp, &mut outputs);
        }
        machine.handle(clock.now(), input, &mut outputs);
        for output in outputs.drain(..) {
            // The only other output is the promotion to primary.
            let StandbyOutput::Catalog(call) = output else {
                return;
            };
            let catalog = catalog.clone();
            let answers = answers.clone();
            let master = master.expect("only a standby with a copy calls the catalog");
            calls.spawn("standby's call", async move {
                answers.send(primary_record::call(&catalog, master, call).await).await.ok();
            });
        }
    }
}

/// Closes every incoming connection, so that the peer looks for the primary instead.
async fn refuse_links(listener: Option<&mut Listener>) {
    let Some(listener) = listener else {
        return std::future::pending().await;
    };
    while let Some(link) = listener.accept().await {
        link.close(CloseCode::Leaving);
    }
}

const EVENTS_MAX: usize = 16;
/// If one wait for input takes longer than this, the process must have been suspended.
const SUSPEND_THRESHOLD: Span = Span::secs(10);
