//! Keeps a slow site from holding up the work (guarantee S4).
//!
//! A task that is leased to a child is *overdue* if another site would finish it much sooner. For
//! example, its inputs need another hour over a slow link, while another site already has them.
//! What happens depends on how far the task has got:
//!
//! - If it is still downloading its inputs (a `Fetch`), it is *recalled* once a better site has a
//!   free slot: the child is asked to give it back. Until then, the worker pools of other sites may
//!   start a worker for it.
//! - If it runs on slow CPUs, or its result is being uploaded, a copy of it starts at another site.
//!   This requires `--speculate`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_proto::machine::Deadline;
use muster_proto::task::FileRef;
use muster_proto::{Digest, Span, TaskKey, Time};

use super::estimates::{Fetch, Site, scale, sum_bytes};
use super::free_shapes::FreeShapes;
use super::indices::{ChildIndex, SiteIndex, TaskIndex};
use super::{ChildId, ClassId, Placement, Scheduler};

/// Rate-limits the searches for overdue leases, because each search visits all children.
#[derive(Debug, Default)]
pub(super) struct SearchTimer {
    earliest: Time,
    due: Option<Time>,
}

impl SearchTimer {
    pub fn deadline(&self) -> Option<Deadline> {
        self.due.map(|at| Deadline { at, why: "another site may deliver a task sooner" })
    }

    /// Returns whether to search now. Otherwise sets the timer to the earliest allowed time.
    fn begin_search(&mut self, now: Time) -> bool {
        self.due = (now < self.earliest).then_some(self.earliest);
        if self.due.is_none() {
            self.earliest = now + SEARCH_INTERVAL;
        }
        self.due.is_none()
    }

    /// Schedules the next search. `since` is when the newest download, run or upload began. The
    /// delay is a sixteenth of its age, so that long-lasting work is checked less often.
    fn repeat(&mut self, now: Time, since: Option<Time>) {
        self.due = since.map(|since| now + Span(now.since(since).0 / 16).max(SEARCH_INTERVAL));
    }
}

/// The downloads that one search has decided to move.
#[derive(Default)]
struct MovedDownloads {
    /// The bytes that each site no longer has to download.
    removed_bytes: BTreeMap<SiteIndex, u64>,
    /// For each target site, the additional files to download and their total bytes. The key `None`
    /// stands for a site with no measurements.
    added: BTreeMap<Option<SiteIndex>, (BTreeSet<Digest>, u64)>,
}

/// A running or uploading task whose result may be late. The run or upload began at `since`, and
/// is expected to take `remaining` longer.
struct LateResult {
    key: TaskKey,
    class: ClassId,
    site: SiteIndex,
    since: Time,
    remaining: Span,
}

impl Scheduler {
    /// Returns up to `limit` leases to recall because their inputs are overdue. Called in each event
    /// loop iteration.
    pub fn take_overdue(&mut self, limit: usize) -> Vec<Placement> {
        let mut recalled = Vec::new();
        self.download_search.due = None;
        if self.estimates.fetches.is_empty()
            || !self.may_move_work()
            || !self.download_search.begin_search(self.now)
        {
            return recalled;
        }
        let mut targets = self.open_children_with_shapes();
        let mut moved = MovedDownloads::default();
        let fetching = self.fetching_tasks();
        self.download_search
            .repeat(self.now, fetching.first().map(|task| self.estimates.fetches[task].since));
        for task in fetching {
            let fetch = self.estimates.fetches[&task].clone();
            let Some(holder) = self.tasks.get(task).state.child() else {
                continue;
            };
            self.set_assumed_inputs(self.tasks.get(task).class, &fetch.inputs);
            let is_better = |sched: &Scheduler, child: ChildIndex| {
                let site = sched.children.get(child).site_index;
                site != fetch.site
                    && sched.may_move_to(task, child)
                    && sched.time_saved_by_move(task, Some(site), &moved) > MOVE_THRESHOLD
                    && sched.may_try_link(task, site, &moved)
            };
            if recalled.len() < limit
                && self.may_recall_fetch(task)
                && let Some(target) =
                    self.claim_target(self.tasks.get(task).class, &mut targets, is_better)
            {
                self.add_move(&fetch, Some(self.children.get(target).site_index), &mut moved);
                self.estimates.fetches.insert(task, Fetch { is_recalled: true, ..fetch });
                recalled.push(self.recall_for(task, holder, target));
            }
        }
        recalled
    }

    /// Returns the overdue leases that justify starting new workers. `child` is the foreman whose
    /// pools are asking, or `None` for this process's own pools.
    pub(super) fn overdue_for_pools(&self, child: Option<ChildId>) -> Vec<TaskIndex> {
        let index = child.and_then(|child| self.children.find(child));
        let pool_site = index.map(|index| self.children.get(index).site_index);
        let mut overdue = self.fetching_tasks();
        let mut moved = MovedDownloads::default();
        overdue.retain(|task| {
            let fetch = &self.estimates.fetches[task];
            let is_overdue = Some(fetch.site) != pool_site
                && !fetch.awaited.is_empty()
                && self.may_recall_fetch(*task)
                && self.time_saved_by_move(*task, pool_site, &moved) > NEW_WORKER_GAIN_MIN;
            if is_overdue {
                self.add_move(fetch, pool_site, &mut moved);
            }
            is_overdue
        });
        overdue
    }

    /// Starts speculative copies of the tasks that a slow site is still running or uploading.
    pub(super) fn copy_overdue(&mut self, copies: &mut Vec<Placement>) {
        self.result_search.due = None;
        let has_work = !self.estimates.uploads.is_empty() || !self.watched_classes.is_empty();
        if !has_work || !self.may_move_work() || !self.result_search.begin_search(self.now) {
            return;
        }
        let mut late = self.late_results();
        late.sort_unstable_by_key(|result| Reverse((result.since, result.key)));
        self.result_search.repeat(self.now, late.first().map(|result| result.since));
        let mut targets: Option<Vec<(ChildIndex, FreeShapes)>> = None;
        for LateResult { key, class, site, since, remaining } in late {
            let is_better = |sched: &Scheduler, child: ChildIndex| {
                let other = sched.children.get(child).site_index;
                other != site
                    && sched.turnaround_with_inputs(class, other).usual + MOVE_THRESHOLD < remaining
            };
            let targets = targets.get_or_insert_with(|| self.open_children_with_shapes());
            if since + MOVE_THRESHOLD <= self.now
                && self.blocking_limit(class).is_none()
                && let Some(target) = self.claim_target(class, targets, is_better)
            {
                self.estimates.uploads.entry(key).and_modify(|upload| upload.may_copy = false);
                copies.push(self.lease_copy(key, class, target));
            }
        }
    }

    /// Returns the candidates for a speculative copy: results that are being uploaded, and attempts
    /// that run on slow CPUs.
    fn late_results(&self) -> Vec<LateResult> {
        let uploads = self.estimates.uploads.iter().filter(|(_, upload)| upload.may_copy);
        let mut late = Vec::from_iter(uploads.map(|(key, upload)| LateResult {
            key: *key,
            class: upload.class,
            site: upload.site,
            since: upload.since,
            remaining: self.estimates.site(upload.site).upload.remaining(self.now, upload.bytes),
        }));
        // These classes have running attempts that are watched for stragglers. An attempt is late
        // once it has run for `fast_abort_percent` of the typical run time.
        for &class in &self.watched_classes {
            let spec = &self.classes.get(class).spec;
            let Some(percent) = spec
                .policy
                .fast_abort_percent
                .filter(|_| spec.has_speculation && !spec.needs_permits)
            else {
                continue;
            };
            let late_after = Span(scale(self.typical_task(class).run_time.0, percent.into(), 100));
            let running = self.classes.get(class).watched.values().flatten();
            late.extend(running.filter_map(|attempt| {
                let site =
                    self.children.get(self.tasks.get(attempt.task).state.child()?).site_index;
                // Assume that a late task needs as much time again as it has run so far.
                let age = self.now.since(attempt.since);
                let remaining = if age > late_after { age } else { Span::ZERO };
                let result =
                    LateResult { key: attempt.key, class, site, since: attempt.since, remaining };
                self.has_slow_cpus(class, site).then_some(result)
            }));
        }
        late.retain(|result| !self.speculated_tasks.contains(&result.key));
        late
    }

    fn may_move_work(&self) -> bool {
        self.estimates.site_count > 1 && self.may_have_free_cores()
    }

    /// Returns the leases that wait for inputs. The newest come first, because their downloads have
    /// made the least progress.
    fn fetching_tasks(&self) -> Vec<TaskIndex> {
        let not_recalled = self.estimates.fetches.iter().filter(|(_, fetch)| !fetch.is_recalled);
        let mut tasks = Vec::from_iter(
            not_recalled.map(|(task, fetch)| (fetch.since, self.tasks.get(*task).key, *task)),
        );
        tasks.sort_unstable();
        tasks.into_iter().rev().take(FETCHES_SEARCHED_MAX).map(|(.., task)| task).collect()
    }

    /// Returns whether a task may be recalled. The task must have waited for `MOVE_THRESHOLD`. It
    /// is not taken from a paused child, or from the first host or site in the user's `--prefer`
    /// list (preference 0).
    fn may_recall_fetch(&self, task: TaskIndex) -> bool {
        let entry = self.tasks.get(task);
        let fetch = &self.estimates.fetches[&task];
        let preferred = &self.classes.get(entry.class).spec.policy.preferred;
        let holder = entry.state.child().map(|child| self.children.get(child));
        fetch.since + MOVE_THRESHOLD <= self.now
            && holder.is_some_and(|holder| !holder.is_paused && holder.preference(preferred) > 0)
    }

    /// Returns how much sooner the `target` site would deliver a task that is waiting for its
    /// inputs. `None` means a site with no measurements.
    fn time_saved_by_move(
        &self,
        task: TaskIndex,
        target: Option<SiteIndex>,
        moved: &MovedDownloads,
    ) -> Span {
        let fetch = &self.estimates.fetches[&task];
        let class = self.tasks.get(task).class;
        let source_site = self.estimates.site(fetch.site);
        let unmeasured_site = Site::default();
        // Estimate the remaining download time at the current site. If the download's speed is not
        // being measured (`awaited` is empty), assume that it needs as much time again as it has
        // taken. Otherwise use the link's backlog, minus the downloads that this search has already
        // moved away.
        let download_here = match sum_bytes(source_site.missing(&fetch.inputs)) {
            0 => return Span::ZERO,
            _ if fetch.awaited.is_empty() => self.now.since(fetch.since),
            bytes => {
                let pending = source_site.download.pending_bytes;
                let remaining_bytes = pending
                    .saturating_sub(moved.removed_bytes.get(&fetch.site).copied().unwrap_or(0));
                Span(scale(
                    source_site.download.remaining(self.now, bytes).0,
                    remaining_bytes,
                    pending,
                ))
            }
        };
        // The target must first download the inputs of the other tasks that this search has moved
        // there.
        let extra_bytes = moved.added.get(&target).map_or(0, |(files, bytes)| {
            let task_files = fetch.inputs.iter().filter(|file| files.contains(&file.digest));
            bytes.saturating_sub(sum_bytes(task_files.copied()))
        });
        let target_site = target.map_or(&unmeasured_site, |site| self.estimates.site(site));
        let download_there = target_site.download_time(self.now, &fetch.inputs, extra_bytes);
        // The time to run the task and upload its result, at each site.
        let [rest_here, rest_there] = [fetch.site, target.unwrap_or(fetch.site)]
            .map(|site| self.turnaround(class, site).usual);
        // Count the new download twice, as a penalty for wasting the bytes that have already
        // arrived.
        (download_here + rest_here) - (download_there + download_there + rest_there)
    }

    /// Whether a task may move to the `target` site, given what is known about the site's link.
    ///
    /// If the link's speed is unknown, only one task is sent, in order to measure the link. A task
    /// that has already moved once is never chosen for the measurement.
    fn may_try_link(&self, task: TaskIndex, target: SiteIndex, moved: &MovedDownloads) -> bool {
        let target_site = self.estimates.site(target);
        let fetch = &self.estimates.fetches[&task];
        let bytes = sum_bytes(target_site.missing(&fetch.inputs));
        let is_idle =
            target_site.download.pending_bytes == 0 && !moved.added.contains_key(&Some(target));
        bytes == 0
            || target_site.download.is_measured_for(bytes)
            || is_idle && !self.was_returned(self.tasks.get(task).key)
    }

    /// Records in `moved` that the download `fetch` moves to the `target` site.
    fn add_move(&self, fetch: &Fetch, target: Option<SiteIndex>, moved: &mut MovedDownloads) {
        let removed = moved.removed_bytes.entry(fetch.site).or_default();
        *removed =
            removed.saturating_add(self.estimates.site(fetch.site).unshared_bytes(&fetch.inputs));
        let is_new = |file: &FileRef| {
            target.is_none_or(|site| self.estimates.site(site).unrequested_bytes(&[*file]) > 0)
        };
        let (files, bytes) = moved.added.entry(target).or_default();
        let added =
            fetch.inputs.iter().copied().filter(|file| is_new(file) && files.insert(file.digest));
        *bytes = bytes.saturating_add(sum_bytes(added));
    }
}

/// A task is moved only after it has waited this long, and only if the move saves more than this
/// much time.
const MOVE_THRESHOLD: Span = Span::secs(5);
/// A pool starts a worker for an overdue task only if that saves more than this much time.
const NEW_WORKER_GAIN_MIN: Span = Span::secs(20);
/// The minimum time between two searches. Recalled tasks take the free slots in the meantime.
const SEARCH_INTERVAL: Span = Span::secs(2);
/// The maximum number of leases that one search considers.
const FETCHES_SEARCHED_MAX: usize = 4_096;
