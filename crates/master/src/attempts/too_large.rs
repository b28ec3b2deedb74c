//! Tasks whose files are too large for the disks of children (W4). Such a task tries other
//! children without charge, and fails when none is left.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::limits::LARGER_DISK_GRACE;
use muster_proto::machine::Deadline;
use muster_proto::outcome::{Failure, Outcome, OutcomeKind};
use muster_proto::text::failure_text::binary_bytes;
use muster_proto::{Span, TaskId, Time};

use crate::{Effect, Master};

/// The open tasks that were too large for a child.
#[derive(Debug, Default)]
pub(crate) struct TooLargeTasks {
    tasks: BTreeMap<TaskId, TooLarge>,
    next_check: Time,
}

#[derive(Debug)]
struct TooLarge {
    /// The bytes that its files take at least.
    bytes: u64,
    /// The time at which it fails, unless another child could run it before.
    fails_at: Time,
}

impl TooLargeTasks {
    /// Says what a task waits for that is the next in its queue.
    pub fn describe_next(&self, task: TaskId) -> String {
        match self.tasks.get(&task).map(|it| binary_bytes(it.bytes)) {
            Some(bytes) => format!(
                "{task} needs at least {bytes} of disk space, and waits for a worker or site that it has not tried"
            ),
            None => format!("{task} is next; all suitable workers are busy"),
        }
    }

    pub fn deadline(&self) -> Option<Deadline> {
        (!self.tasks.is_empty()).then_some(Deadline {
            at: self.next_check,
            why: "a task may have no disk left to try",
        })
    }
}

impl Master {
    /// Keeps a leased task from its child from now on. The caller ends the attempt.
    pub(crate) fn note_too_large(&mut self, now: Time, task: TaskId, bytes: u64) {
        self.sched.note_too_large(self.key(task));
        let bytes = self
            .too_large
            .tasks
            .get(&task)
            .map_or(bytes, |it| it.bytes.max(bytes));
        self.too_large.tasks.insert(
            task,
            TooLarge {
                bytes,
                fails_at: now + LARGER_DISK_GRACE,
            },
        );
    }

    /// Fails the tasks that have had no child left to try for a while.
    pub(crate) fn fail_too_large(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.too_large.tasks.is_empty() || now < self.too_large.next_check {
            return;
        }
        self.too_large.next_check = now + CHECK_INTERVAL;
        let mut outcomes = Vec::new();
        for (task, mut known) in std::mem::take(&mut self.too_large.tasks) {
            let key = self.key(task);
            if self.sched.child_of(key).is_some() || self.sched.may_find_room(key) {
                known.fails_at = now + LARGER_DISK_GRACE;
            }
            let is_open = self.state.open.contains_key(&task);
            if is_open && now < known.fails_at {
                self.too_large.tasks.insert(task, known);
                continue;
            }
            self.sched.forget_too_large(key);
            if is_open {
                self.sched.forget(key);
                let attempts = self.live_tasks.or_default(task).begun_attempts();
                let kind = OutcomeKind::GivenUp(Failure::NoRoom(known.bytes));
                outcomes.push(Outcome {
                    task,
                    kind,
                    attempts,
                    site: Arc::default(),
                    output_dir: None,
                    mixed_input: None,
                });
            }
        }
        self.account(now, outcomes, out);
    }
}

/// The time between two looks for children that these tasks have not tried.
const CHECK_INTERVAL: Span = Span::secs(1);
