//! Project-wide counted resources, such as software licences. Only the master tracks their use, so
//! they are removed from the templates that it sends to workers and foremen.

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

/// Returns `template` without its requests for project-wide resources.
pub(crate) fn without_project_resources(
    template: &Arc<Template>,
    project_resources: &Counted,
) -> Arc<Template> {
    if template.counted.iter().all(|(name, _)| project_resources.get(name) == 0) {
        return Arc::clone(template);
    }
    let (_, counted) = template.counted.split_by(project_resources);
    Arc::new(Template { counted, ..Template::clone(template) })
}
