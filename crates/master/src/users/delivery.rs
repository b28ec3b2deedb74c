//! Delivers outcomes to the users that watch their tasks. Each user's connection (link) has a
//! window of at most `OUTCOMES_OUT_MAX` unacknowledged outcomes. An outcome counts as delivered
//! once it is acknowledged.
//!
//! To save memory, an outcome's streams may have been moved to a pack. Such an outcome is sent
//! after its pack is loaded.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_bookkeeping::send_after;
use muster_proto::batch::cut_small;
use muster_proto::limits::OUTCOMES_OUT_MAX;
use muster_proto::machine::Output;
use muster_proto::outcome::Outcome;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::{CloseCode, Outcomes, Watch};
use muster_proto::{Digest, LinkId, TaskId};

use crate::journal::MasterJournal;
use crate::users::ownership::Person;
use crate::users::packed_streams::UnsentStreams;
use crate::{DurableState, Effect, UndeliveredOutcomes};

/// The delivery state of each connected user.
#[derive(Debug, Default)]
pub(crate) struct Watchers(BTreeMap<LinkId, Watcher>);

/// One user connection: the tasks that it watches, and the outcomes in flight to it.
#[derive(Debug)]
struct Watcher {
    person: Person,
    /// The client's session id, as given in the last submit on this link.
    session: Option<u64>,
    /// If set, the link also watches all its user's tasks from this number on, including future
    /// ones.
    watches_all_from: Option<TaskId>,
    /// The watched tasks, as sorted and disjoint ranges.
    ranges: Vec<(TaskId, TaskId)>,
    /// The window: outcomes that are sent or about to be sent, and not acknowledged.
    in_flight: BTreeSet<TaskId>,
    /// The outcomes that have a place in the window but are not sent yet, in order. Each has the
    /// digest of the pack that must be loaded first, if any.
    queue: VecDeque<(Outcome, Option<Digest>)>,
    /// The number of watched tasks that have no outcome.
    unfinished_count: u64,
    /// Watched tasks that have finished since outcomes were last sent.
    new: Vec<TaskId>,
    /// Whether there may be unsent outcomes besides those in `new`.
    has_backlog: bool,
}

impl Watchers {
    /// Returns whether the user at `link` watches an unfinished task.
    pub fn is_waiting(&self, link: LinkId) -> bool {
        self.0.get(&link).is_some_and(|watcher| watcher.unfinished_count > 0)
    }

    pub fn connect(&mut self, link: LinkId, person: Person) {
        self.0.insert(link, Watcher::new(person));
    }

    /// Removes a lost link. Returns its session, unless another link uses the same session.
    pub fn disconnect(&mut self, link: LinkId) -> Option<u64> {
        let session = self.0.remove(&link)?.session?;
        let mut others = self.0.values();
        others.all(|other| other.session != Some(session)).then_some(session)
    }

    /// Returns the user at `link`.
    pub fn person(&self, link: LinkId) -> Option<&Person> {
        self.0.get(&link).map(|watcher| &watcher.person)
    }

    /// Returns the name of the user at `link`, or `None` for the project's owner.
    pub fn name(&self, link: LinkId) -> Option<&str> {
        self.person(link)?.name.as_deref()
    }

    /// Returns whether the named user, or the owner for `None`, is connected.
    pub fn is_connected(&self, name: Option<&str>) -> bool {
        self.0.values().any(|watcher| watcher.person.name.as_deref() == name)
    }

    /// Notes the session of a link's last submit.
    pub fn set_session(&mut self, link: LinkId, session: u64) {
        if let Some(watcher) = self.0.get_mut(&link) {
            watcher.session = Some(session);
        }
    }

    /// Replaces the set of tasks that a link watches. Only an owner gets the outcomes of other
    /// people's tasks, and only by listing their numbers.
    pub fn watch(
        &mut self,
        state: &DurableState,
        link: LinkId,
        watch: Watch,
        out: &mut Vec<Effect>,
    ) {
        let Some(watcher) = self.0.get_mut(&link) else {
            return;
        };
        let mut ranges = merge_ranges(watch.ranges);
        // A master that is restored from a backup skips the task numbers that it may have issued
        // since the backup. Refuse to watch those numbers: no outcome will ever come, so the client
        // would wait forever or mistake the silence for success.
        if ranges.iter().any(|(_, last)| state.numbering.is_skipped(*last)) {
            let code = CloseCode::Protocol;
            return out.push(Output::Close { link, code });
        }
        let name = watcher.person.name.as_deref();
        // An open-ended range means all of the person's tasks, including future tasks.
        let watches_all_from =
            ranges.pop_if(|(_, last)| last.0 == u64::MAX).map(|(first, _)| first);
        if watcher.person.is_limited {
            ranges = state.submitters.ranges_submitted_by(&ranges, name);
        }
        if let Some(first) = watches_all_from {
            ranges.extend(
                state.submitters.ranges_submitted_by(&[(first, state.numbering.last_used)], name),
            );
        }
        let open = ranges.iter().map(|(first, last)| state.open.count(*first..=*last) as u64);
        *watcher = Watcher {
            unfinished_count: open.sum(),
            ranges,
            session: watcher.session,
            watches_all_from,
            has_backlog: true,
            ..Watcher::new(watcher.person.clone())
        };
    }

    /// Makes a link watch a single task. Unlike `watch`, this accepts anyone's task, because every
    /// user may read a task's stdout and stderr.
    pub fn follow(&mut self, state: &DurableState, link: LinkId, task: TaskId) {
        if let Some(watcher) = self.0.get_mut(&link) {
            *watcher = Watcher {
                unfinished_count: state.open.contains_key(&task).into(),
                ranges: vec![(task, task)],
                session: watcher.session,
                has_backlog: true,
                ..Watcher::new(watcher.person.clone())
            };
        }
    }

    /// Adds newly submitted tasks, from `first` on, to the links that watch all future tasks of the
    /// same person.
    pub fn watch_new_tasks(&mut self, state: &DurableState, first: TaskId) {
        for watcher in self.0.values_mut() {
            let Some(from) = watcher.watches_all_from else {
                continue;
            };
            let new = [(first.max(from), state.numbering.last_used)];
            for (first, last) in
                state.submitters.ranges_submitted_by(&new, watcher.person.name.as_deref())
            {
                watcher.unfinished_count += last.0 - first.0 + 1;
                match watcher.ranges.last_mut() {
                    Some((_, end)) if end.0 + 1 == first.0 => *end = last,
                    Some(_) | None => watcher.ranges.push((first, last)),
                }
            }
        }
    }

    /// Queues a finished task for the links that watch it.
    pub fn add_outcome(&mut self, task: TaskId) {
        for watcher in self.0.values_mut().filter(|watcher| watcher.watches(task)) {
            watcher.unfinished_count = watcher.unfinished_count.saturating_sub(1);
            watcher.new.push(task);
        }
    }

    /// Sends the outcome of a task once more, if the link watches it.
    pub fn send_again(&mut self, link: LinkId, task: TaskId) {
        if let Some(watcher) = self.0.get_mut(&link) {
            watcher.in_flight.remove(&task);
            watcher.has_backlog |= watcher.watches(task);
        }
    }

    /// Removes acknowledged outcomes from a user's window. Returns `tasks` without the tasks that
    /// were already delivered, for example to another link.
    pub fn acknowledge(
        &mut self,
        state: &DurableState,
        link: LinkId,
        mut tasks: Vec<TaskId>,
    ) -> Vec<TaskId> {
        if let Some(watcher) = self.0.get_mut(&link) {
            for task in &tasks {
                watcher.in_flight.remove(task);
            }
        }
        tasks.retain(|task| state.undelivered.contains_key(task));
        tasks
    }

    /// Returns the queued outcomes, each with the pack of streams that it waits for.
    pub(super) fn queued_mut(&mut self) -> impl Iterator<Item = &mut (Outcome, Option<Digest>)> {
        self.0.values_mut().flat_map(|watcher| &mut watcher.queue)
    }

    /// Sends watchers the outcomes that they lack, as far as their windows allow.
    pub fn push_outcomes(
        &mut self,
        journal: &MasterJournal,
        streams: &mut UnsentStreams,
        out: &mut Vec<Effect>,
    ) {
        let state = journal.state();
        for (link, watcher) in &mut self.0 {
            if !watcher.has_backlog && watcher.new.is_empty() && watcher.queue.is_empty() {
                continue;
            }
            let mut to_send = watcher.take_next(&state.undelivered);
            to_send.iter().for_each(|outcome| streams.remove(outcome.task));
            if !state.packed_streams.is_empty() || !watcher.queue.is_empty() {
                to_send = watcher.await_streams(to_send, state);
                if let Some(&(_, Some(pack))) = watcher.queue.front() {
                    streams.load(pack, out);
                }
            }
            let mut unsent = watcher.unsent_count(&state.undelivered)
                + (to_send.len() + watcher.queue.len()) as u64;
            let mut batches = cut_small(to_send, Outcome::weight);
            if batches.is_empty() && watcher.unfinished_count == 0 && watcher.in_flight.is_empty() {
                // An empty frame tells the user that there is nothing left to wait for.
                batches.push(Vec::new());
            }
            for outcomes in batches {
                unsent -= outcomes.len() as u64;
                // Tell the user how many outcomes are still to come.
                let open = watcher.unfinished_count + unsent;
                // Wait until the outcomes are durable, so that a user never acts on one that a
                // crash could undo.
                out.push(send_after(journal.last(), *link, Outcomes { outcomes, open }));
            }
        }
    }
}

impl Watcher {
    /// Creates a watcher that watches nothing yet.
    fn new(person: Person) -> Watcher {
        Watcher {
            person,
            session: None,
            watches_all_from: None,
            ranges: Vec::new(),
            in_flight: BTreeSet::new(),
            queue: VecDeque::new(),
            unfinished_count: 0,
            new: Vec::new(),
            has_backlog: false,
        }
    }

    /// Takes the outcomes to send next, as far as the window allows.
    fn take_next(&mut self, undelivered: &UndeliveredOutcomes) -> Vec<Outcome> {
        let new = std::mem::take(&mut self.new);
        if !self.has_backlog && self.in_flight.len() + new.len() <= OUTCOMES_OUT_MAX {
            // Skip tasks without an undelivered outcome, such as the master's own recomputations.
            let outcomes = new.iter().filter_map(|task| undelivered.get(task));
            let outcomes: Vec<Outcome> = outcomes.map(Cow::into_owned).collect();
            self.in_flight.extend(outcomes.iter().map(|outcome| outcome.task));
            return outcomes;
        }
        self.has_backlog = true;
        // Wait until half the window is free, to amortize the scan below.
        if self.in_flight.len() > OUTCOMES_OUT_MAX / 2 {
            return Vec::new();
        }
        self.has_backlog = false;
        let mut outcomes = Vec::new();
        for (first, last) in &self.ranges {
            for (task, waiting) in undelivered.range(*first..=*last) {
                if self.in_flight.len() >= OUTCOMES_OUT_MAX {
                    self.has_backlog = true;
                    return outcomes;
                }
                if self.in_flight.insert(task) {
                    outcomes.push(waiting.outcome().into_owned());
                }
            }
        }
        outcomes
    }

    /// Appends `outcomes` to the queue. Then removes and returns outcomes from its front, stopping
    /// at the first whose pack is not loaded yet.
    fn await_streams(&mut self, outcomes: Vec<Outcome>, state: &DurableState) -> Vec<Outcome> {
        for outcome in outcomes {
            let pack = state.packed_streams.get(&outcome.task).copied();
            self.queue.push_back((outcome, pack));
        }
        let ready = self.queue.iter().take_while(|(_, pack)| pack.is_none()).count();
        self.queue.drain(..ready).map(|(outcome, _)| outcome).collect()
    }

    /// Returns the number of outcomes of watched tasks that wait for space in the window.
    fn unsent_count(&self, undelivered: &UndeliveredOutcomes) -> u64 {
        if !self.has_backlog {
            return 0;
        }
        let ranges = self.ranges.iter();
        let waiting = ranges.map(|(first, last)| undelivered.by_task().count(*first..=*last));
        waiting.sum::<usize>().saturating_sub(self.in_flight.len()) as u64
    }

    /// Returns whether `task` is watched. Costs O(log n).
    fn watches(&self, task: TaskId) -> bool {
        let end_index = self.ranges.partition_point(|(first, _)| *first <= task);
        self.ranges[..end_index].last().is_some_and(|(_, last)| task <= *last)
    }
}

/// Sorts and merges ranges, so that no two overlap or touch. A user's ranges may contain
/// duplicates, empty ranges and many adjacent submits.
pub(crate) fn merge_ranges(ranges: Vec<(TaskId, TaskId)>) -> Vec<(TaskId, TaskId)> {
    TaskSet::from_iter(ranges).ranges().collect()
}
