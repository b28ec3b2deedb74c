//! An ensemble's predecessor tasks, and the inputs that they produce for it.

use muster_proto::task_set::TaskSet;
use std::collections::BTreeMap;

use muster_proto::task::{Dependency, DependencyKind, InputFile};
use muster_proto::{RelPath, TaskId};
use serde::{Deserialize, Serialize};

use super::sandbox_files::SandboxFiles;
use super::{Ensemble, EnsembleError, InputFiles};
use crate::TaskRange;

/// What the tasks of an ensemble wait for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskDependency {
    /// Every task has this dependency.
    Common(Dependency),
    /// Each task waits for the task at the same position in these ranges.
    Each(Vec<TaskRange>),
}

impl TaskDependency {
    /// Returns the tasks that must succeed.
    pub fn successes(&self) -> Vec<TaskRange> {
        match self {
            TaskDependency::Common(common) if common.kind == DependencyKind::Succeeded => {
                vec![(common.first, common.last)]
            }
            TaskDependency::Common(_) => Vec::new(),
            TaskDependency::Each(ranges) => ranges.clone(),
        }
    }

    /// Returns what the task with this number waits for.
    pub fn of_task(&self, number: u64) -> Option<Dependency> {
        match self {
            TaskDependency::Common(dependency) => Some(dependency.clone()),
            TaskDependency::Each(ranges) => {
                let mut all = ranges.iter().flat_map(|(first, last)| first.0..=last.0);
                let task = TaskId(all.nth(usize::try_from(number.checked_sub(1)?).ok()?)?);
                Some(Dependency {
                    first: task,
                    last: task,
                    kind: DependencyKind::Succeeded,
                })
            }
        }
    }
}

impl Ensemble {
    /// Makes the tasks wait for others.
    ///
    /// # Errors
    /// Fails if a task would have no predecessor of its own, or could not get an output.
    pub fn wait_for(&mut self, dependencies: Vec<TaskDependency>) -> Result<(), EnsembleError> {
        for dependency in &dependencies {
            match dependency {
                TaskDependency::Each(ranges) => {
                    let predecessors = ranges
                        .iter()
                        .map(|(first, last)| last.0 - first.0 + 1)
                        .sum();
                    let tasks = self.task_count();
                    if predecessors < tasks {
                        return Err(EnsembleError::FewPredecessors {
                            tasks,
                            predecessors,
                        });
                    }
                }
                TaskDependency::Common(common)
                    if common.output().is_some() && self.in_place().is_some() =>
                {
                    return Err(EnsembleError::MadeInPlace);
                }
                TaskDependency::Common(_) => {}
            }
        }
        self.dependencies = dependencies;
        Ok(())
    }

    /// Returns a warning if some predecessors of `--after-each` get no task.
    pub fn warn_of_spare_predecessors(&self) -> Option<String> {
        self.dependencies.iter().find_map(|dependency| {
            let TaskDependency::Each(ranges) = dependency else { return None };
            let (named, tasks): (u64, u64) = (ranges.iter().map(|(first, last)| last.0 - first.0 + 1).sum(), self.task_count());
            (named > tasks).then(|| format!(
                "--after-each names {named} tasks, and this step has {tasks}; give both steps the same \
                 list, because a wildcard cannot match files that do not exist yet"
            ))
        })
    }

    /// Drops the dependencies on these tasks' success, because later runs have delivered their
    /// results.
    pub fn skip_predecessors(&mut self, tasks: TaskSet) {
        self.skipped_predecessors = tasks;
    }

    /// Returns the tasks whose success any of the ensemble's tasks waits for.
    pub fn predecessors(&self) -> TaskSet {
        let all = self.dependencies.iter().flat_map(TaskDependency::successes);
        all.flat_map(|range| self.skipped_predecessors.absent_in(range))
            .collect()
    }

    /// Returns what the tasks wait for.
    pub fn dependencies(&self) -> &[TaskDependency] {
        &self.dependencies
    }

    /// Returns the dependencies of the task with this number, without the skipped predecessors.
    pub(crate) fn dependencies_of(&self, number: u64) -> impl Iterator<Item = Dependency> {
        let all = self
            .dependencies
            .iter()
            .filter_map(move |dependency| dependency.of_task(number));
        all.flat_map(|dependency| {
            if dependency.kind != DependencyKind::Succeeded {
                return vec![dependency];
            }
            let left = self
                .skipped_predecessors
                .absent_in((dependency.first, dependency.last));
            left.into_iter()
                .map(|(first, last)| Dependency {
                    first,
                    last,
                    kind: DependencyKind::Succeeded,
                })
                .collect()
        })
    }

    /// Reads the local files for a sandbox, except files that a predecessor's output replaces.
    pub(super) fn local_inputs(
        &self,
        mut sandbox_files: SandboxFiles,
        passed: &[Dependency],
        input_files: &mut InputFiles,
    ) -> Result<Vec<InputFile>, EnsembleError> {
        let made: Vec<Dependency> = self
            .dependencies_of(0)
            .filter(|dependency| dependency.output().is_some())
            .collect();
        if let Some(name) = find_rival(&made, sandbox_files.explicit_names()) {
            return Err(EnsembleError::ConflictingInputName(name.clone()));
        }
        for name in made.iter().chain(passed).filter_map(Dependency::input_name) {
            sandbox_files.remove(name);
        }
        self.complete_saved_files(&mut sandbox_files, input_files)?;
        sandbox_files.into_inputs(input_files)
    }
}

/// Returns the name of a predecessor's output that conflicts with an input in `given` or with
/// another predecessor's output. An output inside a given directory is not a conflict, and
/// overwrites the file there.
pub(crate) fn find_rival<'a>(
    dependencies: &'a [Dependency],
    given: &[RelPath],
) -> Option<&'a RelPath> {
    let mut made: BTreeMap<&str, (&RelPath, &Dependency)> = BTreeMap::new();
    for (name, dependency) in dependencies
        .iter()
        .filter_map(|dependency| Some((dependency.input_name()?, dependency)))
    {
        if made
            .insert(name.as_str(), (name, dependency))
            .is_some_and(|(_, other)| other != dependency)
        {
            return Some(name);
        }
    }
    let above = |name: &RelPath| {
        let name = name.as_str();
        name.match_indices('/')
            .find_map(|(at, _)| made.get(&name[..at]))
    };
    let of_given = given
        .iter()
        .find_map(|name| made.get(name.as_str()).or_else(|| above(name)));
    let rival = of_given.or_else(|| made.values().find_map(|(name, _)| above(name)));
    rival.map(|(name, _)| *name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_names_conflict_except_inside_a_given_directory() {
        let rival = |made: &[(u64, &str)], given: &[&str]| {
            let path = |text: &str| RelPath::new(text).unwrap();
            let made = made.iter().map(|(task, name)| Dependency {
                first: TaskId(*task),
                last: TaskId(*task),
                kind: DependencyKind::Output(path(name)),
            });
            let given: Vec<RelPath> = given.iter().map(|name| path(name)).collect();
            find_rival(&Vec::from_iter(made), &given).map(ToString::to_string)
        };
        assert_eq!(rival(&[(1, "r"), (2, "r")], &[]).as_deref(), Some("r"));
        assert_eq!(rival(&[(1, "r")], &["r"]).as_deref(), Some("r"));
        assert_eq!(rival(&[(1, "d")], &["d/x"]).as_deref(), Some("d"));
        assert_eq!(rival(&[(1, "d"), (2, "d/x")], &[]).as_deref(), Some("d"));
        assert_eq!(rival(&[(1, "r"), (1, "r"), (2, "r2")], &["r3"]), None);
        assert_eq!(rival(&[(1, "d/x")], &["d"]), None);
    }
}
