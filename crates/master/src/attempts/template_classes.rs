//! Maps templates to scheduler classes.
//!
//! Each variant has its own class.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::TemplateId;
use muster_proto::allocation::AllocationMode;
use muster_proto::task::Algorithm;
use muster_sched::{ClassId, ClassSpec, LimitGroup, Scheduler};

use crate::DurableState;
use crate::attempts::project_resources::without_project_resources;
use crate::attempts::variants::Variants;

/// The scheduler class of each template that is in use.
#[derive(Debug, Default)]
pub(crate) struct TemplateClasses {
    by_template: BTreeMap<TemplateId, ClassId>,
    /// Templates whose tasks read outputs that were left at a site, and so prefer to run there.
    near_outputs: BTreeSet<TemplateId>,
}

impl TemplateClasses {
    /// Returns the class of a template, if it has one yet.
    pub fn get(&self, template: TemplateId) -> Option<ClassId> {
        self.by_template.get(&template).copied()
    }

    /// Returns the class for `template`, creating the class if necessary. If the template's tasks
    /// currently use a variant for their first attempt, returns the variant's class.
    pub fn acquire(
        &mut self,
        state: &DurableState,
        variants: &Variants,
        sched: &mut Scheduler,
        template: TemplateId,
    ) -> Option<ClassId> {
        let template = variants.for_first_attempt(template);
        if let Some(class) = self.get(template) {
            return Some(class);
        }
        let journaled = state.templates.get(&template);
        let definition = journaled.map(|journaled| &journaled.template);
        let definition = definition.or_else(|| variants.get(template))?;
        let project_resources = sched.project_resources();
        let mut spec =
            ClassSpec::of(state.master, &without_project_resources(definition, project_resources));
        // Project-wide resources, such as licences, are counted apart from a worker's resources.
        (spec.project_resources, _) = definition.counted.split_by(project_resources);
        let submitted_id = variants.origin(template);
        if self.near_outputs.contains(&submitted_id)
            && spec.policy.algorithm == Algorithm::FirstCome
        {
            spec.policy.algorithm = Algorithm::CachedFiles;
        }
        // `needs_permits` means that the master limits how these tasks start. This is the master's
        // own scheduler, so replace the flag with the limits themselves. They are shared by all
        // tasks with the same submit ID or, if there is none, with the same original template.
        if std::mem::take(&mut spec.needs_permits) {
            (spec.leased_max, spec.start_interval) =
                (definition.running_max, definition.start_interval);
            spec.group = Some(definition.submit.map_or(
                LimitGroup::Template(definition.first_template.unwrap_or(submitted_id)),
                LimitGroup::Submit,
            ));
        }
        if submitted_id != template || definition.allocation != AllocationMode::Fixed {
            // Do not share this class with other templates. When the automatic allocation changes,
            // all waiting tasks of the class move to a new variant of this template.
            spec.template = Some(template);
        }
        let class = sched.acquire_class(spec);
        self.by_template.insert(template, class);
        Some(class)
    }

    /// Records that a template's tasks read other tasks' outputs, and should run at the sites that
    /// store those outputs. Does not affect existing classes.
    pub fn place_near_outputs(&mut self, template: TemplateId) {
        self.near_outputs.insert(template);
    }

    /// Makes an updated template prefer the same sites as the `old` template.
    pub fn place_like(&mut self, template: TemplateId, old: TemplateId) {
        if self.near_outputs.contains(&old) {
            self.place_near_outputs(template);
        }
    }

    /// Releases the class of a template that has no more tasks.
    pub fn release(&mut self, template: TemplateId, sched: &mut Scheduler) {
        self.near_outputs.remove(&template);
        if let Some(class) = self.by_template.remove(&template) {
            sched.release_class(class);
        }
    }
}
