//! Gives the standard input of `srun` to each task of a step.

use std::io::{self, Read as _, Write as _};
use std::process::ChildStdin;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread;

/// Copies standard input to all tasks, by threads that end with the process. A task that does not
/// read holds the others up after [`PARTS_MAX`] parts.
pub fn copy_to_all(tasks: impl Iterator<Item = ChildStdin>) {
    let start_writer = |mut task: ChildStdin| {
        let (sender, parts) = sync_channel::<Arc<[u8]>>(PARTS_MAX);
        thread::spawn(move || parts.iter().try_for_each(|part| task.write_all(&part)));
        sender
    };
    let mut senders = Vec::from_iter(tasks.map(start_writer));
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while !senders.is_empty()
            && let Ok(count @ 1..) = io::stdin().read(&mut buffer)
        {
            let part = Arc::from(&buffer[..count]);
            senders.retain(|sender| sender.send(Arc::clone(&part)).is_ok());
        }
    });
}

const PARTS_MAX: usize = 1_024;
