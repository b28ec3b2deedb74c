//! Accepts users' tasks.

use std::sync::Arc;

use muster_proto::machine::Output;
use muster_proto::task::{Dependency, TaskBody, Template};
use muster_proto::wire::{self, CloseCode, QueueSize, Submit, SubmitRefusal};
use muster_proto::{Capabilities, LinkId, TaskId, TemplateId, Time};
use muster_sched::{QueueEnd, send_after, send_now};

use crate::history::TaskEvent;
use crate::recompute::RECOMPUTE_SESSION;
use crate::{Effect, Master, MasterEvent, SubmitPart, Submitted};

impl Master {
    /// Accepts the tasks of a submit, or repeats the answer if the session has sent it before.
    pub(crate) fn submit(
        &mut self,
        now: Time,
        link: LinkId,
        submit: Submit,
        out: &mut Vec<Effect>,
    ) {
        let Submit {
            session,
            sequence,
            mut template,
            tasks,
            begins,
            rows,
            amends,
        } = submit;
        if let Some(watcher) = self.watchers.get_mut(&link) {
            watcher.session = Some(session);
        }
        let before = self.state.sessions.get(&session).copied();
        let reply = |result| wire::Submitted { sequence, result };
        if let Some(before) = before.filter(|before| before.sequence >= sequence) {
            let accepted = reply(Ok((before.first, before.count)));
            return out.push(send_after(self.journal.last(), link, accepted));
        }
        if session == RECOMPUTE_SESSION {
            let code = CloseCode::Protocol;
            return out.push(Output::Close { link, code });
        }
        let added = if amends.is_empty() { &tasks[..] } else { &[] };
        if let Err(refusal) = self.check_submit(added) {
            return out.push(send_now(link, reply(Err(refusal))));
        }
        let own = tasks.iter().flat_map(TaskBody::files);
        for input in own.chain(template.files()) {
            self.files.mark_submitted(input.file.digest);
        }
        let first = self.state.numbering.next_task();
        let count = u32::try_from(tasks.len()).unwrap_or(u32::MAX);
        let person = { self.watchers.get(&link) }.and_then(|watcher| watcher.person.name.clone());
        if !amends.is_empty() {
            self.amend_tasks(
                person.as_deref(),
                &template,
                amends.into_iter().zip(tasks),
                out,
            );
            return out.push(send_after(self.journal.last(), link, reply(Ok((first, 0)))));
        }
        complete_template(&mut template, person.as_deref(), &tasks);
        let part = template.submit.map(|_| SubmitPart {
            at_ms: self.wall_ms(now),
            begins,
            rows,
        });
        let (template, contents) = self.number_unless_known(before.map(|it| it.template), template);
        let submitted = Submitted {
            session,
            sequence,
            template,
            contents,
            first,
            tasks,
            part,
        };
        if let Some(name) = person.filter(|_| count > 0) {
            let last = TaskId(first.0 + u64::from(count) - 1);
            self.record(MasterEvent::SubmittedBy(first, last, name), out);
        }
        self.accept(now, submitted, QueueEnd::Back, out);
        self.watch_new_tasks(first);
        out.push(send_after(
            self.journal.last(),
            link,
            reply(Ok((first, count))),
        ));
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
    fn check_submit(&self, tasks: &[TaskBody]) -> Result<(), SubmitRefusal> {
        if self.is_draining {
            return Err(SubmitRefusal::Leaving);
        }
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
