//! Moves the stdout and stderr of undelivered outcomes from memory to the file store.
//!
//! An outcome carries up to 8 KiB from the ends of its task's stdout and stderr (its streams). When
//! the streams of unsent outcomes exceed a limit, they are saved together in one pack. The pack is
//! loaded again before one of its outcomes is sent to a user.
//!
//! A journal record replaces the streams in the outcomes with a reference to the pack. Because of
//! that reference, compactions, standbys and backups treat the pack like any other file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_proto::limits::{BATCH_MAX, UNSENT_STREAM_BYTES_MAX};
use muster_proto::machine::{Output, StoreRequest};
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::record::{PLAIN, read, write};
use muster_proto::task::FileRef;
use muster_proto::{Digest, Span, TaskId, Time};

use crate::journal::MasterJournal;
use crate::users::delivery::Watchers;
use crate::{DurableState, Effect, MasterEvent};

/// The tails of stdout and stderr, by task. Part of the store's format.
type Pack = BTreeMap<TaskId, [Vec<u8>; 2]>;

/// Tracks the in-memory streams of outcomes that have not been sent to any user.
#[derive(Debug)]
pub(crate) struct UnsentStreams {
    bytes_by_task: BTreeMap<TaskId, usize>,
    bytes: usize,
    bytes_max: usize,
    /// The tasks of the pack that is being saved.
    saving: Vec<TaskId>,
    /// No pack is saved before this time, because the last save failed.
    paused_until: Time,
    /// The packs that are being loaded.
    loading: BTreeSet<Digest>,
}

impl UnsentStreams {
    pub fn of(state: &DurableState) -> UnsentStreams {
        let mut streams = UnsentStreams {
            bytes_by_task: BTreeMap::new(),
            bytes: 0,
            bytes_max: UNSENT_STREAM_BYTES_MAX,
            saving: Vec::new(),
            paused_until: Time(0),
            loading: BTreeSet::new(),
        };
        let waiting = state.undelivered.by_task().iter();
        let in_memory = waiting.filter(|(task, _)| !state.packed_streams.contains_key(task));
        in_memory.for_each(|(_, waiting)| streams.add(&waiting.outcome()));
        streams
    }

    /// Counts the streams of an outcome towards `bytes_max`. Tiny streams always stay in memory,
    /// because a reference to a pack would be larger. Tiny means at most `bytes_max / 8192`, for
    /// example 128 bytes for a limit of 1 MiB.
    pub fn add(&mut self, outcome: &Outcome) {
        let bytes = tails(outcome).map_or(0, |[out, err]| out.len() + err.len());
        if bytes > self.bytes_max / 8_192
            && self.bytes_by_task.insert(outcome.task, bytes).is_none()
        {
            self.bytes += bytes;
        }
    }

    /// Stops counting an outcome's streams. Once an outcome is sent, the limit on unacknowledged
    /// outcomes bounds its memory instead.
    pub fn remove(&mut self, task: TaskId) {
        self.bytes -= self.bytes_by_task.remove(&task).unwrap_or(0);
    }

    /// Sets the total size of unsent streams above which they are moved to the store.
    pub fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// Loads a pack, unless it is already being loaded.
    pub fn load(&mut self, pack: Digest, out: &mut Vec<Effect>) {
        if self.loading.insert(pack) {
            out.push(Output::Store(StoreRequest::Load(pack)));
        }
    }

    /// Saves a pack if the unsent streams exceed `bytes_max`.
    pub fn pack(&mut self, now: Time, state: &DurableState, out: &mut Vec<Effect>) {
        if self.bytes <= self.bytes_max || !self.saving.is_empty() || now < self.paused_until {
            return;
        }
        let mut pack = Pack::new();
        let mut packed_bytes = 0;
        while packed_bytes < PACK_BYTES_MAX
            && pack.len() < BATCH_MAX
            && let Some((task, bytes)) = self.bytes_by_task.pop_first()
        {
            self.bytes -= bytes;
            packed_bytes += bytes;
            let outcome = state.undelivered.get(&task);
            let tails = outcome.as_deref().and_then(tails);
            pack.extend(tails.map(|tails| (task, tails.map(<[u8]>::to_vec))));
        }
        if !pack.is_empty() {
            let mut bytes = Vec::new();
            // A pack starts with a kind byte and a schema byte.
            write(&mut bytes, PACK_FORMAT.0, PACK_FORMAT.1, &pack);
            self.saving = pack.into_keys().collect();
            out.push(Output::Store(StoreRequest::Save(bytes)));
        }
    }

    /// Records a saved pack. If saving failed (`saved` is `None`), the streams stay in memory.
    pub fn record_pack(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        saved: Option<FileRef>,
        out: &mut Vec<Effect>,
    ) {
        let mut tasks = std::mem::take(&mut self.saving);
        tasks.retain(|task| journal.state().undelivered.contains_key(task));
        if let Some(FileRef { digest, .. }) = saved {
            journal.record(MasterEvent::StreamsPacked(digest, tasks), out);
        } else {
            self.paused_until = now + SAVE_PAUSE;
            tasks
                .iter()
                .filter_map(|task| journal.state().undelivered.get(task))
                .for_each(|outcome| self.add(&outcome));
        }
    }

    /// Restores the streams of the outcomes that wait for a pack. If the pack is lost (`bytes` is
    /// `None`), successful outcomes are delivered as failures.
    pub fn unpack(&mut self, watchers: &mut Watchers, digest: Digest, bytes: Option<&[u8]>) {
        self.loading.remove(&digest);
        let payload = bytes.and_then(|bytes| bytes.strip_prefix(&[PACK_FORMAT.0, PACK_FORMAT.1]));
        let pack: Pack = payload.and_then(|payload| read(payload).ok()).unwrap_or_default();
        for (outcome, awaited_pack) in watchers.queued_mut() {
            if awaited_pack.take_if(|awaited_pack| *awaited_pack == digest).is_none() {
                continue;
            }
            match (pack.get(&outcome.task), &mut outcome.kind) {
                (Some(tails), OutcomeKind::Ran { ran: run_result, .. }) => {
                    let run_result = Arc::make_mut(run_result);
                    [run_result.stdout.tail, run_result.stderr.tail] = tails.clone();
                }
                _ => outcome.lose_streams(),
            }
        }
    }
}

impl DurableState {
    /// Removes the packed streams from their outcomes, and stores the outcomes in compact form. A
    /// failed task keeps the end of its stderr, for task listings.
    pub(crate) fn strip_streams(&mut self, digest: Digest, tasks: &[TaskId]) {
        for task in tasks {
            self.add_reference(digest);
            self.packed_streams.insert(*task, digest);
            let Some(mut outcome) = self.undelivered.remove(task) else {
                continue;
            };
            if let OutcomeKind::Ran { ran: run_result, .. } = &mut outcome.kind {
                let run_result = Arc::make_mut(run_result);
                let kept_bytes = if run_result.result.is_ok() { 0 } else { ERROR_BYTES_KEPT };
                run_result.stderr.tail = run_result.stderr.tail
                    [run_result.stderr.tail.len().saturating_sub(kept_bytes)..]
                    .to_vec();
                run_result.stdout.tail = Vec::new();
            }
            self.undelivered.insert_encoded(outcome);
        }
    }

    /// Drops a task's reference to its pack, unless the outcome may still be sent: it is
    /// undelivered, or is kept for a repeated submit with the same idempotency key.
    pub(crate) fn release_pack(&mut self, task: TaskId) {
        if let Some(digest) = self.packed_streams.get(&task).copied()
            && !self.undelivered.contains_key(&task)
            && self.keys.get(task).is_none_or(|entry| entry.held.is_none())
        {
            self.packed_streams.remove(&task);
            self.remove_reference(digest);
        }
    }

    /// Returns the records that restore the pack references after a compaction.
    pub(crate) fn pack_records(&self) -> impl Iterator<Item = MasterEvent> + use<> {
        let mut packs: BTreeMap<Digest, Vec<TaskId>> = BTreeMap::new();
        for (task, digest) in &self.packed_streams {
            packs.entry(*digest).or_default().push(*task);
        }
        packs.into_iter().map(|(digest, tasks)| MasterEvent::StreamsPacked(digest, tasks))
    }
}

fn tails(outcome: &Outcome) -> Option<[&[u8]; 2]> {
    let OutcomeKind::Ran { ran: run_result, .. } = &outcome.kind else {
        return None;
    };
    Some([&run_result.stdout.tail, &run_result.stderr.tail])
}

/// The kind and schema bytes at the start of a pack.
const PACK_FORMAT: (u8, u8) = (1, PLAIN);

/// The size limit of a pack, chosen so that encoding or decoding takes a few milliseconds.
const PACK_BYTES_MAX: usize = 1 << 20;

/// How many bytes of a failed task's stderr stay in memory.
const ERROR_BYTES_KEPT: usize = 256;

/// The delay before retrying after a pack could not be saved.
const SAVE_PAUSE: Span = Span::secs(5);
