//! Prefetches the inputs of a reserve.
//!
//! The inputs must be at the site before the link fails. They are downloaded while the link is
//! otherwise idle, and pinned so that the cache does not evict them. If space runs short, they are
//! unpinned again, half at a time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_bookkeeping::Cache;
use muster_proto::limits::RESULTS_HELD_MAX;
use muster_proto::machine::Urgency;
use muster_proto::task::{FileRef, Template};
use muster_proto::wire::Assigned;
use muster_proto::{Digest, LinkId, Span, TemplateId, Time};

use crate::durable::reserves::ReserveEntry;
use crate::{Effect, Foreman};

/// The input files of one reserve. Each file is in either `missing` or `pinned`.
#[derive(Debug, Default)]
pub(super) struct ReserveInputs {
    /// The number of entries that use each template. A template adds one reference to each of its
    /// files, however many entries use it.
    entries_per_template: BTreeMap<TemplateId, u64>,
    /// Each file with its reference count.
    files: BTreeMap<Digest, (QueuedFile, u64)>,
    missing: BTreeSet<QueuedFile>,
    pinned: BTreeSet<QueuedFile>,
    /// The files that are being downloaded. A file is pinned as soon as its download starts.
    fetching: BTreeSet<QueuedFile>,
    /// The sequence number of the most recently added file.
    last_number: u64,
    /// No download starts before this time, because one has failed or the cache was full.
    paused_until: Time,
    /// While the master is disconnected, no more files are unpinned before this time.
    kept_until: Time,
}

/// A file and its position in the download order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueuedFile {
    /// Files that could not be downloaded go last, so that they do not hold up the others.
    has_failed: bool,
    priority: Reverse<i32>,
    /// A sequence number, so that files of equal priority are downloaded in the order added.
    number: u64,
    file: FileRef,
}

impl Foreman {
    /// Unpins reserve inputs if space is short, and otherwise downloads the next inputs. The caller
    /// must evict unused files first.
    pub(crate) fn stage_reserves(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.reserves.is_empty() {
            return;
        }
        let Self { reserves, cache, .. } = self;
        let is_disk_short = self.disk.is_full() || cache.exceeds_disk_limit();
        let lacks_space = is_disk_short || self.journal.spool().results.len() >= RESULTS_HELD_MAX;
        self.leases.needs_tick |=
            std::mem::replace(&mut reserves.lacks_space, lacks_space) != lacks_space;
        let mut check_times = Vec::new();
        for (master, reserve) in &mut reserves.by_master {
            let inputs = &mut reserve.inputs;
            let link = self.links.parents.link_to(*master);
            inputs.note_finished_fetches(now, cache);
            // While the master is disconnected, an evicted file could not be fetched again. In that
            // case, ignore the cache limit, and unpin files only if the disk is short of space and
            // the site is not starting tasks from this reserve.
            let must_shrink = match link {
                Some(_) => is_disk_short || cache.is_overfull(),
                None => is_disk_short && !reserve.is_active && now >= inputs.kept_until,
            };
            if must_shrink {
                self.leases.needs_tick |= inputs.unpin_half(now, cache);
            } else if let Some(link) = link
                && now >= inputs.paused_until
                && !cache.is_fetching_for_tasks()
            {
                inputs.fetch_next(cache, link, out);
            }
            if !inputs.missing.is_empty() {
                check_times.extend([inputs.paused_until, inputs.kept_until]);
            }
        }
        check_times.into_iter().for_each(|at| reserves.schedule_check(now, at));
    }
}

/// Returns the entries whose inputs are all in the cache.
pub(super) fn entries_with_inputs<'a>(
    cache: &Cache,
    entries: impl IntoIterator<Item = &'a ReserveEntry>,
) -> impl Iterator<Item = &'a ReserveEntry> {
    // Remembers whether each template's files are stored, so that they are checked only once.
    let mut by_template = BTreeMap::new();
    entries.into_iter().filter(move |entry| {
        let has_template_files =
            || entry.template.files().all(|input| cache.is_stored(input.file.digest));
        *by_template.entry(entry.assigned.template).or_insert_with(has_template_files)
            && entry.assigned.body.files().all(|input| cache.is_stored(input.file.digest))
    })
}

impl ReserveInputs {
    /// Adds the inputs of a new entry, and pins the files that are already stored.
    pub fn add(&mut self, cache: &mut Cache, task: &Assigned, template: &Template) {
        let entry_count = self.entries_per_template.entry(task.template).or_default();
        *entry_count += 1;
        // Only the first entry that uses a template adds the template's files.
        let template_files =
            (*entry_count == 1).then_some(template).into_iter().flat_map(Template::files);
        for file in template_files.chain(task.body.files()).map(|input| input.file) {
            let (_, ref_count) = self.files.entry(file.digest).or_insert_with(|| {
                self.last_number += 1;
                let queued = QueuedFile {
                    has_failed: false,
                    priority: Reverse(template.policy.priority),
                    number: self.last_number,
                    file,
                };
                if cache.is_stored(file.digest) {
                    cache.insert_pinned(file);
                    self.pinned.insert(queued);
                } else {
                    self.missing.insert(queued);
                }
                (queued, 0)
            });
            *ref_count += 1;
        }
    }

    /// Undoes [`ReserveInputs::add`].
    pub fn remove(&mut self, cache: &mut Cache, entry: &ReserveEntry) {
        let entry_count = self.entries_per_template.remove(&entry.assigned.template).unwrap_or(0);
        if entry_count > 1 {
            self.entries_per_template.insert(entry.assigned.template, entry_count - 1);
        }
        // Only the last entry that uses a template removes the template's files.
        let template_files =
            (entry_count == 1).then_some(&*entry.template).into_iter().flat_map(Template::files);
        for digest in
            template_files.chain(entry.assigned.body.files()).map(|input| input.file.digest)
        {
            let Some((queued, ref_count)) = self.files.get_mut(&digest) else {
                continue;
            };
            *ref_count -= 1;
            if *ref_count == 0 {
                // Leave the file in `fetching`, because a download cannot be cancelled.
                self.missing.remove(queued);
                if self.pinned.remove(queued) {
                    cache.unpin(digest);
                }
                self.files.remove(&digest);
            }
        }
    }

    /// Unpins all files.
    pub fn unpin_all(self, cache: &mut Cache) {
        self.pinned.iter().for_each(|queued| cache.unpin_as_oldest(queued.file.digest));
    }

    /// Lets downloads start again immediately after a reconnect.
    pub fn resume(&mut self) {
        self.paused_until = Time(0);
    }

    fn fetch_next(&mut self, cache: &mut Cache, link: LinkId, out: &mut Vec<Effect>) {
        let mut bytes: u64 = self.fetching.iter().map(|queued| queued.file.bytes).sum();
        while bytes < FETCHING_BYTES_MAX
            && self.fetching.len() < FETCHING_FILES_MAX
            && let Some(&next @ QueuedFile { file, .. }) = self.missing.first()
            && (cache.is_pinned(file.digest) || cache.can_spare(file.bytes))
        {
            self.missing.remove(&next);
            self.pinned.insert(next);
            if cache.request_pinned(file, link) {
                cache.raise_urgency(file.digest, Urgency::Background);
                out.extend(cache.fetch_from(link, file.digest));
            }
            if !cache.is_stored(file.digest) {
                self.fetching.insert(next);
                bytes += file.bytes;
            }
        }
    }

    fn note_finished_fetches(&mut self, now: Time, cache: &mut Cache) {
        for queued in std::mem::take(&mut self.fetching) {
            let digest = queued.file.digest;
            if cache.is_being_fetched(digest) {
                self.fetching.insert(queued);
            } else if !cache.is_stored(digest)
                && self.pinned.remove(&queued)
                && let Some((tracked, _)) = self.files.get_mut(&digest)
            {
                cache.unpin(digest);
                // Pause all downloads if this file has failed before.
                if std::mem::replace(&mut tracked.has_failed, true) {
                    self.paused_until = now + DOWNLOAD_PAUSE;
                }
                self.missing.insert(*tracked);
            }
        }
    }

    /// Unpins the half of the files that comes last in download order. Returns whether it unpinned
    /// any.
    fn unpin_half(&mut self, now: Time, cache: &mut Cache) -> bool {
        let count = self.pinned.len().div_ceil(2);
        for queued in std::iter::from_fn(|| self.pinned.pop_last()).take(count) {
            cache.unpin_as_oldest(queued.file.digest);
            self.missing.insert(queued);
            (self.paused_until, self.kept_until) = (now + DOWNLOAD_PAUSE, now + FULL_DISK_RETRY);
        }
        count > 0
    }
}

/// No new download starts while this many bytes are in flight. This bounds how much prefetching can
/// delay a leased task's inputs.
const FETCHING_BYTES_MAX: u64 = 8 << 20;
const FETCHING_FILES_MAX: usize = 64;
/// How long downloads pause after a repeated failure, or after the cache was full.
const DOWNLOAD_PAUSE: Span = Span::secs(60);
/// The delay before more files are unpinned. It gives a download that found the disk full time to
/// retry with the space freed so far.
const FULL_DISK_RETRY: Span = Span::secs(3);
