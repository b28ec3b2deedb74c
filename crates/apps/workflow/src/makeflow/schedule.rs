//! Decides which Makeflow rule runs next, and which intermediate files can be deleted.
//!
//! A rule is *complete* once it has succeeded. It has *ended* if it is complete or has failed
//! permanently.
//!
//! Rules start in [`Graph::start_order`]. If files are deleted on the way, one branch instead
//! completes before the next begins ([`Graph::order`]), which saves space. A rule starts *early* if
//! a rule before it in the order has not ended.
//!
//! A storage limit restricts early starts. For example, if running the rules one at a time needs 8
//! GB and the limit is 10 GB, the outputs of early rules may total 2 GB. Rules and files are
//! identified by their `u32` indexes in the workflow.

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
    positions: Vec<u32>,
    order: Vec<u32>,
    states: Vec<State>,
    /// For each rule, how many of the rules that it depends on are not complete.
    unmet_dependencies: Vec<u32>,
    /// The positions in `order` of the waiting rules whose dependencies are complete.
    ready: BTreeSet<u32>,
    /// The index in `order` of the first rule that has not ended.
    first_unfinished: usize,
    collection: Collection,
    /// How many rules still need each file, or `None` for files that are kept.
    remaining_uses: Vec<Option<u32>>,
    /// The files that no rule needs any more, and that have not been deleted yet.
    unneeded: Vec<u32>,
    /// The bytes available to rules that start early, if storage is limited.
    spare_bytes: Option<u64>,
    /// Total size of each rule's outputs in bytes. Empty unless storage is limited.
    output_bytes: Vec<u64>,
    /// The rules whose outputs count against `spare_bytes`, until all rules before them have ended.
    started_early: BTreeSet<u32>,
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

/// The workflow cannot run within the storage limit.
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
    /// Creates a schedule. `complete` marks the rules that succeeded in an earlier run.
    pub fn new(
        makeflow: &Makeflow,
        graph: &Graph,
        complete: &[bool],
        collection: Collection,
    ) -> Schedule {
        let order = match collection {
            Collection::None => graph.start_order(),
            Collection::AtCount(_) => graph.order(),
        };
        let mut positions = vec![0; order.len()];
        for (position, rule) in (0..).zip(&order) {
            positions[*rule as usize] = position;
        }
        let mut schedule = Schedule {
            positions,
            states: vec![State::Waiting; order.len()],
            unmet_dependencies: graph
                .predecessors
                .iter()
                .map(|needed| needed.len() as u32)
                .collect(),
            ready: BTreeSet::new(),
            first_unfinished: 0,
            collection,
            remaining_uses: uses_of_files(makeflow, graph),
            unneeded: Vec::new(),
            spare_bytes: None,
            output_bytes: Vec::new(),
            started_early: BTreeSet::new(),
            counts: [order.len(), 0, 0, 0],
            order,
        };
        for (rule, missing) in (0..).zip(&schedule.unmet_dependencies) {
            if *missing == 0 {
                schedule.ready.insert(schedule.positions[rule as usize]);
            }
        }
        for (rule, _) in (0..).zip(complete).filter(|(_, complete)| **complete) {
            schedule.ready.remove(&schedule.positions[rule as usize]);
            schedule.complete(makeflow, graph, rule);
        }
        // Do not delete the inputs of rules that were already complete. A killed run may have left
        // some of those files behind, which is harmless.
        schedule.unneeded.clear();
        schedule
    }

    /// Returns all rules, in the order in which they should start.
    pub fn order(&self) -> &[u32] {
        &self.order
    }

    /// Limits the total size of the workflow's files at any time. The schedule must delete files as
    /// soon as they are unneeded, with `Collection::AtCount(1)`.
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
        self.output_bytes = (0..self.order.len() as u32)
            .map(|rule| outputs(rule).map(|output| size(output.file)).sum())
            .collect();
        // Find the peak storage by simulating the rules one at a time.
        let mut uses = uses_of_files(makeflow, graph);
        let mut current_bytes = 0;
        let mut needed = 0;
        for rule in &self.order {
            current_bytes += self.output_bytes[*rule as usize];
            needed = current_bytes.max(needed);
            for input in &makeflow.rules[*rule as usize].inputs {
                if release(&mut uses, input.file) {
                    current_bytes -= size(input.file);
                }
            }
        }
        if needed > limit {
            return Err(StorageError { needed, limit });
        }
        self.spare_bytes = Some(limit - needed);
        Ok(())
    }

    /// Returns the rules that may start now, in schedule order.
    pub fn ready(&self) -> impl Iterator<Item = u32> {
        let positions = self.ready.iter();
        let rules = positions.map(|position| self.order[*position as usize]);
        rules.filter(|rule| self.fits_storage_limit(*rule))
    }

    fn fits_storage_limit(&self, rule: u32) -> bool {
        let Some(spare) = self.spare_bytes else {
            return true;
        };
        if self.positions[rule as usize] as usize == self.first_unfinished {
            return true;
        }
        let early_bytes: u64 =
            self.started_early.iter().map(|rule| self.output_bytes[*rule as usize]).sum();
        // Count at least one byte, because a rule whose output size is unknown may still write
        // files.
        spare > 0 && early_bytes + self.output_bytes[rule as usize].max(1) <= spare
    }

    /// Records that a rule has started.
    pub fn start(&mut self, rule: u32) {
        let position = self.positions[rule as usize];
        self.ready.remove(&position);
        self.set_state(rule, State::Running);
        if self.spare_bytes.is_some() && position as usize != self.first_unfinished {
            self.started_early.insert(rule);
        }
    }

    /// Returns whether a rule has yet to start.
    pub fn is_waiting(&self, rule: u32) -> bool {
        self.states[rule as usize] == State::Waiting
    }

    /// Puts a rule back into the waiting state, without making it ready. Used if the rule could not
    /// run, for example because a dependency failed.
    pub fn hold(&mut self, rule: u32) {
        self.set_state(rule, State::Waiting);
    }

    /// Makes a failed rule ready to run again.
    pub fn retry(&mut self, rule: u32) {
        self.set_state(rule, State::Waiting);
        self.ready.insert(self.positions[rule as usize]);
    }

    /// Records that a rule has failed permanently. Rules that need its outputs do not run.
    pub fn fail(&mut self, rule: u32) {
        self.set_state(rule, State::Failed);
        self.advance_first_unfinished();
    }

    /// Records that a rule has succeeded. Returns the files to delete now.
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
        for successor in &graph.successors[rule as usize] {
            let missing = &mut self.unmet_dependencies[*successor as usize];
            *missing -= 1;
            if *missing == 0 && self.states[*successor as usize] == State::Waiting {
                self.ready.insert(self.positions[*successor as usize]);
            }
        }
        for input in &makeflow.rules[rule as usize].inputs {
            if release(&mut self.remaining_uses, input.file) && self.collection != Collection::None
            {
                self.unneeded.push(input.file);
            }
        }
        self.advance_first_unfinished();
    }

    fn advance_first_unfinished(&mut self) {
        let has_ended =
            |rule: &u32| matches!(self.states[*rule as usize], State::Complete | State::Failed);
        while self.order.get(self.first_unfinished).is_some_and(has_ended) {
            self.started_early.remove(&self.order[self.first_unfinished]);
            self.first_unfinished += 1;
        }
        if let Some(first) = self.order.get(self.first_unfinished) {
            self.started_early.remove(first);
        }
    }

    /// Returns the numbers of waiting, running, complete and failed rules.
    pub fn counts(&self) -> [usize; 4] {
        self.counts
    }

    fn set_state(&mut self, rule: u32, state: State) {
        let previous = std::mem::replace(&mut self.states[rule as usize], state);
        self.counts[previous as usize] -= 1;
        self.counts[state as usize] += 1;
    }

    /// Returns whether a file may be garbage-collected once its consumers are complete.
    pub fn is_collectable(&self, file: u32) -> bool {
        self.remaining_uses[file as usize].is_some()
    }

    /// Marks a waiting rule as complete without running it.
    pub fn skip_as_complete(&mut self, makeflow: &Makeflow, graph: &Graph, rule: u32) {
        self.ready.remove(&self.positions[rule as usize]);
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
        // A rule that lists a file twice counts as two uses, because it also releases the file
        // twice when it completes.
        for input in &rule.inputs {
            if graph.producer_of(makeflow, input.file).is_some() {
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
        Some(remaining) => {
            *remaining -= 1;
            *remaining == 0
        }
    }
}
