//! Gives a single task the files that its command names and that its predecessors have yet to
//! return. The local files of these names are missing or outdated.

use std::collections::BTreeSet;

use muster_plan::library::{NewTask, parse_name};
use muster_proto::TaskId;
use muster_proto::os_text::text_of;
use muster_proto::task::{Dependency, DependencyKind, Merge, WHOLE_DIRECTORY};
use muster_study::paths::normalize;

use super::QueueState;

/// Adds a dependency on each pending output that `task` names. If a predecessor has not named its
/// outputs, the task gets all of them.
pub(super) fn take_from_predecessors(state: &QueueState, task: &mut NewTask) {
    let awaited = task.dependencies.iter().filter(|dependency| {
        dependency.kind == DependencyKind::Succeeded && dependency.first != TaskId(0)
    });
    let pending =
        Vec::from_iter(awaited.flat_map(|range| state.pending_outputs((range.first, range.last))));
    let Some(current_dir) = pending.first().and_then(|_| std::env::current_dir().ok()) else {
        return;
    };
    let mut named = BTreeSet::from_iter(task.named_paths());
    let declared = task.dependencies.iter().filter_map(Dependency::input_name);
    for name in
        declared.map(|name| name.as_str()).chain(task.inputs.iter().map(|input| &*input.name))
    {
        named.remove(&normalize(name));
    }
    for (number, outputs) in pending.into_iter().filter(|_| !named.is_empty()) {
        let kinds = outputs.iter().filter_map(|output| {
            let path = text_of(output.path.as_ref()?.strip_prefix(&current_dir).ok()?);
            if output.name == WHOLE_DIRECTORY {
                let merge = Merge::of_all_outputs(TaskId(number), &path, 0)?;
                return Some(DependencyKind::Merge(Box::new(merge)));
            }
            let name = parse_name(named.get(&path)?).ok()?;
            Some(DependencyKind::of_output(parse_name(&output.name).ok()?, name))
        });
        let producer = TaskId(number);
        task.dependencies.extend(kinds.map(|kind| Dependency {
            first: producer,
            last: producer,
            kind,
        }));
    }
}
