//! Keeps a site working on a full disk (X11).
//!
//! The foreman frees space in steps, each more costly than the one before:
//!
//! 1. A fetch finds the disk full. Idle files are evicted, and so are the inputs of tasks that have
//!    ended. Leases ahead are returned, and new leases are parked. Masters move site outputs to
//!    their own stores.
//! 2. Results are stuck, and no parent is fetching any. All leases release their inputs, which
//!    their parents still have, and one result is fetched at a time.
//! 3. Nothing was stored for [`STALL_TIME`]. Leases that wait for space go back to their parents,
//!    as too large if they exceed the whole disk.

use std::collections::BTreeSet;

use muster_proto::machine::{Gate, Output};
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::{AttemptId, Digest, Span, TaskKey, Time};
use muster_sched::{Admission, Cache, ChildRegistry, input_bytes};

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
    refused_inputs: BTreeSet<Digest>,
    /// Whether results wait for space.
    has_refused_results: bool,
    /// The time of the first refusal since a file was stored.
    stalled_since: Option<Time>,

    /// Whether the idle files are to be deleted, for an operator or after a failed write.
    pub is_clean_requested: bool,
}

impl DiskPressure {
    /// Whether a file waits for space.
    pub fn is_full(&self) -> bool {
        self.has_refused_results || !self.refused_inputs.is_empty()
    }

    /// Whether results wait for space.
    pub fn has_refused_results(&self) -> bool {
        self.has_refused_results
    }

    /// Notes that the fetch of an input has found the disk full.
    pub fn note_refused_input(&mut self, digest: Digest) {
        self.refused_inputs.insert(digest);
    }

    /// Notes that a file was stored.
    pub fn note_stored(&mut self) {
        self.stalled_since = None;
    }

    /// Records a refused fetch. Returns whether nothing was stored for [`STALL_TIME`], and restarts
    /// that timer if so.
    pub fn take_stall(&mut self, now: Time) -> bool {
        let is_stalled = now.since(*self.stalled_since.get_or_insert(now)) >= STALL_TIME;
        if is_stalled {
            self.stalled_since = None;
        }
        is_stalled
    }

    /// Takes steps 1 and 2 after a fetch has found the disk full.
    pub fn relieve(
        &mut self,
        leases: &mut SiteLeases,
        cache: &mut Cache,
        links: &mut SiteLinks,
        spool: &Spool,
    ) {
        self.has_refused_results = leases.arrivals.fetches.lacks_space();
        if !leases.admission.is_limited() {
            staging::park_all_but_first(leases, cache, links);
        }
        let ended = Vec::from_iter(leases.arrivals.iter().map(|(attempt, _)| *attempt));
        for attempt in ended {
            if leases
                .by_task
                .get(&attempt.key)
                .is_some_and(|lease| lease.stage == LeaseStage::Arriving)
            {
                leases.unpin_inputs(cache, attempt.key);
            }
        }
        if leases.arrivals.fetches.is_stuck() && !is_uploading_results(&links.parents, spool) {
            make_room_for_result(leases, cache, links);
        }
    }

    /// Resumes deferred results, and forgets the refusals that no longer hold.
    pub fn update(
        &mut self,
        leases: &mut SiteLeases,
        cache: &Cache,
        children: &ChildRegistry,
        out: &mut Vec<Effect>,
    ) {
        if self.is_full() {
            leases
                .arrivals
                .resume(|link| children.child_at(link).is_some(), out);
            self.has_refused_results = leases.arrivals.fetches.lacks_space();
            self.refused_inputs
                .retain(|digest| cache.is_pinned(*digest) && !cache.is_stored(*digest));
        }
        if !self.is_full() {
            self.stalled_since = None;
            if leases.by_task.is_empty() {
                leases.admission = Admission::default();
            }
        }
    }

    /// Deletes the idle files beyond the cache's limit, or all idle files while the disk is full.
    pub fn evict_files(
        &mut self,
        cache: &mut Cache,
        journal: &SpoolJournal,
        out: &mut Vec<Effect>,
    ) {
        let evicts_all = std::mem::take(&mut self.is_clean_requested) || self.is_full();
        let evicted = if evicts_all {
            cache.evict_all()
        } else {
            cache.evict()
        };
        let gate = Gate::Durable(journal.last());
        out.extend(
            evicted
                .into_iter()
                .map(|digest| Output::Forget { digest, gate }),
        );
    }
}

/// Gives a lease that was too large for its child to another one, or back to the parent.
pub(crate) fn try_larger_disk(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    policy: &SitePolicy,
    key: TaskKey,
    bytes: u64,
) {
    leases.counts.add_loss(Loss::DiskFull);
    if leases.promote_speculative_run(key) {
        return;
    }
    leases.sched.note_too_large(key);
    let needed = leases.too_large.entry(key).or_default();
    *needed = bytes.max(*needed);
    let (needed, is_paced) = (*needed, leases.by_task[&key].is_paced());
    if leases.sched.may_fit_another_disk(key) && leases.may_place_again(policy, key) && !is_paced {
        leases.sched.remove(key);
        leases.enqueue(cache, key, None);
    } else {
        give_up_too_large(leases, cache, links, key, needed);
    }
}

/// Returns the waiting leases whose last untried child has left.
pub(crate) fn return_too_large(leases: &mut SiteLeases, cache: &mut Cache, links: &mut SiteLinks) {
    for (key, bytes) in leases.too_large.clone() {
        if leases.by_task[&key].stage == LeaseStage::Ready
            && !leases.sched.may_fit_another_disk(key)
        {
            give_up_too_large(leases, cache, links, key, bytes);
        }
    }
}

/// Whether a connected parent is fetching results, which frees their space.
fn is_uploading_results(parents: &ParentLinks, spool: &Spool) -> bool {
    let mut results = spool.results.iter();
    results.any(|(attempt, ran)| {
        parents.link_to(attempt.key.master).is_some() && ran.files().next().is_some()
    })
}

/// Takes step 2: gives up results that can never fit, and frees the disk for one of the others.
fn make_room_for_result(leases: &mut SiteLeases, cache: &mut Cache, links: &mut SiteLinks) {
    let space = cache.space();
    let sizes = leases
        .arrivals
        .iter()
        .filter(|(_, result)| !result.missing.is_empty())
        .map(|(attempt, result)| {
            (
                *attempt,
                BTreeSet::from_iter(result.ran.files())
                    .iter()
                    .fold(0, |sum, file| file.bytes.saturating_add(sum)),
            )
        });
    let too_large: Vec<(AttemptId, u64)> = sizes
        .filter(|(_, bytes)| space.is_too_small_for(*bytes))
        .collect();
    for (attempt, bytes) in too_large {
        leases.arrivals.cancel(cache, links, attempt);
        if leases.has_lease(attempt) {
            leases.cancel(cache, links, attempt.key);
        }
        links.report(attempt.key, attempt.attempt_no, AttemptEnd::TooLarge(bytes));
    }
    for digest in leases.arrivals.defer() {
        cache.unpin(digest);
    }
    leases_ahead::return_all_waiting(leases, cache, links);
    for key in leases_with_parent(&leases.by_task, &links.parents, |lease| lease.pins_inputs) {
        if matches!(
            leases.by_task[&key].stage,
            LeaseStage::Staging { .. } | LeaseStage::Ready
        ) {
            leases.park(cache, key);
        } else {
            leases.unpin_inputs(cache, key);
        }
    }
    leases.admission.limit(cache.bytes_needed());
}

/// Takes step 3: returns the leases that wait for space.
pub(crate) fn end_stall(
    now: Time,
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    spool: &Spool,
) {
    let bytes_of = |lease: &Lease| {
        lease
            .assigned()
            .map_or(0, |task| input_bytes(&task.template, &task.body))
    };
    // Workers do not report when they have their inputs. A worker that still lacks an input returns
    // the lease.
    let has_staged = |lease: &Lease| {
        lease.unsaved_time(now) > STAGING_TIME + Span::secs(bytes_of(lease) / STAGING_BYTES_PER_S)
    };
    for key in leases_with_parent(&leases.by_task, &links.parents, has_staged) {
        leases.unpin_inputs(cache, key);
    }
    let waits =
        |lease: &Lease| matches!(lease.stage, LeaseStage::Parked | LeaseStage::Staging { .. });
    for key in leases_with_parent(&leases.by_task, &links.parents, waits) {
        let bytes = bytes_of(&leases.by_task[&key]);
        if cache.space().is_too_small_for(bytes) {
            leases.counts.add_loss(Loss::DiskFull);
            give_up_too_large(leases, cache, links, key, bytes);
        } else if !is_uploading_results(&links.parents, spool) {
            leases.lose(cache, links, key, Loss::DiskFull);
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

/// Returns the leases of connected parents, in order.
///
/// Leases of a disconnected parent are omitted, because their inputs could not be fetched again and
/// the site must keep working on its own (F2).
fn leases_with_parent(
    by_task: &LeaseMap,
    parents: &ParentLinks,
    is_wanted: impl Fn(&Lease) -> bool,
) -> BTreeSet<TaskKey> {
    let wanted = by_task
        .iter()
        .filter(|(key, lease)| parents.link_to(key.master).is_some() && is_wanted(lease));
    wanted.map(|(key, _)| *key).collect()
}

/// The time without a stored file after which another site should have the waiting tasks.
const STALL_TIME: Span = Span::secs(10);

/// A worker is assumed to have the inputs of a lease after this time, plus the time to transfer
/// them at `STAGING_BYTES_PER_S`.
const STAGING_TIME: Span = Span::secs(60);
const STAGING_BYTES_PER_S: u64 = 10 << 20;
