//! Broadcasts the standard input of `srun` to its tasks, which are the processes that it starts.

use std::io::{self, Read as _, Write as _};
use std::process::ChildStdin;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread;

/// Copies standard input to all tasks on detached threads. A task that stops reading blocks the
/// others once [`QUEUED_CHUNKS_MAX`] chunks are queued for it.
pub fn copy_to_all(tasks: impl Iterator<Item = ChildStdin>) {
    let start_writer = |mut task: ChildStdin| {
        let (sender, chunks) = sync_channel::<Arc<[u8]>>(QUEUED_CHUNKS_MAX);
        thread::spawn(move || chunks.iter().try_for_each(|chunk| task.write_all(&chunk)));
        sender
    };
    let mut senders = Vec::from_iter(tasks.map(start_writer));
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while !senders.is_empty()
            && let Ok(count @ 1..) = io::stdin().read(&mut buffer)
        {
            let chunk = Arc::from(&buffer[..count]);
            senders.retain(|sender| sender.send(Arc::clone(&chunk)).is_ok());
        }
    });
}

const QUEUED_CHUNKS_MAX: usize = 1_024;
