//! Decides whether an execution ran out of disk space, regardless of what its program reports, so
//! that the task can be retried elsewhere (guarantee W4).
//!
//! Testing the disk after the execution is not enough, because a task in another slot of the worker
//! may have freed space by then. Each slot that finds the disk full therefore records the time in
//! the worker's content store, which all slots share.

use std::io;

use muster_host::clock::wall_ms;
use muster_proto::Time;
use muster_proto::space::DiskSpace;
use rustix::io::Errno;

use super::SlotSupervisor;
use crate::message::{ExitReason, FinishedExecution};
use crate::place_inputs::FILE_TIME_SLACK_MS;

impl SlotSupervisor<'_> {
    /// Samples the free disk space. If the disk is or was full, records that in the store, where
    /// all slots can see it.
    pub(super) fn measure_space(&mut self) {
        // Do not sample a network file system, because thousands of slots may share its server.
        let space = (!self.store.file_system().is_remote()).then(|| self.store.space().ok());
        let space = space.flatten().unwrap_or(DiskSpace::UNKNOWN);
        // `add` returns true if free space was running out and has reappeared, which suggests that
        // the disk was full between the two samples.
        if self.space_watch.add(self.clock.now(), space) {
            self.assume_disk_was_full();
        } else if space.free_bytes == 0 {
            self.store.record_if_disk_full();
        }
    }

    /// Records in the store that the disk was full just now, without testing the disk.
    fn assume_disk_was_full(&self) {
        self.store.note_error(&io::Error::from(Errno::NOSPC).into());
    }

    /// Returns whether the sandbox's disk or quota has been full at any time since `start`.
    pub(super) fn was_disk_full_since(&self, start: Time) -> io::Result<bool> {
        if self.streams.has_filled_disk {
            self.assume_disk_was_full();
            return Ok(true);
        }
        // A file server may report a failed write only when the file is synced.
        if self.store.file_system().is_remote()
            && let Err(error) = self.streams.sync()
        {
            if !muster_store::is_full(&error) {
                return Err(error);
            }
            self.store.note_error(&error.into());
            return Ok(true);
        }
        // Trust a "disk full" message on standard error only if this disk's free space fell.
        if self.space_watch.has_shrunk() && self.streams.mentions_full_disk()? {
            self.assume_disk_was_full();
        }
        // Test the disk first, and read the recorded time second. Suppose that another slot frees
        // space just before our test. That slot records the full disk before it frees anything, so
        // our second step finds the record. In the opposite order, both steps could miss it.
        if self.store.record_if_disk_full() {
            return Ok(true);
        }
        let run_ms = self.clock.now().since(start).0 / 1_000;
        self.store.was_full_since(wall_ms().saturating_sub(run_ms + FILE_TIME_SLACK_MS))
    }
}

/// Fails an in-place execution that ran out of space, either in the user's directory or for its
/// output streams. The execution is not retried, because it has already changed the user's files.
pub(super) fn fail_in_place_if_full(finished: &mut FinishedExecution, is_directory_full: bool) {
    let has_ended = matches!(finished.reason, ExitReason::Exited(_) | ExitReason::Signalled(_));
    if finished.reason == ExitReason::NoSpace || has_ended && is_directory_full {
        (finished.reason, finished.interruption) = (ExitReason::DirectoryFull, None);
    }
}
