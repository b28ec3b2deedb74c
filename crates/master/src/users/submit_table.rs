//! The submit table: records who submitted which tasks together, and when. This module also answers
//! queries about submits and their progress.
//!
//! Rows are run-length encoded, so a *run* here is a range of consecutive tasks with consecutive
//! rows, not an execution. For example, tasks 101 to 150 with rows 0 to 49 are one run. If task 103
//! is retried as task 200, that adds a second run with only row 2.
//!
//! A client identifies its submit by a key in the tasks' template. A submit is kept while any of
//! its tasks is unfinished, undelivered or kept for a retry. When the table grows too large, a
//! *sweep* forgets the other submits, oldest first.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::limits::{BATCH_MAX, SUBMITS_BYTES_MAX};
use muster_proto::reason::Explanation;
use muster_proto::submit::{RowRun, Rows, SubmitKey};
use muster_proto::task::Template;
use muster_proto::task_set::{TaskRange, TaskSet};
use muster_proto::wire::{QuerySubmit, SubmitInfo, SubmitProgress, SubmitRecord};
use muster_proto::{LinkId, Span, TaskId, TemplateId};
use muster_sched::send_after;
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

/// A submit with one batch of its runs, as stored in a snapshot. This is part of the journal
/// format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSubmit {
    /// The submitter, or `None` for the project's owner.
    pub person: Option<String>,
    /// The submit's key, time and note, with one batch of its task runs.
    pub record: SubmitRecord,
    /// One past the highest row that the submit has ever had.
    pub next_row: u64,
    /// The table size above which old submits are forgotten.
    pub sweep_bytes: usize,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Submits {
    submits: BTreeMap<SubmitName, Submit>,
    /// The runs of consecutive tasks of all submits, keyed by each run's first task.
    runs: BTreeMap<TaskId, (SubmitName, RowRun)>,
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
    /// The keys of this submit's runs in `Submits::runs`, which are the runs' first tasks.
    runs: BTreeSet<TaskId>,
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
            let mut names = submits.runs_in(query.range).map(|(name, _)| name);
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
    // Find the submits with open tasks. All tasks of a run belong to one submit, so after finding
    // an open task, skip the rest of its run.
    for _ in 0..RUNS_SEARCHED_MAX {
        let open = state.open.range(next..).next();
        let run = open.and_then(|(task, _)| submits.runs_in((task, TaskId(u64::MAX))).next());
        let Some((name, run)) = run.filter(|_| with_open_tasks.len() < OPEN_SHOWN_MAX) else {
            break;
        };
        let (first, last) = run.range();
        with_open_tasks.extend(state.open.range(first..=last).next().map(|_| name));
        next = TaskId(last.0.saturating_add(1));
    }
    let mut latest: BTreeSet<&SubmitName> = BTreeSet::new();
    for (name, _) in submits.runs.values().rev().take(RUNS_SEARCHED_MAX) {
        latest.extend((latest.len() < LATEST_SHOWN_MAX).then_some(name));
    }
    let mut shown: Vec<SubmitProgress> =
        with_open_tasks.union(&latest).map(|name| progress_of(state, owner, name)).collect();
    shown.sort_by_key(|submit| submit.ranges.first().copied());
    shown
}

fn progress_of(state: &DurableState, owner: Option<&str>, name: &SubmitName) -> SubmitProgress {
    let submit = &state.submits.submits[name];
    let runs = submit.runs.iter().map(|first| state.submits.run_at(*first).range());
    let mut progress = SubmitProgress {
        person: name.person.as_deref().or(owner).unwrap_or_default().to_owned(),
        at_ms: submit.at_ms,
        ..SubmitProgress::default()
    };
    for (first, last) in TaskSet::from_iter(runs).ranges() {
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
    let (name, run) = submits.runs_in((task, task)).next()?;
    let submit = submits.submits.get(name)?;
    let count: u64 = submit.runs.iter().map(|first| submits.run_at(*first).count).sum();
    let age = Span(now_ms.saturating_sub(submit.at_ms).saturating_mul(1_000));
    Some(Explanation::Submit {
        row: run.row_of(task)? + 1,
        tasks: count,
        first: *submit.runs.first()?,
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
        let found = self.runs_in((task, task)).next();
        if let Some((name, row)) =
            found.and_then(|(name, run)| Some((name.clone(), run.row_of(task)?)))
        {
            self.add_run(&name, RowRun { first: new, row, count: 1, digest: 0 });
        }
    }

    /// Returns the tasks of the submit that `template` names.
    pub fn ranges_of(&self, template: &Template) -> impl Iterator<Item = TaskRange> {
        let person = template.submitter.clone();
        let submit = template.submit.and_then(|key| self.submits.get(&SubmitName { key, person }));
        submit.into_iter().flat_map(|submit| &submit.runs).map(|first| self.run_at(*first).range())
    }

    /// Splits the table into snapshot records.
    pub fn save(&self) -> impl Iterator<Item = SavedSubmit> {
        self.submits.iter().flat_map(|(name, submit)| {
            let mut batch_starts: Vec<TaskId> =
                submit.runs.iter().copied().step_by(BATCH_MAX).collect();
            // A submit without runs still needs one record.
            batch_starts.extend(submit.runs.is_empty().then_some(TaskId(0)));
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
        let SubmitRecord { key, at_ms, note, runs } = &saved.record;
        let name = SubmitName { key: *key, person: saved.person.clone() };
        if !self.submits.contains_key(&name) {
            self.begin(&name, *at_ms, note.clone());
        }
        runs.iter().for_each(|run| self.add_run(&name, *run));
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
            self.add_run(name, RowRun { first, row, count, digest });
            first.0 += count;
        }
    }

    /// Starts an empty submit, replacing any earlier submit with the same name.
    fn begin(&mut self, name: &SubmitName, at_ms: u64, note: Vec<u8>) {
        self.remove(name);
        self.bytes += SUBMIT_BYTES + note.len();
        self.submits.insert(name.clone(), Submit { at_ms, note, ..Submit::default() });
    }

    /// Appends a run to a submit, merging it into the last run if they are contiguous.
    fn add_run(&mut self, name: &SubmitName, run: RowRun) {
        let Some(submit) = self.submits.get_mut(name) else {
            return;
        };
        submit.next_row = submit.next_row.max(run.row + run.count);
        let last = submit.runs.last().and_then(|first| self.runs.get_mut(first));
        if !last.is_some_and(|(_, last)| last.join(run)) {
            submit.runs.insert(run.first);
            self.runs.insert(run.first, (name.clone(), run));
            self.bytes += RUN_BYTES;
        }
    }

    fn remove(&mut self, name: &SubmitName) {
        if let Some(submit) = self.submits.remove(name) {
            self.bytes -= SUBMIT_BYTES + submit.note.len() + RUN_BYTES * submit.runs.len();
            for first in submit.runs {
                self.runs.remove(&first);
            }
        }
    }

    /// Sweeps the table: forgets the oldest runs for which `is_live` is false, until the table is
    /// down to half its limit. The submit `newest` is kept even if it has no runs.
    ///
    /// The next sweep happens when the size has doubled, so an addition costs amortised O(log n).
    fn forget_oldest(&mut self, newest: &SubmitName, is_live: impl Fn(TaskRange) -> bool) {
        let empty =
            self.submits.iter().filter(|(name, submit)| submit.runs.is_empty() && *name != newest);
        let empty: Vec<SubmitName> = empty.map(|(name, _)| name.clone()).collect();
        let ended = self.runs.values().filter(|(_, run)| !is_live(run.range()));
        for first in ended.map(|(_, run)| run.first).collect::<Vec<_>>() {
            if self.bytes <= SUBMITS_BYTES_MAX / 2 {
                break;
            }
            if let Some((name, _)) = self.runs.remove(&first)
                && let Some(submit) = self.submits.get_mut(&name)
            {
                self.bytes -= RUN_BYTES;
                submit.runs.remove(&first);
                if submit.runs.is_empty() && name != *newest {
                    self.remove(&name);
                }
            }
        }
        empty.iter().for_each(|name| self.remove(name));
        self.sweep_bytes = 2 * self.bytes;
    }

    /// Returns the run that begins at `first`, which must exist.
    fn run_at(&self, first: TaskId) -> RowRun {
        let (_, run) = &self.runs[&first];
        *run
    }

    /// Returns the runs that overlap `range`, in order.
    fn runs_in(&self, range: TaskRange) -> impl Iterator<Item = &(SubmitName, RowRun)> {
        let (first, last) = range;
        let containing_run = self.runs.range(..=first).next_back();
        let containing_run = containing_run.filter(|(_, (_, run))| {
            let (_, end) = run.range();
            first <= end
        });
        let from = containing_run.map_or(first, |(from, _)| *from);
        let runs = self.runs.range(from..).map(|(_, run)| run);
        runs.take_while(move |(_, run)| run.first <= last)
    }

    /// Returns a submit with up to `BATCH_MAX` of its runs that overlap `range`.
    fn record(&self, name: &SubmitName, range: TaskRange) -> Option<SubmitRecord> {
        let (first, last) = range;
        let submit = self.submits.get(name)?;
        let from = submit.runs.range(..=first).next_back().copied();
        let runs = submit.runs.range(from.unwrap_or(first)..).map(|task| self.run_at(*task));
        let runs = runs.skip_while(|run| {
            let (_, end) = run.range();
            end < first
        });
        Some(SubmitRecord {
            key: name.key,
            at_ms: submit.at_ms,
            note: submit.note.clone(),
            runs: runs.take_while(|run| run.first <= last).take(BATCH_MAX).collect(),
        })
    }
}

/// The estimated memory use of a submit, excluding its note and runs.
const SUBMIT_BYTES: usize = 256;
/// The estimated memory use of a run.
const RUN_BYTES: usize = 128;
/// The maximum number of submits with open tasks that `submit_progress` shows.
const OPEN_SHOWN_MAX: usize = 30;
/// How many of the latest submits `submit_progress` shows, whether or not they have ended.
const LATEST_SHOWN_MAX: usize = 5;
/// The maximum number of runs that are scanned to find the open or the latest submits.
const RUNS_SEARCHED_MAX: usize = 1_000;
/// The maximum number of task ranges per submit that `submit_progress` shows.
const RANGES_SHOWN_MAX: usize = 256;
