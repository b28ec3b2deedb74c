//! Maps templates to the classes of the scheduler.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::TemplateId;
use muster_proto::allocation::AllocationMode;
use muster_proto::task::Algorithm;
use muster_sched::{ClassId, ClassSpec, LimitGroup, Scheduler};

use crate::DurableState;
use crate::attempts::project_resources::for_children;
use crate::attempts::variants::Variants;

/// The classes that the master holds in its scheduler.
#[derive(Debug, Default)]
pub(crate) struct TemplateClasses {
    by_template: BTreeMap<TemplateId, ClassId>,
    /// Templates whose tasks read site outputs, and therefore prefer the sites that have them.
    near_outputs: BTreeSet<TemplateId>,
}

impl TemplateClasses {
    /// Returns the class of a template, if it has one yet.
    pub fn get(&self, template: TemplateId) -> Option<ClassId> {
        self.by_template.get(&template).copied()
    }

    /// Returns the class of a variant, or of first attempts with a submitted template. Creates the
    /// class if necessary.
    pub fn acquire(
        &mut self,
        state: &DurableState,
        variants: &Variants,
        sched: &mut Scheduler,
        template: TemplateId,
    ) -> Option<ClassId> {
        let template = variants.first(template);
        if let Some(class) = self.get(template) {
            return Some(class);
        }
        let shared = state.templates.get(&template);
        let contents = shared.map(|shared| &shared.template);
        let contents = contents.or_else(|| variants.get(template))?;
        let of_project = sched.project_resources();
        let mut spec = ClassSpec::of(state.master, &for_children(contents, of_project));
        (spec.of_project, _) = contents.counted.split_by(of_project);
        let origin = variants.origin(template);
        if self.near_outputs.contains(&origin) && spec.policy.algorithm == Algorithm::FirstCome {
            spec.policy.algorithm = Algorithm::CachedFiles;
        }
        if std::mem::take(&mut spec.needs_permits) {
            (spec.leased_max, spec.start_interval) =
                (contents.running_max, contents.start_interval);
            spec.group = Some(contents.submit.map_or(
                LimitGroup::Template(contents.first_template.unwrap_or(origin)),
                LimitGroup::Submit,
            ));
        }
        if origin != template || contents.allocation != AllocationMode::Fixed {
            // A new allocation moves all waiting tasks of the class to a variant of this template.
            spec.template = Some(template);
        }
        let class = sched.acquire_class(spec);
        self.by_template.insert(template, class);
        Some(class)
    }

    /// Makes a template's future classes prefer the sites that have their inputs.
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
