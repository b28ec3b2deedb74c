//! Fetches a result's output files from a child. The parent acknowledges the result only once it
//! has all of them.
//!
//! A full disk must not cause a deadlock (guarantee X11). Suppose that the disk has space for two
//! files, and two results have each fetched one of their two files: neither can complete. So one
//! result continues and the others are deferred: the parent deletes their fetched files, and the
//! children keep the results. Deferred results then resume in groups of 2, 4, 8 and so on.

use std::collections::VecDeque;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_proto::machine::{FetchResult, Output, Urgency};
use muster_proto::outcome::RunResult;
use muster_proto::task::FileRef;
use muster_proto::{Digest, LinkId};

use muster_sched::ChildId;

/// The maximum number of attempts to fetch a result's file before the result is abandoned.
const FETCH_ATTEMPTS_MAX: u8 = 3;

/// A fetch counts as stuck after it has found the disk full this many times. The driver retries
/// once per second.
const DISK_FULL_ATTEMPTS_MAX: u8 = 2;

/// A result whose files have not all been fetched from the child.
#[derive(Debug)]
pub struct ArrivingResult {
    /// The child that holds the result.
    pub child: ChildId,
    /// The link over which the files are fetched.
    pub link: LinkId,
    /// The result as the child reported it.
    pub ran: Arc<RunResult>,
    /// Files that have not arrived.
    pub missing: BTreeSet<Digest>,
}

/// The fetches of result files that are in progress. `K` identifies a result.
#[derive(Debug)]
pub struct ResultFetches<K> {
    fetches: BTreeMap<(LinkId, Digest), ResultFetch<K>>,
    /// Results that were deferred for lack of space, in the order in which they resume.
    deferred: VecDeque<K>,
    /// The group of results that was last allowed to continue. The next group of deferred results
    /// resumes when this group has fetched its files.
    active_group: BTreeSet<K>,
    /// The fetches that found the disk full on their last attempt. Kept as a separate set because
    /// every event loop iteration queries it.
    out_of_space: BTreeSet<(LinkId, Digest)>,
}

#[derive(Debug)]
struct ResultFetch<K> {
    bytes: u64,
    urgency: Urgency,
    failures: u8,

    /// How often the fetch has found the disk full since results were last deferred.
    disk_full_count: u8,
    /// Whether the file was also requested on its own, not as part of a result. It is then wanted
    /// even if `waiting` is empty.
    is_wanted_without_result: bool,
    /// The results that wait for the file.
    waiting: BTreeSet<K>,
}

/// The state of a result's file after a fetch attempt has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum ResultFetchEnd<K> {
    /// The file is stored. These results waited for it.
    Stored(FileRef, BTreeSet<K>),
    /// The fetch is being retried. The child keeps the result meanwhile.
    Retried,
    /// The file cannot be fetched. These results waited for it.
    Failed(BTreeSet<K>),
    /// No such fetch was under way, or the disk is full and nothing waits for the file.
    Ignored,
}

impl<K> Default for ResultFetches<K> {
    fn default() -> Self {
        Self {
            fetches: BTreeMap::new(),
            deferred: VecDeque::new(),
            active_group: BTreeSet::new(),
            out_of_space: BTreeSet::new(),
        }
    }
}

impl<K: Ord + Copy> ResultFetches<K> {
    /// Starts to fetch a file over `link`, unless the fetch is already in progress. `result_key` is the
    /// result that needs the file, if any.
    pub fn start<E, C>(
        &mut self,
        link: LinkId,
        file: FileRef,
        urgency: Urgency,
        result_key: Option<K>,
        out: &mut Vec<Output<E, C>>,
    ) {
        let FileRef { digest, bytes } = file;
        let fetch = self.fetches.entry((link, digest)).or_insert_with(|| {
            out.push(Output::Fetch { link, digest, bytes, urgency });
            ResultFetch {
                bytes,
                urgency,
                failures: 0,
                disk_full_count: 0,
                is_wanted_without_result: false,
                waiting: BTreeSet::new(),
            }
        });
        fetch.is_wanted_without_result |= result_key.is_none();
        fetch.waiting.extend(result_key);
    }

    /// Handles the end of a fetch. A failed fetch is retried a few times, and a fetch that found
    /// the disk full or the file unreadable is retried without limit.
    pub fn finish<E, C>(
        &mut self,
        link: LinkId,
        digest: Digest,
        fetch_result: FetchResult,
        out: &mut Vec<Output<E, C>>,
    ) -> ResultFetchEnd<K> {
        let Some(mut fetch) = self.fetches.remove(&(link, digest)) else {
            return ResultFetchEnd::Ignored;
        };
        self.out_of_space.remove(&(link, digest));
        let bytes = fetch.bytes;
        match fetch_result {
            FetchResult::Stored => {
                return ResultFetchEnd::Stored(FileRef { digest, bytes }, fetch.waiting);
            }
            FetchResult::Failed if fetch.failures + 1 < FETCH_ATTEMPTS_MAX => fetch.failures += 1,
            FetchResult::DiskFull | FetchResult::Unreadable
                if fetch.waiting.is_empty() && !fetch.is_wanted_without_result =>
            {
                return ResultFetchEnd::Ignored;
            }
            FetchResult::DiskFull => {
                fetch.disk_full_count = fetch.disk_full_count.saturating_add(1)
            }
            FetchResult::Unreadable => {}
            FetchResult::Failed | FetchResult::Absent => {
                return ResultFetchEnd::Failed(fetch.waiting);
            }
        }
        if fetch_result == FetchResult::DiskFull {
            self.out_of_space.insert((link, digest));
        }
        out.push(Output::Fetch { link, digest, bytes, urgency: fetch.urgency });
        self.fetches.insert((link, digest), fetch);
        ResultFetchEnd::Retried
    }

    /// Removes a result from the fetches that it waits for, and from the deferred list.
    pub fn cancel(&mut self, key: K, result: &ArrivingResult) {
        for digest in &result.missing {
            if let Some(fetch) = self.fetches.get_mut(&(result.link, *digest)) {
                fetch.waiting.remove(&key);
            }
        }
        if !result.missing.is_empty() {
            self.deferred.retain(|other| *other != key);
        }
    }

    /// Returns whether every fetch has repeatedly found the disk full, even after unused files were
    /// deleted.
    pub fn is_stuck(&self) -> bool {
        !self.fetches.is_empty()
            && self.fetches.values().all(|fetch| fetch.disk_full_count >= DISK_FULL_ATTEMPTS_MAX)
    }

    /// Defers all results except the one with the fewest missing bytes, and returns the deferred
    /// results.
    ///
    /// If only one result was being fetched, it has found the disk full on its own and may never
    /// fit. It then goes to the back of the deferred queue, unless that queue is empty.
    pub fn defer(&mut self) -> Vec<K> {
        let mut missing_bytes: BTreeMap<K, u64> = BTreeMap::new();
        for fetch in self.fetches.values() {
            for key in &fetch.waiting {
                let sum = missing_bytes.entry(*key).or_default();
                *sum = sum.saturating_add(fetch.bytes);
            }
        }
        let smallest = missing_bytes.iter().min_by_key(|(_, bytes)| **bytes).map(|(key, _)| *key);
        let continuing = smallest.filter(|_| missing_bytes.len() > 1 || self.deferred.is_empty());
        for fetch in self.fetches.values_mut() {
            fetch.waiting.retain(|key| Some(*key) == continuing);
            fetch.disk_full_count = 0;
        }
        let newly_deferred: Vec<K> =
            missing_bytes.into_keys().filter(|key| Some(*key) != continuing).collect();
        self.deferred.extend(&newly_deferred);
        self.active_group = continuing.into_iter().collect();
        newly_deferred
    }

    /// Removes and returns the deferred results that may now resume. The caller fetches their
    /// files.
    pub fn take_resumed(&mut self) -> Vec<K> {
        if self.deferred.is_empty()
            || self.fetches.values().any(|fetch| !fetch.waiting.is_disjoint(&self.active_group))
        {
            return Vec::new();
        }
        let count = (2 * self.active_group.len()).clamp(1, self.deferred.len());
        self.active_group = self.deferred.drain(..count).collect();
        self.active_group.iter().copied().collect()
    }

    /// Whether a file or a deferred result waits for space.
    pub fn lacks_space(&self) -> bool {
        !self.deferred.is_empty() || !self.out_of_space.is_empty()
    }

    /// Drops the fetches from a lost link.
    pub fn disconnect(&mut self, link: LinkId) {
        self.fetches.retain(|(from, _), _| *from != link);
        self.out_of_space.retain(|(from, _)| *from != link);
    }

    /// The number of files that wait for space on the disk.
    pub fn out_of_space_count(&self) -> usize {
        self.out_of_space.len()
    }
}
