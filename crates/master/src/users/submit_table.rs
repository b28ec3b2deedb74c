//! The submit table: records who submitted which tasks together, and when. This module also answers
//! queries about submits and their progress.
//!
//! Rows are stored as [`RowRange`]s: consecutive tasks with consecutive
//! rows. For example, tasks 101 to 150 with rows 0 to 49 are one range. If task 103
//! is retried as task 200, that adds a second range with only row 2.
//!
//! A client identifies its submit by a key in the tasks' template. A submit is kept while any of
//! its tasks is unfinished, undelivered or kept for a retry. When the table grows too large, a
//! *sweep* forgets the other submits, oldest first.

use std::collections::{BTreeMap, BTreeSet};

use muster_bookkeeping::send_after;
use muster_proto::limits::{BATCH_MAX, SUBMITS_BYTES_MAX};
use muster_proto::reason::Explanation;
use muster_proto::submit::{RowRange, Rows, SubmitKey};
use muster_proto::task::Template;
use muster_proto::task_set::{TaskRange, TaskSet};
use muster_proto::wire::{QuerySubmit, SubmitInfo, SubmitProgress, SubmitRecord};
use muster_proto::{LinkId, Span, TaskId, TemplateId};
use serde::{Deserialize, Serialize};

use crate::journal::MasterJournal;
use crate::{DurableState, Effect};

/// The submit metadata that comes with one batch of tasks. This is part of the journal format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubmitPart {
    /// The Unix time in milliseconds.
    pub at_ms: u64,
    /// Set if this batch begins the submit, or begins it anew. Holds the client's opaque note.
    pub begins: Option<Vec<u8>>,
    /// The rows of the tasks.
    pub rows: Vec<Rows>,
}

/// A submit with one batch of its ranges, as stored in a snapshot. This is part of the journal
/// format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSubmit {
    /// The submitter, or `None` for the project's owner.
    pub person: Option<String>,
    /// The submit's key, time and note, with one batch of its task ranges.
    pub record: SubmitRecord,
    /// One past the highest row that the submit has ever had.
    pub next_row: u64,
    /// The table size above which old submits are forgotten.
    pub sweep_bytes: usize,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Submits {
    submits: BTreeMap<SubmitName, Submit>,
    /// The ranges of consecutive tasks of all submits, keyed by each range's first task.
    ranges: BTreeMap<TaskId, (SubmitName, RowRange)>,
    /// The table's estimated memory use.
    bytes: usize,
    /// Twice the table's size after the last sweep. The next sweep happens when the table exceeds
    /// both this size and [`SUBMITS_BYTES_MAX`].
    sweep_bytes: usize,
}

/// Identifies a submit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SubmitName {
    key: SubmitKey,
    /// The submitter, or `None` for the project's owner.
    person: Option<String>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Submit {
    at_ms: u64,
    note: Vec<u8>,
    next_row: u64,
    /// The keys of this submit's ranges in `Submits::ranges`, which are the ranges' first tasks.
    ranges: BTreeSet<TaskId>,
}

/// Answers a user's query for one of their own submits.
pub(crate) fn send_submit(
    journal: &MasterJournal,
    link: LinkId,
    person: Option<&str>,
    query: QuerySubmit,
    out: &mut Vec<Effect>,
) {
    let person = person.map(str::to_owned);
    let submits = &journal.state().submits;
    let name = match query.key {
        Some(key) => Some(SubmitName { key, person }),
        None => {
            let mut names = submits.ranges_in(query.range).map(|(name, _)| name);
            names.find(|name| name.person == person).cloned()
        }
    };
    let record = name.and_then(|name| submits.record(&name, query.range));
    out.push(send_after(journal.last(), link, SubmitInfo { record }));
}

/// Returns the progress of the oldest submits with open tasks, and of the latest submits.
pub(crate) fn submit_progress(state: &DurableState, owner: Option<&str>) -> Vec<SubmitProgress> {
    let submits = &state.submits;
    let mut with_open_tasks: BTreeSet<&SubmitName> = BTreeSet::new();
    let mut next = TaskId(0);
    // Find the submits with open tasks. All tasks of a range belong to one submit, so after finding
    // an open task, skip the rest of its range.
    for _ in 0..RANGES_SEARCHED_MAX {
        let open = state.open.range(next..).next();
        let rows = open.and_then(|(task, _)| submits.ranges_in((task, TaskId(u64::MAX))).next());
        let Some((name, rows)) = rows.filter(|_| with_open_tasks.len() < OPEN_SHOWN_MAX) else {
            break;
        };
        let (first, last) = rows.range();
        with_open_tasks.extend(state.open.range(first..=last).next().map(|_| name));
        next = TaskId(last.0.saturating_add(1));
    }
    let mut latest: BTreeSet<&SubmitName> = BTreeSet::new();
    for (name, _) in submits.ranges.values().rev().take(RANGES_SEARCHED_MAX) {
        latest.extend((latest.len() < LATEST_SHOWN_MAX).then_some(name));
    }
    let mut shown: Vec<SubmitProgress> =
        with_open_tasks.union(&latest).map(|name| progress_of(state, owner, name)).collect();
    shown.sort_by_key(|submit| submit.ranges.first().copied());
    shown
}

fn progress_of(state: &DurableState, owner: Option<&str>, name: &SubmitName) -> SubmitProgress {
    let submit = &state.submits.submits[name];
    let ranges = submit.ranges.iter().map(|first| state.submits.range_at(*first).range());
    let mut progress = SubmitProgress {
        person: name.person.as_deref().or(owner).unwrap_or_default().to_owned(),
        at_ms: submit.at_ms,
        ..SubmitProgress::default()
    };
    for (first, last) in TaskSet::from_iter(ranges).ranges() {
        let open = state.open.count(first..=last) as u64;
        let unsuccessful = state.count_unsuccessful((first, last));
        progress.open += open;
        progress.done += (last.0 - first.0 + 1).saturating_sub(open + unsuccessful.ended());
        progress.failed += unsuccessful.failed;
        progress.cancelled += unsuccessful.cancelled;
        progress.retried += state.failed.retried_in(first, last).count() as u64;
        // Once the list is full, extend its last range to cover the remaining tasks.
        match progress.ranges.get_mut(RANGES_SHOWN_MAX - 1) {
            Some((_, end)) => *end = last,
            None => progress.ranges.push((first, last)),
        }
    }
    progress
}

/// Describes the submit that `task` belongs to, for `muster explain`.
pub(crate) fn explain_submit(
    now_ms: u64,
    state: &DurableState,
    task: TaskId,
) -> Option<Explanation> {
    let submits = &state.submits;
    let (name, rows) = submits.ranges_in((task, task)).next()?;
    let submit = submits.submits.get(name)?;
    let count: u64 = submit.ranges.iter().map(|first| submits.range_at(*first).count).sum();
    let age = Span(now_ms.saturating_sub(submit.at_ms).saturating_mul(1_000));
    Some(Explanation::Submit {
        row: rows.row_of(task)? + 1,
        tasks: count,
        first: *submit.ranges.first()?,
        age,
    })
}

impl DurableState {
    /// Adds `count` tasks from `first` on to the submit that their template names.
    pub(crate) fn add_to_submit(
        &mut self,
        template: TemplateId,
        first: TaskId,
        count: u64,
        part: &SubmitPart,
    ) {
        let template = self.templates.get(&template).map(|shared| &shared.template);
        let Some(name) = template.and_then(|template| {
            Some(SubmitName { key: template.submit?, person: template.submitter.clone() })
        }) else {
            return;
        };
        self.submits.add(&name, first, count, part);
        if self.submits.bytes > self.submits.sweep_bytes.max(SUBMITS_BYTES_MAX) {
            let failed: BTreeSet<TaskId> = self.failed.iter().map(|(task, _)| task).collect();
            self.submits.forget_oldest(&name, |(first, last)| {
                self.open.range(first..=last).next().is_some()
                    || self.undelivered.range(first..=last).next().is_some()
                    || failed.range(first..=last).next().is_some()
            });
        }
    }
}

impl Submits {
    /// Gives the retry `new` the same submit and row as the failed `task`.
    pub fn add_retry(&mut self, task: TaskId, new: TaskId) {
        let found = self.ranges_in((task, task)).next();
        if let Some((name, row)) =
            found.and_then(|(name, rows)| Some((name.clone(), rows.row_of(task)?)))
        {
            self.add_range(&name, RowRange { first: new, row, count: 1, digest: 0 });
        }
    }

    /// Returns the tasks of the submit that `template` names.
    pub fn ranges_of(&self, template: &Template) -> impl Iterator<Item = TaskRange> {
        let person = template.submitter.clone();
        let submit = template.submit.and_then(|key| self.submits.get(&SubmitName { key, person }));
        submit
            .into_iter()
            .flat_map(|submit| &submit.ranges)
            .map(|first| self.range_at(*first).range())
    }

    /// Splits the table into snapshot records.
    pub fn save(&self) -> impl Iterator<Item = SavedSubmit> {
        self.submits.iter().flat_map(|(name, submit)| {
            let mut batch_starts: Vec<TaskId> =
                submit.ranges.iter().copied().step_by(BATCH_MAX).collect();
            // A submit without ranges still needs one record.
            batch_starts.extend(submit.ranges.is_empty().then_some(TaskId(0)));
            batch_starts.into_iter().filter_map(|first| {
                Some(SavedSubmit {
                    person: name.person.clone(),
                    record: self.record(name, (first, TaskId(u64::MAX)))?,
                    next_row: submit.next_row,
                    sweep_bytes: self.sweep_bytes,
                })
            })
        })
    }

    /// Restores one of the snapshot records that [`Submits::save`] has returned.
    pub fn restore(&mut self, saved: &SavedSubmit) {
        let SubmitRecord { key, at_ms, note, runs: ranges } = &saved.record;
        let name = SubmitName { key: *key, person: saved.person.clone() };
        if !self.submits.contains_key(&name) {
            self.begin(&name, *at_ms, note.clone());
        }
        ranges.iter().for_each(|rows| self.add_range(&name, *rows));
        self.submits.entry(name).or_default().next_row = saved.next_row;
        self.sweep_bytes = saved.sweep_bytes;
    }

    fn add(&mut self, name: &SubmitName, mut first: TaskId, count: u64, part: &SubmitPart) {
        if part.begins.is_some() || !self.submits.contains_key(name) {
            self.begin(name, part.at_ms, part.begins.clone().unwrap_or_default());
        }
        // Without explicit rows, the tasks continue after the submit's highest row. The tuples are
        // (first row, task count, digest).
        let default_rows =
            (part.rows.is_empty() && count > 0).then(|| (self.submits[name].next_row, count, 0));
        let rows = part.rows.iter().map(|rows| (rows.row, u64::from(rows.count), rows.digest));
        for (row, count, digest) in rows.chain(default_rows) {
            self.add_range(name, RowRange { first, row, count, digest });
            first.0 += count;
        }
    }

    /// Starts an empty submit, replacing any earlier submit with the same name.
    fn begin(&mut self, name: &SubmitName, at_ms: u64, note: Vec<u8>) {
        self.remove(name);
        self.bytes += SUBMIT_BYTES + note.len();
        self.submits.insert(name.clone(), Submit { at_ms, note, ..Submit::default() });
    }

    /// Appends a range to a submit, merging it into the last range if they are contiguous.
    fn add_range(&mut self, name: &SubmitName, rows: RowRange) {
        let Some(submit) = self.submits.get_mut(name) else {
            return;
        };
        submit.next_row = submit.next_row.max(rows.row + rows.count);
        let last = submit.ranges.last().and_then(|first| self.ranges.get_mut(first));
        if !last.is_some_and(|(_, last)| last.join(rows)) {
            submit.ranges.insert(rows.first);
            self.ranges.insert(rows.first, (name.clone(), rows));
            self.bytes += RANGE_BYTES;
        }
    }

    fn remove(&mut self, name: &SubmitName) {
        if let Some(submit) = self.submits.remove(name) {
            self.bytes -= SUBMIT_BYTES + submit.note.len() + RANGE_BYTES * submit.ranges.len();
            for first in submit.ranges {
                self.ranges.remove(&first);
            }
        }
    }

    /// Sweeps the table: forgets the oldest ranges for which `is_live` is false, until the table is
    /// down to half its limit. The submit `newest` is kept even if it has no ranges.
    ///
    /// The next sweep happens when the size has doubled, so an addition costs amortised O(log n).
    fn forget_oldest(&mut self, newest: &SubmitName, is_live: impl Fn(TaskRange) -> bool) {
        let empty = self
            .submits
            .iter()
            .filter(|(name, submit)| submit.ranges.is_empty() && *name != newest);
        let empty: Vec<SubmitName> = empty.map(|(name, _)| name.clone()).collect();
        let ended = self.ranges.values().filter(|(_, rows)| !is_live(rows.range()));
        for first in ended.map(|(_, rows)| rows.first).collect::<Vec<_>>() {
            if self.bytes <= SUBMITS_BYTES_MAX / 2 {
                break;
            }
            if let Some((name, _)) = self.ranges.remove(&first)
                && let Some(submit) = self.submits.get_mut(&name)
            {
                self.bytes -= RANGE_BYTES;
                submit.ranges.remove(&first);
                if submit.ranges.is_empty() && name != *newest {
                    self.remove(&name);
                }
            }
        }
        empty.iter().for_each(|name| self.remove(name));
        self.sweep_bytes = 2 * self.bytes;
    }

    /// Returns the range that begins at `first`, which must exist.
    fn range_at(&self, first: TaskId) -> RowRange {
        let (_, rows) = &self.ranges[&first];
        *rows
    }

    /// Returns the ranges that overlap `range`, in order.
    fn ranges_in(&self, range: TaskRange) -> impl Iterator<Item = &(SubmitName, RowRange)> {
        let (first, last) = range;
        let containing_range = self.ranges.range(..=first).next_back();
        let containing_range = containing_range.filter(|(_, (_, rows))| {
            let (_, end) = rows.range();
            first <= end
        });
        let from = containing_range.map_or(first, |(from, _)| *from);
        let ranges = self.ranges.range(from..).map(|(_, rows)| rows);
        ranges.take_while(move |(_, rows)| rows.first <= last)
    }

    /// Returns a submit with up to `BATCH_MAX` of its ranges that overlap `range`.
    fn record(&self, name: &SubmitName, range: TaskRange) -> Option<SubmitRecord> {
        let (first, last) = range;
        let submit = self.submits.get(name)?;
        let from = submit.ranges.range(..=first).next_back().copied();
        let ranges = submit.ranges.range(from.unwrap_or(first)..).map(|task| self.range_at(*task));
        let ranges = ranges.skip_while(|rows| {
            let (_, end) = rows.range();
            end < first
        });
        Some(SubmitRecord {
            key: name.key,
            at_ms: submit.at_ms,
            note: submit.note.clone(),
            runs: ranges.take_while(|rows| rows.first <= last).take(BATCH_MAX).collect(),
        })
    }
}

/// The estimated memory use of a submit, excluding its note and runs.
const SUBMIT_BYTES: usize = 256;
/// The estimated memory use of a range.
const RANGE_BYTES: usize = 128;
/// The maximum number of submits with open tasks that `submit_progress` shows.
const OPEN_SHOWN_MAX: usize = 30;
/// How many of the latest submits `submit_progress` shows, whether or not they have ended.
const LATEST_SHOWN_MAX: usize = 5;
/// The maximum number of ranges that are scanned to find the open or the latest submits.
const RANGES_SEARCHED_MAX: usize = 1_000;
/// The maximum number of task ranges per submit that `submit_progress` shows.
const RANGES_SHOWN_MAX: usize = 256;
