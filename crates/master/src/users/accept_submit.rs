//! Validates, numbers and queues submitted tasks. Each submit frame carries a session id and a
//! sequence number, so that a resent frame is not applied twice.

use std::sync::Arc;

use muster_bookkeeping::send_after;
use muster_proto::machine::Output;
use muster_proto::task::{Dependency, TaskBody};
use muster_proto::wire::{self, CloseCode, QueueSize, Submit, SubmitRefusal, TaskGroup};
use muster_proto::{LinkId, TaskId, Time};

use crate::attempts::Attempts;
use crate::attempts::variants::Variants;
use crate::chains::dependents::{Dependents, await_or_enqueue};
use crate::journal::MasterJournal;
use crate::views::history::TaskEvent;
use crate::{DurableState, Effect, MasterEvent, RECOMPUTE_SESSION, Session, SubmitPart, Submitted};

/// The sender of a submit.
#[derive(Debug)]
pub(crate) struct Sender {
    pub link: LinkId,
    /// The sender's name if the sender was invited to the project, or `None` for its owner.
    pub person: Option<String>,
    pub session: u64,
    pub sequence: u64,
    /// Whether the sender puts its new tasks on hold.
    pub holds_tasks: bool,
    /// Metadata that is recorded if the frame is one part of a larger submit, which
    /// `Template::submit` identifies.
    pub part: SubmitPart,
}

/// Returns the answer to a submit that must not add tasks, or `None` for any other submit.
///
/// - If the session has sent this submit before, repeats the session's last answer.
/// - If the submit uses `RECOMPUTE_SESSION`, which is reserved for the master, closes the link.
pub(crate) fn answer_known_session(
    journal: &MasterJournal,
    link: LinkId,
    submit: &Submit,
) -> Option<Effect> {
    let sequence = submit.sequence;
    // A resent submit with idempotency keys is processed again, because its reply is rebuilt by
    // looking up the keys.
    let is_repeated = |session: &&Session| {
        session.sequence > sequence || session.sequence == sequence && !submit.has_keys()
    };
    let previous = journal.state().sessions.get(&submit.session);
    if let Some(previous) = previous.filter(is_repeated) {
        let result = Ok((previous.first, previous.count));
        let accepted = wire::Submitted { sequence, result };
        return Some(send_after(journal.last(), link, accepted));
    }
    let code = CloseCode::Protocol;
    (submit.session == RECOMPUTE_SESSION).then_some(Output::Close { link, code })
}

/// Checks that the submit's dependencies exist and that its tasks fit in the queue.
pub(crate) fn check_submit(
    state: &DurableState,
    submit: &Submit,
    open_max: QueueSize,
) -> Result<(), SubmitRefusal> {
    let tasks = Vec::from_iter(submit.templates().flat_map(|(_, tasks)| tasks));
    let numbering = &state.numbering;
    let exists = |&Dependency { first, last, .. }| {
        first <= last && numbering.is_issued(first) && numbering.is_issued(last)
    };
    if !tasks.iter().flat_map(|task| &task.dependencies).all(exists) {
        // This refusal also stands for a missing task.
        return Err(SubmitRefusal::MissingFile);
    }
    // A task's weight estimates its encoded size in bytes.
    let weight = tasks.iter().map(|task| task.weight() as u64).sum();
    let added = QueueSize::of(tasks.len() as u64, weight);
    state.open_size().check_room(added, open_max, numbering)
}

/// Numbers the new tasks of a group and their template, and records who submits them.
pub(crate) fn number_group(
    journal: &mut MasterJournal,
    variants: &mut Variants,
    sender: &Sender,
    group: TaskGroup,
    out: &mut Vec<Effect>,
) -> Submitted {
    let TaskGroup { mut template, tasks, keys } = group;
    let first = journal.state().numbering.next_task();
    // Record the submitter and the hold before the tasks. Otherwise a crash between the records
    // would leave tasks that belong to the project's owner, or that may start.
    if !tasks.is_empty() {
        let last = TaskId(first.0 + tasks.len() as u64 - 1);
        if let Some(name) = sender.person.clone() {
            journal.record(MasterEvent::SubmittedBy(first, last, name), out);
        }
        if sender.holds_tasks {
            journal.record(MasterEvent::Held(vec![(first, last)]), out);
        }
    }
    // Only the master may set the submitter.
    if template.submitter != sender.person {
        Arc::make_mut(&mut template).submitter.clone_from(&sender.person);
    }
    let part = template.submit.map(|_| sender.part.clone());
    let state = journal.state();
    if let Some(later) = state.update_of_new_tasks(sender.session, &template) {
        template = Arc::new(later.changes.update(&template));
    }
    // Reuse the session's previous template if it is identical, so that it is journaled only once.
    let previous_id = state.sessions.get(&sender.session).map(|session| session.template);
    let reused_id = previous_id.filter(|id| {
        let shared = state.templates.get(id);
        shared.is_some_and(|shared| shared.template == template)
    });
    let (template_id, contents) = match reused_id {
        Some(id) => (id, None),
        None => (variants.number_template(state), Some(template)),
    };
    Submitted {
        session: sender.session,
        sequence: sender.sequence,
        template: template_id,
        contents,
        first,
        tasks,
        part,
        keys,
    }
}

/// Records tasks and puts them into their queue.
pub(crate) fn accept_tasks(
    now: Time,
    journal: &mut MasterJournal,
    attempts: &mut Attempts,
    dependents: &mut Dependents,
    submitted: Submitted,
    out: &mut Vec<Effect>,
) {
    let template = submitted.template;
    let first = submitted.first;
    let count = submitted.tasks.len();
    let task_inputs = submitted.tasks.iter().flat_map(TaskBody::files);
    let shared_inputs = submitted.contents.iter().flat_map(|template| template.files());
    let site_outputs = &journal.state().site_outputs;
    if task_inputs.chain(shared_inputs).any(|input| site_outputs.contains_key(&input.file.digest)) {
        attempts.queues.classes.place_near_outputs(template);
    }
    // Fast path: tasks without dependencies or saved progress all go straight into the template's
    // queue.
    let can_enqueue_directly =
        submitted.tasks.iter().all(|body| body.dependencies.is_empty() && body.progress.is_none());
    journal.record_before_assignments(MasterEvent::Submitted(submitted), out);
    let state = journal.state();
    let sched = &mut attempts.leases.sched;
    // The scheduler has one queue for each class of similar tasks.
    let Some(class) = attempts.queues.class_of(state, sched, template) else {
        return;
    };
    for task in (first.0..).take(count).map(TaskId) {
        let leases = &mut attempts.leases;
        leases.history.add(now, task, TaskEvent::Submitted);
        if can_enqueue_directly && !leases.is_withheld(state, task) {
            leases.sched.enqueue(state.key(task), class, None);
        } else {
            await_or_enqueue(state, attempts, dependents, task);
        }
    }
}

/// Ends disconnected sessions, which releases their templates and the templates' input files.
pub(crate) fn end_sessions(
    journal: &mut MasterJournal,
    mut sessions: Vec<u64>,
    out: &mut Vec<Effect>,
) {
    let state = journal.state();
    sessions.retain(|id| state.sessions.contains_key(id) && !state.ended_sessions.contains(id));
    if !sessions.is_empty() {
        journal.record(MasterEvent::SessionsEnded(sessions), out);
    }
}
