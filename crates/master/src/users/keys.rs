//! Looks up the keys of submitted tasks, and releases keys (U3).
//!
//! A submit with keys is one request: each of its tasks continues the earlier task of its key, or
//! replaces it. So a repeated request adds nothing either.

use std::collections::{BTreeSet, VecDeque};

use muster_proto::limits::{BATCH_MAX, KEY_AGE_MAX};
use muster_proto::machine::Deadline;
use muster_proto::task::{Dependency, DependencyKind, TaskBody};
use muster_proto::wire::{KeysReleased, ReleaseKeys, TaskGroup, WorkKey};
use muster_proto::{LinkId, TaskId, Time};
use muster_sched::send_after;

use crate::users::accept_submit::Sender;
use crate::{DurableState, Effect, Master, MasterEvent};

/// The live state of keys.
#[derive(Debug, Default)]
pub(crate) struct LiveKeys {
    /// Delivered tasks, by the time at which their keys are released.
    due: VecDeque<(Time, TaskId)>,
    /// Replaced tasks that were told to exit. No user gets their outcomes.
    pub replaced: BTreeSet<TaskId>,
}

impl LiveKeys {
    /// Starts the times of the keys in a journal anew.
    pub fn of(now: Time, state: &DurableState) -> LiveKeys {
        let tasks = state.keys.iter().map(|(task, _)| task);
        let delivered = tasks.filter(|task| state.is_delivered(*task));
        LiveKeys {
            due: delivered.map(|task| (now + KEY_AGE_MAX, task)).collect(),
            replaced: BTreeSet::new(),
        }
    }

    /// Starts the time of a delivered task's key.
    pub fn add(&mut self, now: Time, task: TaskId) {
        self.due.push_back((now + KEY_AGE_MAX, task));
    }

    /// Returns the time at which the next key is released.
    pub fn deadline(&self) -> Option<Deadline> {
        self.due.front().map(|(at, _)| Deadline {
            at: *at,
            why: "the key of a program that has not returned is released",
        })
    }
}

impl Master {
    /// Submits those tasks of a group that continue no earlier one. Returns the task of each key.
    pub(crate) fn submit_keyed(
        &mut self,
        now: Time,
        sender: &Sender,
        group: TaskGroup,
        out: &mut Vec<Effect>,
    ) -> Vec<TaskId> {
        let mut new = TaskGroup {
            template: group.template,
            ..TaskGroup::default()
        };
        let (mut tasks, mut continued) = (Vec::new(), Vec::new());
        for (key, mut body) in group.keys.into_iter().zip(group.tasks) {
            let earlier = self.find_key(sender, &key);
            let is_usable = |task: &TaskId| {
                !self.cancellations.is_stopping(*task)
                    && self.state.continues_key(*task, &key, &new.template, &body)
            };
            if let Some(task) = earlier.filter(is_usable) {
                tasks.push(task);
                continued.push(task);
                continue;
            }
            if let Some(earlier) = earlier {
                self.replace_keyed(now, earlier, &mut body, out);
            }
            tasks.push(TaskId(
                self.state.numbering.next_task().0 + new.tasks.len() as u64,
            ));
            new.keys.push(key);
            new.tasks.push(body);
        }
        self.reclaim(sender.link, continued, out);
        if !new.tasks.is_empty() {
            self.add_group(now, sender, new, out);
        }
        tasks
    }

    fn find_key(&self, sender: &Sender, key: &WorkKey) -> Option<TaskId> {
        let found = self.state.keys.find(sender.person.as_deref(), key);
        found.map(|(task, _)| task)
    }

    /// Sends the outcomes of continued tasks again, also if they were delivered.
    fn reclaim(&mut self, link: LinkId, mut tasks: Vec<TaskId>, out: &mut Vec<Effect>) {
        if let Some(watcher) = self.watchers.get_mut(&link) {
            let ended = tasks.iter().filter(|it| !self.state.open.contains_key(it));
            ended.for_each(|task| watcher.send_again(*task));
        }
        tasks.retain(|task| self.state.is_delivered(*task));
        if !tasks.is_empty() {
            self.record(MasterEvent::KeysReclaimed(tasks), out);
        }
    }

    /// Ends the earlier task of a key, and drops its outcome. `body` is its replacement.
    fn replace_keyed(
        &mut self,
        now: Time,
        earlier: TaskId,
        body: &mut TaskBody,
        out: &mut Vec<Effect>,
    ) {
        let described = self.state.described(earlier);
        let is_in_place = described.is_some_and(|(template, _)| template.in_place.is_some());
        self.record(MasterEvent::KeysReleased(vec![earlier]), out);
        if is_in_place
            && (self.cancellations.is_stopping(earlier) || self.stop_attempt(now, earlier))
        {
            // It may write the files of its replacement until it has exited.
            body.dependencies.push(Dependency {
                first: earlier,
                last: earlier,
                kind: DependencyKind::Ended,
            });
            self.live_keys.replaced.insert(earlier);
            return;
        }
        if self.state.open.contains_key(&earlier) {
            self.cancel_tasks(now, &[earlier], out);
        }
        if self.state.undelivered.contains_key(&earlier) {
            self.record_delivery(now, vec![earlier], out);
        }
        if self.state.failed.contains(earlier) {
            self.record(MasterEvent::Dropped(vec![earlier]), out);
        }
    }

    /// Releases the keys of tasks whose results a program has taken.
    pub(crate) fn release_keys(
        &mut self,
        now: Time,
        link: LinkId,
        frame: ReleaseKeys,
        out: &mut Vec<Effect>,
    ) {
        let person = self
            .watchers
            .get(&link)
            .and_then(|it| it.person.name.clone());
        let (state, mut tasks) = (&self.state, BTreeSet::from_iter(frame.tasks));
        if frame.includes_delivered {
            let all = state.keys.iter().map(|(task, _)| task);
            tasks.extend(all.filter(|task| state.is_delivered(*task)));
        }
        tasks.retain(|task| {
            let is_own = state.keys.get(*task).is_some_and(|it| it.person == person);
            is_own && !state.open.contains_key(task)
        });
        let undelivered = tasks.iter().filter(|task| !state.is_delivered(**task));
        let undelivered = Vec::from_iter(undelivered.copied());
        self.record_released(&Vec::from_iter(tasks), out);
        if !undelivered.is_empty() {
            self.record_delivery(now, undelivered, out);
        }
        out.push(send_after(self.journal.last(), link, KeysReleased {}));
    }

    /// Releases the keys of delivered tasks whose person is away after [`KEY_AGE_MAX`]; those of
    /// all delivered tasks, if results have no room on the disk.
    pub(crate) fn expire_keys(&mut self, now: Time, out: &mut Vec<Effect>) {
        let is_full = self.fetches.out_of_space_count() > 0;
        let due = &mut self.live_keys.due;
        let count = due.partition_point(|(at, _)| is_full || *at <= now);
        let mut released = Vec::new();
        for (_, task) in Vec::from_iter(due.drain(..count)) {
            let Some(entry) = self.state.keys.get(task) else {
                continue;
            };
            if !is_full
                && self
                    .watchers
                    .values()
                    .any(|it| it.person.name == entry.person)
            {
                self.live_keys.add(now, task);
            } else if self.state.is_delivered(task) {
                released.push(task);
            }
        }
        self.record_released(&released, out);
    }

    fn record_released(&mut self, tasks: &[TaskId], out: &mut Vec<Effect>) {
        for tasks in tasks.chunks(BATCH_MAX) {
            self.record(MasterEvent::KeysReleased(tasks.to_vec()), out);
        }
    }
}
