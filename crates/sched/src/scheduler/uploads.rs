//! Slows down a site that computes results faster than its link can upload them (S4).
//!
//! The size of a task's outputs is not known before it has run. So once an upload from a site is
//! late, each result that is still uploading counts against that site's slots. The site then
//! gets a new task for each finished upload, and other sites get the rest.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::{Span, TaskKey, Time};

use super::Scheduler;
use super::child::Child;

/// The large results that children are uploading.
#[derive(Debug, Default)]
pub(super) struct Uploads {
    by_task: BTreeMap<TaskKey, (Source, Time)>,
    /// The same uploads, oldest first.
    by_source: BTreeMap<Source, BTreeSet<(Time, TaskKey)>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    child: super::ChildId,
    class: u32,
}

impl Uploads {
    fn insert(&mut self, now: Time, key: TaskKey, source: Source) {
        self.remove(key);
        self.by_task.insert(key, (source, now));
        self.by_source.entry(source).or_default().insert((now, key));
    }

    fn remove(&mut self, key: TaskKey) -> Option<Source> {
        let (source, since) = self.by_task.remove(&key)?;
        let uploads = self.by_source.get_mut(&source)?;
        uploads.remove(&(since, key));
        if uploads.is_empty() {
            self.by_source.remove(&source);
        }
        Some(source)
    }

    /// Returns the number of uploads from a source, if the oldest of them is late.
    fn count_if_late(&self, now: Time, source: Source) -> Option<usize> {
        let uploads = self.by_source.get(&source)?;
        (uploads.first()?.0 + LATE <= now).then_some(uploads.len())
    }
}

impl Scheduler {
    /// Notes that a leased task has ended with `bytes` to upload. Call it before
    /// [`Scheduler::complete`].
    pub fn begin_upload(&mut self, key: TaskKey, bytes: u64) {
        if bytes >= LARGE_BYTES
            && let Some(task) = self.tasks.find(key)
            && let Some(child) = self.child_of(key)
            && self.is_foreman(child)
        {
            let class = self.tasks.get(task).class;
            self.uploads.insert(self.now, key, Source { child, class });
        }
    }

    /// Notes that the result of a task has arrived, or is no longer wanted.
    pub fn end_upload(&mut self, key: TaskKey) {
        if let Some(source) = self.uploads.remove(key)
            && let Some(child) = self.children.find(source.child)
        {
            self.children.mark_changed(child);
        }
    }

    /// Returns whether a site should leave the next task of a class to another child.
    pub(super) fn is_behind_with_uploads(&self, class: u32, child: &Child) -> bool {
        let source = Source {
            child: child.id,
            class,
        };
        self.uploads
            .count_if_late(self.now, source)
            .is_some_and(|uploads| {
                let slots = child.class_slots(class, &self.classes.get(class).spec.request);
                uploads + child.leases.length as usize >= slots as usize
                    && self.can_avoid(class, child.offering_since)
            })
    }
}

/// The size from which a result is followed.
const LARGE_BYTES: u64 = 1 << 20;
/// The time after which an upload is late.
const LATE: Span = Span::secs(60);
