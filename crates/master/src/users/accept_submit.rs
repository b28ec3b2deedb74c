//! Accepts users' tasks.

use std::sync::Arc;

use muster_proto::machine::Output;
use muster_proto::task::{Dependency, TaskBody, Template};
use muster_proto::wire::{self, CloseCode, QueueSize, Submit, SubmitRefusal, TaskGroup};
use muster_proto::{Capabilities, LinkId, TaskId, Time};
use muster_sched::send_after;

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
    /// The invited person, or `None` for the project's owner.
    pub person: Option<String>,
    pub session: u64,
    pub sequence: u64,
    /// What the tasks add to their submit, if they have one.
    pub part: SubmitPart,
}

/// Handles a submit that adds no tasks: repeats the answer to a duplicate, or closes the link if
/// the submit uses the master's own session. Returns `None` for a new submit.
pub(crate) fn answer_known_session(
    journal: &MasterJournal,
    link: LinkId,
    submit: &Submit,
) -> Option<Effect> {
    let sequence = submit.sequence;
    // A repeated submit with keys is processed again, and finds its tasks by their keys.
    let is_repeated = |session: &&Session| {
        session.sequence > sequence || session.sequence == sequence && !submit.has_keys()
    };
    let before = journal.state().sessions.get(&submit.session);
    if let Some(before) = before.filter(is_repeated) {
        let result = Ok((before.first, before.count));
        let accepted = wire::Submitted { sequence, result };
        return Some(send_after(journal.last(), link, accepted));
    }
    let code = CloseCode::Protocol;
    (submit.session == RECOMPUTE_SESSION).then_some(Output::Close { link, code })
}

/// Checks that the master can accept tasks.
pub(crate) fn check_submit(
    state: &DurableState,
    submit: &Submit,
    open_max: QueueSize,
) -> Result<(), SubmitRefusal> {
    let groups = submit.templates().filter(|_| submit.amends.is_empty());
    let tasks = Vec::from_iter(groups.flat_map(|(_, tasks)| tasks));
    let numbering = &state.numbering;
    let exists = |&Dependency { first, last, .. }| {
        first <= last && numbering.is_issued(first) && numbering.is_issued(last)
    };
    if !tasks.iter().flat_map(|task| &task.dependencies).all(exists) {
        return Err(SubmitRefusal::MissingFile);
    }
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
    let TaskGroup {
        mut template,
        tasks,
        keys,
    } = group;
    let first = journal.state().numbering.next_task();
    // The submitter is recorded first, so that a crash cannot attribute the tasks to the owner.
    if let Some(name) = sender.person.clone().filter(|_| !tasks.is_empty()) {
        let last = TaskId(first.0 + tasks.len() as u64 - 1);
        journal.record(MasterEvent::SubmittedBy(first, last, name), out);
    }
    complete_template(&mut template, sender.person.as_deref(), &tasks);
    let part = template.submit.map(|_| sender.part.clone());
    let state = journal.state();
    // The frames of a session usually have one template, which is recorded once.
    let last = state
        .sessions
        .get(&sender.session)
        .map(|session| session.template);
    let known = last.filter(|known| {
        let shared = state.templates.get(known);
        shared.is_some_and(|shared| shared.template == template)
    });
    let (template, contents) = match known {
        Some(known) => (known, None),
        None => (variants.number_template(state), Some(template)),
    };
    Submitted {
        session: sender.session,
        sequence: sender.sequence,
        template,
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
    let (template, first, count) = (submitted.template, submitted.first, submitted.tasks.len());
    let own = submitted.tasks.iter().flat_map(TaskBody::files);
    let shared = submitted
        .contents
        .iter()
        .flat_map(|template| template.files());
    let site_outputs = &journal.state().site_outputs;
    if own
        .chain(shared)
        .any(|input| site_outputs.contains_key(&input.file.digest))
    {
        attempts.queues.classes.place_near_outputs(template);
    }
    // Tasks without dependencies or progress have no variant, so they share one class lookup.
    let is_plain = submitted
        .tasks
        .iter()
        .all(|body| body.dependencies.is_empty() && body.progress.is_none());
    journal.record_before_assignments(MasterEvent::Submitted(submitted), out);
    let (state, sched) = (journal.state(), &mut attempts.leases.sched);
    let Some(class) = attempts.queues.class_of(state, sched, template) else {
        return;
    };
    for task in (first.0..).take(count).map(TaskId) {
        let leases = &mut attempts.leases;
        leases.history.add(now, task, TaskEvent::Submitted);
        if is_plain {
            leases.sched.enqueue(state.key(task), class, None);
        } else {
            await_or_enqueue(state, attempts, dependents, task);
        }
    }
}

/// Releases the templates of sessions without a link, and with them their common inputs.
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

/// Fills in a template's submitter and required capabilities, which only the master may set.
fn complete_template(template: &mut Arc<Template>, person: Option<&str>, tasks: &[TaskBody]) {
    let needs: Capabilities = tasks.iter().map(TaskBody::needs).collect();
    let heaviest = tasks.iter().map(TaskBody::weight).max().unwrap_or(0);
    let needs = needs | Capabilities::of_weight(template.weight() + heaviest);
    let needs = needs.without(Capabilities::OF_MASTERS);
    if (template.submitter.as_deref(), template.body_needs) != (person, needs) {
        let template = Arc::make_mut(template);
        (template.submitter, template.body_needs) = (person.map(str::to_owned), needs);
    }
}
