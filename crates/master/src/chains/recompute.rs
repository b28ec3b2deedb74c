//! Recomputes a lost site output that other tasks need, by automatically rerunning the task that
//! produced it.
//!
//! A disconnected site may reconnect with its outputs. The master waits as long as the
//! recomputation would take, and at least for the grace period of a foreman's leases. Whatever the
//! site does, waiting therefore at most doubles the time.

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

/// The session under which a master submits tasks itself.
pub const RECOMPUTE_SESSION: u64 = u64::MAX;

impl DurableState {
    /// Returns the task to rerun for a lost file: its original producer, or else a task that passed
    /// the file through and whose own input has since been recomputed with different contents.
    pub(crate) fn maker_of(&self, digest: Digest) -> Option<(TaskId, &Maker)> {
        let has_recomputed_input = |(_, maker): &(TaskId, &Maker)| {
            let body = self.with_new_inputs(&maker.body);
            maker
                .template
                .files()
                .chain(body.files())
                .all(|input| input.file.digest != digest)
        };
        self.lineage
            .maker(digest)
            .or_else(|| self.lineage.passers(digest).find(has_recomputed_input))
    }

    /// Returns a copy of `body` whose inputs refer to the latest recomputed outputs.
    fn with_new_inputs(&self, body: &TaskBody) -> TaskBody {
        let mut body = body.clone();
        for made in body
            .progress
            .iter_mut()
            .flat_map(|progress| &mut progress.made_inputs)
        {
            if let Some(new) = self.recomputed.update(made) {
                *made = new;
            }
        }
        body
    }
}

/// Returns a submission that recomputes a lost output, if its producer is known and task numbers
/// are left.
pub(crate) fn plan_recomputation(
    state: &DurableState,
    variants: &mut Variants,
    digest: Digest,
) -> Option<Submitted> {
    let (of, maker) = state.maker_of(digest)?;
    let mut body = state.with_new_inputs(&maker.body);
    // A maker that is a recomputation itself keeps the number of the user's task.
    let progress = body.progress.get_or_insert_default();
    progress.recomputes.get_or_insert(of);
    let first = state.numbering.next_task();
    if first.0 > TASK_NUMBER_MAX {
        return None;
    }
    let mut templates = state.templates.iter().rev();
    let known = templates.find(|(_, shared)| shared.template == maker.template);
    let (template, contents) = match known {
        Some((known, _)) => (*known, None),
        None => (
            variants.number_template(state),
            Some(Arc::clone(&maker.template)),
        ),
    };
    Some(Submitted {
        session: RECOMPUTE_SESSION,
        sequence: of.0,
        template,
        contents,
        first,
        tasks: vec![body],
        part: None,
        keys: Vec::new(),
    })
}

/// The input that an attempt lacked, if it stays at a site or is being recomputed.
pub(crate) fn missing_site_output(
    state: &DurableState,
    task: TaskId,
    ran: &RunResult,
) -> Option<FileRef> {
    let Err(Failure::InputMissing(name)) = &ran.result else {
        return None;
    };
    // The task needs the recomputed contents, even if a later step still has the old contents.
    if !state
        .recomputed
        .updates(&state.open.get(&task)?.body)
        .is_empty()
    {
        return None;
    }
    let may_recover = |input: &&InputFile| {
        let digest = input.file.digest;
        let is_kept = state.site_outputs.contains_key(&digest);
        let may_be_made = state.lineage.is_pending(digest) || state.maker_of(digest).is_some();
        input.name == *name && (is_kept || may_be_made)
    };
    // A made input takes precedence over a submitted input of the same name, even if an earlier
    // step passed the submitted file on as a site output.
    let made = state
        .open
        .get(&task)?
        .body
        .made_inputs()
        .iter()
        .flat_map(|made| &made.files);
    let mut made = made.filter(|input| input.name == *name).peekable();
    let input = if made.peek().is_some() {
        made.find(may_recover)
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
    let Some(open) = state
        .open
        .get(&task)
        .filter(|_| !state.recomputed.is_empty())
    else {
        return;
    };
    let made = state.recomputed.updates(&open.body);
    if made.is_empty() {
        return;
    }
    let has_saved = open.body.checkpoint().is_some();
    let last = AttemptNo {
        epoch: state.epoch,
        n: tasks.get(task).map_or(0, |live| live.attempts),
    };
    journal.record(MasterEvent::Outdated(task, last), out);
    if has_saved {
        journal.record(MasterEvent::Checkpointed(task, Box::default()), out);
    }
    journal.record_before_assignments(MasterEvent::Received(task, made), out);
}

/// Marks the outcomes of tasks that read an input whose contents changed on recomputation.
pub(crate) fn mark_mixed_inputs(state: &DurableState, outcomes: &mut [Outcome]) {
    if state.recomputed.is_empty() {
        return;
    }
    for outcome in outcomes {
        if matches!(outcome.kind, OutcomeKind::Ran { .. }) {
            let open = state.open.get(&outcome.task);
            let mixed =
                open.and_then(|open| state.recomputed.mixed_input(outcome.task, &open.body));
            outcome.mixed_input = mixed.map(Box::new);
        }
    }
}

/// Returns status notes on the outputs that tasks have read in two different versions.
pub(crate) fn mixture_notes(state: &DurableState) -> impl Iterator<Item = NoteKind> {
    state
        .recomputed
        .mixed()
        .take(MIXTURES_NOTED_MAX)
        .map(NoteKind::MixedInput)
}

/// Returns a status note on how many tasks are recomputing outputs, if any are.
pub(crate) fn recompute_note(state: &DurableState) -> Option<NoteKind> {
    let tasks = state.lineage.recomputing_count() as u64;
    (tasks > 0).then_some(NoteKind::Recomputing { tasks })
}

/// The maximum number of status notes on changed outputs. `explain` and the event log show all.
const MIXTURES_NOTED_MAX: usize = 8;
