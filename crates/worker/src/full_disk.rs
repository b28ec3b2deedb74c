//! Handles attempts that run out of disk space. Repeating such an attempt does not count against
//! the task's retry limit (guarantee W4).
//!
//! The worker retries locally with more free space: first after evicting unused cache files, then
//! with fewer concurrent tasks, and finally alone. Only then does it return the attempt to the
//! parent. A parked attempt is listed in `admission`.
//!
//! An input can take up space twice: the original is in the cache, and a slot keeps its own *input
//! copy* for later tasks.

use muster_bookkeeping::input_bytes;
use muster_proto::machine::Output;
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::space::DiskSpace;
use muster_proto::{Span, TaskKey, Time};

use crate::{Effect, RunnerCommand, Worker, delete_file};

/// How long to pause after a task has found the disk full although no other task was running.
const FULL_DISK_PAUSE: Span = Span::secs(1);
/// How long a parked attempt waits for running attempts to free disk space.
const PARKED_MAX: Span = Span(muster_proto::limits::IDLE_FIT_MAX.0 / 2);
/// After the disk was full, the concurrency limit rises by one after this many successes. In this
/// module, a *success* is any execution that ends with a result, even if its task has failed.
const SUCCESSES_PER_STEP: usize = 16;

impl Worker {
    /// Resizes the cache after a disk measurement, and deletes the slots' input copies if space is
    /// short.
    pub(crate) fn set_space(&mut self, now: Time, space: DiskSpace, out: &mut Vec<Effect>) {
        self.cache.set_space(now, space);
        if space.was_full {
            // Free everything unused, even if this worker needs no space, because another worker on
            // the same disk may need it.
            self.delete_idle_files(out);
        } else if space.is_short() {
            out.push(Output::Local(RunnerCommand::FreeSpace));
        }
    }

    /// Counts a slot's private copies of input files against the cache limit. Unused copies are
    /// deleted if they leave no space for the originals.
    pub(crate) fn set_copies(&mut self, slot: u32, bytes: u64, out: &mut Vec<Effect>) {
        let has_grown = self.copy_bytes_by_slot.insert(slot, bytes).unwrap_or(0) < bytes;
        let total_bytes = self.copies_bytes();
        // The cache limit must cover the copies in all slots (`total_bytes`) plus the originals
        // from which this slot's copies were made (`bytes`).
        if total_bytes.saturating_add(bytes) <= self.cache.configured_bytes() {
            self.cache.set_other_bytes(total_bytes);
        } else if has_grown {
            out.push(Output::Local(RunnerCommand::FreeSpace));
        }
    }

    /// Returns the total size of the input copies in all slots.
    pub(crate) fn copies_bytes(&self) -> u64 {
        self.copy_bytes_by_slot.values().fold(0, |sum, bytes| sum.saturating_add(*bytes))
    }

    /// Deletes all unused cache files and input copies. Returns whether the cache had any.
    pub(crate) fn delete_idle_files(&mut self, out: &mut Vec<Effect>) -> bool {
        let idle = self.cache.evict_all();
        out.extend(idle.iter().copied().map(delete_file));
        out.push(Output::Local(RunnerCommand::FreeSpace));
        !idle.is_empty()
    }

    /// Frees disk space for an attempt that ran out of it. Returns whether the attempt is worth
    /// restarting.
    pub(crate) fn free_space_for(
        &mut self,
        now: Time,
        key: TaskKey,
        out: &mut Vec<Effect>,
    ) -> bool {
        if self.task_short_of_space.replace(key) != Some(key) {
            self.full_disk_retries = 0;
        }
        let other_executions = self.slots.running_count();
        if other_executions > 0 {
            // Limit concurrency to the executions that are still going, so that this attempt is
            // retried when one of them ends.
            (self.concurrent_max, self.successes) = (other_executions, 0);
            self.delete_idle_files(out);
            return true;
        }
        self.paused_until = now + FULL_DISK_PAUSE;
        self.park_all_but(key, out)
    }

    /// Decides how to report an attempt that filled the disk after writing `bytes`. The task is
    /// only reported as too large if the attempt had the disk to itself.
    pub(crate) fn confirm_too_large(&mut self, key: TaskKey, bytes: u64) -> AttemptEnd {
        // The files of other tasks' results also take up disk space.
        let holds_results =
            self.results.values().any(|run_result| run_result.files().next().is_some());
        let Some(attempt) =
            self.attempts.get(&key).filter(|attempt| attempt.stop.is_none() && !holds_results)
        else {
            return AttemptEnd::Lost(Loss::DiskFull);
        };
        // Lift the concurrency limit, because this task was the cause.
        self.concurrent_max = usize::MAX;
        // The task needs space for its cached inputs and for its sandbox. The sandbox holds a
        // second copy of the inputs, so it needs at least their size, even if the attempt never
        // started.
        let inputs_bytes = input_bytes(&attempt.template, &attempt.body);
        AttemptEnd::TooLarge(bytes.max(inputs_bytes).saturating_add(inputs_bytes))
    }

    /// Returns whether inputs of `bytes` bytes can never fit on the disk. A disk that other users
    /// have filled does not count, because that space may become free again.
    pub(crate) fn exceeds_disk(&self, bytes: u64) -> bool {
        let space = self.cache.space();
        let without_cache =
            DiskSpace::new(space.total_bytes, space.free_bytes + self.cache.bytes_stored());
        // The inputs exceed the worker's disk allowance, the whole disk, or the space that an empty
        // cache would leave. The last test is skipped if other files have nearly filled the disk.
        bytes > self.config.shape.disk_bytes
            || space.is_too_small_for(bytes)
            || !without_cache.is_short() && bytes > without_cache.free_bytes
    }

    /// Gives back attempts that have waited too long for disk space. The parent considers them
    /// running, and would otherwise leave a free worker idle (guarantee S1).
    pub(crate) fn return_parked(&mut self, now: Time) {
        let first_parked =
            self.admission.first().filter(|_| !self.slots.is_empty() && self.link().is_some());
        // The timer restarts when a different attempt becomes the first parked attempt. When the
        // timer expires, all parked attempts go back.
        self.parked_until = first_parked.map(|first_parked| {
            self.parked_until
                .filter(|(key, _)| *key == first_parked.key)
                .unwrap_or((first_parked.key, now + PARKED_MAX))
        });
        if self.parked_until.take_if(|(_, deadline)| *deadline <= now).is_some() {
            while let Some(first_parked) = self.admission.first()
                && let Some(attempt) = self.end_attempt(first_parked.key)
            {
                self.report(attempt.id(first_parked.key), AttemptEnd::Lost(Loss::DiskFull));
            }
        }
    }

    /// Counts an execution that has ended with a result, and gradually raises the concurrency
    /// limit.
    pub(crate) fn count_success(&mut self) {
        self.full_disk_retries = 0;
        self.successes += 1;
        if self.successes >= SUCCESSES_PER_STEP {
            self.successes = 0;
            self.concurrent_max = self.concurrent_max.saturating_add(1);
        }
    }
}
