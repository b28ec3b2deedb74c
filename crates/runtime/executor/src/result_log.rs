//! Logs each slot's most recent task results to disk, for crash recovery.
//!
//! Results are batched for a few milliseconds on their way to the master. If a `muster` command and
//! its workers are killed during that time, a later command finds the results here and does not
//! rerun the tasks.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use muster_proto::task::Argv;

use super::message::{Decoder, FinishedExecution, encode};

/// A slot's two log files. When the current file is full, the other is overwritten.
#[derive(Debug)]
pub(super) struct ResultLog {
    /// The current file's path, followed by the other file's path.
    paths: [PathBuf; 2],
    file: Option<File>,
    /// The number of bytes written to the current file.
    bytes: usize,
    buffer: Vec<u8>,
}

impl ResultLog {
    /// Creates a slot's log in `dir`. If `dir` is an empty string, logging is disabled.
    pub fn create(dir: &str, slot: u32) -> ResultLog {
        let path = |n| Path::new(dir).join(format!("{slot}.{n}"));
        let paths = [path(0), path(1)];
        let file = (!dir.is_empty()).then(|| File::create(&paths[0]).ok());
        ResultLog { paths, file: file.flatten(), bytes: 0, buffer: Vec::new() }
    }

    /// Returns whether results are being logged.
    pub fn is_open(&self) -> bool {
        self.file.is_some()
    }

    /// Appends the result of the command `argv`. A write error, such as a full disk, disables the
    /// log.
    pub fn add(&mut self, argv: &Argv, finished: &FinishedExecution) {
        let Some(file) = &mut self.file else { return };
        self.buffer.clear();
        encode(&(argv, finished), &mut self.buffer);
        self.bytes += self.buffer.len();
        if file.write_all(&self.buffer).is_err() {
            self.file = None;
        } else if self.bytes > FILE_BYTES_MAX {
            self.paths.swap(0, 1);
            self.file = File::create(&self.paths[0]).ok();
            self.bytes = 0;
        }
    }
}

/// Reads all result logs in `dir`. Returns each result with its command line.
pub fn read_results(dir: &Path) -> Vec<(Argv, FinishedExecution)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut results = Vec::new();
    for entry in entries {
        let Ok(bytes) = fs::read(entry.path()) else {
            continue;
        };
        let mut decoder = Decoder::default();
        decoder.push(&bytes);
        // Stop at the first undecodable record, because a crash may have truncated the log.
        while let Ok(Some(result)) = decoder.next_message() {
            results.push(result);
        }
    }
    results
}

/// The size at which the log rotates. It far exceeds the results in flight, but is small compared
/// with a worker's caches.
const FILE_BYTES_MAX: usize = 4 << 20;
