//! Keeps a site working on a full disk (X11).
//!
//! The foreman frees space in steps, each more costly than the one before:
//!
//! 1. A fetch finds the disk full. Idle files are evicted, and so are the inputs of tasks that have
//!    ended. Leases ahead are returned, and new leases are parked. Masters take site outputs home.
//! 2. Results are stuck, and none is leaving. All leases give up their inputs, which their parents
//!    still have, and one result is fetched at a time.
//! 3. Nothing was stored for [`STALL_TIME`]. Leases that wait for space go back to their parents,
//!    as too large if they exceed the whole disk.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::machine::{FetchResult, Gate, Output};
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::{AttemptId, Digest, Span, TaskKey, Time};
use muster_sched::{Admission, QueueEnd, input_bytes};

use crate::attempts::leases::{Lease, LeaseStage};
use crate::{Effect, Foreman};

/// What waits for space on the foreman's disk, or on those of its children.
#[derive(Debug, Default)]
pub(crate) struct DiskPressure {
    /// Needed inputs whose last fetch has found the disk full.
    pub refused_inputs: BTreeSet<Digest>,
    /// Whether results wait for space.
    pub has_refused_results: bool,
    /// The time of the first refusal since a file was stored.
    stalled_since: Option<Time>,
    /// Leases that were too large for a child, with the bytes that they need at least.
    pub too_large: BTreeMap<TaskKey, u64>,
    /// Whether the idle files are to be deleted, for an operator or after a failed write.
    pub is_clean_requested: bool,
}

impl DiskPressure {
    /// Whether a file waits for space.
    pub fn is_full(&self) -> bool {
        self.has_refused_results || !self.refused_inputs.is_empty()
    }
}

impl Foreman {
    /// Takes the steps that the end of a fetch calls for.
    pub(crate) fn relieve_disk(&mut self, now: Time, result: FetchResult, out: &mut Vec<Effect>) {
        if result == FetchResult::Stored {
            self.disk.stalled_since = None;
        }
        if result != FetchResult::DiskFull {
            return;
        }
        self.disk.has_refused_results = self.arrivals.fetches.lacks_space();
        if !self.admission.is_limited() {
            self.park_all_but_first();
        }
        let ended = Vec::from_iter(self.arrivals.iter().map(|(attempt, _)| *attempt));
        for attempt in ended {
            if self
                .leases
                .get(&attempt.key)
                .is_some_and(|it| it.stage == LeaseStage::Arriving)
            {
                self.unpin_inputs(attempt.key);
            }
        }
        if self.arrivals.fetches.is_stuck() && !self.has_leaving_files() {
            self.make_room_for_result();
        }
        if now.since(*self.disk.stalled_since.get_or_insert(now)) >= STALL_TIME {
            self.disk.stalled_since = None;
            self.end_stall(now, out);
        }
    }

    /// Resumes deferred results, and forgets the refusals that no longer hold.
    pub(crate) fn update_pressure(&mut self, out: &mut Vec<Effect>) {
        if self.disk.is_full() {
            self.arrivals
                .resume(|link| self.children.child_at(link).is_some(), out);
            self.disk.has_refused_results = self.arrivals.fetches.lacks_space();
            self.disk
                .refused_inputs
                .retain(|it| self.cache.is_pinned(*it) && !self.cache.is_stored(*it));
        }
        if !self.disk.is_full() {
            self.disk.stalled_since = None;
            if self.leases.is_empty() {
                self.admission = Admission::default();
            }
        }
    }

    /// Deletes the idle files beyond the cache's limit; all of them while the disk is full.
    pub(crate) fn evict_files(&mut self, out: &mut Vec<Effect>) {
        let evicts_all = std::mem::take(&mut self.disk.is_clean_requested) || self.disk.is_full();
        let evicted = if evicts_all {
            self.cache.evict_all()
        } else {
            self.cache.evict()
        };
        let gate = Gate::Durable(self.journal.last());
        out.extend(
            evicted
                .into_iter()
                .map(|digest| Output::Forget { digest, gate }),
        );
    }

    /// Gives a lease that was too large for its child to another one, or back to the parent.
    pub(crate) fn try_larger_disk(&mut self, key: TaskKey, bytes: u64) {
        self.attempts.add_loss(Loss::DiskFull);
        if self.promote_speculative_run(key) {
            return;
        }
        self.sched.note_too_large(key);
        let needed = self.disk.too_large.entry(key).or_default();
        *needed = bytes.max(*needed);
        let (needed, is_paced) = (*needed, self.leases[&key].is_paced());
        if self.sched.may_find_room(key) && self.may_place_again(key) && !is_paced {
            self.sched.remove(key);
            self.enqueue(key, QueueEnd::Front, None);
        } else {
            self.give_up_too_large(key, needed);
        }
    }

    /// Returns the waiting leases whose last untried child has left.
    pub(crate) fn return_too_large(&mut self) {
        for (key, bytes) in self.disk.too_large.clone() {
            if self.leases[&key].stage == LeaseStage::Ready && !self.sched.may_find_room(key) {
                self.give_up_too_large(key, bytes);
            }
        }
    }

    /// Whether a connected parent is fetching results, which frees their space.
    fn has_leaving_files(&self) -> bool {
        let mut results = self.spool.results.iter();
        results.any(|(attempt, ran)| {
            self.parents.link_to(attempt.key.master).is_some() && ran.files().next().is_some()
        })
    }

    fn make_room_for_result(&mut self) {
        let space = self.cache.space();
        let sizes = self
            .arrivals
            .iter()
            .filter(|(_, it)| !it.missing.is_empty())
            .map(|(attempt, it)| {
                (
                    *attempt,
                    BTreeSet::from_iter(it.ran.files())
                        .iter()
                        .fold(0, |sum, file| file.bytes.saturating_add(sum)),
                )
            });
        let too_large: Vec<(AttemptId, u64)> = sizes
            .filter(|(_, bytes)| space.is_too_small_for(*bytes))
            .collect();
        for (attempt, bytes) in too_large {
            self.cancel_arriving(attempt);
            if self.has_lease(attempt) {
                self.cancel_lease(attempt.key);
            }
            self.report(attempt.key, attempt.attempt_no, AttemptEnd::TooLarge(bytes));
        }
        for digest in self.arrivals.defer() {
            self.cache.unpin(digest);
        }
        self.return_all_waiting();
        for key in self.leases_with_parent(|lease| lease.pins_inputs) {
            if matches!(
                self.leases[&key].stage,
                LeaseStage::Staging { .. } | LeaseStage::Ready
            ) {
                self.park(key);
            } else {
                self.unpin_inputs(key);
            }
        }
        self.admission.limit(self.cache.bytes_needed());
    }

    fn end_stall(&mut self, now: Time, out: &mut Vec<Effect>) {
        self.free_outputs_of_absent(now, out);
        let bytes_of = |lease: &Lease| {
            lease
                .assigned()
                .map_or(0, |it| input_bytes(&it.template, &it.body))
        };
        // Workers do not say when they have their inputs. One that still lacks any returns the lease.
        let has_staged = |lease: &Lease| {
            lease.unsaved_time(now)
                > STAGING_TIME + Span::secs(bytes_of(lease) / STAGING_BYTES_PER_S)
        };
        for key in self.leases_with_parent(has_staged) {
            self.unpin_inputs(key);
        }
        let waits =
            |lease: &Lease| matches!(lease.stage, LeaseStage::Parked | LeaseStage::Staging { .. });
        for key in self.leases_with_parent(waits) {
            let bytes = bytes_of(&self.leases[&key]);
            if self.cache.space().is_too_small_for(bytes) {
                self.attempts.add_loss(Loss::DiskFull);
                self.give_up_too_large(key, bytes);
            } else if !self.has_leaving_files() {
                self.lose_lease(key, Loss::DiskFull);
            }
        }
    }

    fn give_up_too_large(&mut self, key: TaskKey, bytes: u64) {
        if let Some(lease) = self.end_lease(key) {
            self.report(key, lease.attempt_no, AttemptEnd::TooLarge(bytes));
        }
    }

    /// Returns leases in order. Those of a disconnected parent are left out: their inputs could not
    /// be fetched again, and the site is to go on alone (F2).
    fn leases_with_parent(&self, is_wanted: impl Fn(&Lease) -> bool) -> BTreeSet<TaskKey> {
        let leases = self
            .leases
            .iter()
            .filter(|(key, lease)| self.parents.link_to(key.master).is_some() && is_wanted(lease));
        leases.map(|(key, _)| *key).collect()
    }
}

/// The time without a stored file after which another site should have the waiting tasks.
const STALL_TIME: Span = Span::secs(10);

/// The time after which a worker is taken to have the inputs of a lease, and the least speed at
/// which it fetches large ones.
const STAGING_TIME: Span = Span::secs(60);
const STAGING_BYTES_PER_S: u64 = 10 << 20;
