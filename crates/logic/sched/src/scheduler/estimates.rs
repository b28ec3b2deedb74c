//! Estimates a task's turnaround at each site. The estimates keep a slow site from holding up work
//! that other sites could do (guarantee S4 in `docs/reference/guarantees.md`).
//!
//! ```text
//! lease ──download──> task starts ──run──> task ends ──upload──> result delivered
//! ```
//!
//! The download and the upload depend on the site's network link, and the run on its CPUs. All
//! children at a site share these measurements. The `slow_sites` module uses the estimates to
//! decide where a task goes, and `overdue` to decide when to take the task back.
//!
//! CPU speeds are compared on a logarithmic scale. A site that takes four times as long as a fast
//! site has a *slowdown* of `2 * DOUBLING`, and a site that is not slower has a slowdown of 0.

mod cpu_speed;
mod link_rate;
mod log_mean;
mod neighbours;

use std::collections::BTreeMap;

use muster_proto::task::FileRef;
use muster_proto::{Span, TaskKey, Time};
use rustc_hash::FxHashMap;

use self::cpu_speed::CpuSpeed;
use self::link_rate::LinkRate;
pub(super) use self::link_rate::scale;
use self::log_mean::{DOUBLING, LogMean, log_of, percent_of};
use self::neighbours::{FinishedRun, RecentRuns};
use super::child::{AssumedFiles, Child, file_prefix};
use super::indices::{ChildIndex, IndexVec, SiteIndex, TaskIndex};
use super::{ClassId, Scheduler};
use crate::SmallMap;

/// The measurements of all sites, and the transfers that are under way.
#[derive(Debug, Default)]
pub(super) struct Estimates {
    /// Entries are kept even while a site has no workers.
    sites: IndexVec<SiteIndex, Site>,
    by_name: BTreeMap<String, SiteIndex>,
    /// The number of sites with children. Nothing is compared unless there are several.
    pub site_count: u32,
    /// The leases that wait for large inputs, by task.
    pub fetches: BTreeMap<TaskIndex, Fetch>,
    /// The large results that are being uploaded.
    pub uploads: BTreeMap<TaskKey, Upload>,
    /// The fallback for categories that have no results yet. It is copied from whichever category
    /// delivered the latest result.
    fallback_task: TypicalTask,
}

#[derive(Debug, Default)]
pub(super) struct Site {
    child_count: u32,
    pub download: LinkRate,
    pub upload: LinkRate,
    /// The large files that the site has received.
    files: AssumedFiles,
    /// The number of leases that wait for each large file, keyed by digest prefix.
    awaited: FxHashMap<u64, u32>,
    cpus: CpuSpeed,
}

/// The download of one lease's large inputs.
#[derive(Clone, Debug)]
pub(super) struct Fetch {
    pub site: SiteIndex,
    pub since: Time,
    /// All large inputs of the task.
    pub inputs: Vec<FileRef>,
    /// The inputs whose download is being timed, which are also counted in [`Site::awaited`]. Empty
    /// if the download cannot be timed because the task also waited for a slot.
    pub awaited: Vec<FileRef>,
    /// Whether the child has been asked to give the task back.
    pub is_recalled: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Upload {
    pub site: SiteIndex,
    pub since: Time,
    pub bytes: u64,
    /// The task's class. Classes are reference-counted, and the upload keeps this class alive.
    pub class: ClassId,
    /// Whether the task may still be run a second time elsewhere (a speculative copy).
    pub may_copy: bool,
}

/// The measurements for one category.
#[derive(Debug, Default)]
pub(super) struct CategoryEstimate {
    typical: TypicalTask,
    /// The large inputs of the task that was last considered for a lease.
    inputs: Vec<FileRef>,
    /// The number of ready tasks.
    pub queued: u64,
    pub by_site: SmallMap<SiteIndex, SiteWork>,
    recent_runs: RecentRuns,
}

/// The measurements for one category at one site.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SiteWork {
    pub leased: u32,
    /// When a lease last began or ended.
    pub active_at: Time,
    run_times: LogMean,
    measured_at: Time,
    /// The number of runs that were compared with another site.
    compared_runs: u8,
}

/// The typical task of a category, normalized to the fastest CPUs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TypicalTask {
    samples: u64,
    pub run_time: Span,
    /// The variance of the logarithms of run times.
    variance: i64,
    pub output_bytes: u64,
}

/// The time from a lease to its delivered result.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Turnaround {
    /// The turnaround of a task with the typical run time.
    pub usual: Span,
    /// The turnaround of an unusually long task. It matters because the longest tasks determine
    /// when a batch finishes.
    pub long: Span,
}

impl Site {
    /// Returns the bytes of the large `inputs` that the site has neither received nor requested.
    pub fn unrequested_bytes(&self, inputs: &[FileRef]) -> u64 {
        sum_bytes(
            self.missing(inputs).filter(|file| !self.awaited.contains_key(&file_prefix(*file))),
        )
    }

    /// Returns the bytes of the missing `inputs` that only one lease waits for.
    pub fn unshared_bytes(&self, inputs: &[FileRef]) -> u64 {
        sum_bytes(
            self.missing(inputs).filter(|file| self.awaited.get(&file_prefix(*file)) == Some(&1)),
        )
    }

    /// Returns the large `inputs` that the site has not received.
    pub fn missing(&self, inputs: &[FileRef]) -> impl Iterator<Item = FileRef> {
        inputs.iter().copied().filter(|file| is_large(file) && self.files.bytes_of(&[*file]) == 0)
    }

    /// Returns the time until the site would have `inputs`, if it also had to download `extra_bytes`.
    pub fn download_time(&self, now: Time, inputs: &[FileRef], extra_bytes: u64) -> Span {
        let missing_bytes = sum_bytes(self.missing(inputs));
        if missing_bytes == 0 {
            return Span::ZERO;
        }
        let queued = self.download.pending_bytes.saturating_add(extra_bytes);
        self.download.time_for(
            now,
            queued.saturating_add(self.unrequested_bytes(inputs)),
            missing_bytes,
        )
    }
}

impl Estimates {
    pub fn site(&self, index: SiteIndex) -> &Site {
        &self.sites[index]
    }

    pub fn cpus_of(&mut self, site: SiteIndex) -> &mut CpuSpeed {
        &mut self.sites[site].cpus
    }

    /// Adds a child, and returns the index of its site.
    pub fn add_child(&mut self, site: &str) -> SiteIndex {
        let index = *self
            .by_name
            .entry(site.to_owned())
            .or_insert_with(|| self.sites.push(Site::default()));
        let site = &mut self.sites[index];
        self.site_count += u32::from(site.child_count == 0);
        site.child_count += 1;
        index
    }

    pub fn remove_child(&mut self, site: SiteIndex) {
        let site = &mut self.sites[site];
        site.child_count -= 1;
        if site.child_count == 0 {
            self.site_count -= 1;
            site.files = AssumedFiles::default();
        }
    }

    /// Resets the measurements of a site's link after an outage.
    pub fn restart_link(&mut self, now: Time, site: SiteIndex) {
        let site = &mut self.sites[site];
        site.download.restart(now);
        site.upload.restart(now);
    }

    pub fn add_file(&mut self, site: SiteIndex, file: FileRef) {
        if is_large(&file) {
            self.sites[site].files.insert(file, FILES_MAX);
        }
    }

    pub fn remove_file(&mut self, site: SiteIndex, file: FileRef) {
        self.sites[site].files.remove(file);
    }

    /// Starts tracking the downloads of a new lease, if its site lacks a large input.
    pub fn begin_fetch(&mut self, now: Time, task: TaskIndex, child: &Child, inputs: &[FileRef]) {
        let site = &mut self.sites[child.site_index];
        let awaited = Vec::from_iter(site.missing(inputs));
        if awaited.is_empty() {
            return;
        }
        for file in &awaited {
            *site.awaited.entry(file_prefix(*file)).or_insert_with(|| {
                site.download.begin(now, file.bytes);
                0
            }) += 1;
        }
        let inputs = inputs.iter().copied().filter(is_large).collect();
        self.fetches.insert(
            task,
            Fetch { site: child.site_index, since: now, inputs, awaited, is_recalled: false },
        );
    }

    /// Notes that the inputs of a lease have arrived.
    pub fn finish_fetch(&mut self, now: Time, task: TaskIndex) {
        let Some(fetch) = self.fetches.remove(&task) else {
            return;
        };
        let site = &mut self.sites[fetch.site];
        for file in fetch.inputs {
            site.files.insert(file, FILES_MAX);
            if site.awaited.remove(&file_prefix(file)).is_some() {
                site.download.finish(now, file.bytes);
            }
        }
    }

    /// Stops tracking a lease whose inputs may not have arrived.
    pub fn abandon_fetch(&mut self, now: Time, task: TaskIndex) {
        self.stop_measuring(now, task);
        self.fetches.remove(&task);
    }

    /// Stops using a lease's download to measure the site's link. The fetch stays tracked, so that
    /// the task can still be taken back if it has waited too long.
    pub fn stop_measuring(&mut self, now: Time, task: TaskIndex) {
        let Some(fetch) = self.fetches.get_mut(&task) else {
            return;
        };
        let site = &mut self.sites[fetch.site];
        for file in std::mem::take(&mut fetch.awaited) {
            match site.awaited.remove(&file_prefix(file)) {
                Some(1) => site.download.abandon(now, file.bytes),
                Some(leases) => drop(site.awaited.insert(file_prefix(file), leases - 1)),
                None => {}
            }
        }
    }

    /// Updates the estimates with the run time of a finished task.
    pub fn add_run(
        &mut self,
        now: Time,
        task: TaskKey,
        site: SiteIndex,
        category: &mut CategoryEstimate,
        run_time: Span,
    ) {
        let mut slowdown = 0;
        if run_time >= COMPARED_RUN_MIN {
            let work = category.by_site.or_insert_with(site, SiteWork::default);
            work.run_times.add(log_of(run_time.0));
            work.measured_at = now;
            let is_compared = self.compare_speed(now, task, site, category, run_time);
            let work = category.by_site.or_insert_with(site, SiteWork::default);
            work.compared_runs = work.compared_runs.saturating_add(is_compared.into());
            slowdown = self.site(site).cpus.slowdown(work.compared_runs);
            let run = FinishedRun {
                task,
                site,
                ended_at: now,
                log_run_time: log_of(run_time.0) - slowdown,
            };
            let leased_count = category.by_site.values().map(|work| work.leased).sum();
            category.recent_runs.add(run, leased_count);
            // Use the variance from the site with the most samples.
            category.typical.variance = category
                .by_site
                .values()
                .take(SITES_COMPARED_MAX)
                .max_by_key(|work| work.run_times.count)
                .map_or(0, |work| work.run_times.variance);
        }
        let typical = &mut category.typical;
        typical.samples = (typical.samples + 1).min(SAMPLES_MAX);
        // Divide out this site's slowdown, so that samples from all sites are comparable.
        let on_fast_cpus = scale(run_time.0, 100, percent_of(slowdown));
        typical.run_time = Span(moving_mean(typical.run_time.0, on_fast_cpus, typical.samples));
        self.fallback_task = *typical;
    }

    /// Compares the `run_time` of `task` with recent run times of the same category at other sites.
    /// Old run times are ignored, because earlier tasks may have been shorter. Returns whether a
    /// comparison was possible.
    fn compare_speed(
        &mut self,
        now: Time,
        task: TaskKey,
        site: SiteIndex,
        category: &CategoryEstimate,
        run_time: Span,
    ) -> bool {
        let two_rounds = category.typical.run_time + category.typical.run_time;
        let recent_since = Time(now.0.saturating_sub(run_time.max(two_rounds).0));
        // A site that has leases but no new results runs long tasks itself. Its mean omits these
        // tasks, so it would make every long task elsewhere look slow.
        let is_reference = |work: &SiteWork| {
            work.run_times.count >= SAMPLES_MIN
                && work.measured_at >= recent_since
                && (work.leased == 0 || now.since(work.measured_at) <= two_rounds)
        };
        let other_sites = || category.by_site.iter().filter(|(other, _)| *other != site);
        let fastest_site = other_sites()
            .filter(|(_, work)| is_reference(work))
            .take(SITES_COMPARED_MAX)
            .min_by_key(|(other, _)| self.site(*other).cpus.run_time_ratio.mean);
        let Some((_, fastest_site)) = fastest_site else {
            return false;
        };
        // The task may be long because the queue is sorted by run time. Its neighbours in the queue
        // are then long too, so expect the task to take at least as long as they did.
        let neighbours = category.recent_runs.neighbours(task, site, recent_since);
        let mut reference = fastest_site.run_times;
        let sides = neighbours.earlier.into_iter().chain(neighbours.later);
        reference.mean = sides.fold(reference.mean, i64::max);
        // While the later tasks still run elsewhere, they may turn out to be as long as this task.
        let awaits_later_tasks =
            neighbours.later.is_none() && other_sites().any(|(_, work)| work.leased > 0);
        if awaits_later_tasks && log_of(run_time.0) > reference.mean {
            return false;
        }
        let own = category.by_site.get(site).map(|work| work.run_times).unwrap_or_default();
        self.cpus_of(site).add(run_time, own, reference);
        true
    }
}

impl Scheduler {
    /// Estimates the turnaround of a new task at a site, excluding the download of its inputs.
    pub(super) fn turnaround(&self, class: ClassId, site: SiteIndex) -> Turnaround {
        let task = self.typical_task(class);
        let work = self.work_at(class, site);
        let site = self.estimates.site(site);
        let upload_time = |bytes| site.upload.time_for(self.now, bytes, task.output_bytes);
        // The site's pending uploads and the results of its other leases use the link before this
        // task's result. They are uploaded while this task runs, so this task's upload starts once
        // both the run and those uploads have finished.
        let queued_upload_bytes = match task.output_bytes {
            0 => 0,
            bytes => {
                bytes.saturating_mul(work.leased.into()).saturating_add(site.upload.pending_bytes)
            }
        };
        // If the link is idle, uploads start only when the first task finishes, on average after
        // half a run time.
        let idle_time = Span(if site.upload.pending_bytes == 0 { task.run_time.0 / 2 } else { 0 });
        let turnaround_at = |slowdown: i64| {
            let run_time = Span(scale(task.run_time.0, percent_of(slowdown), 100));
            run_time.max(idle_time + upload_time(queued_upload_bytes))
                + upload_time(task.output_bytes)
        };
        let slowdown = site.cpus.slowdown(work.compared_runs);
        // A long task is two standard deviations above the mean, but at most four times as long.
        let two_deviations = 2 * task.variance.max(0).isqrt().min(DOUBLING);
        Turnaround {
            usual: turnaround_at(slowdown),
            long: turnaround_at(slowdown + two_deviations),
        }
    }

    /// Returns the time between two results if a site runs a class in `slots` slots. The bottleneck
    /// is either the slots or the upload link.
    pub(super) fn result_interval(&self, class: ClassId, site: SiteIndex, slots: u64) -> Span {
        let task = self.typical_task(class);
        let measured = self.estimates.site(site);
        let slowdown = measured.cpus.slowdown(self.work_at(class, site).compared_runs);
        let run_time = Span(scale(task.run_time.0, percent_of(slowdown), 100));
        let slot_time = self.download_time(class, site) + run_time;
        let upload = measured.upload.time_for(self.now, task.output_bytes, task.output_bytes);
        Span(slot_time.0 / slots).max(upload)
    }

    /// Estimates the turnaround of a class's next task, including the download of its inputs.
    pub(super) fn turnaround_with_inputs(&self, class: ClassId, site: SiteIndex) -> Turnaround {
        let download = self.download_time(class, site);
        let rest = self.turnaround(class, site);
        Turnaround { usual: download + rest.usual, long: download + rest.long }
    }

    /// Returns the time in which a site would download the inputs of a class's next task.
    /// An untried link counts as fast, so that it gets a task and is measured.
    pub(super) fn download_time(&self, class: ClassId, site: SiteIndex) -> Span {
        let category = self.categories.get(self.classes.get(class).category);
        let site = self.estimates.site(site);
        let inputs = &category.estimate.inputs;
        if site.download.is_untried_for(sum_bytes(site.missing(inputs))) {
            return Span::ZERO;
        }
        site.download_time(self.now, inputs, 0)
    }

    pub(super) fn has_slow_cpus(&self, class: ClassId, site: SiteIndex) -> bool {
        let compared_runs = self.work_at(class, site).compared_runs;
        self.estimates.site(site).cpus.slowdown(compared_runs) > 0
    }

    pub(super) fn typical_task(&self, class: ClassId) -> TypicalTask {
        let category_typical =
            self.categories.get(self.classes.get(class).category).estimate.typical;
        if category_typical.samples > 0 { category_typical } else { self.estimates.fallback_task }
    }

    pub(super) fn work_at(&self, class: ClassId, site: SiteIndex) -> SiteWork {
        let category = self.categories.get(self.classes.get(class).category);
        category.estimate.by_site.get(site).copied().unwrap_or_default()
    }

    /// Returns the `SiteWork` for a class's category at a child's site, and marks it as active now.
    pub(super) fn touch_work(&mut self, class: ClassId, child: ChildIndex) -> &mut SiteWork {
        let category = self.categories.get_mut(self.classes.get(class).category);
        let work = category
            .estimate
            .by_site
            .or_insert_with(self.children.get(child).site_index, SiteWork::default);
        work.active_at = self.now;
        work
    }

    /// Whether transfers are tracked, which is unnecessary if all children are workers of one site.
    pub(super) fn tracks_transfers(&self) -> bool {
        self.foreman_count > 0 || self.estimates.site_count > 1
    }

    /// Sets the inputs that subsequent estimates for this class assume.
    pub(super) fn set_assumed_inputs(&mut self, class: ClassId, inputs: &[FileRef]) {
        if self.estimates.site_count > 1 {
            let category = self.categories.get_mut(self.classes.get(class).category);
            category.estimate.inputs.clear();
            category.estimate.inputs.extend(inputs.iter().copied().filter(is_large));
        }
    }

    /// Returns whether a leased task awaits inputs whose download is being timed. The child should
    /// then report when the task starts, which marks the end of the download.
    pub fn awaits_inputs(&self, key: TaskKey) -> bool {
        let fetch = || self.estimates.fetches.get(&self.tasks.find(key)?);
        !self.estimates.fetches.is_empty() && fetch().is_some_and(|fetch| !fetch.awaited.is_empty())
    }

    /// Notes that a leased task has ended with `bytes` to upload. Call it before
    /// [`Scheduler::complete`].
    pub fn begin_upload(&mut self, key: TaskKey, bytes: u64) {
        if self.estimates.site_count < 2 {
            return;
        }
        let task = self.tasks.find(key).map(|task| self.tasks.get(task));
        let Some((class, child)) = task.and_then(|task| Some((task.class, task.state.child()?)))
        else {
            return;
        };
        let bytes = if bytes >= LARGE_BYTES { bytes } else { 0 };
        let typical =
            &mut self.categories.get_mut(self.classes.get(class).category).estimate.typical;
        // Average over roughly the last eight results.
        typical.output_bytes = moving_mean(typical.output_bytes, bytes, typical.samples.min(7) + 1);
        if bytes > 0 {
            self.abandon_upload(key);
            let site = self.children.get(child).site_index;
            self.estimates.sites[site].upload.begin(self.now, bytes);
            self.classes.add_reference(class);
            let may_copy = self.classes.get(class).spec.has_speculation;
            self.estimates
                .uploads
                .insert(key, Upload { site, since: self.now, bytes, class, may_copy });
        }
    }

    /// Notes that the result of a task has arrived.
    pub fn finish_upload(&mut self, key: TaskKey) {
        self.end_upload(key, LinkRate::finish);
    }

    /// Stops tracking an upload whose result is no longer wanted. Does nothing if it has already
    /// finished.
    pub fn abandon_upload(&mut self, key: TaskKey) {
        self.end_upload(key, LinkRate::abandon);
    }

    fn end_upload(&mut self, key: TaskKey, end: fn(&mut LinkRate, Time, u64)) {
        if let Some(upload) = self.estimates.uploads.remove(&key) {
            end(&mut self.estimates.sites[upload.site].upload, self.now, upload.bytes);
            self.release_class(upload.class);
            self.slow_sites.review_now(self.now);
        }
    }
}

/// Returns whether a file is large enough that bandwidth, rather than latency, may dominate its
/// transfer time.
pub(super) fn is_large(file: &FileRef) -> bool {
    file.bytes >= LARGE_BYTES
}

pub(super) fn sum_bytes(files: impl Iterator<Item = FileRef>) -> u64 {
    files.fold(0, |sum, file| sum.saturating_add(file.bytes))
}

/// Returns `mean` updated with `sample`, which gets the weight `1 / samples`.
fn moving_mean(mean: u64, sample: u64, samples: u64) -> u64 {
    mean - mean.div_ceil(samples) + sample / samples
}

const LARGE_BYTES: u64 = 64 << 10;
/// Sites are compared only for tasks that run at least this long. For shorter tasks, the comparison
/// costs more than it gains.
pub(super) const COMPARED_RUN_MIN: Span = Span::secs(1);
/// The maximum number of sites that are compared for one task.
pub(super) const SITES_COMPARED_MAX: usize = 8;
/// Minimum number of runs before a site serves as a reference for others.
const SAMPLES_MIN: i64 = 3;
/// The number of runs that the typical run time averages over. The last results of a batch are its
/// longest tasks, and must not dominate.
const SAMPLES_MAX: u64 = 256;
/// The maximum number of files that are remembered for each site.
const FILES_MAX: usize = 65_536;

#[cfg(test)]
mod tests;
