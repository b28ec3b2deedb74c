//! Spaces the starts of tasks whose submit asks for it (`--delay`).

use std::collections::BTreeMap;

use muster_proto::machine::Deadline;
use muster_proto::{Span, Time};
use muster_sched::{ClassId, Scheduler};

/// The classes whose tasks start one after the other.
#[derive(Debug, Default)]
pub(crate) struct StartPacing(BTreeMap<ClassId, PacedClass>);

#[derive(Clone, Copy, Debug)]
struct PacedClass {
    interval: Span,
    /// The time at which the next task may start.
    next_at: Time,
    /// The number of templates whose tasks are in the class.
    templates: u32,
}

impl StartPacing {
    /// Lets the tasks of a class start `interval` after each other.
    pub fn add(&mut self, class: ClassId, interval: Span) {
        let new = PacedClass {
            interval,
            next_at: Time(0),
            templates: 0,
        };
        self.0.entry(class).or_insert(new).templates += 1;
    }

    /// Takes back one call of [`StartPacing::add`].
    pub fn remove(&mut self, class: ClassId) {
        if let Some(paced) = self.0.get_mut(&class) {
            paced.templates -= 1;
            if paced.templates == 0 {
                self.0.remove(&class);
            }
        }
    }

    /// Permits the starts that are due.
    pub fn permit_due(&self, now: Time, sched: &mut Scheduler) {
        let due = self.0.iter().filter(|(_, paced)| paced.next_at <= now);
        due.for_each(|(class, _)| sched.permit_one(*class));
    }

    /// Begins the next interval of each class of which a task has started.
    pub fn note_starts(&mut self, now: Time, sched: &Scheduler) {
        for (class, paced) in &mut self.0 {
            if paced.next_at <= now && !sched.has_permit(*class) {
                paced.next_at = now + paced.interval;
            }
        }
    }

    /// Returns the time at which the next waiting task may start.
    pub fn deadline(&self, sched: &Scheduler) -> Option<Deadline> {
        let waiting = self.0.iter();
        let waiting = waiting
            .filter(|(class, _)| !sched.has_permit(**class) && sched.ready_count(**class) > 0);
        Some(Deadline {
            at: waiting.map(|(_, paced)| paced.next_at).min()?,
            why: "the next task of a submit may start",
        })
    }
}
