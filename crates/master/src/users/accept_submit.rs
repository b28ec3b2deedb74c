//! Accepts users' tasks.

use std::sync::Arc;

use muster_proto::machine::Output;
use muster_proto::task::{Dependency, TaskBody, Template};
use muster_proto::wire::{
    self, CloseCode, Frame, KeyedTasks, QueueSize, Submit, SubmitRefusal, TaskGroup,
};
use muster_proto::{Capabilities, LinkId, TaskId, TemplateId, Time};
use muster_sched::{QueueEnd, send_after, send_now};

use crate::chains::recompute::RECOMPUTE_SESSION;
use crate::views::history::TaskEvent;
use crate::{Effect, Master, MasterEvent, Session, SubmitPart, Submitted};

/// The sender of a submit.
#[derive(Debug)]
pub(crate) struct Sender {
    pub link: LinkId,
    /// The person, unless it is the owner.
    pub person: Option<String>,
    session: u64,
    sequence: u64,
    /// What the tasks add to their submit, if they have one.
    part: SubmitPart,
}

impl Master {
    /// Accepts the tasks of a submit, or repeats the answer if the session has sent it before.
    pub(crate) fn submit(
        &mut self,
        now: Time,
        link: LinkId,
        submit: Submit,
        out: &mut Vec<Effect>,
    ) {
        let (session, sequence, has_keys) = (submit.session, submit.sequence, submit.has_keys());
        let person = self.watchers.get_mut(&link).and_then(|watcher| {
            watcher.session = Some(session);
            watcher.person.name.clone()
        });
        let reply = |result| wire::Submitted { sequence, result };
        // A repeated submit with keys finds its tasks by these.
        let is_repeated =
            |it: &&Session| it.sequence > sequence || it.sequence == sequence && !has_keys;
        if let Some(before) = self.state.sessions.get(&session).filter(is_repeated) {
            let accepted = reply(Ok((before.first, before.count)));
            return out.push(send_after(self.journal.last(), link, accepted));
        }
        if session == RECOMPUTE_SESSION {
            let code = CloseCode::Protocol;
            return out.push(Output::Close { link, code });
        }
        if let Err(refusal) = self.check_submit(&submit) {
            return out.push(send_now(link, reply(Err(refusal))));
        }
        for input in submit.files() {
            self.files.mark_submitted(now, input.file.digest);
        }
        let first = self.state.numbering.next_task();
        let Submit {
            template,
            tasks,
            mut groups,
            ..
        } = submit;
        let part = SubmitPart {
            at_ms: self.wall_ms(now),
            begins: submit.begins,
            rows: submit.rows,
        };
        let sender = Sender {
            link,
            person,
            session,
            sequence,
            part,
        };
        if !submit.amends.is_empty() {
            let tasks = submit.amends.into_iter().zip(tasks);
            self.amend_tasks(sender.person.as_deref(), &template, tasks, out);
        } else if groups.is_empty() {
            groups.push(TaskGroup {
                template,
                tasks,
                keys: Vec::new(),
            });
        }
        let (mut count, mut keyed) = (0, Vec::new());
        for group in groups {
            count += u32::try_from(group.tasks.len()).unwrap_or(u32::MAX);
            if has_keys {
                keyed.extend(self.submit_keyed(now, &sender, group, out));
            } else {
                self.add_group(now, &sender, group, out);
            }
        }
        let answer = if has_keys {
            Frame::from(KeyedTasks {
                sequence,
                tasks: keyed,
            })
        } else {
            reply(Ok((first, count))).into()
        };
        out.push(send_after(self.journal.last(), link, answer));
    }

    /// Adds new tasks of one template.
    pub(crate) fn add_group(
        &mut self,
        now: Time,
        sender: &Sender,
        group: TaskGroup,
        out: &mut Vec<Effect>,
    ) {
        let TaskGroup {
            mut template,
            tasks,
            keys,
        } = group;
        let first = self.state.numbering.next_task();
        if let Some(name) = sender.person.clone().filter(|_| !tasks.is_empty()) {
            let last = TaskId(first.0 + tasks.len() as u64 - 1);
            self.record(MasterEvent::SubmittedBy(first, last, name), out);
        }
        complete_template(&mut template, sender.person.as_deref(), &tasks);
        let part = template.submit.map(|_| sender.part.clone());
        let last = self
            .state
            .sessions
            .get(&sender.session)
            .map(|it| it.template);
        let (template, contents) = self.number_unless_known(last, template);
        let submitted = Submitted {
            session: sender.session,
            sequence: sender.sequence,
            template,
            contents,
            first,
            tasks,
            part,
            keys,
        };
        self.accept(now, submitted, QueueEnd::Back, out);
        self.watch_new_tasks(first);
    }

    /// Returns the number of a template, and its contents unless it is the session's `last` one.
    fn number_unless_known(
        &mut self,
        last: Option<TemplateId>,
        template: Arc<Template>,
    ) -> (TemplateId, Option<Arc<Template>>) {
        let known = last.filter(|known| {
            let shared = self.state.templates.get(known);
            shared.is_some_and(|shared| shared.template == template)
        });
        match known {
            Some(known) => (known, None),
            None => (self.number_template(), Some(template)),
        }
    }

    /// Checks that the master can accept tasks.
    fn check_submit(&self, submit: &Submit) -> Result<(), SubmitRefusal> {
        if self.is_draining {
            return Err(SubmitRefusal::Leaving);
        }
        let groups = submit.templates().filter(|_| submit.amends.is_empty());
        let tasks = Vec::from_iter(groups.flat_map(|(_, tasks)| tasks));
        let numbering = &self.state.numbering;
        let exists = |&Dependency { first, last, .. }| {
            first <= last && numbering.is_issued(first) && numbering.is_issued(last)
        };
        if !tasks.iter().flat_map(|task| &task.dependencies).all(exists) {
            return Err(SubmitRefusal::MissingFile);
        }
        let weight = tasks.iter().map(|task| task.weight() as u64).sum();
        let added = QueueSize::of(tasks.len() as u64, weight);
        self.state
            .open_size()
            .check_room(added, self.config.open_max, numbering)
    }

    /// Releases the templates of sessions without a link, and with them their common inputs.
    pub(crate) fn end_sessions(&mut self, mut sessions: Vec<u64>, out: &mut Vec<Effect>) {
        let state = &self.state;
        sessions.retain(|id| state.sessions.contains_key(id) && !state.ended_sessions.contains(id));
        if !sessions.is_empty() {
            self.record(MasterEvent::SessionsEnded(sessions), out);
        }
    }

    /// Records tasks and puts them into their queue.
    pub(crate) fn accept(
        &mut self,
        now: Time,
        submitted: Submitted,
        end: QueueEnd,
        out: &mut Vec<Effect>,
    ) {
        let (template, first, count) = (submitted.template, submitted.first, submitted.tasks.len());
        let own = submitted.tasks.iter().flat_map(TaskBody::files);
        let shared = submitted.contents.iter();
        if own
            .chain(shared.flat_map(|contents| contents.files()))
            .any(|input| self.state.site_outputs.contains_key(&input.file.digest))
        {
            self.classes.place_near_outputs(template);
        }
        let is_plain = submitted
            .tasks
            .iter()
            .all(|it| it.dependencies.is_empty() && it.progress.is_none());
        self.record_before_assignments(MasterEvent::Submitted(submitted), out);
        if let Some(class) = self.class_of(template) {
            for task in (first.0..).take(count).map(TaskId) {
                self.history.add(now, task, TaskEvent::Submitted);
                if is_plain {
                    self.sched.enqueue(self.key(task), class, end, None);
                } else if !self.await_dependencies(task) {
                    self.enqueue(task, end, None);
                }
            }
        }
    }
}

/// Sets the fields of a submitted template that are the master's to set.
fn complete_template(template: &mut Arc<Template>, person: Option<&str>, tasks: &[TaskBody]) {
    let needs: Capabilities = tasks.iter().map(TaskBody::needs).collect();
    let needs = needs.without(Capabilities::OF_MASTERS);
    if (template.submitter.as_deref(), template.body_needs) != (person, needs) {
        let template = Arc::make_mut(template);
        (template.submitter, template.body_needs) = (person.map(str::to_owned), needs);
    }
}
