//! Computes a large result in parts ("blocks"), either on local threads or as jobs on workers.

use std::fmt;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use muster_host::clock::Clock;
use muster_node::runtime::SystemError;
use muster_proto::diagnostic::CommandError;
use muster_proto::sync::Locked as _;
use rustix::process::Signal;

use super::{ChildProcesses, JobEnd, MasterQueue, WorkflowJob, WorkflowJobEvent, send_interrupts};
use crate::engine::{Place, Reporter};

/// A local computation. Returns the block's output, and an error message if it is incomplete.
pub type Compute = Box<dyn FnOnce(&ChildProcesses) -> (Vec<u8>, Option<String>) + Send>;

/// Executes blocks on a local thread pool or on workers.
pub struct Blocks {
    /// Sends each block's number and computation to the local threads.
    compute: Sender<(u64, Compute)>,
    /// The child processes of local blocks. They are stopped when the user interrupts the command.
    processes: Arc<ChildProcesses>,
    /// The queue at the master, if blocks run on workers.
    master_queue: Option<MasterQueue>,
    event_receiver: Receiver<WorkflowJobEvent>,
    running: usize,
    running_max: usize,
}

#[derive(Debug)]
pub enum BlockEvent {
    Ended(JobEnd),
    /// No block ended within `EVENT_TIMEOUT`.
    TimedOut,
    /// The user interrupted the command, and all local blocks have stopped.
    Interrupted,
}

impl fmt::Debug for Blocks {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = formatter.debug_struct("Blocks");
        debug.field("running", &self.running).finish_non_exhaustive()
    }
}

impl Blocks {
    /// Starts the local threads, or opens the queue if blocks run on workers.
    ///
    /// # Errors
    /// Fails if the threads or the queue cannot be started.
    pub fn open(place: &Place, reporter: &dyn Reporter) -> Result<Blocks, CommandError> {
        let (events, event_receiver) = mpsc::channel();
        send_interrupts(events.clone())?;
        let master_queue = place.open_master_queue(&events, reporter)?;
        let (compute, block_receiver) = mpsc::channel();
        let block_receiver = Arc::new(Mutex::new(block_receiver));
        let processes = Arc::new(ChildProcesses::default());
        let clock = Clock::start();
        let threads = if master_queue.is_none() { place.max_local } else { 0 };
        for _ in 0..threads {
            let block_receiver = Arc::clone(&block_receiver);
            let events = events.clone();
            let processes = Arc::clone(&processes);
            let thread = thread::Builder::new().name("block".to_owned());
            let work = move || compute_blocks(&block_receiver, &processes, clock, &events);
            thread.spawn(work).map_err(SystemError)?;
        }
        let limit = match &master_queue {
            // Keep a block queued for each thread, so that no thread idles.
            None => 2 * threads,
            Some(_) => place.max_remote.unwrap_or(REMOTE_MAX),
        };
        Ok(Blocks {
            compute,
            processes,
            master_queue,
            event_receiver,
            running: 0,
            running_max: limit,
        })
    }

    /// Returns whether all started blocks have ended without an interrupt. After an interrupt this
    /// stays false, so that the caller receives [`BlockEvent::Interrupted`] and does not mistake
    /// partial results for complete ones.
    pub fn is_finished(&self) -> bool {
        self.running == 0 && !self.is_interrupted()
    }

    /// Returns whether another block can be started.
    pub fn has_room(&self) -> bool {
        self.running < self.running_max && !self.processes.is_stopped()
    }

    /// Queues a block for a local thread.
    pub fn compute(&mut self, number: u64, compute: Compute) {
        // Sending cannot fail, because the receiving threads outlive `self`.
        self.compute.send((number, compute)).ok();
        self.running += 1;
    }

    /// Submits a block as a job for a worker.
    ///
    /// # Errors
    /// Fails if the job cannot be submitted.
    pub fn submit(&mut self, number: u64, job: WorkflowJob) -> Result<(), CommandError> {
        if let Some(master_queue) = &mut self.master_queue {
            master_queue.submit(&WorkflowJob { number, ..job })?;
            self.running += 1;
        }
        Ok(())
    }

    /// Returns whether the user has interrupted the command.
    pub fn is_interrupted(&self) -> bool {
        self.processes.is_stopped()
    }

    /// Waits for the next event.
    ///
    /// # Errors
    /// Fails if the workers can no longer be reached.
    pub fn next(&mut self) -> Result<BlockEvent, CommandError> {
        loop {
            // After an interrupt, wait for local blocks to stop, but not for blocks on workers.
            if self.processes.is_stopped() && (self.running == 0 || self.master_queue.is_some()) {
                return Ok(BlockEvent::Interrupted);
            }
            match self.event_receiver.recv_timeout(EVENT_TIMEOUT) {
                Ok(WorkflowJobEvent::Ended(end)) => {
                    self.running -= 1;
                    if let Some(master_queue) = &self.master_queue {
                        master_queue.acknowledge(end.task);
                    }
                    return Ok(BlockEvent::Ended(end));
                }
                Ok(WorkflowJobEvent::Interrupted) => {
                    // A second interrupt escalates to SIGKILL.
                    let signal =
                        if self.processes.is_stopped() { Signal::KILL } else { Signal::TERM };
                    self.processes.stop_all(signal);
                }
                Ok(WorkflowJobEvent::MasterFailed(error)) => {
                    return Err(error.into());
                }
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    return Ok(BlockEvent::TimedOut);
                }
            }
        }
    }
}

fn compute_blocks(
    block_receiver: &Mutex<Receiver<(u64, Compute)>>,
    processes: &ChildProcesses,
    clock: Clock,
    events: &Sender<WorkflowJobEvent>,
) {
    loop {
        let next = block_receiver.locked().recv();
        let Ok((number, compute)) = next else {
            return;
        };
        let start = clock.now();
        let (stdout, failure) = if processes.is_stopped() {
            (Vec::new(), Some("interrupted".to_owned()))
        } else {
            compute(processes)
        };
        let end = JobEnd {
            has_error_status: false,
            has_too_much_output: false,
            lacks_input: false,
            lacks_output: false,
            site_checksum: None,
            renamed: Vec::new(),
            is_cancelled: false,
            number,
            failure,
            skipped: None,
            task: None,
            stdout,
            stderr: Vec::new(),
            wall: clock.now().since(start),
        };
        if events.send(WorkflowJobEvent::Ended(end)).is_err() {
            return;
        }
    }
}

/// The default limit on blocks submitted to workers at once.
const REMOTE_MAX: usize = 1_000;
/// How long `next` waits for an event. The timeout lets the caller update its progress display.
const EVENT_TIMEOUT: Duration = Duration::from_millis(500);
