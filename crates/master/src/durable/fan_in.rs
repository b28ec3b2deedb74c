//! Indexes the dependencies of tasks that wait for many outputs, such as a task that merges the
//! results of 10,000 others. With the index, each arriving output costs O(log n).
//!
//! An index is derived from its task's body. It is updated when the task receives an output, and
//! dropped if the task changes in any other way.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::task::{Dependency, MadeInput, TaskBody};
use muster_proto::{RelPath, TaskId};

/// The indexes of the unfinished tasks that wait for many outputs.
#[derive(Debug, Default)]
pub(crate) struct FanIns(BTreeMap<TaskId, FanIn>);

/// One task's dependencies, indexed by input name.
#[derive(Debug)]
pub(crate) struct FanIn {
    /// For each input name that the task still waits for, the positions in `TaskBody::dependencies`
    /// of the dependencies that provide it.
    awaited: BTreeMap<RelPath, BTreeSet<usize>>,
    /// The names of the inputs that the task has received.
    received: BTreeSet<RelPath>,
    /// The cached `TaskBody::weight`.
    pub weight: usize,
}

impl FanIns {
    pub fn get(&self, task: TaskId) -> Option<&FanIn> {
        self.0.get(&task)
    }

    /// Removes and returns a task's index, or builds one if there is none.
    pub fn take(&mut self, task: TaskId, body: &TaskBody) -> FanIn {
        self.0.remove(&task).unwrap_or_else(|| FanIn::of(body))
    }

    /// Stores an index if its task still waits for at least `INDEXED_MIN` outputs.
    pub fn keep(&mut self, task: TaskId, index: FanIn) {
        if index.awaited.len() >= INDEXED_MIN {
            self.0.insert(task, index);
        }
    }

    /// Drops the index of a task that has changed or ended.
    pub fn forget(&mut self, task: TaskId) {
        self.0.remove(&task);
    }
}

/// The indexes are derived data, so comparisons of states ignore them.
impl PartialEq for FanIns {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for FanIns {}

impl FanIn {
    /// Builds the index of a task.
    pub fn of(body: &TaskBody) -> FanIn {
        let mut awaited: BTreeMap<RelPath, BTreeSet<usize>> = BTreeMap::new();
        for (position, dependency) in body.dependencies.iter().enumerate() {
            if let Some(name) = dependency.input_name() {
                awaited.entry(name.clone()).or_default().insert(position);
            }
        }
        FanIn {
            awaited,
            received: (body.made_inputs().iter().map(|input| input.name.clone())).collect(),
            weight: body.weight(),
        }
    }

    /// Returns whether another dependency of `body` provides an input with the same name.
    pub fn has_name_conflict(&self, body: &TaskBody, dependency: &Dependency) -> bool {
        let same_name = dependency.input_name().and_then(|name| self.awaited.get(name));
        (same_name.into_iter().flatten())
            .any(|position| body.dependencies[*position] != *dependency)
    }

    /// Adds `inputs` to `body`, replacing the dependencies and inputs with the same names. Returns
    /// the replaced inputs.
    pub fn receive(&mut self, body: &mut TaskBody, inputs: &[MadeInput]) -> Vec<MadeInput> {
        let names: BTreeSet<&RelPath> = inputs.iter().map(|input| &input.name).collect();
        for name in &names {
            while let Some(position) = self.awaited.get_mut(*name).and_then(BTreeSet::pop_last) {
                self.remove_dependency(body, position);
            }
            self.awaited.remove(*name);
        }
        // Received inputs are stored in `body.progress`, which has some weight even when empty.
        let is_progress_new = body.progress.is_none();
        let progress = body.progress.get_or_insert_default();
        self.weight += if is_progress_new { progress.weight() } else { 0 };
        let mut replaced = Vec::new();
        if names.iter().any(|name| self.received.contains(*name)) {
            let is_replaced = |input: &mut MadeInput| names.contains(&input.name);
            replaced.extend(progress.made_inputs.extract_if(.., is_replaced));
        }
        progress.made_inputs.extend_from_slice(inputs);
        self.received.extend(names.into_iter().cloned());
        self.weight += inputs.iter().map(MadeInput::weight).sum::<usize>();
        self.weight -= replaced.iter().map(MadeInput::weight).sum::<usize>();
        replaced
    }

    /// Swap-removes a dependency, and updates the position of the one that moved.
    fn remove_dependency(&mut self, body: &mut TaskBody, position: usize) {
        self.weight -= body.dependencies.swap_remove(position).weight();
        let moved = body.dependencies.get(position).and_then(Dependency::input_name);
        if let Some(positions) = moved.and_then(|name| self.awaited.get_mut(name)) {
            positions.remove(&body.dependencies.len());
            positions.insert(position);
        }
    }
}

/// The minimum number of awaited outputs for which an index is stored. A smaller index is rebuilt
/// each time.
const INDEXED_MIN: usize = 16;

#[cfg(test)]
mod tests {
    use muster_proto::rng::Rng;
    use muster_proto::task::DependencyKind;

    use super::*;

    #[test]
    fn indexed_updates_match_a_linear_search() {
        let name = |number: u64| RelPath::new(&format!("part{number}")).unwrap();
        for seed in 0..50 {
            let mut rng = Rng::new(seed);
            let dependencies = (0..60).map(|_| rng.below(50)).map(|number| Dependency {
                first: TaskId(number),
                last: TaskId(number),
                // Mix in some dependencies that provide no input.
                kind: match number % 7 {
                    0 => DependencyKind::Succeeded,
                    _ => DependencyKind::Output(name(number)),
                },
            });
            let mut body = TaskBody { dependencies: dependencies.collect(), ..TaskBody::default() };
            let mut expected = body.dependencies.to_vec();
            let mut index = FanIn::of(&body);
            let mut received = BTreeSet::new();
            for _ in 0..80 {
                let number = rng.below(50);
                let input = MadeInput {
                    merge: None,
                    producer: TaskId(number),
                    output: name(number),
                    name: name(number),
                    files: Vec::new(),
                    pack: None,
                };

                let replaced = index.receive(&mut body, &[input]);

                expected.retain(|dependency| dependency.input_name() != Some(&name(number)));
                expected.sort();
                let mut remaining = body.dependencies.to_vec();
                remaining.sort();
                assert_eq!(remaining, expected, "seed {seed}");
                assert_eq!(replaced.is_empty(), received.insert(number));
                assert_eq!(body.made_inputs().len(), received.len());
                assert_eq!(index.weight, body.weight());
            }
        }
    }
}
