//! Handles attempts that run out of disk space (W4).
//!
//! The worker retries locally with more free space: first after evicting unused cache files, then
//! with fewer concurrent tasks, and finally alone. Only then does it return the attempt to the
//! parent.

use muster_proto::machine::Output;
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::space::DiskSpace;
use muster_proto::{Span, TaskKey, Time};
use muster_sched::input_bytes;

use crate::{Effect, RunnerCommand, Worker, forget};

/// The pause before the next run when the disk was full although no other run was running.
const FULL_DISK_PAUSE: Span = Span::secs(1);
/// How long a parked attempt waits for running attempts to free disk space.
const PARKED_MAX: Span = Span(muster_proto::limits::IDLE_FIT_MAX.0 / 2);
/// After the disk was full, the concurrency limit rises by one after this many completed runs.
const SUCCESSES_PER_STEP: usize = 16;

impl Worker {
    /// Resizes the cache after a disk measurement, and deletes the slots' input copies if space is
    /// short.
    pub(crate) fn set_space(&mut self, now: Time, space: DiskSpace, out: &mut Vec<Effect>) {
        self.cache.set_space(now, space);
        if space.was_full {
            // The write may have been that of another worker on the same disk.
            self.delete_idle_files(out);
        } else if space.is_short() {
            out.push(Output::Local(RunnerCommand::FreeSpace));
        }
    }

    /// Counts the copies of a slot against the cache. Idle copies are deleted if they leave no
    /// space for their originals.
    pub(crate) fn set_copies(&mut self, slot: u32, bytes: u64, out: &mut Vec<Effect>) {
        let has_grown = self.copies.insert(slot, bytes).unwrap_or(0) < bytes;
        let all = self.copies_bytes();
        if all.saturating_add(bytes) <= self.cache.configured_bytes() {
            self.cache.set_other_bytes(all);
        } else if has_grown {
            out.push(Output::Local(RunnerCommand::FreeSpace));
        }
    }

    /// Returns the bytes of the copies of all slots.
    pub(crate) fn copies_bytes(&self) -> u64 {
        self.copies
            .values()
            .fold(0, |sum, bytes| sum.saturating_add(*bytes))
    }

    /// Deletes all files that are kept for later runs. Returns whether the cache had any.
    pub(crate) fn delete_idle_files(&mut self, out: &mut Vec<Effect>) -> bool {
        let idle = self.cache.evict_all();
        out.extend(idle.iter().copied().map(forget));
        out.push(Output::Local(RunnerCommand::FreeSpace));
        !idle.is_empty()
    }

    /// Frees disk space for an attempt that ran out of it. Returns whether the attempt is worth
    /// restarting.
    pub(crate) fn make_room_for(&mut self, now: Time, key: TaskKey, out: &mut Vec<Effect>) -> bool {
        if self.short_of_space.replace(key) != Some(key) {
            self.full_disk_retries = 0;
        }
        let others = self.slots.running_count();
        if others > 0 {
            // The disk limits concurrency more than the resources do. Retry when another run has
            // ended.
            (self.concurrent_max, self.successes) = (others, 0);
            self.delete_idle_files(out);
            return true;
        }
        self.paused_until = now + FULL_DISK_PAUSE;
        self.park_all_but(key, out)
    }

    /// Returns the end of an attempt whose last run has filled the disk with `bytes`. It is too
    /// large only if that run had the disk to itself.
    pub(crate) fn confirm_too_large(&mut self, key: TaskKey, bytes: u64) -> AttemptEnd {
        let holds_results = self
            .results
            .values()
            .any(|ran| ran.files().next().is_some());
        let Some(attempt) = self
            .attempts
            .get(&key)
            .filter(|attempt| attempt.stop.is_none() && !holds_results)
        else {
            return AttemptEnd::Lost(Loss::DiskFull);
        };
        // This task was the reason to run fewer at once.
        self.concurrent_max = usize::MAX;
        // An attempt that could not start had no space for a second copy of its inputs.
        let inputs = input_bytes(&attempt.template, &attempt.body);
        AttemptEnd::TooLarge(bytes.max(inputs).saturating_add(inputs))
    }

    /// Whether inputs of this size, which the disk has refused, are too large for it. On a disk
    /// that others have filled, they may fit later.
    pub(crate) fn exceeds_disk(&self, bytes: u64) -> bool {
        let space = self.cache.space();
        let empty = DiskSpace::new(
            space.total_bytes,
            space.free_bytes + self.cache.bytes_stored(),
        );
        bytes > self.config.shape.disk_bytes
            || space.is_too_small_for(bytes)
            || !empty.is_short() && bytes > empty.free_bytes
    }

    /// Hands back attempts that have waited too long for disk space. The parent considers them
    /// running, and would not give them to a free worker (S1).
    pub(crate) fn return_parked(&mut self, now: Time) {
        let first = self
            .admission
            .first()
            .filter(|_| !self.slots.is_empty() && self.link().is_some());
        self.parked_until = first.map(|first| {
            self.parked_until
                .filter(|parked| parked.0 == first.key)
                .unwrap_or((first.key, now + PARKED_MAX))
        });
        if self
            .parked_until
            .take_if(|parked| parked.1 <= now)
            .is_some()
        {
            while let Some(first) = self.admission.first()
                && let Some(attempt) = self.end_attempt(first.key)
            {
                self.report(attempt.id(first.key), AttemptEnd::Lost(Loss::DiskFull));
            }
        }
    }

    /// Counts a completed run, and gradually raises the concurrency limit.
    pub(crate) fn count_success(&mut self) {
        self.full_disk_retries = 0;
        self.successes += 1;
        if self.successes >= SUCCESSES_PER_STEP {
            self.successes = 0;
            self.concurrent_max = self.concurrent_max.saturating_add(1);
        }
    }
}
