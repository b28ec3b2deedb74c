//! A master in this process, on its own thread.

use std::io;
use std::net::SocketAddr;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};

use muster_node::daemon::{DaemonError, MasterOptions, run_embedded_master};
use tokio::sync::oneshot;

/// A master running in this process. Dropping it stops the master and waits for its thread.
#[derive(Debug)]
pub struct EmbeddedMaster {
    address: SocketAddr,
    stop_sender: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl EmbeddedMaster {
    /// Starts a master; returns when it accepts connections.
    ///
    /// # Errors
    /// Fails if the master cannot start.
    pub fn start(options: MasterOptions) -> Result<EmbeddedMaster, DaemonError> {
        let (stop_sender, stop_receiver) = oneshot::channel::<()>();
        let (started_sender, started_receiver) = mpsc::sync_channel(2);
        let thread = thread::Builder::new().name("muster-home".to_owned());
        let thread = thread.spawn(move || {
            let ready_sender = started_sender.clone();
            let stop_signal = async {
                // Dropping the sender is the signal to stop.
                stop_receiver.await.ok();
            };
            let result = run_embedded_master(&options, stop_signal, |address| {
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
        Ok(EmbeddedMaster { address, stop_sender: Some(stop_sender), thread: Some(thread) })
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
