//! Handles submits and retries. A task may carry an idempotency *key*: submitting the key again
//! reuses the earlier task if it is still valid, and replaces it otherwise.

use std::collections::BTreeSet;

use muster_bookkeeping::{send_after, send_now};
use muster_proto::limits::BATCH_MAX;
use muster_proto::machine::Output;
use muster_proto::task::TaskBody;
use muster_proto::wire::{
    self, CloseCode, Frame, KeyedTasks, Retried, RetryChanged, Submit, SubmitRefusal, TaskGroup,
};
use muster_proto::{LinkId, TaskId, Time};

use crate::users::accept_submit::{
    Sender, accept_tasks, answer_known_session, check_submit, number_group,
};
use crate::users::keys::reclaim_keys;
use crate::users::ownership::check_read_access;
use crate::users::retry::{Retries, number_retries, record_retried};
use crate::users::retry_options::change_options;
use crate::users::update::update_resubmitted;
use crate::{Effect, Master, MasterEvent, SubmitPart, Submitted};

impl Master {
    /// Accepts the tasks of a submit, or repeats the answer if the session has sent it before.
    pub(super) fn submit(
        &mut self,
        now: Time,
        link: LinkId,
        submit: Submit,
        out: &mut Vec<Effect>,
    ) {
        let session = submit.session;
        let sequence = submit.sequence;
        let has_keys = submit.has_keys();
        self.users.watchers.set_session(link, session);
        // Detect a resent submit before validating it. A submit that was already accepted must not
        // be refused the second time.
        if let Some(answer) = answer_known_session(&self.journal, link, &submit) {
            return out.push(answer);
        }
        let reply = |result| wire::Submitted { sequence, result };
        if self.is_draining {
            return out.push(send_now(link, reply(Err(SubmitRefusal::Leaving))));
        }
        let validation = check_submit(self.state(), &submit, self.config.open_max);
        let person = self.users.watchers.person(link);
        if let Err(refusal) =
            validation.and_then(|()| check_read_access(self.state(), person, &submit))
        {
            return out.push(send_now(link, reply(Err(refusal))));
        }
        for input in submit.files() {
            self.files.collector.mark_submitted(now, input.file.digest);
        }
        self.views.file_names.add(&submit);
        let first = self.state().numbering.next_task();
        let sender = Sender {
            link,
            person: self.users.watchers.name(link).map(str::to_owned),
            session,
            sequence,
            holds_tasks: submit.is_held,
            part: SubmitPart {
                at_ms: self.config.wall.ms_at(now),
                begins: submit.begins,
                rows: submit.rows,
            },
        };
        let template = submit.template;
        let tasks = submit.tasks;
        let mut groups = submit.groups;
        if groups.is_empty() {
            groups.push(TaskGroup { template, tasks, keys: Vec::new() });
        }
        let mut count = 0;
        let mut keyed_tasks = Vec::new();
        for group in groups {
            count += u32::try_from(group.tasks.len()).unwrap_or(u32::MAX);
            if has_keys {
                keyed_tasks.extend(self.submit_keyed(now, &sender, group, out));
            } else {
                self.add_group(now, &sender, group, out);
            }
        }
        let answer = if has_keys {
            Frame::from(KeyedTasks { sequence, tasks: keyed_tasks })
        } else {
            reply(Ok((first, count))).into()
        };
        out.push(send_after(self.journal.last(), link, answer));
    }

    /// Adds a group of new tasks, which all have the same template.
    fn add_group(&mut self, now: Time, sender: &Sender, group: TaskGroup, out: &mut Vec<Effect>) {
        let variants = &mut self.attempts.queues.variants;
        let submitted = number_group(&mut self.journal, variants, sender, group, out);
        let first = submitted.first;
        self.accept_tasks(now, submitted, out);
        self.users.watchers.watch_new_tasks(self.journal.state(), first);
    }

    /// Records tasks and puts them into their queue.
    pub(super) fn accept_tasks(&mut self, now: Time, submitted: Submitted, out: &mut Vec<Effect>) {
        let journal = &mut self.journal;
        let attempts = &mut self.attempts;
        let dependents = &mut self.chains.dependents;
        accept_tasks(now, journal, attempts, dependents, submitted, out);
        attempts.leases.reserves.request_plan();
        self.views.calling_tasks.last_progress = now;
    }

    /// Submits a group of keyed tasks, reusing earlier tasks where possible. Returns the task for
    /// each key.
    fn submit_keyed(
        &mut self,
        now: Time,
        sender: &Sender,
        group: TaskGroup,
        out: &mut Vec<Effect>,
    ) -> Vec<TaskId> {
        let mut new_group = TaskGroup { template: group.template, ..TaskGroup::default() };
        let mut task_of_each_key = Vec::new();
        let mut reused = Vec::new();
        for (key, mut body) in group.keys.into_iter().zip(group.tasks) {
            let state = self.state();
            let stopping = self.attempts.leases.stopping();
            let person = sender.person.as_deref();
            let is_reusable = |earlier: &&TaskId| {
                !stopping.contains(**earlier)
                    && state.can_reuse_for_key(**earlier, &key, &new_group.template, &body)
            };
            if let Some(reusable) = state.keys.find(person, &key).iter().find(is_reusable) {
                task_of_each_key.push(*reusable);
                reused.push(*reusable);
                continue;
            }
            if let Some(replaced) = state.keys.find_replaced(
                person,
                &key,
                crate::durable::key_table::directory_of(&new_group.template),
            ) {
                self.replace_keyed(now, replaced, &mut body, out);
            }
            let first_new = self.state().numbering.next_task();
            task_of_each_key.push(TaskId(first_new.0 + new_group.tasks.len() as u64));
            new_group.keys.push(key);
            new_group.tasks.push(body);
        }
        update_resubmitted(
            &mut self.journal,
            &mut self.attempts,
            &reused,
            &new_group.template,
            out,
        );
        let watchers = &mut self.users.watchers;
        reclaim_keys(&mut self.journal, watchers, sender.link, reused, out);
        if !new_group.tasks.is_empty() {
            self.add_group(now, sender, new_group, out);
        }
        task_of_each_key
    }

    /// Cancels the earlier task of a key and drops its outcome. `body` is the task that replaces
    /// it.
    fn replace_keyed(
        &mut self,
        now: Time,
        earlier: TaskId,
        body: &mut TaskBody,
        out: &mut Vec<Effect>,
    ) {
        let description = self.state().task_with_template(earlier);
        let is_in_place = description.is_some_and(|(template, _)| template.in_place.is_some());
        self.journal.record(MasterEvent::KeysReleased(vec![earlier]), out);
        let state = self.journal.state();
        let leases = &mut self.attempts.leases;
        // An in-place task writes to the user's directory, so the replacement must not start until
        // the earlier task has exited.
        if is_in_place
            && (leases.stopping().contains(earlier) || leases.stop_attempt(now, state, earlier))
        {
            return self.users.keys.await_exit(earlier, body);
        }
        // Remove the task from each table in turn: `open`, `undelivered` and `failed`. Cancelling
        // must come first, because it moves the task to `undelivered`, and also to `failed` if the
        // task has a checkpoint.
        if self.state().open.contains_key(&earlier) {
            self.cancel_tasks(now, &[earlier], out);
        }
        if self.state().undelivered.contains_key(&earlier) {
            self.record_delivery(now, vec![earlier], out);
        }
        if self.state().failed.contains(earlier) {
            self.journal.record(MasterEvent::Dropped(vec![earlier]), out);
        }
    }

    /// Retries failed tasks, and replies with their new numbers.
    pub(super) fn retry_tasks(
        &mut self,
        now: Time,
        link: LinkId,
        frame: RetryChanged,
        out: &mut Vec<Effect>,
    ) {
        if self.is_draining {
            let code = CloseCode::Leaving;
            return out.push(Output::Close { link, code });
        }
        let journal = &mut self.journal;
        let attempts = &mut self.attempts;
        let variants = &mut attempts.queues.variants;
        let dependents = &mut self.chains.dependents;
        change_options(journal, variants, &frame.changed, &frame.changes, out);
        let changed = frame.changed.into_iter();
        // The tasks whose retry continues from their last checkpoint.
        let continued = BTreeSet::from_iter(changed.filter(|_| frame.changes.continues));
        let Retries { already_retried, new: new_retries } =
            number_retries(journal.state(), frame.tasks);
        for tasks in new_retries.chunks(BATCH_MAX) {
            let first = journal.state().numbering.next_task();
            record_retried(now, journal, attempts, dependents, tasks, &continued, out);
            self.users.watchers.watch_new_tasks(journal.state(), first);
        }
        self.files.eviction.unpin(journal.state());
        let tasks = already_retried.into_iter().chain(new_retries).take(BATCH_MAX).collect();
        out.push(send_after(journal.last(), link, Retried { tasks }));
    }
}
