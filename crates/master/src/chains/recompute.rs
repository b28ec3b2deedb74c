//! Recomputes lost site outputs. The master reruns the file's maker.
//!
//! A rerun may produce different contents. If some tasks read the old version of a file and others
//! the new version, the file is reported as a *mixed input*.
//!
//! A disconnected site may still reconnect with its outputs, so the master waits before it
//! recomputes them. It waits as long as the output took to compute, so that waiting in vain costs
//! no more time than the rerun itself. However, the wait is never shorter than the time for which a
//! disconnected foreman keeps its leases.

use std::sync::Arc;

use muster_proto::limits::TASK_NUMBER_MAX;
use muster_proto::outcome::{Failure, Outcome, OutcomeKind, RunResult};
use muster_proto::reason::NoteKind;
use muster_proto::task::{FileRef, InputFile, TaskBody};
use muster_proto::{AttemptNo, Digest, TaskId};

use crate::attempts::live_tasks::LiveTasks;
use crate::attempts::variants::Variants;
use crate::journal::MasterJournal;
use crate::{DurableState, Effect, Maker, MasterEvent, Submitted};

/// The client session id that the master uses when it submits a recomputation to itself.
pub const RECOMPUTE_SESSION: u64 = u64::MAX;

impl DurableState {
    /// Returns the task to rerun for a lost file. Normally this is the task that first produced the
    /// file.
    ///
    /// The fallback is a task that read the file and returned it unchanged, as `cp` would.
    /// Rerunning that task is normally useless, because it needs the lost file as its input. It
    /// qualifies only if that input has since been replaced by a recomputed version with different
    /// contents.
    pub(crate) fn maker_of(&self, digest: Digest) -> Option<(TaskId, &Maker)> {
        let has_recomputed_input = |(_, maker): &(TaskId, &Maker)| {
            let body = self.with_new_inputs(&maker.body);
            maker.template.files().chain(body.files()).all(|input| input.file.digest != digest)
        };
        self.lineage
            .maker(digest)
            .or_else(|| self.lineage.passed_on_by(digest).find(has_recomputed_input))
    }

    /// Returns a copy of `body` whose inputs refer to the latest recomputed outputs.
    fn with_new_inputs(&self, body: &TaskBody) -> TaskBody {
        let mut body = body.clone();
        for received in body.progress.iter_mut().flat_map(|progress| &mut progress.made_inputs) {
            if let Some(new) = self.recomputed.new_version_of(received) {
                *received = new;
            }
        }
        body
    }
}

/// Returns a submission that recomputes a lost output. Returns `None` if the output's maker is
/// unknown or the task numbers have run out.
pub(crate) fn plan_recomputation(
    state: &DurableState,
    variants: &mut Variants,
    digest: Digest,
) -> Option<Submitted> {
    let (maker_id, maker) = state.maker_of(digest)?;
    let mut body = state.with_new_inputs(&maker.body);
    // If the maker was itself a recomputation, keep pointing at the user's original task.
    let progress = body.progress.get_or_insert_default();
    progress.recomputes.get_or_insert(maker_id);
    let new_task = state.numbering.next_task();
    if new_task.0 > TASK_NUMBER_MAX {
        return None;
    }
    // Reuse the number of the maker's template if it is still in use.
    let mut templates = state.templates.iter().rev();
    let existing = templates.find(|(_, journaled)| journaled.template == maker.template);
    let (template, contents) = match existing {
        Some((existing, _)) => (*existing, None),
        None => (variants.number_template(state), Some(Arc::clone(&maker.template))),
    };
    Some(Submitted {
        session: RECOMPUTE_SESSION,
        sequence: maker_id.0,
        template,
        contents,
        first: new_task,
        tasks: vec![body],
        part: None,
        keys: Vec::new(),
    })
}

/// Returns the input that an attempt lacked, if it is a site output that a site still stores or
/// that can be recomputed.
pub(crate) fn missing_site_output(
    state: &DurableState,
    task: TaskId,
    run_result: &RunResult,
) -> Option<FileRef> {
    let Err(Failure::InputMissing(name)) = &run_result.result else {
        return None;
    };
    // If the task's inputs have been recomputed, it needs the new contents. Do not wait for the old
    // file, even if that still exists as another task's output.
    if !state.recomputed.new_input_versions(&state.open.get(&task)?.body).is_empty() {
        return None;
    }
    let may_recover = |input: &&InputFile| {
        let digest = input.file.digest;
        let is_kept = state.site_outputs.contains_key(&digest);
        let is_recomputable =
            state.lineage.is_being_recomputed(digest) || state.maker_of(digest).is_some();
        input.name == *name && (is_kept || is_recomputable)
    };
    // Two inputs can have this name: one received from a predecessor, and one submitted by the
    // user. The received input takes precedence, even if the submitted file is also a site output.
    let received_files =
        state.open.get(&task)?.body.made_inputs().iter().flat_map(|received| &received.files);
    let mut received_with_name = received_files.filter(|input| input.name == *name).peekable();
    let input = if received_with_name.peek().is_some() {
        received_with_name.find(may_recover)
    } else {
        state.inputs(task).find(may_recover)
    };
    input.map(|input| input.file)
}

/// Replaces a task's inputs with their recomputed contents, if any. The task restarts from scratch,
/// because its checkpoint and earlier attempts are based on the lost contents.
pub(crate) fn update_inputs(
    journal: &mut MasterJournal,
    tasks: &LiveTasks,
    task: TaskId,
    out: &mut Vec<Effect>,
) {
    let state = journal.state();
    let Some(open_task) = state.open.get(&task).filter(|_| !state.recomputed.is_empty()) else {
        return;
    };
    let new_inputs = state.recomputed.new_input_versions(&open_task.body);
    if new_inputs.is_empty() {
        return;
    }
    let has_checkpoint = open_task.body.checkpoint().is_some();
    let last_attempt =
        AttemptNo { epoch: state.epoch, n: tasks.get(task).map_or(0, |live| live.attempts) };
    journal.record(MasterEvent::Outdated(task, last_attempt), out);
    if has_checkpoint {
        // An empty checkpoint erases the saved one.
        journal.record(MasterEvent::Checkpointed(task, Box::default()), out);
    }
    journal.record_before_assignments(MasterEvent::Received(task, new_inputs), out);
}

/// Marks the outcomes of tasks that read an input whose contents changed on recomputation.
pub(crate) fn mark_mixed_inputs(state: &DurableState, outcomes: &mut [Outcome]) {
    if state.recomputed.is_empty() {
        return;
    }
    for outcome in outcomes {
        if matches!(outcome.kind, OutcomeKind::Ran { .. }) {
            let open_task = state.open.get(&outcome.task);
            let mixed = open_task
                .and_then(|open_task| state.recomputed.mixed_input(outcome.task, &open_task.body));
            outcome.mixed_input = mixed.map(Box::new);
        }
    }
}

/// Returns status notes on the outputs that tasks have read in two different versions.
pub(crate) fn mixed_input_notes(state: &DurableState) -> impl Iterator<Item = NoteKind> {
    state.recomputed.mixed().take(MIXED_INPUT_NOTES_MAX).map(NoteKind::MixedInput)
}

/// Returns a status note on how many tasks are recomputing outputs, if any are.
pub(crate) fn recompute_note(state: &DurableState) -> Option<NoteKind> {
    let tasks = state.lineage.recomputing_count() as u64;
    (tasks > 0).then_some(NoteKind::Recomputing { tasks })
}

/// The maximum number of status notes on mixed inputs. `muster explain` and the event log show
/// every mixed input.
const MIXED_INPUT_NOTES_MAX: usize = 8;
