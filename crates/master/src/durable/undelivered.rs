//! The outcomes that have not been delivered to a user yet.
//!
//! Most outcomes are delivered immediately and are stored unchanged. An outcome that has to wait
//! may be stored in encoded form, which takes a quarter of the memory, and is decoded on each read.

use std::borrow::Cow;
use std::mem::take;
use std::ops::RangeInclusive;
use std::sync::Arc;

use muster_proto::outcome::{Outcome, OutcomeKind, ReturnedFile};
use muster_proto::submit::OutputDir;
use muster_proto::wire::KnownState;
use muster_proto::{Digest, TaskId, tagged};
use muster_sched::SeqMap;

use crate::views::task_states::state_of;

/// Undelivered outcomes by task.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct UndeliveredOutcomes(SeqMap<TaskId, UndeliveredOutcome>);

/// An undelivered outcome.
#[derive(Debug)]
pub(crate) enum UndeliveredOutcome {
    Decoded(Outcome),
    Encoded(EncodedOutcome),
}

/// A serialized outcome. The parts that are shared between tasks or looked up often stay decoded.
#[derive(Debug)]
pub(crate) struct EncodedOutcome {
    bytes: Box<[u8]>,
    state: KnownState,
    outputs: Box<[ReturnedFile]>,
    /// The files of a long stdout or stderr.
    stream_files: Box<[Digest]>,
    output_dir: Option<Arc<OutputDir>>,
}

impl UndeliveredOutcomes {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains_key(&self, task: &TaskId) -> bool {
        self.0.contains_key(task)
    }

    /// Returns a task's outcome, decoding it if necessary.
    pub fn get(&self, task: &TaskId) -> Option<Cow<'_, Outcome>> {
        self.0.get(task).map(UndeliveredOutcome::outcome)
    }

    /// Returns the outcomes in the order of their tasks.
    pub fn values(&self) -> impl Iterator<Item = Cow<'_, Outcome>> {
        self.0.values().map(UndeliveredOutcome::outcome)
    }

    /// Returns the underlying map, for queries that need no decoding.
    pub(crate) fn by_task(&self) -> &SeqMap<TaskId, UndeliveredOutcome> {
        &self.0
    }

    /// Returns the outcomes of a range of tasks, in order.
    pub(crate) fn range(
        &self,
        tasks: RangeInclusive<TaskId>,
    ) -> impl Iterator<Item = (TaskId, &UndeliveredOutcome)> {
        self.0.range(tasks)
    }

    pub(crate) fn insert(&mut self, outcome: Outcome) {
        self.0.insert(outcome.task, UndeliveredOutcome::Decoded(outcome));
    }

    /// Adds an outcome in encoded form. Use this if it is unlikely to be delivered soon.
    pub(crate) fn insert_encoded(&mut self, outcome: Outcome) {
        self.0.insert(outcome.task, UndeliveredOutcome::encode(outcome));
    }

    pub(crate) fn remove(&mut self, task: &TaskId) -> Option<Outcome> {
        Some(match self.0.remove(task)? {
            UndeliveredOutcome::Decoded(outcome) => outcome,
            UndeliveredOutcome::Encoded(encoded) => encoded.decode(),
        })
    }
}

impl UndeliveredOutcome {
    /// Encodes an outcome if it has a `RunResult`. The outputs are split off and stay decoded.
    fn encode(mut outcome: Outcome) -> UndeliveredOutcome {
        let outputs = match &mut outcome.kind {
            OutcomeKind::Ran { ran, .. } => take(&mut Arc::make_mut(ran).outputs),
            OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => {
                return UndeliveredOutcome::Decoded(outcome);
            }
        };
        let stream_files = stream_files(&outcome).collect();
        let output_dir = outcome.output_dir.take();
        let mut bytes = Vec::new();
        tagged::append(&outcome, &mut bytes);
        UndeliveredOutcome::Encoded(EncodedOutcome {
            // Copy instead of shrinking the vector, to get an exact allocation without fragmenting
            // the heap.
            bytes: bytes.as_slice().into(),
            state: state_of(&outcome),
            outputs: outputs.into(),
            stream_files,
            output_dir,
        })
    }

    pub fn outcome(&self) -> Cow<'_, Outcome> {
        match self {
            UndeliveredOutcome::Decoded(outcome) => Cow::Borrowed(outcome),
            UndeliveredOutcome::Encoded(encoded) => Cow::Owned(encoded.decode()),
        }
    }

    pub fn state(&self) -> KnownState {
        match self {
            UndeliveredOutcome::Decoded(outcome) => state_of(outcome),
            UndeliveredOutcome::Encoded(encoded) => encoded.state,
        }
    }

    /// Returns the stored files that a user downloads.
    pub fn files_for_user(&self) -> impl Iterator<Item = Digest> {
        let streams = match self {
            UndeliveredOutcome::Decoded(outcome) => Vec::from_iter(stream_files(outcome)),
            UndeliveredOutcome::Encoded(encoded) => encoded.stream_files.to_vec(),
        };
        let outputs = self.outputs().into_iter().flatten();
        outputs.filter_map(ReturnedFile::stored_for_user).chain(streams)
    }

    /// Returns the task's outputs, or `None` if it ended without an accepted result.
    pub fn outputs(&self) -> Option<&[ReturnedFile]> {
        match self {
            UndeliveredOutcome::Decoded(outcome) => outputs_of(outcome),
            UndeliveredOutcome::Encoded(encoded) => Some(&encoded.outputs),
        }
    }
}

/// Compares the decoded outcomes, so that the form in which they are stored does not matter.
impl PartialEq for UndeliveredOutcome {
    fn eq(&self, other: &UndeliveredOutcome) -> bool {
        self.outcome() == other.outcome()
    }
}

impl Eq for UndeliveredOutcome {}

impl EncodedOutcome {
    fn decode(&self) -> Outcome {
        let mut outcome: Outcome =
            tagged::read(&self.bytes).expect("the journal's encoding of an outcome decodes");
        outcome.output_dir.clone_from(&self.output_dir);
        if let OutcomeKind::Ran { ran: run_result, .. } = &mut outcome.kind {
            Arc::make_mut(run_result).outputs = self.outputs.to_vec();
        }
        outcome
    }
}

/// Returns a task's outputs, or `None` if it ended without an accepted result.
pub(crate) fn outputs_of(outcome: &Outcome) -> Option<&[ReturnedFile]> {
    Some(&outcome.run_result()?.outputs)
}

fn stream_files(outcome: &Outcome) -> impl Iterator<Item = Digest> {
    let files = match &outcome.kind {
        OutcomeKind::Ran { ran, .. } => [ran.stdout.file, ran.stderr.file],
        OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => [None; 2],
    };
    files.into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use muster_proto::outcome::{DropReason, DroppedFile, Failure, Packing, RunResult};
    use muster_proto::submit::Signature;
    use muster_proto::task::{FileRef, OutputLocation};
    use muster_proto::{AttemptNo, Epoch, RelPath};

    use super::*;

    /// Returns a sample outcome. Each bit of `number` switches one optional part on.
    fn outcome(number: u64) -> Outcome {
        let has_bit = |bit: u32| number >> bit & 1 == 1;
        let name = |text| RelPath::new(text).expect("the path is valid");
        let result = if has_bit(0) { Ok(()) } else { Err(Failure::Exit(3)) };
        let mut run_result = RunResult::without_run("worker".to_owned(), result);
        run_result.stderr.tail = b"its last line".to_vec();
        run_result.outputs.extend(has_bit(1).then(|| ReturnedFile {
            name: name("out"),
            file: FileRef { digest: Digest([7; 32]), bytes: 5 },
            executable: true,
            location: OutputLocation::Site,
            packing: Packing::Single,
            attributes: None,
            is_unchanged: false,
            direct_number: None,
        }));
        run_result.dropped_files.extend(has_bit(2).then(|| DroppedFile {
            name: name("core"),
            bytes: 9,
            reason: DropReason::Unnamed,
        }));
        let kind = match (has_bit(3), has_bit(4)) {
            (false, _) => OutcomeKind::Ran {
                attempt_no: AttemptNo { epoch: Epoch(1), n: 2 },
                ran: Arc::new(run_result),
            },
            (true, false) => OutcomeKind::GivenUp(Failure::LostTooOften),
            (true, true) => OutcomeKind::Cancelled,
        };
        Outcome {
            task: TaskId(number),
            kind,
            attempts: 2,
            site: "lab".into(),
            output_dir: has_bit(4).then(|| {
                Arc::new(OutputDir {
                    base: "/long".repeat(40),
                    path: "out".to_owned(),
                    signature: Signature([1; 16]),
                })
            }),
            mixed_input: None,
        }
    }

    #[test]
    fn encoded_outcome_round_trips_and_is_small() {
        let mut outcomes = UndeliveredOutcomes::default();
        for original in (0..32).map(outcome) {
            outcomes.insert_encoded(original.clone());
            let stored = outcomes.by_task().get(&original.task).expect("the outcome is stored");
            assert_eq!(*stored.outcome(), original);
            assert_eq!(stored.state(), state_of(&original));
            assert_eq!(stored.outputs(), outputs_of(&original));
            match stored {
                UndeliveredOutcome::Encoded(encoded) => {
                    assert!(encoded.bytes.len() < 128, "{encoded:?}")
                }
                UndeliveredOutcome::Decoded(decoded) => assert_eq!(outputs_of(decoded), None),
            }
            assert_eq!(outcomes.remove(&original.task), Some(original));
        }
    }
}
