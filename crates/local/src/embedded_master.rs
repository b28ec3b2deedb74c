//! A master in this process, on its own thread.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};

use muster_node::daemon::{
    DaemonError, DaemonOptions, Discovery, MasterOptions, ShareDir, run_embedded_master,
};
use muster_proto::wire::QueueSize;
use muster_store::Durability;
use tokio::sync::oneshot;

/// A master running in this process. Dropping it stops the master and waits for its thread.
#[derive(Debug)]
pub struct EmbeddedMaster {
    /// Whether the master's files survive a power failure.
    pub durability: Durability,
    address: SocketAddr,
    stop_sender: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// The options of an embedded master.
#[derive(Debug)]
pub struct EmbeddedMasterOptions {
    pub project: String,
    pub listen: SocketAddr,
    pub state_dir: PathBuf,
    /// The directory with the federation's keys.
    pub keys_dir: PathBuf,
    /// The file in which the master registers, so that this user's commands find it.
    pub register: Option<PathBuf>,
    pub keeps_event_log: bool,
    /// Addresses of the catalog's replicas. If empty, the master does not register with a catalog.
    pub catalog: Vec<String>,
    /// The directory through which processes on this host find the master's file store.
    pub share_dir: ShareDir,
    /// Whether the master's files survive a power failure.
    pub durability: Durability,
}

impl EmbeddedMaster {
    /// Starts a master; returns when it accepts connections.
    ///
    /// # Errors
    /// Fails if the master cannot start.
    pub fn start(options: EmbeddedMasterOptions) -> Result<EmbeddedMaster, DaemonError> {
        let daemon_options = MasterOptions {
            resources: muster_proto::counted::Counted::NONE,
            start: muster_node::daemon::MasterStart::Plain,
            site_grace: muster_node::daemon::SiteGrace::default(),
            reserves: muster_node::daemon::ReservePolicy::NotDurable,
            output_cache_bytes: muster_proto::limits::OUTPUT_CACHE_BYTES,
            open_max: QueueSize::DEFAULT_MAX,
            keeps_event_log: options.keeps_event_log,
            common: DaemonOptions {
                listen_tcp: Vec::new(),
                state_dir: options.state_dir,
                keys_dir: options.keys_dir,
                listen: Some(options.listen),
                port_file: None,
                link_rate: None,
                durability: options.durability,
                scratch_dir: None,
                share_dir: Some(options.share_dir),
            },
            project: options.project,
            address_file: options.register,
            advertise: Vec::new(),
            discovery: (!options.catalog.is_empty())
                .then(|| Discovery { catalog: options.catalog, advertise: Vec::new() }),
        };
        let (stop_sender, stop_receiver) = oneshot::channel::<()>();
        let (started_sender, started_receiver) = mpsc::sync_channel(2);
        let thread = thread::Builder::new().name("muster-home".to_owned());
        let thread = thread.spawn(move || {
            let ready_sender = started_sender.clone();
            let stop_signal = async {
                // Dropping the sender is the signal to stop.
                stop_receiver.await.ok();
            };
            let result = run_embedded_master(&daemon_options, stop_signal, |address| {
                // This cannot fail, because `start` is waiting on the receiver.
                ready_sender.send(Ok(address)).ok();
            });
            if let Err(error) = result {
                tracing::error!(%error, "the master ended");
                started_sender.send(Err(error)).ok();
            }
        });
        let thread = thread.map_err(DaemonError::System)?;
        let thread_ended = || DaemonError::System(io::ErrorKind::BrokenPipe.into());
        let address = started_receiver.recv().map_err(|_| thread_ended())??;
        Ok(EmbeddedMaster {
            durability: options.durability,
            address,
            stop_sender: Some(stop_sender),
            thread: Some(thread),
        })
    }

    /// Returns the address on which the master listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for EmbeddedMaster {
    fn drop(&mut self) {
        drop(self.stop_sender.take());
        if let Some(thread) = self.thread.take() {
            // Ignore a panic, which the thread has already reported.
            thread.join().ok();
        }
    }
}
