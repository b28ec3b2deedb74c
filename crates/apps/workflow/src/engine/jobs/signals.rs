//! Converts SIGINT and SIGTERM into events for a workflow's main loop.

use std::sync::mpsc::Sender;
use std::thread;

use muster_node::runtime::SystemError;
use muster_node::runtime::{Interrupt, runtime};
use muster_proto::diagnostic::CommandError;

use super::WorkflowJobEvent;

/// Sends an event for each SIGINT and SIGTERM.
///
/// # Errors
/// Fails if the signal handlers or their thread cannot be set up.
pub fn send_interrupts(events: Sender<WorkflowJobEvent>) -> Result<(), CommandError> {
    let runtime = runtime()?;
    let mut interrupt = runtime.block_on(async { Interrupt::listen() })?;
    let listen = move || {
        runtime.block_on(async {
            loop {
                interrupt.received().await;
                if events.send(WorkflowJobEvent::Interrupted).is_err() {
                    return;
                }
            }
        });
    };
    let thread = thread::Builder::new().name("signals".to_owned());
    thread.spawn(listen).map_err(SystemError)?;
    Ok(())
}
