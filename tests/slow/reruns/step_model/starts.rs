//! An upper bound on the tasks that start.
//!
//! A command allows a row one start, unless the row has succeeded, or is about to, with the same
//! definition and after the same tries of its predecessors. Where the model cannot know how a try
//! ends, for example because a cancellation races with it, the next command allows another start.

use std::collections::{BTreeMap, BTreeSet};

use super::study::{BAD, Row};

#[derive(Default)]
pub struct StartBound {
    /// The last try of each row, by its output.
    tries: BTreeMap<String, Try>,
    /// How often each row may still start before the project is idle.
    allowed: BTreeMap<String, u32>,
    /// The outputs whose program fails for now, whatever its inputs.
    pub broken: BTreeSet<String>,
    /// The number of the last try of any row.
    last_number: u64,
}

struct Try {
    number: u64,
    definition: String,
    /// The numbers of the tries that this try has waited for.
    predecessors: Vec<Option<u64>>,
    /// Whether the try is known to succeed, unless it is cancelled.
    is_successful: bool,
}

/// The rows that a command runs besides those that are new or have changed.
#[derive(Clone, Copy, PartialEq)]
pub enum Repeats {
    All,
    Unsuccessful,
    /// The command may report an earlier failure instead of repeating the row.
    PerhapsUnsuccessful,
}

impl StartBound {
    /// Allows the start of `row` if a command has a reason to run it.
    pub fn on_submit(&mut self, row: &Row, repeats: Repeats) {
        if repeats != Repeats::All && self.is_current(row) {
            return;
        }
        let may_stay_failed = repeats == Repeats::PerhapsUnsuccessful
            && self.tries.get(&row.output).is_some_and(|last| !last.is_successful);
        let is_successful = !may_stay_failed
            && !row.definition.contains(BAD)
            && !self.broken.contains(&row.output)
            && row.predecessors.iter().all(|output| self.is_successful(output));
        self.last_number += 1;
        let new_try = Try {
            number: self.last_number,
            definition: row.definition.clone(),
            predecessors: self.predecessor_tries(row),
            is_successful,
        };
        let replaced = self.tries.insert(row.output.clone(), new_try);
        if let Some(replaced) = replaced.filter(|_| self.allowed.contains_key(&row.output)) {
            self.doubt_dependents(replaced.number);
        }
        *self.allowed.entry(row.output.clone()).or_default() += 1;
    }

    /// Notes that any try since the project was last idle may have been cancelled.
    pub fn on_cancel(&mut self) {
        for (output, last) in &mut self.tries {
            last.is_successful &= !self.allowed.contains_key(output);
        }
    }

    /// Notes that a row is no longer wanted, so that it may start again if it returns.
    pub fn on_remove(&mut self, output: &str) {
        if let Some(last) = self.tries.get_mut(output) {
            last.definition.clear();
        }
    }

    /// Checks the tasks that have started since the project was last idle.
    pub fn on_idle(&mut self, started: &[&str]) {
        let mut allowed = std::mem::take(&mut self.allowed);
        for output in started {
            let count = allowed.entry((*output).to_owned()).or_default();
            assert!(*count > 0, "the task of {output} has started without a reason: {started:?}");
            *count -= 1;
        }
    }

    /// Returns whether `row` is known to succeed with its present definition and predecessors.
    pub fn is_current(&self, row: &Row) -> bool {
        self.is_submitted(row)
            && self.is_successful(&row.output)
            && self.tries[&row.output].predecessors == self.predecessor_tries(row)
    }

    /// Returns whether the last try of `row` has its present definition.
    pub fn is_submitted(&self, row: &Row) -> bool {
        self.tries.get(&row.output).is_some_and(|last| last.definition == row.definition)
    }

    /// Notes that the tries after try `number` may fail, because a correction may have cancelled
    /// it.
    fn doubt_dependents(&mut self, number: u64) {
        let mut dependents = Vec::new();
        for last in self.tries.values_mut() {
            if last.predecessors.contains(&Some(number)) {
                last.is_successful = false;
                dependents.push(last.number);
            }
        }
        dependents.into_iter().for_each(|dependent| self.doubt_dependents(dependent));
    }

    fn is_successful(&self, output: &str) -> bool {
        self.tries.get(output).is_some_and(|last| last.is_successful)
    }

    fn predecessor_tries(&self, row: &Row) -> Vec<Option<u64>> {
        let number = |output| self.tries.get(output).map(|last: &Try| last.number);
        row.predecessors.iter().map(number).collect()
    }
}
