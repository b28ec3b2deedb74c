//! The index of a content store: which files are stored, which are being fetched, and which tasks
//! wait for them.
//!
//! Each foreman and worker has one cache. It only keeps the index, and the IO driver moves the
//! data. A file is fetched once, however many tasks need it. A foreman may pass a file on to its
//! children while the file is still arriving, which is called *streaming*.
//!
//! Two things protect a file from eviction. It is *pinned* while a task or an unacknowledged result
//! needs it, and *retained* while a master wants it kept for later.
//!
//! Any other stored file is *idle*. When the cache exceeds its limit, idle files are evicted in LRU
//! order.

mod limit;
mod spare;

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::limits::{
    BUSIEST_MAX, CACHE_FILES_MAX, CACHE_LARGE_FILES_MAX, DISK_BLOCK_BYTES, SMALL_FILE_BYTES_MAX,
};
use muster_proto::machine::{FetchResult, Urgency};
use muster_proto::reason::{CacheState, Explanation, FileInCache};
use muster_proto::task::{FileRef, InputFile, TaskBody, Template};
use muster_proto::wire::{CacheStatus, FileStatistics};
use muster_proto::{Digest, LinkId, TaskKey};
use muster_proto::{Time, space::DiskSpace};

/// Returns the distinct input files of a task, both from its `template` (the settings that it
/// shares with other tasks) and from its own `body`. A file with several names is listed under its
/// first name.
pub fn inputs<'a>(template: &'a Template, body: &'a TaskBody) -> BTreeMap<Digest, &'a InputFile> {
    let mut files = BTreeMap::new();
    let mut add = |input: &'a InputFile| {
        files.entry(input.file.digest).or_insert(input);
    };
    // Two loops are faster than one chained iterator, and this runs several times for each task.
    template.files().for_each(&mut add);
    body.files().for_each(add);
    files
}

/// Returns the total size of a task's distinct input files.
pub fn input_bytes(template: &Template, body: &TaskBody) -> u64 {
    inputs(template, body).values().fold(0, |sum, input| sum.saturating_add(input.file.bytes))
}

/// The maximum number of attempts to fetch a file before its tasks are told that it is unavailable.
const FETCH_ATTEMPTS_MAX: u8 = 3;

/// The `last_used` value of an obsolete file, which is a file that no later task reads. The value
/// sorts first in `idle`, and the file is evicted immediately.
const OBSOLETE: u64 = 0;

/// The index of one content store.
#[derive(Debug)]
pub struct Cache {
    files: BTreeMap<Digest, CachedFile>,
    /// The stored files that are neither pinned nor retained, as `(last_used, digest)`. The least
    /// recently used file comes first.
    idle: BTreeSet<(u64, Digest)>,
    /// The retained files. An entry is kept even while the file is missing.
    retentions: BTreeMap<Digest, RetentionCount>,
    retained_bytes: u64,
    /// Files that tasks have requested, and that have not arrived.
    missing_inputs: BTreeSet<Digest>,
    stored: StoredSize,
    /// The total size of the pinned files, whether or not they are stored yet.
    pinned_bytes: u64,
    limit: limit::CacheLimit,
    /// A logical clock that provides the `last_used` values.
    clock: u64,
    /// Counters of requests, hits, fetches and evictions. `status` fills in the other fields.
    counts: CacheStatus,
}

#[derive(Clone, Copy, Debug)]
struct RetentionCount {
    /// The number of masters that retain the file.
    count: u32,
    bytes: u64,
}

/// The size of the stored files.
#[derive(Debug, Default)]
struct StoredSize {
    bytes: u64,
    /// The size with each file rounded up to whole disk blocks. The cache limit applies to this
    /// size.
    disk_bytes: u64,
    /// The number of files above `SMALL_FILE_BYTES_MAX`, which the store keeps as separate files
    /// instead of packing them together.
    large_files: usize,
}

impl StoredSize {
    fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.large_files += usize::from(bytes > SMALL_FILE_BYTES_MAX);
        self.disk_bytes += bytes.next_multiple_of(DISK_BLOCK_BYTES);
    }

    fn remove(&mut self, bytes: u64) {
        self.bytes -= bytes;
        self.large_files -= usize::from(bytes > SMALL_FILE_BYTES_MAX);
        self.disk_bytes -= bytes.next_multiple_of(DISK_BLOCK_BYTES);
    }
}

#[derive(Debug)]
struct CachedFile {
    bytes: u64,
    pins: u32,
    last_used: u64,
    state: FileState,
    /// How often tasks have requested the file since it entered the index.
    request_count: u32,
    /// How often the file was fetched since it entered the index.
    fetches: u32,
    /// The highest urgency among the tasks that need the file, or `None` if no task has set one.
    urgency: Option<Urgency>,
    /// Whether the file was put into the store directly, for example as an output. It is then
    /// stored even if a pending fetch of the same contents is abandoned.
    is_stored_without_fetch: bool,
    /// Whether to evict the file as soon as it is idle, because no later task reads it.
    is_obsolete: bool,
}

impl CachedFile {
    /// Creates an entry for a stored, unpinned file.
    fn stored(bytes: u64) -> Self {
        Self {
            bytes,
            pins: 0,
            last_used: 0,
            state: FileState::Stored,
            request_count: 0,
            fetches: 0,
            urgency: None,
            is_stored_without_fetch: false,
            is_obsolete: false,
        }
    }
}

#[derive(Debug)]
enum FileState {
    Stored,
    Fetching(PendingFetch),
}

/// A file that is being fetched, or waits for a link to fetch it from.
#[derive(Debug, Default)]
struct PendingFetch {
    /// The link over which the file is fetched, or `None` while there is no link to its source.
    link: Option<LinkId>,
    failures: u8,
    /// Tasks that wait until the file is stored or streams.
    waiting: BTreeSet<TaskKey>,
    /// Whether the file is served to children while it arrives.
    is_streaming: bool,
    /// Tasks that stopped waiting because the file is streaming.
    streamed_to: BTreeSet<TaskKey>,
}

impl PendingFetch {
    /// Stops streaming. Returns the tasks that must now wait for the file again.
    fn stop_streaming(&mut self) -> Vec<TaskKey> {
        self.is_streaming = false;
        let tasks = std::mem::take(&mut self.streamed_to);
        self.waiting.extend(&tasks);
        tasks.into_iter().collect()
    }
}

/// The state of an input that a task has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InputState {
    /// The file is stored or streaming. The task need not wait.
    Available,
    /// The file is being fetched. The task waits.
    Fetching,
    /// The caller must start fetching the file. The task waits.
    ToFetch,
}

/// What happens after the fetch of an input has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum FetchCompletion {
    /// The file is stored. These tasks waited for it.
    Stored(Vec<TaskKey>),
    /// The caller must fetch the file again. These tasks stopped waiting while it was streaming,
    /// and must wait again.
    Retry(Vec<TaskKey>),
    /// The file cannot be fetched. These tasks needed it, and must release it.
    Failed(Vec<TaskKey>),
    /// No such fetch was under way.
    Ignored,
}

impl Cache {
    /// Creates the index of a store that holds `files`, and evicts beyond `bytes_max`.
    pub fn new(bytes_max: u64, files: impl IntoIterator<Item = FileRef>) -> Self {
        let mut cache = Self {
            files: BTreeMap::new(),
            idle: BTreeSet::new(),
            retentions: BTreeMap::new(),
            retained_bytes: 0,
            missing_inputs: BTreeSet::new(),
            stored: StoredSize::default(),
            pinned_bytes: 0,
            limit: limit::CacheLimit::new(bytes_max),
            clock: 0,
            counts: CacheStatus::default(),
        };
        for file in files {
            cache.insert_pinned(file);
            cache.unpin(file.digest);
        }
        cache
    }

    /// Pins a file for `task`. If the result is [`InputState::ToFetch`], the caller must fetch the
    /// file from `link`. If `link` is `None`, the fetch waits for [`Cache::reconnect`].
    pub fn request(&mut self, task: TaskKey, file: FileRef, link: Option<LinkId>) -> InputState {
        let entry = self.files.entry(file.digest).or_insert_with(|| CachedFile {
            state: FileState::Fetching(PendingFetch::default()),
            ..CachedFile::stored(file.bytes)
        });
        let is_first_pin = entry.pins == 0;
        if is_first_pin {
            self.pinned_bytes += entry.bytes;
        }
        entry.pins += 1;
        entry.request_count += 1;
        entry.is_obsolete = false;
        self.counts.wanted += 1;
        if matches!(entry.state, FileState::Fetching(_)) {
            self.missing_inputs.insert(file.digest);
        }
        match &mut entry.state {
            FileState::Stored => {
                self.idle.remove(&(entry.last_used, file.digest));
                self.counts.hits += 1;
                InputState::Available
            }
            FileState::Fetching(fetch) if fetch.is_streaming => {
                fetch.streamed_to.insert(task);
                self.counts.joined += 1;
                InputState::Available
            }
            FileState::Fetching(PendingFetch { waiting, link: source, .. }) => {
                waiting.insert(task);
                // `joined` counts the requests that share a fetch with an earlier request.
                self.counts.joined += u64::from(!is_first_pin || source.is_some());
                if source.is_none() && link.is_some() {
                    *source = link;
                    entry.fetches += 1;
                    self.counts.fetches += 1;
                    return InputState::ToFetch;
                }
                InputState::Fetching
            }
        }
    }

    /// Pins a file for which no task waits. Returns whether the caller has to fetch it from `link`.
    pub fn request_pinned(&mut self, file: FileRef, link: LinkId) -> bool {
        let entry = self.files.entry(file.digest).or_insert_with(|| CachedFile {
            state: FileState::Fetching(PendingFetch::default()),
            ..CachedFile::stored(file.bytes)
        });
        entry.pins += 1;
        if entry.pins == 1 {
            self.pinned_bytes += entry.bytes;
            self.idle.remove(&(entry.last_used, file.digest));
        }
        let FileState::Fetching(PendingFetch { link: source @ None, .. }) = &mut entry.state else {
            return false;
        };
        *source = Some(link);
        entry.fetches += 1;
        self.counts.fetches += 1;
        true
    }

    /// Whether a file is on its way from a parent.
    pub fn is_being_fetched(&self, digest: Digest) -> bool {
        let state = self.files.get(&digest).map(|entry| &entry.state);
        matches!(state, Some(FileState::Fetching(fetch)) if fetch.link.is_some())
    }

    /// Raises a file's transfer priority to at least `urgency`. Call this before starting the
    /// fetch. Returns whether a fetch was already pending at a lower urgency.
    pub fn raise_urgency(&mut self, digest: Digest, urgency: Urgency) -> bool {
        let Some(entry) = self.files.get_mut(&digest) else {
            return false;
        };
        let before = entry.urgency;
        entry.urgency = before.max(Some(urgency));
        let is_raised = before.is_some_and(|before| before < urgency);
        is_raised && matches!(entry.state, FileState::Fetching(_))
    }

    pub fn urgency(&self, digest: Digest) -> Urgency {
        let entry = self.files.get(&digest);
        entry.and_then(|entry| entry.urgency).unwrap_or_default()
    }

    /// Undoes one call of [`Cache::request`].
    pub fn release(&mut self, task: TaskKey, digest: Digest) {
        if let Some(CachedFile { state: FileState::Fetching(fetch), .. }) =
            self.files.get_mut(&digest)
        {
            fetch.waiting.remove(&task);
            fetch.streamed_to.remove(&task);
        }
        self.unpin(digest);
    }

    /// Marks a file as streaming. Returns the tasks that were waiting for it.
    pub fn start_streaming(&mut self, digest: Digest) -> Vec<TaskKey> {
        let state = self.files.get_mut(&digest).map(|entry| &mut entry.state);
        let Some(FileState::Fetching(fetch)) = state else {
            return Vec::new();
        };
        if fetch.link.is_none() {
            return Vec::new();
        }
        fetch.is_streaming = true;
        let tasks = std::mem::take(&mut fetch.waiting);
        fetch.streamed_to.extend(&tasks);
        tasks.into_iter().collect()
    }

    /// Handles the end of a fetch from `link`.
    pub fn finish_fetch(
        &mut self,
        link: LinkId,
        digest: Digest,
        result: FetchResult,
    ) -> FetchCompletion {
        let Some(entry) = self.files.get_mut(&digest) else {
            return FetchCompletion::Ignored;
        };
        let FileState::Fetching(fetch) = &mut entry.state else {
            return FetchCompletion::Ignored;
        };
        if fetch.link != Some(link) {
            return FetchCompletion::Ignored;
        }
        match result {
            FetchResult::Stored => {
                let tasks = std::mem::take(&mut fetch.waiting).into_iter().collect();
                entry.state = FileState::Stored;
                self.stored.add(entry.bytes);
                self.counts.fetched_bytes += entry.bytes;
                self.missing_inputs.remove(&digest);
                if entry.pins == 0 {
                    self.mark_idle(digest);
                }
                FetchCompletion::Stored(tasks)
            }
            FetchResult::Failed if fetch.failures + 1 < FETCH_ATTEMPTS_MAX && entry.pins > 0 => {
                fetch.failures += 1;
                entry.fetches += 1;
                self.counts.fetches += 1;
                FetchCompletion::Retry(fetch.stop_streaming())
            }
            FetchResult::DiskFull | FetchResult::Unreadable if entry.pins > 0 => {
                entry.fetches += 1;
                self.counts.fetches += 1;
                FetchCompletion::Retry(fetch.stop_streaming())
            }
            FetchResult::Failed
            | FetchResult::DiskFull
            | FetchResult::Unreadable
            | FetchResult::Absent => {
                fetch.stop_streaming();
                let tasks = std::mem::take(fetch).waiting.into_iter().collect();
                if entry.pins == 0 {
                    self.abandon_fetch(digest);
                }
                FetchCompletion::Failed(tasks)
            }
        }
    }

    /// Stops the fetches from a lost link. The files wait for [`Cache::reconnect`]. Returns the
    /// tasks that must wait again because a file has stopped streaming. A task with two such files
    /// is listed twice.
    pub fn disconnect(&mut self, link: LinkId) -> Vec<TaskKey> {
        let mut waiting_again = Vec::new();
        let mut unneeded = Vec::new();
        for (digest, entry) in &mut self.files {
            if let FileState::Fetching(fetch) = &mut entry.state
                && fetch.link == Some(link)
            {
                fetch.link = None;
                waiting_again.extend(fetch.stop_streaming());
                unneeded.extend((entry.pins == 0).then_some(*digest));
            }
        }
        for digest in unneeded {
            self.abandon_fetch(digest);
        }
        waiting_again
    }

    /// Stops waiting for a file that nothing needs. If the file is in the store anyway, it becomes
    /// idle and is eventually evicted.
    fn abandon_fetch(&mut self, digest: Digest) {
        match self.files.get_mut(&digest) {
            Some(entry) if entry.is_stored_without_fetch => {
                entry.state = FileState::Stored;
                self.stored.add(entry.bytes);
                self.mark_idle(digest);
            }
            Some(_) | None => drop(self.files.remove(&digest)),
        }
    }

    /// Resumes fetching over a new `link`. Returns the files that the caller must fetch.
    ///
    /// A missing file is fetched if no other link is fetching it, and `uses_link` is true for one
    /// of the tasks that wait for it.
    pub fn reconnect(&mut self, link: LinkId, uses_link: impl Fn(TaskKey) -> bool) -> Vec<FileRef> {
        let mut to_fetch = Vec::new();
        for (digest, entry) in &mut self.files {
            if let FileState::Fetching(PendingFetch { link: source @ None, waiting, .. }) =
                &mut entry.state
                && waiting.iter().any(|task| uses_link(*task))
            {
                *source = Some(link);
                entry.fetches += 1;
                self.counts.fetches += 1;
                to_fetch.push(FileRef { digest: *digest, bytes: entry.bytes });
            }
        }
        to_fetch
    }

    /// Adds a file that came into the store without a request, such as an output, and pins it once.
    pub fn insert_pinned(&mut self, file: FileRef) {
        let entry = self.entry(file);
        entry.is_stored_without_fetch = true;
        entry.pins += 1;
        if entry.pins == 1 {
            let bytes = entry.bytes;
            let last_used = entry.last_used;
            self.pinned_bytes += bytes;
            self.idle.remove(&(last_used, file.digest));
        }
    }

    /// Keeps a file until [`Cache::end_retention`], whether or not a task needs it. Retaining a
    /// file does not add to `bytes_needed`.
    pub fn begin_retention(&mut self, file: FileRef) {
        let RetentionCount { count, .. } =
            self.retentions.entry(file.digest).or_insert_with(|| {
                self.retained_bytes += file.bytes;
                RetentionCount { count: 0, bytes: file.bytes }
            });
        *count += 1;
        let last_used = self.entry(file).last_used;
        self.idle.remove(&(last_used, file.digest));
    }

    /// Undoes one call of [`Cache::begin_retention`].
    pub fn end_retention(&mut self, digest: Digest) {
        let Some(RetentionCount { count, bytes }) = self.retentions.get_mut(&digest) else {
            return;
        };
        *count -= 1;
        if *count == 0 {
            self.retained_bytes -= *bytes;
            self.retentions.remove(&digest);
            if self.is_stored(digest) && !self.is_pinned(digest) {
                self.mark_idle(digest);
            }
        }
    }

    /// Returns the entry of a file, adding the file as stored if it is unknown.
    fn entry(&mut self, file: FileRef) -> &mut CachedFile {
        self.files.entry(file.digest).or_insert_with(|| {
            self.stored.add(file.bytes);
            CachedFile::stored(file.bytes)
        })
    }

    /// Records that a stored file turned out to be missing or damaged. Tasks that request the file
    /// from now on must wait.
    ///
    /// Returns the file's size if the caller must fetch it again, which is the case if the file is
    /// pinned and `link` is set.
    pub fn mark_missing(&mut self, digest: Digest, link: Option<LinkId>) -> Option<u64> {
        let entry = self.files.get_mut(&digest)?;
        if !matches!(entry.state, FileState::Stored) {
            return None;
        }
        self.stored.remove(entry.bytes);
        entry.is_stored_without_fetch = false;
        self.counts.spoiled += 1;
        self.idle.remove(&(entry.last_used, digest));
        if entry.pins == 0 {
            self.files.remove(&digest);
            return None;
        }
        entry.state = FileState::Fetching(PendingFetch { link, ..PendingFetch::default() });
        link?;
        entry.fetches += 1;
        self.counts.fetches += 1;
        Some(entry.bytes)
    }

    /// Removes one pin.
    pub fn unpin(&mut self, digest: Digest) {
        let Some(entry) = self.files.get_mut(&digest) else {
            return;
        };
        if entry.pins == 1 {
            self.pinned_bytes -= entry.bytes;
        }
        entry.pins = entry.pins.saturating_sub(1);
        if entry.pins > 0 {
            return;
        }
        entry.urgency = None;
        self.missing_inputs.remove(&digest);
        match &entry.state {
            FileState::Stored => self.mark_idle(digest),
            FileState::Fetching(PendingFetch { link: None, .. }) => self.abandon_fetch(digest),
            // The fetch continues, and the file becomes idle when it arrives.
            FileState::Fetching(PendingFetch { link: Some(_), .. }) => {}
        }
    }

    /// Evicts idle files until the cache is within its byte and file limits, or no idle file is
    /// left. Returns the files that the store must delete.
    pub fn evict(&mut self) -> Vec<Digest> {
        self.evict_beyond(self.limit.bytes_max())
    }

    fn evict_beyond(&mut self, bytes_max: u64) -> Vec<Digest> {
        self.limit.note_size(self.stored.disk_bytes);
        let mut evicted = Vec::new();
        // Evict while there are too many bytes, too many idle files or too many large idle files,
        // or while an obsolete file is left. Large idle files have no counter of their own, so the
        // smaller of the idle count and the large count serves as an estimate.
        while self.stored.disk_bytes > bytes_max
            || self.idle.len() > CACHE_FILES_MAX
            || self.idle.len().min(self.stored.large_files) > CACHE_LARGE_FILES_MAX
            || self.idle.first().is_some_and(|(last_used, _)| *last_used == OBSOLETE)
        {
            let Some((_, digest)) = self.idle.pop_first() else {
                break;
            };
            if let Some(entry) = self.files.remove(&digest) {
                self.stored.remove(entry.bytes);
                self.counts.evicted += 1;
                self.counts.evicted_bytes += entry.bytes;
            }
            evicted.push(digest);
        }
        evicted
    }

    /// Evicts every idle file, for use when the disk is full. Returns the files that the store must
    /// delete.
    pub fn evict_all(&mut self) -> Vec<Digest> {
        self.evict_beyond(0)
    }

    /// Marks a file for eviction as soon as nothing needs it. A new request from a task clears the
    /// mark.
    pub fn mark_obsolete(&mut self, digest: Digest) {
        if let Some(entry) = self.files.get_mut(&digest) {
            entry.is_obsolete = true;
            if self.idle.remove(&(entry.last_used, digest)) {
                self.mark_idle(digest);
            }
        }
    }

    /// Updates the cache's limit from a measurement of its disk.
    pub fn set_space(&mut self, now: Time, space: DiskSpace) {
        self.limit.set_space(now, space, self.stored.disk_bytes);
    }

    /// Returns the size limit that the user configured.
    pub fn configured_bytes(&self) -> u64 {
        self.limit.configured
    }

    /// Counts files outside the store against the configured limit.
    pub fn set_other_bytes(&mut self, bytes: u64) {
        self.limit.other_file_bytes = bytes;
    }

    /// The last measurement of the disk.
    pub fn space(&self) -> DiskSpace {
        self.limit.space
    }

    /// Returns the total size of the stored files, rounded up to whole disk blocks.
    pub fn bytes_stored(&self) -> u64 {
        self.stored.disk_bytes
    }

    /// Whether files that cannot be evicted take more than the disk or its quota allows.
    pub fn exceeds_disk_limit(&self) -> bool {
        self.idle.is_empty() && self.stored.disk_bytes > self.limit.disk_or_quota_limit()
    }

    /// Returns the total size of the pinned files, whether or not they are stored yet.
    pub fn bytes_needed(&self) -> u64 {
        self.pinned_bytes
    }

    pub fn is_pinned(&self, digest: Digest) -> bool {
        self.files.get(&digest).is_some_and(|entry| entry.pins > 0)
    }

    /// The length of a file that is stored or being fetched.
    pub fn bytes_of(&self, digest: Digest) -> Option<u64> {
        self.files.get(&digest).map(|entry| entry.bytes)
    }

    pub fn is_stored(&self, digest: Digest) -> bool {
        matches!(self.files.get(&digest), Some(CachedFile { state: FileState::Stored, .. }))
    }

    /// The number of pinned files: 0 when all work is done.
    pub fn pinned_count(&self) -> usize {
        self.files.values().filter(|entry| entry.pins > 0).count()
    }

    /// Returns the cache's statistics. Costs O(files).
    pub fn status(&self) -> CacheStatus {
        let is_stored = |entry: &&CachedFile| matches!(entry.state, FileState::Stored);
        CacheStatus {
            files: self.files.values().filter(is_stored).count() as u64,
            bytes: self.stored.bytes,
            bytes_max: self.limit.bytes_max(),
            busiest: self.busiest(),
            ..self.counts.clone()
        }
    }

    /// Returns the files with the most bytes requested by tasks, in descending order.
    fn busiest(&self) -> Vec<FileStatistics> {
        let mut busiest = BTreeMap::new();
        for (digest, entry) in self.files.iter().filter(|(_, entry)| entry.request_count > 0) {
            let statistics = FileStatistics {
                digest: *digest,
                bytes: entry.bytes,
                wanted: entry.request_count,
                fetches: entry.fetches,
            };
            busiest.insert((statistics.wanted_bytes(), *digest), statistics);
            if busiest.len() > BUSIEST_MAX {
                busiest.pop_first();
            }
        }
        busiest.into_values().rev().collect()
    }

    /// Describes the state of one file, for `muster explain`.
    pub fn explain(&self, digest: Digest) -> Explanation {
        let cached = self.files.get(&digest).map(|entry| FileInCache {
            state: match &entry.state {
                FileState::Stored => CacheState::Stored,
                FileState::Fetching(fetch) if fetch.is_streaming => CacheState::Streaming,
                FileState::Fetching(fetch) if fetch.link.is_some() => CacheState::Fetching,
                FileState::Fetching(_) => CacheState::Missing,
            },
            is_retained: self.retentions.contains_key(&digest),
            bytes: entry.bytes,
            pins: entry.pins,
            wanted: entry.request_count,
            fetches: entry.fetches,
        });
        Explanation::FileAtForeman { foreman: None, cached }
    }

    /// Checks the invariants.
    ///
    /// # Panics
    /// Panics if an invariant is violated.
    pub fn check(&self) {
        let stored = self.files.values().filter(|entry| matches!(entry.state, FileState::Stored));
        assert_eq!(
            stored.map(|entry| entry.bytes).sum::<u64>(),
            self.stored.bytes,
            "`stored.bytes` is the total size of the stored files"
        );
        let pinned = self.files.values().filter(|entry| entry.pins > 0);
        assert_eq!(
            pinned.map(|entry| entry.bytes).sum::<u64>(),
            self.pinned_bytes,
            "`bytes_needed` is the total size of the pinned files"
        );
        for (digest, entry) in &self.files {
            let is_idle = self.idle.contains(&(entry.last_used, *digest));
            let is_needed = entry.pins > 0 || self.retentions.contains_key(digest);
            let should_be_idle = !is_needed && matches!(entry.state, FileState::Stored);
            assert_eq!(
                is_idle, should_be_idle,
                "{digest:?} is idle exactly when it is stored and nothing needs it"
            );
        }
        let idle = self.idle.iter().filter(|(last_used, digest)| {
            let entry = self.files.get(digest);
            entry.is_some_and(|entry| entry.last_used == *last_used)
        });
        assert_eq!(idle.count(), self.idle.len(), "`idle` has no stale entries");
    }

    fn mark_idle(&mut self, digest: Digest) {
        self.clock += 1;
        if let Some(entry) = self.files.get_mut(&digest)
            && !self.retentions.contains_key(&digest)
        {
            entry.last_used = if entry.is_obsolete { OBSOLETE } else { self.clock };
            self.idle.insert((entry.last_used, digest));
        }
    }
}

#[cfg(test)]
mod tests;
