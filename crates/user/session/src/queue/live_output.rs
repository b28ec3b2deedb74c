//! Streams the output of running tasks to local files or to the application.
//!
//! The output is polled from the master in *rounds*. Each call of `read_all` is one round.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::future::{Future, poll_fn};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::task::Poll;

use crate::{Client, ClientError};
use muster_proto::wire::{OutputChunk, OutputSource, OutputUnavailable};
use muster_proto::{AttemptNo, TaskId};

use super::QueueState;

/// An output to follow while its task runs.
#[derive(Clone, Debug)]
pub struct WatchedOutput {
    /// Standard output, standard error, or a file in the task's directory.
    pub source: OutputSource,
    pub receiver: OutputReceiver,
}

/// The receiver of a running task's output.
#[derive(Clone, Debug)]
pub enum OutputReceiver {
    /// A local file to which the output is copied.
    File(PathBuf),
    /// The program that uses the queue, which collects the output with
    /// [`QueueState::take_live_output`].
    Program,
}

/// A chunk of a running task's output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveChunk {
    /// The task's number in the queue.
    pub number: u64,
    pub source: OutputSource,
    /// The data, with its offset and the attempt that wrote it.
    pub chunk: OutputChunk,
}

/// A submitted task with watched outputs.
#[derive(Debug)]
pub(super) struct WatchedTask {
    /// The task's number in the queue.
    pub number: u64,
    /// The task's id at the master.
    pub id: TaskId,
    pub outputs: Vec<WatchedOutput>,
}

/// Reads watched outputs, and remembers how much of each was received.
#[derive(Debug, Default)]
pub struct LiveOutputReader {
    /// How much of each output has been received, by task number. Holds only the tasks that were
    /// running in the last round.
    running: BTreeMap<u64, Vec<OutputProgress>>,
    /// The number of the last task that was polled. Tasks that have not started are polled in
    /// turns, and the next round continues after this task.
    last_polled: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct OutputProgress {
    /// The attempt that wrote the received bytes.
    attempt_no: Option<AttemptNo>,
    bytes: u64,
}

impl LiveOutputReader {
    /// Reads the watched outputs of running tasks once. Also polls some of the waiting tasks, in
    /// case they have started.
    ///
    /// # Errors
    /// Fails if the master cannot be reached or refuses. A file that cannot be written is skipped;
    /// the task's final download reports the error.
    pub async fn read_all(
        &mut self,
        client: &Client,
        state: &QueueState,
    ) -> Result<(), ClientError> {
        let mut running = std::mem::take(&mut self.running);
        let running_numbers: Vec<u64> = running.keys().copied().collect();
        let tasks = state.watched_tasks(&running_numbers, self.last_polled);
        self.last_polled = tasks.last().map_or(0, |task| task.number);
        for group in tasks.chunks(CONCURRENT_READS) {
            let reads = group.iter().map(|task| {
                let progress = running.remove(&task.number).unwrap_or_default();
                read_task(client, state, task, progress)
            });
            for (task, progress) in group.iter().zip(join_all(reads).await) {
                let progress = progress?;
                if !progress.is_empty() {
                    self.running.insert(task.number, progress);
                }
            }
        }
        Ok(())
    }
}

/// Reads new output of a task, and returns the updated progress. The progress is empty if the task
/// has not started.
async fn read_task(
    client: &Client,
    state: &QueueState,
    task: &WatchedTask,
    mut progress: Vec<OutputProgress>,
) -> Result<Vec<OutputProgress>, ClientError> {
    for (index, output) in task.outputs.iter().enumerate() {
        for _ in 0..CHUNKS_PER_ROUND {
            let received = progress.get(index).copied().unwrap_or_default();
            let source = output.source.clone();
            let chunk = match client.read_output(task.id, source, received.bytes).await? {
                Ok(chunk) => chunk,
                Err(OutputUnavailable::NoFile) => break,
                Err(
                    OutputUnavailable::Waiting
                    | OutputUnavailable::Ended
                    | OutputUnavailable::Unknown,
                ) => return Ok(progress),
            };
            // Stop if the task has ended, so that its final output is not overwritten. The task
            // cannot be marked as ended between this check and the write, because there is no
            // `await` in between.
            if !state.is_open(task.id) {
                return Ok(Vec::new());
            }
            progress.resize(task.outputs.len(), OutputProgress::default());
            if !progress[index].receive(&chunk, |chunk| output.forward(state, task.number, chunk)) {
                break;
            }
        }
    }
    Ok(progress)
}

impl OutputProgress {
    /// Calls `forward` with the chunk if it directly follows the bytes received so far. Returns
    /// whether to read again.
    fn receive(
        &mut self,
        chunk: &OutputChunk,
        forward: impl FnOnce(&OutputChunk) -> io::Result<()>,
    ) -> bool {
        if self.attempt_no != Some(chunk.attempt_no) {
            *self = OutputProgress { attempt_no: Some(chunk.attempt_no), bytes: 0 };
        }
        if chunk.at != self.bytes {
            // For a new attempt, read again from byte 0. Otherwise the file has shrunk, so leave it
            // to the final download.
            return self.bytes == 0;
        }
        if chunk.bytes.is_empty() || forward(chunk).is_err() {
            return false;
        }
        self.bytes += chunk.bytes.len() as u64;
        true
    }
}

impl WatchedOutput {
    fn forward(&self, state: &QueueState, number: u64, chunk: &OutputChunk) -> io::Result<()> {
        match &self.receiver {
            OutputReceiver::File(path) => write_chunk(path, chunk),
            OutputReceiver::Program => state.add_live_output(LiveChunk {
                number,
                source: self.source.clone(),
                chunk: chunk.clone(),
            }),
        }
    }
}

/// Appends a chunk to a file. A chunk at offset 0 truncates the file first.
fn write_chunk(path: &Path, chunk: &OutputChunk) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.create(true);
    if chunk.at == 0 {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        options.write(true).truncate(true);
    } else {
        options.append(true);
    }
    options.open(path)?.write_all(&chunk.bytes)
}

/// Runs all futures concurrently, and returns their outputs in order.
async fn join_all<F: Future>(futures: impl Iterator<Item = F>) -> Vec<F::Output> {
    let mut futures: Vec<_> = futures.map(|future| (Box::pin(future), None)).collect();
    poll_fn(|context| {
        let mut is_complete = true;
        for (future, output) in futures.iter_mut().filter(|(_, output)| output.is_none()) {
            match future.as_mut().poll(context) {
                Poll::Ready(value) => *output = Some(value),
                Poll::Pending => is_complete = false,
            }
        }
        if is_complete { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    futures.into_iter().filter_map(|(_, output)| output).collect()
}

/// How many tasks are read concurrently, to hide the round-trip time to a distant master.
const CONCURRENT_READS: usize = 32;
/// Maximum number of chunks read from one output per round.
const CHUNKS_PER_ROUND: usize = 16;
