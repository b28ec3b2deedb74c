//! The counted resources of the project. Only the master counts them, so children get templates
//! without them.

use std::sync::Arc;

use muster_proto::TaskId;
use muster_proto::counted::Counted;
use muster_proto::task::Template;
use muster_sched::Scheduler;

use crate::DurableState;

/// Returns what a task needs of the project, and what of its worker.
pub(crate) fn counted_needs(
    state: &DurableState,
    sched: &Scheduler,
    task: TaskId,
) -> (Counted, Counted) {
    let split =
        |(template, _): (&Template, _)| template.counted.split_by(sched.project_resources());
    state.described(task).map(split).unwrap_or_default()
}

/// Says how much of the project's resources is in use, if it has any.
pub(crate) fn project_resources_note(sched: &Scheduler) -> Option<String> {
    let used = sched.used_project_resources();
    let amounts = sched
        .project_resources()
        .iter()
        .map(|(name, total)| format!("{name} {} of {total}", used.get(name)));
    let amounts = Vec::from_iter(amounts);
    (!amounts.is_empty()).then(|| format!("resources in use: {}", amounts.join(", ")))
}

/// Returns a template without the counted resources that the project has.
pub(crate) fn for_children(template: &Arc<Template>, of_project: &Counted) -> Arc<Template> {
    if template
        .counted
        .iter()
        .all(|(name, _)| of_project.get(name) == 0)
    {
        return Arc::clone(template);
    }
    let (_, counted) = template.counted.split_by(of_project);
    Arc::new(Template {
        counted,
        ..Template::clone(template)
    })
}
