//! Keeps a site working when the foreman's disk is full, as long as each task's own files fit
//! (guarantee X11).
//!
//! The disk holds the inputs of leases. It also holds results on their way from children to
//! parents. A lease pins its inputs.
//!
//! The foreman frees space in steps, each more costly than the one before:
//!
//! 1. When a fetch finds the disk full, unused files and the inputs of finished tasks are evicted.
//!    Leases that wait for other tasks go back to their parents. New leases are parked. Masters
//!    move outputs kept at the site to their own stores.
//! 2. If results still cannot be downloaded from children, and no upload to a parent is about to
//!    free space, all leases unpin their inputs so that the cache can evict them. The parents still
//!    have these inputs. Results are then downloaded one at a time.
//! 3. If nothing could be stored for [`STALL_TIME`], the leases that wait for space go back to
//!    their parents. A lease whose inputs exceed the whole disk is reported as too large.

use std::collections::BTreeSet;

use muster_bookkeeping::{Admission, Cache, ChildRegistry, input_bytes};
use muster_proto::machine::{Gate, Output};
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::{AttemptId, Digest, Span, TaskKey, Time};

use crate::attempts::leases::{Lease, LeaseMap, LeaseStage, SiteLeases};
use crate::attempts::leases_ahead;
use crate::durable::journal::SpoolJournal;
use crate::files::staging;
use crate::links::parent_links::ParentLinks;
use crate::links::site_links::SiteLinks;
use crate::links::site_rules::SitePolicy;
use crate::{Effect, Spool};

/// Tracks the files that wait for free space on the foreman's disk.
#[derive(Debug, Default)]
pub(crate) struct DiskPressure {
    /// Needed inputs whose last fetch has found the disk full.
    waiting_inputs: BTreeSet<Digest>,
    /// Whether results wait for space.
    has_waiting_results: bool,
    /// When a fetch first found the disk full. Reset whenever a file is stored.
    stalled_since: Option<Time>,

    /// Whether all unused files should be deleted, at an operator's request or after a failed
    /// write.
    pub is_clean_requested: bool,
}

impl DiskPressure {
    /// Returns whether any input or result is waiting for disk space.
    pub fn is_full(&self) -> bool {
        self.has_waiting_results || !self.waiting_inputs.is_empty()
    }

    /// Returns whether the full disk has refused a result, which now waits for space.
    pub fn has_refused_results(&self) -> bool {
        self.has_waiting_results
    }

    /// Notes that the fetch of an input has found the disk full.
    pub fn note_waiting_input(&mut self, digest: Digest) {
        self.waiting_inputs.insert(digest);
    }

    /// Resets the stall timer, because a file was stored.
    pub fn note_stored(&mut self) {
        self.stalled_since = None;
    }

    /// Records a fetch that found the disk full. Returns whether nothing was stored for
    /// [`STALL_TIME`], and restarts that timer if so.
    pub fn check_stall_timeout(&mut self, now: Time) -> bool {
        let is_stalled = now.since(*self.stalled_since.get_or_insert(now)) >= STALL_TIME;
        if is_stalled {
            self.stalled_since = None;
        }
        is_stalled
    }

    /// Performs steps 1 and 2 (see the module documentation) after a fetch has found the disk full.
    pub fn free_space(
        &mut self,
        leases: &mut SiteLeases,
        cache: &mut Cache,
        links: &mut SiteLinks,
        spool: &Spool,
    ) {
        self.has_waiting_results = leases.arrivals.fetches.lacks_space();
        if !leases.admission.is_limited() {
            staging::park_all_but_first(leases, cache, links);
        }
        let finished_attempts = Vec::from_iter(leases.arrivals.iter().map(|(attempt, _)| *attempt));
        for attempt in finished_attempts {
            if leases
                .by_task
                .get(&attempt.key)
                .is_some_and(|lease| lease.stage == LeaseStage::Arriving)
            {
                leases.unpin_inputs(cache, attempt.key);
            }
        }
        if leases.arrivals.fetches.is_stuck() && !is_uploading_results(&links.parents, spool) {
            free_space_for_result(leases, cache, links);
        }
    }

    /// Resumes postponed result downloads, and stops tracking files that no longer wait for space.
    pub fn update(
        &mut self,
        leases: &mut SiteLeases,
        cache: &Cache,
        children: &ChildRegistry,
        out: &mut Vec<Effect>,
    ) {
        if self.is_full() {
            leases.arrivals.resume(|link| children.child_at(link).is_some(), out);
            self.has_waiting_results = leases.arrivals.fetches.lacks_space();
            self.waiting_inputs
                .retain(|digest| cache.is_pinned(*digest) && !cache.is_stored(*digest));
        }
        if !self.is_full() {
            self.stalled_since = None;
            if leases.by_task.is_empty() {
                // No lease is left, so lift the limit on how many input bytes may be requested.
                leases.admission = Admission::default();
            }
        }
    }

    /// Deletes the unused files beyond the cache's limit, or all unused files while the disk is
    /// full.
    pub fn evict_files(
        &mut self,
        cache: &mut Cache,
        journal: &SpoolJournal,
        out: &mut Vec<Effect>,
    ) {
        let evicts_all = std::mem::take(&mut self.is_clean_requested) || self.is_full();
        let evicted = if evicts_all { cache.evict_all() } else { cache.evict() };
        let gate = Gate::Durable(journal.last());
        out.extend(evicted.into_iter().map(|digest| Output::Forget { digest, gate }));
    }
}

/// Handles a full disk at a child, rather than at the foreman. Requeues the task, which needs
/// `bytes` of space, or gives it back to the parent if no other child may take it.
pub(crate) fn try_larger_disk(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    policy: &SitePolicy,
    key: TaskKey,
    bytes: u64,
) {
    leases.counts.add_loss(Loss::DiskFull);
    // If a second copy of the attempt is running on another child, that copy takes over.
    if leases.promote_speculative_execution(key) {
        return;
    }
    leases.sched.note_too_large(key);
    let needed = leases.min_disk_bytes.entry(key).or_default();
    *needed = bytes.max(*needed);
    // A paced task (`--delay`) is not requeued, because only the master may schedule its starts.
    let needed = *needed;
    let is_paced = leases.by_task[&key].is_paced();
    if leases.sched.may_fit_another_disk(key) && leases.may_place_again(policy, key) && !is_paced {
        leases.sched.remove(key);
        leases.enqueue(cache, key, None);
    } else {
        give_up_too_large(leases, cache, links, key, needed);
    }
}

/// Gives back the queued leases that have proved too large for every remaining child.
pub(crate) fn return_too_large(leases: &mut SiteLeases, cache: &mut Cache, links: &mut SiteLinks) {
    for (key, bytes) in leases.min_disk_bytes.clone() {
        if leases.by_task[&key].stage == LeaseStage::Ready
            && !leases.sched.may_fit_another_disk(key)
        {
            give_up_too_large(leases, cache, links, key, bytes);
        }
    }
}

/// Returns whether result files are being uploaded to a connected parent, which will free their
/// space.
fn is_uploading_results(parents: &ParentLinks, spool: &Spool) -> bool {
    let mut results = spool.results.iter();
    results.any(|(attempt, run_result)| {
        parents.link_to(attempt.key.master).is_some() && run_result.files().next().is_some()
    })
}

/// Performs step 2. Abandons the results that are larger than the disk, and then frees space to
/// download one of the remaining results.
fn free_space_for_result(leases: &mut SiteLeases, cache: &mut Cache, links: &mut SiteLinks) {
    let space = cache.space();
    let sizes = leases.arrivals.iter().filter(|(_, result)| !result.missing.is_empty()).map(
        |(attempt, result)| {
            (
                *attempt,
                BTreeSet::from_iter(result.ran.files())
                    .iter()
                    .fold(0, |sum, file| file.bytes.saturating_add(sum)),
            )
        },
    );
    let too_large: Vec<(AttemptId, u64)> =
        sizes.filter(|(_, bytes)| space.is_too_small_for(*bytes)).collect();
    for (attempt, bytes) in too_large {
        leases.arrivals.cancel(cache, links, attempt);
        if leases.has_lease(attempt) {
            leases.cancel(cache, links, attempt.key);
        }
        links.report(attempt.key, attempt.attempt_no, AttemptEnd::TooLarge(bytes));
    }
    // Postpone all downloads of results but one, and unpin the files of the postponed results.
    for digest in leases.arrivals.defer() {
        cache.unpin(digest);
    }
    leases_ahead::return_all_waiting(leases, cache, links);
    for key in
        leases_of_connected_parents(&leases.by_task, &links.parents, |lease| lease.pins_inputs)
    {
        if matches!(leases.by_task[&key].stage, LeaseStage::Staging { .. } | LeaseStage::Ready) {
            leases.park(cache, key);
        } else {
            leases.unpin_inputs(cache, key);
        }
    }
    leases.admission.limit(cache.bytes_needed());
}

/// Performs step 3: gives back the leases that wait for space.
pub(crate) fn end_stall(
    now: Time,
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    spool: &Spool,
) {
    let bytes_of =
        |lease: &Lease| lease.assigned().map_or(0, |task| input_bytes(&task.template, &task.body));
    // Unpin the inputs that workers have already downloaded. Workers do not report this, so
    // estimate it from the elapsed time. If the estimate is wrong, the worker gives the lease back.
    let worker_has_inputs = |lease: &Lease| {
        lease.unsaved_time(now) > STAGING_TIME + Span::secs(bytes_of(lease) / STAGING_BYTES_PER_S)
    };
    for key in leases_of_connected_parents(&leases.by_task, &links.parents, worker_has_inputs) {
        leases.unpin_inputs(cache, key);
    }
    let is_waiting =
        |lease: &Lease| matches!(lease.stage, LeaseStage::Parked | LeaseStage::Staging { .. });
    for key in leases_of_connected_parents(&leases.by_task, &links.parents, is_waiting) {
        let bytes = bytes_of(&leases.by_task[&key]);
        if cache.space().is_too_small_for(bytes) {
            leases.counts.add_loss(Loss::DiskFull);
            give_up_too_large(leases, cache, links, key, bytes);
        } else if !is_uploading_results(&links.parents, spool) {
            leases.end_as_lost(cache, links, key, Loss::DiskFull);
        }
    }
}

fn give_up_too_large(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    key: TaskKey,
    bytes: u64,
) {
    if let Some(lease) = leases.end(cache, links, key) {
        links.report(key, lease.attempt_no, AttemptEnd::TooLarge(bytes));
    }
}

/// Returns the leases that match `predicate` and whose parent is connected.
///
/// Leases of a disconnected parent are omitted, because their inputs could not be fetched again and
/// the site must keep working on its own (guarantee F2).
fn leases_of_connected_parents(
    by_task: &LeaseMap,
    parents: &ParentLinks,
    predicate: impl Fn(&Lease) -> bool,
) -> BTreeSet<TaskKey> {
    let matching = by_task
        .iter()
        .filter(|(key, lease)| parents.link_to(key.master).is_some() && predicate(lease));
    matching.map(|(key, _)| *key).collect()
}

/// How long the disk may reject every file before waiting tasks are given back to run elsewhere.
const STALL_TIME: Span = Span::secs(10);

/// A worker is assumed to have the inputs of a lease after this time, plus the time to transfer
/// them at `STAGING_BYTES_PER_S`.
const STAGING_TIME: Span = Span::secs(60);
const STAGING_BYTES_PER_S: u64 = 10 << 20;
