//! Decides which rule runs next, and which files are not needed any more.
//!
//! Rules are ordered so that one branch completes before the next begins ([`Graph::order`]). Under
//! a storage limit, a rule may run early only if its files leave enough space for the rules that
//! run in order.

use std::collections::BTreeSet;

use super::{Graph, Makeflow};

/// The garbage collection policy for files that no rule needs any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Collection {
    /// Keep all files.
    None,
    /// Remove unneeded files once this many have accumulated.
    AtCount(u32),
}

/// Tracks a workflow's remaining rules, and decides which may start.
#[derive(Debug)]
pub struct Schedule {
    /// The index of each rule in `order`.
    places: Vec<u32>,
    order: Vec<u32>,
    states: Vec<State>,
    /// The number of incomplete predecessors of each rule.
    missing: Vec<u32>,
    ready: BTreeSet<u32>,
    /// The index in `order` of the first rule that has not ended.
    first: usize,
    collection: Collection,
    /// How many rules still need each file, or `None` for files that are kept.
    uses: Vec<Option<u32>>,
    unneeded: Vec<u32>,
    /// The bytes available to rules that run out of order, if storage is limited.
    spare: Option<u64>,
    /// Bytes of the outputs of each rule, if storage is limited.
    sizes: Vec<u64>,
    ahead: BTreeSet<u32>,
    /// The number of rules in each state.
    counts: [usize; 4],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Waiting,
    Running,
    Complete,
    Failed,
}

/// A workflow needs more storage than it may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the files of this workflow need {needed} bytes at a time; --storage-limit is {limit} bytes"
)]
pub struct StorageError {
    /// The peak storage in bytes if the rules run one at a time.
    pub needed: u64,
    pub limit: u64,
}

impl Schedule {
    /// Plans the rules of a workflow that are not complete.
    pub fn new(
        makeflow: &Makeflow,
        graph: &Graph,
        complete: &[bool],
        collection: Collection,
    ) -> Schedule {
        let order = graph.order();
        let mut places = vec![0; order.len()];
        for (place, rule) in (0..).zip(&order) {
            places[*rule as usize] = place;
        }
        let mut schedule = Schedule {
            places,
            states: vec![State::Waiting; order.len()],
            missing: graph
                .needed
                .iter()
                .map(|needed| needed.len() as u32)
                .collect(),
            ready: BTreeSet::new(),
            first: 0,
            collection,
            uses: uses_of_files(makeflow, graph),
            unneeded: Vec::new(),
            spare: None,
            sizes: Vec::new(),
            ahead: BTreeSet::new(),
            counts: [order.len(), 0, 0, 0],
            order,
        };
        for (rule, missing) in (0..).zip(&schedule.missing) {
            if *missing == 0 {
                schedule.ready.insert(schedule.places[rule as usize]);
            }
        }
        for (rule, _) in (0..).zip(complete).filter(|(_, complete)| **complete) {
            schedule.ready.remove(&schedule.places[rule as usize]);
            schedule.complete(makeflow, graph, rule);
        }
        // Files that a killed run did not remove are harmless.
        schedule.unneeded.clear();
        schedule
    }

    /// Limits the bytes that files may take at a time. Files are removed when they are not needed any more.
    ///
    /// # Errors
    /// Fails if the workflow needs more storage even when its rules run one at a time.
    pub fn limit_storage(
        &mut self,
        makeflow: &Makeflow,
        graph: &Graph,
        limit: u64,
    ) -> Result<(), StorageError> {
        let size = |file: u32| makeflow.sizes.get(&file).copied().unwrap_or(0);
        let outputs = |rule: u32| makeflow.rules[rule as usize].outputs.iter();
        self.sizes = (0..self.order.len() as u32)
            .map(|rule| outputs(rule).map(|output| size(output.file)).sum())
            .collect();
        let (mut uses, mut present, mut needed) = (uses_of_files(makeflow, graph), 0, 0);
        for rule in &self.order {
            present += self.sizes[*rule as usize];
            needed = present.max(needed);
            for input in &makeflow.rules[*rule as usize].inputs {
                if release(&mut uses, input.file) {
                    present -= size(input.file);
                }
            }
        }
        if needed > limit {
            return Err(StorageError { needed, limit });
        }
        self.spare = Some(limit - needed);
        self.collection = Collection::AtCount(1);
        Ok(())
    }

    /// Returns the rules that may start now, best first.
    pub fn ready(&self) -> impl Iterator<Item = u32> {
        let places = self.ready.iter();
        let rules = places.map(|place| self.order[*place as usize]);
        rules.filter(|rule| self.has_room(*rule))
    }

    fn has_room(&self, rule: u32) -> bool {
        let Some(spare) = self.spare else {
            return true;
        };
        if self.places[rule as usize] as usize == self.first {
            return true;
        }
        let ahead: u64 = self
            .ahead
            .iter()
            .map(|rule| self.sizes[*rule as usize])
            .sum();
        // A rule without a known size may write anything.
        spare > 0 && ahead + self.sizes[rule as usize].max(1) <= spare
    }

    /// Notes that a rule runs.
    pub fn start(&mut self, rule: u32) {
        let place = self.places[rule as usize];
        self.ready.remove(&place);
        self.set_state(rule, State::Running);
        if self.spare.is_some() && place as usize != self.first {
            self.ahead.insert(rule);
        }
    }

    /// Whether a rule waits for others, or to be started.
    pub fn is_waiting(&self, rule: u32) -> bool {
        self.states[rule as usize] == State::Waiting
    }

    /// Records that a rule did not run because a dependency failed.
    pub fn hold(&mut self, rule: u32) {
        self.set_state(rule, State::Waiting);
    }

    /// Notes that a rule did not succeed and is tried again.
    pub fn retry(&mut self, rule: u32) {
        self.set_state(rule, State::Waiting);
        self.ready.insert(self.places[rule as usize]);
    }

    /// Records that a rule has failed permanently. Rules that need its outputs do not run.
    pub fn fail(&mut self, rule: u32) {
        self.set_state(rule, State::Failed);
        self.advance();
    }

    /// Notes that a rule has succeeded. Returns files that are to be removed.
    pub fn succeed(&mut self, makeflow: &Makeflow, graph: &Graph, rule: u32) -> Vec<u32> {
        self.complete(makeflow, graph, rule);
        match self.collection {
            Collection::AtCount(count) if self.unneeded.len() >= count as usize => {
                std::mem::take(&mut self.unneeded)
            }
            Collection::AtCount(_) | Collection::None => Vec::new(),
        }
    }

    fn complete(&mut self, makeflow: &Makeflow, graph: &Graph, rule: u32) {
        self.set_state(rule, State::Complete);
        for follower in &graph.followers[rule as usize] {
            let missing = &mut self.missing[*follower as usize];
            *missing -= 1;
            if *missing == 0 && self.states[*follower as usize] == State::Waiting {
                self.ready.insert(self.places[*follower as usize]);
            }
        }
        for input in &makeflow.rules[rule as usize].inputs {
            if release(&mut self.uses, input.file) && self.collection != Collection::None {
                self.unneeded.push(input.file);
            }
        }
        self.advance();
    }

    fn advance(&mut self) {
        let has_ended =
            |rule: &u32| matches!(self.states[*rule as usize], State::Complete | State::Failed);
        while self.order.get(self.first).is_some_and(has_ended) {
            self.ahead.remove(&self.order[self.first]);
            self.first += 1;
        }
        if let Some(first) = self.order.get(self.first) {
            self.ahead.remove(first);
        }
    }

    /// The number of rules that wait, run, are complete and have failed.
    pub fn counts(&self) -> [usize; 4] {
        self.counts
    }

    fn set_state(&mut self, rule: u32, state: State) {
        let before = std::mem::replace(&mut self.states[rule as usize], state);
        self.counts[before as usize] -= 1;
        self.counts[state as usize] += 1;
    }

    /// Whether a file may be garbage-collected once its consumers are complete.
    pub fn is_collected(&self, file: u32) -> bool {
        self.uses[file as usize].is_some()
    }

    /// Notes that a waiting rule need not run after all.
    pub fn pass_over(&mut self, makeflow: &Makeflow, graph: &Graph, rule: u32) {
        self.ready.remove(&self.places[rule as usize]);
        self.complete(makeflow, graph, rule);
        self.unneeded.clear();
    }

    pub fn is_complete(&self, rule: u32) -> bool {
        self.states[rule as usize] == State::Complete
    }
}

/// Returns how many rules read each intermediate file. Source files and final outputs get `None`.
pub(super) fn uses_of_files(makeflow: &Makeflow, graph: &Graph) -> Vec<Option<u32>> {
    let mut uses = vec![None; makeflow.files.len()];
    for rule in &makeflow.rules {
        // A rule releases a file once for each mention, so each mention counts as a use.
        for input in &rule.inputs {
            if graph.maker_of(makeflow, input.file).is_some() {
                *uses[input.file as usize].get_or_insert(0) += 1;
            }
        }
    }
    for output in makeflow.outputs.iter().flatten() {
        uses[*output as usize] = None;
    }
    uses
}

/// Decrements a file's use count. Returns whether that was its last use.
fn release(uses: &mut [Option<u32>], file: u32) -> bool {
    let uses = &mut uses[file as usize];
    match uses {
        Some(0) | None => false,
        Some(left) => {
            *left -= 1;
            *left == 0
        }
    }
}
