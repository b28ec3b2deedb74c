//! Writes the statistics log and the transactions log, in the formats that Work Queue's tools read.

use std::fmt::Arguments;
use std::fs::File;
use std::io::Write;
use std::path::Path;

use muster_host::clock::wall_ms;

use super::Stats;
use super::stats::FIELDS;
use muster_store::FileError;

/// The logs of a queue. Write errors are ignored, so that a full disk does not lose results.
#[derive(Debug, Default)]
pub struct Logs {
    stats: Option<File>,
    stats_due_ms: u64,
    transactions: Option<File>,
}

impl Logs {
    /// Opens the statistics log, which gets one line per second while the application is in `wait`.
    pub fn open_stats(&mut self, path: &Path) -> Result<(), FileError> {
        self.stats = Some(create(path, &format!("# timestamp {FIELDS}\n"))?);
        Ok(())
    }

    /// Opens the transactions log, which gets one line per task event.
    pub fn open_transactions(&mut self, path: &Path) -> Result<(), FileError> {
        let header = "# time manager_pid MANAGER START|END\n# time manager_pid TASK id state category|result\n";
        self.transactions = Some(create(path, header)?);
        self.write_transaction(format_args!("MANAGER START"));
        Ok(())
    }

    pub(super) fn has_stats(&self) -> bool {
        self.stats.is_some()
    }

    pub(super) fn is_stats_due(&self) -> bool {
        self.has_stats() && wall_ms() >= self.stats_due_ms
    }

    pub(super) fn write_stats(&mut self, stats: &Stats) {
        self.stats_due_ms = wall_ms() + 1_000;
        let values: Vec<String> =
            FIELDS.split(' ').map(|name| stats.get(name).to_string()).collect();
        write_line(self.stats.as_ref(), format_args!("{}", values.join(" ")));
    }

    pub(super) fn write_task(&self, id: u64, event: Arguments<'_>) {
        self.write_transaction(format_args!("TASK {id} {event}"));
    }

    pub(super) fn close(&mut self) {
        self.write_transaction(format_args!("MANAGER END"));
        *self = Logs::default();
    }

    fn write_transaction(&self, text: Arguments<'_>) {
        write_line(self.transactions.as_ref(), format_args!("{} {text}", std::process::id()));
    }
}

fn create(path: &Path, header: &str) -> Result<File, FileError> {
    let result =
        File::create(path).and_then(|mut file| file.write_all(header.as_bytes()).map(|()| file));
    result.map_err(|error| FileError::new(path, error))
}

fn write_line(file: Option<&File>, text: Arguments<'_>) {
    if let Some(mut file) = file {
        file.write_all(format!("{} {text}\n", wall_ms() * 1_000).as_bytes()).ok();
    }
}
