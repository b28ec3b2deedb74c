//! The counted resources of the project. Only the master counts them, so children get templates
//! without them.

use std::sync::Arc;

use muster_proto::counted::Counted;
use muster_proto::reason::NoteKind;
use muster_proto::task::Template;
use muster_sched::Scheduler;

/// Returns a status note on the usage of the project's counted resources, if it has any.
pub(crate) fn project_resources_note(sched: &Scheduler) -> Option<NoteKind> {
    let total = sched.project_resources();
    (!total.is_empty()).then(|| NoteKind::ProjectResources {
        used: sched.used_project_resources().clone(),
        total: total.clone(),
    })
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
