//! Tells a state machine when disks stall or the journal falls behind, and when they have recovered.

use std::time::Duration;

use muster_host::runtime::stalls::{self, Disk};
use muster_proto::space::DiskStalls;
use muster_proto::{Span, Time};
use tokio::sync::watch;

use super::journal_writer::JournalWriter;

/// Polls for stalled disks, and remembers what was last reported to the state machine.
#[derive(Debug, Default)]
pub(super) struct StallWatch {
    reported: DiskStalls,
    was_behind: bool,
    next_check: Time,
    /// Whether too many records wait to be written to the journal. Network links then hold back
    /// incoming results and submissions, while queries such as `status` still get through.
    pub is_journal_full: watch::Sender<bool>,
}

impl StallWatch {
    /// Returns the current stalls if they differ from the last report. `is_log_behind` means that
    /// too many entries wait to be written to the daemon's task or event log.
    pub fn check(
        &mut self,
        now: Time,
        store: &Disk,
        journal: Option<&JournalWriter>,
        is_log_behind: bool,
    ) -> Option<DiskStalls> {
        let is_full = journal.is_some_and(JournalWriter::is_full);
        if *self.is_journal_full.borrow() != is_full {
            self.is_journal_full.send_replace(is_full);
        }
        let is_behind = is_log_behind || journal.is_some_and(JournalWriter::is_behind);
        // Check at most once per interval, but at once if `is_behind` has changed.
        if std::mem::replace(&mut self.was_behind, is_behind) == is_behind && now < self.next_check
        {
            return None;
        }
        self.next_check = now + CHECK_INTERVAL;
        let current = DiskStalls {
            disks: stalls::stalled_disks(),
            // Whether the state machine should stop starting tasks.
            holds_work: is_behind
                || store.is_stalled()
                || journal.is_some_and(JournalWriter::is_stalled),
        };
        let mut has_changed = current.holds_work != self.reported.holds_work;
        for dir in dirs_only_in(&current, &self.reported) {
            tracing::warn!(dir, "a disk does not answer; waiting for it");
            has_changed = true;
        }
        for dir in dirs_only_in(&self.reported, &current) {
            tracing::info!(dir, "the disk answers again");
            has_changed = true;
        }
        self.reported = current;
        has_changed.then(|| self.reported.clone())
    }

    /// Returns how soon to check again, or `None` if nothing is stalled.
    pub fn poll_interval(&self) -> Option<Duration> {
        (self.reported != DiskStalls::default()).then(|| Duration::from_micros(CHECK_INTERVAL.0))
    }
}

/// Returns the directories that are stalled in `left` but not in `right`.
fn dirs_only_in<'a>(left: &'a DiskStalls, right: &DiskStalls) -> impl Iterator<Item = &'a str> {
    left.disks
        .iter()
        .map(|disk| disk.dir.as_str())
        .filter(|dir| right.disks.iter().all(|disk| disk.dir != *dir))
}

const CHECK_INTERVAL: Span = Span::millis(250);
