//! Lets an ensemble wait for its predecessors and use the files that they have made as inputs.

use std::collections::BTreeMap;

use muster_proto::RelPath;
use muster_proto::task::{Dependency, InputFile};
use muster_proto::task_set::TaskSet;
use muster_study::dependency::{FINISHED_ELSEWHERE, TaskDependency};

use super::sandbox_files::SandboxFiles;
use super::{Ensemble, EnsembleError, InputFiles};

impl Ensemble {
    /// Sets the dependencies of the ensemble's tasks.
    ///
    /// # Errors
    /// Fails if `--after-each` names too few predecessors, or an `--in-place` task needs another
    /// task's output.
    pub fn set_dependencies(
        &mut self,
        dependencies: Vec<TaskDependency>,
    ) -> Result<(), EnsembleError> {
        for dependency in &dependencies {
            match dependency {
                TaskDependency::Each(ranges) => {
                    let predecessors =
                        ranges.iter().map(|(first, last)| last.0 - first.0 + 1).sum();
                    let tasks = self.task_count();
                    if predecessors < tasks {
                        return Err(EnsembleError::FewPredecessors { tasks, predecessors });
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

    /// Returns a warning if `--after-each` names more predecessors than there are tasks.
    pub fn surplus_predecessors_warning(&self) -> Option<String> {
        self.dependencies.iter().find_map(|dependency| {
            let TaskDependency::Each(ranges) = dependency else { return None };
            let predecessor_count: u64 = ranges.iter().map(|(first, last)| last.0 - first.0 + 1).sum();
            let tasks: u64 = self.task_count();
            (predecessor_count > tasks).then(|| format!(
                "--after-each names {predecessor_count} tasks, and this step has {tasks}; give both steps the same \
                 list, because a wildcard cannot match files that do not exist yet"
            ))
        })
    }

    /// Replaces dependencies that have been checked with ones that differ only in their task ids.
    pub fn replace_dependencies(&mut self, dependencies: Vec<TaskDependency>) {
        self.dependencies = dependencies;
    }

    /// Returns all predecessors that are required to succeed.
    pub fn predecessors(&self) -> TaskSet {
        let ranges = self.dependencies.iter().flat_map(TaskDependency::required_predecessors);
        ranges.filter(|(first, _)| *first != FINISHED_ELSEWHERE).collect()
    }

    pub fn dependencies(&self) -> &[TaskDependency] {
        &self.dependencies
    }

    /// Returns the dependencies of the task with this number.
    pub fn dependencies_of(&self, number: u64) -> impl Iterator<Item = Dependency> {
        let dependencies =
            self.dependencies.iter().filter_map(move |dependency| dependency.of_task(number));
        dependencies.filter(|dependency| dependency.first != FINISHED_ELSEWHERE)
    }

    /// Hashes a task's local inputs, except those that a predecessor's output replaces. Such an
    /// output is either named by `--input-from`, or inferred and listed in `predecessor_files`.
    pub(super) fn local_inputs(
        &self,
        mut sandbox_files: SandboxFiles,
        predecessor_files: &[Dependency],
        input_files: &mut InputFiles,
    ) -> Result<Vec<InputFile>, EnsembleError> {
        // Task numbers start at 1, so 0 selects only the dependencies that all tasks share.
        let input_from_files: Vec<Dependency> =
            self.dependencies_of(0).filter(|dependency| dependency.output().is_some()).collect();
        if let Some(name) = find_name_conflict(&input_from_files, sandbox_files.explicit_names()) {
            return Err(EnsembleError::ConflictingInputName(name.clone()));
        }
        for name in
            input_from_files.iter().chain(predecessor_files).filter_map(Dependency::input_name)
        {
            sandbox_files.remove(name);
        }
        self.complete_saved_files(&mut sandbox_files, input_files)?;
        sandbox_files.into_inputs(input_files)
    }
}

/// Returns the name of a predecessor's output that conflicts with one of `input_names` or with
/// another predecessor's output. For example, the output `d` conflicts with both `d` and `d/x`.
///
/// The output `d/x` does not conflict with the input directory `d`; it overwrites the file there.
pub(crate) fn find_name_conflict<'a>(
    dependencies: &'a [Dependency],
    input_names: &[RelPath],
) -> Option<&'a RelPath> {
    let mut outputs: BTreeMap<&str, (&RelPath, &Dependency)> = BTreeMap::new();
    for (name, dependency) in
        dependencies.iter().filter_map(|dependency| Some((dependency.input_name()?, dependency)))
    {
        if outputs
            .insert(name.as_str(), (name, dependency))
            .is_some_and(|(_, other)| other != dependency)
        {
            return Some(name);
        }
    }
    let find_ancestor = |name: &RelPath| {
        let name = name.as_str();
        name.match_indices('/').find_map(|(offset, _)| outputs.get(&name[..offset]))
    };
    let input_conflict = input_names
        .iter()
        .find_map(|name| outputs.get(name.as_str()).or_else(|| find_ancestor(name)));
    let conflict =
        input_conflict.or_else(|| outputs.values().find_map(|(name, _)| find_ancestor(name)));
    conflict.map(|(name, _)| *name)
}

#[cfg(test)]
mod tests {
    use muster_proto::TaskId;
    use muster_proto::task::DependencyKind;

    use super::*;

    #[test]
    fn input_names_conflict_except_inside_a_given_directory() {
        // Each of `outputs` is a predecessor's task id and the name of its output.
        let conflict = |outputs: &[(u64, &str)], input_names: &[&str]| {
            let path = |text: &str| RelPath::new(text).unwrap();
            let outputs = outputs.iter().map(|(task, name)| Dependency {
                first: TaskId(*task),
                last: TaskId(*task),
                kind: DependencyKind::Output(path(name)),
            });
            let input_names: Vec<RelPath> = input_names.iter().map(|name| path(name)).collect();
            find_name_conflict(&Vec::from_iter(outputs), &input_names).map(ToString::to_string)
        };
        assert_eq!(conflict(&[(1, "r"), (2, "r")], &[]).as_deref(), Some("r"));
        assert_eq!(conflict(&[(1, "r")], &["r"]).as_deref(), Some("r"));
        assert_eq!(conflict(&[(1, "d")], &["d/x"]).as_deref(), Some("d"));
        assert_eq!(conflict(&[(1, "d"), (2, "d/x")], &[]).as_deref(), Some("d"));
        assert_eq!(conflict(&[(1, "r"), (1, "r"), (2, "r2")], &["r3"]), None);
        assert_eq!(conflict(&[(1, "d/x")], &["d"]), None);
    }
}
