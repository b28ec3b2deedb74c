//! Delivers outcomes to the users that watch their tasks, a window at a time.

use std::collections::BTreeSet;
use std::collections::VecDeque;

use muster_proto::batch::cut;
use muster_proto::limits::OUTCOMES_OUT_MAX;
use muster_proto::machine::Output;
use muster_proto::outcome::Outcome;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::{CloseCode, Delivered, Outcomes, Watch};
use muster_proto::{Digest, machine::StoreRequest};
use muster_proto::{LinkId, TaskId, Time};
use muster_sched::{SeqMap, send_after};

use crate::users::ownership::Person;
use crate::{Effect, Master};

/// A user's link: the tasks it watches, and the outcomes under way to it.
#[derive(Debug)]
pub(crate) struct Watcher {
    /// Who uses the link.
    pub person: Person,
    /// The session of its last submit.
    pub session: Option<u64>,
    /// The number from which it also watches the tasks that its person submits later.
    future_from: Option<TaskId>,
    /// In order, without overlaps.
    ranges: Vec<(TaskId, TaskId)>,
    /// Outcomes that were sent and not acknowledged.
    in_flight: BTreeSet<TaskId>,
    /// Those of them that are not sent yet, in order, each with the pack of streams that it waits for.
    pub queue: VecDeque<(Outcome, Option<Digest>)>,
    /// The number of watched tasks that have no outcome.
    open: u64,
    /// Watched tasks whose outcome came since outcomes were last sent.
    new: Vec<TaskId>,
    /// Whether it may lack more outcomes than the new ones.
    is_behind: bool,
}

impl Watcher {
    /// A new link, which watches nothing yet.
    pub fn new(person: Person) -> Watcher {
        Watcher {
            person,
            session: None,
            future_from: None,
            ranges: Vec::new(),
            in_flight: BTreeSet::new(),
            queue: VecDeque::new(),
            open: 0,
            new: Vec::new(),
            is_behind: false,
        }
    }

    /// Notes that a task has its outcome.
    pub fn add_outcome(&mut self, task: TaskId) {
        if self.watches(task) {
            self.open = self.open.saturating_sub(1);
            self.new.push(task);
        }
    }

    /// Sends the outcome of a task once more, if it is watched.
    pub fn send_again(&mut self, task: TaskId) {
        self.in_flight.remove(&task);
        self.is_behind |= self.watches(task);
    }

    /// Takes the outcomes to send next, as far as the window allows.
    fn take_next(&mut self, undelivered: &SeqMap<TaskId, Outcome>) -> Vec<Outcome> {
        let new = std::mem::take(&mut self.new);
        if !self.is_behind && self.in_flight.len() + new.len() <= OUTCOMES_OUT_MAX {
            // Tasks that recompute outputs have no undelivered outcome.
            let outcomes = new.iter().filter_map(|task| undelivered.get(task));
            let outcomes: Vec<Outcome> = outcomes.cloned().collect();
            self.in_flight
                .extend(outcomes.iter().map(|outcome| outcome.task));
            return outcomes;
        }
        self.is_behind = true;
        // The scan below is worth it only when half of the window is free.
        if self.in_flight.len() > OUTCOMES_OUT_MAX / 2 {
            return Vec::new();
        }
        self.is_behind = false;
        let mut outcomes = Vec::new();
        for (first, last) in &self.ranges {
            for (task, outcome) in undelivered.range(*first..=*last) {
                if self.in_flight.len() >= OUTCOMES_OUT_MAX {
                    self.is_behind = true;
                    return outcomes;
                }
                if self.in_flight.insert(task) {
                    outcomes.push(outcome.clone());
                }
            }
        }
        outcomes
    }

    /// Queues outcomes, and returns those before the first that waits for its streams.
    fn await_streams(
        &mut self,
        outcomes: Vec<Outcome>,
        state: &crate::DurableState,
    ) -> Vec<Outcome> {
        for outcome in outcomes {
            let pack = state.packed_streams.get(&outcome.task).copied();
            self.queue.push_back((outcome, pack));
        }
        let ready = self
            .queue
            .iter()
            .take_while(|(_, pack)| pack.is_none())
            .count();
        self.queue
            .drain(..ready)
            .map(|(outcome, _)| outcome)
            .collect()
    }

    /// Returns the number of outcomes of watched tasks that wait for room in the window.
    fn unsent_count(&self, undelivered: &SeqMap<TaskId, Outcome>) -> u64 {
        if !self.is_behind {
            return 0;
        }
        let ranges = self.ranges.iter();
        let waiting = ranges.map(|(first, last)| undelivered.count(*first..=*last));
        waiting.sum::<usize>().saturating_sub(self.in_flight.len()) as u64
    }

    /// Whether a range holds `task`. Costs O(log n).
    fn watches(&self, task: TaskId) -> bool {
        let begun = self.ranges.partition_point(|(first, _)| *first <= task);
        self.ranges[..begun]
            .last()
            .is_some_and(|(_, last)| task <= *last)
    }
}

impl Master {
    /// Replaces the watch of a link. Only an owner who names their numbers gets the outcomes of
    /// other people's tasks.
    pub(crate) fn watch(&mut self, link: LinkId, watch: Watch, out: &mut Vec<Effect>) {
        let (state, Some(watcher)) = (&self.state, self.watchers.get_mut(&link)) else {
            return;
        };
        let mut ranges = merge_ranges(watch.ranges);
        // Clients that check no incarnations would wait for ever, or take the silence for success.
        if ranges
            .iter()
            .any(|(_, last)| state.numbering.is_skipped(*last))
        {
            let code = CloseCode::Protocol;
            return out.push(Output::Close { link, code });
        }
        let name = watcher.person.name.as_deref();
        let future_from = ranges
            .pop_if(|(_, last)| last.0 == u64::MAX)
            .map(|(first, _)| first);
        if watcher.person.is_limited {
            ranges = state.submitters.own(&ranges, name);
        }
        if let Some(first) = future_from {
            ranges.extend(
                state
                    .submitters
                    .own(&[(first, state.numbering.last_used)], name),
            );
        }
        let open = ranges
            .iter()
            .map(|(first, last)| state.open.count(*first..=*last) as u64);
        *watcher = Watcher {
            open: open.sum(),
            ranges,
            session: watcher.session,
            future_from,
            is_behind: true,
            ..Watcher::new(watcher.person.clone())
        };
    }

    /// Replaces the watch of a link by one task of any person. All people may read what tasks write.
    pub(crate) fn follow(&mut self, link: LinkId, task: TaskId) {
        if let Some(watcher) = self.watchers.get_mut(&link) {
            *watcher = Watcher {
                open: self.state.open.contains_key(&task).into(),
                ranges: vec![(task, task)],
                session: watcher.session,
                is_behind: true,
                ..Watcher::new(watcher.person.clone())
            };
        }
    }

    /// Adds the new tasks from `first` on to the watches that include future tasks of their person.
    pub(crate) fn watch_new_tasks(&mut self, first: TaskId) {
        for watcher in self.watchers.values_mut() {
            let Some(from) = watcher.future_from else {
                continue;
            };
            let new = [(first.max(from), self.state.numbering.last_used)];
            for (first, last) in self
                .state
                .submitters
                .own(&new, watcher.person.name.as_deref())
            {
                watcher.open += last.0 - first.0 + 1;
                match watcher.ranges.last_mut() {
                    Some((_, end)) if end.0 + 1 == first.0 => *end = last,
                    Some(_) | None => watcher.ranges.push((first, last)),
                }
            }
        }
    }

    /// Records which outcomes a user has.
    pub(crate) fn record_delivered(
        &mut self,
        now: Time,
        link: LinkId,
        frame: Delivered,
        out: &mut Vec<Effect>,
    ) {
        if let Some(watcher) = self.watchers.get_mut(&link) {
            for task in &frame.tasks {
                watcher.in_flight.remove(task);
            }
        }
        let mut tasks = frame.tasks;
        tasks.retain(|task| self.state.undelivered.contains_key(task));
        if !tasks.is_empty() {
            self.record_delivery(now, tasks, out);
        }
    }

    /// Sends watchers the outcomes that they lack, as far as their windows allow.
    pub(crate) fn push_outcomes(&mut self, out: &mut Vec<Effect>) {
        for (link, watcher) in &mut self.watchers {
            if !watcher.is_behind && watcher.new.is_empty() && watcher.queue.is_empty() {
                continue;
            }
            let mut next = watcher.take_next(&self.state.undelivered);
            next.iter()
                .for_each(|outcome| self.streams.remove(outcome.task));
            if !self.state.packed_streams.is_empty() || !watcher.queue.is_empty() {
                next = watcher.await_streams(next, &self.state);
                if let Some(&(_, Some(pack))) = watcher.queue.front()
                    && self.streams.loading.insert(pack)
                {
                    out.push(Output::Store(StoreRequest::Load(pack)));
                }
            }
            let mut unsent = watcher.unsent_count(&self.state.undelivered)
                + (next.len() + watcher.queue.len()) as u64;
            let mut batches = cut(next, Outcome::weight);
            if batches.is_empty() && watcher.open == 0 && watcher.in_flight.is_empty() {
                // An empty frame tells the user that there is nothing left to wait for.
                batches.push(Vec::new());
            }
            for outcomes in batches {
                unsent -= outcomes.len() as u64;
                let open = watcher.open + unsent;
                out.push(send_after(
                    self.journal.last(),
                    *link,
                    Outcomes { outcomes, open },
                ));
            }
        }
    }
}

/// Sorts and merges ranges, so that no two overlap or touch: a user may name a task twice, or an empty range, and many submits one after
/// the other.
pub(crate) fn merge_ranges(ranges: Vec<(TaskId, TaskId)>) -> Vec<(TaskId, TaskId)> {
    TaskSet::from_iter(ranges).ranges().collect()
}
