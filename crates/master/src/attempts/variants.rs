//! Variants: copies of a template that differ in resources, required time or CPU level. A variant's
//! *origin* is the template as the user submitted it.
//!
//! A task that ran out of a resource is rerun with a larger variant (see `second_tries`).
//!
//! With *automatic allocation*, the master chooses a task's resources from the measured usage of
//! its category. Even the task's first attempt then uses a variant.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_bookkeeping::ChildRegistry;
use muster_proto::allocation::AllocationMode;
use muster_proto::features::{PROCESSOR, suffice};
use muster_proto::fit::TimeNeed;
use muster_proto::outcome::RunResult;
use muster_proto::task::Template;
use muster_proto::{Resources, TemplateId};
use muster_sched::Scheduler;

use crate::attempts::allocation::CategoryUsage;
use crate::attempts::template_numbers::TemplateNumbers;
use crate::journal::MasterJournal;
use crate::{DurableState, Effect, MasterEvent};

/// The variants of all templates, and the counter that numbers templates and variants.
#[derive(Debug)]
pub(crate) struct Variants {
    counter: TemplateNumbers,
    variants: BTreeMap<TemplateId, Variant>,
    /// The number of each variant, by origin and settings.
    numbers: BTreeMap<(TemplateId, VariantSettings), TemplateId>,
    /// For each submitted template with automatic allocation, the variant that first attempts use.
    for_first_attempts: BTreeMap<TemplateId, TemplateId>,
    /// The resource usage of each category with automatic allocation.
    usage: BTreeMap<String, CategoryUsage>,
}

#[derive(Debug)]
struct Variant {
    /// The submitted template.
    origin: TemplateId,
    template: Arc<Template>,
}

/// The settings in which a variant differs from its submitted template.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct VariantSettings {
    pub resources: Resources,
    /// The minimum CPU level, or 0 for any CPU.
    pub processor_level: u8,
    /// How much time a worker must have left before its batch job ends.
    pub time_need: Option<TimeNeed>,
    /// Whether the variant is for first attempts.
    is_first: bool,
}

/// The workers whose sizes limit what a variant may request.
#[derive(Clone, Copy)]
pub(crate) struct KnownWorkers<'a> {
    pub sched: &'a Scheduler,
    pub children: &'a ChildRegistry,
    /// Whether workers from before a restart may still connect.
    pub may_return: bool,
}

impl Variants {
    pub fn new(counter: TemplateNumbers) -> Variants {
        Variants {
            counter,
            variants: BTreeMap::new(),
            numbers: BTreeMap::new(),
            for_first_attempts: BTreeMap::new(),
            usage: BTreeMap::new(),
        }
    }

    /// Returns the number of a new template or variant.
    pub fn number_template(&mut self, state: &DurableState) -> TemplateId {
        let is_used =
            |number| state.templates.contains_key(&number) || self.variants.contains_key(&number);
        self.counter.next_free(is_used)
    }

    /// Journals the counter, so that a restarted master does not reuse a variant's number. No
    /// assignment is sent until the record is durable.
    pub fn record_numbers(&self, journal: &mut MasterJournal, out: &mut Vec<Effect>) {
        let count = self.counter.0;
        if count != journal.state().template_count {
            journal.record_before_assignments(MasterEvent::TemplatesNumbered(count), out);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.variants.is_empty()
    }

    pub fn get(&self, template: TemplateId) -> Option<&Arc<Template>> {
        self.variants.get(&template).map(|variant| &variant.template)
    }

    /// Returns the submitted template that a variant derives from, or `template` itself if it is
    /// not a variant.
    pub fn origin(&self, template: TemplateId) -> TemplateId {
        self.variants.get(&template).map_or(template, |variant| variant.origin)
    }

    /// Returns the variant for first attempts with a submitted template, or the template itself.
    pub fn for_first_attempt(&self, template: TemplateId) -> TemplateId {
        self.for_first_attempts.get(&template).copied().unwrap_or(template)
    }

    /// Returns a task's current settings: those of `task_variant` if it has one, or else those for
    /// first attempts.
    pub(super) fn current_settings(
        &self,
        task_variant: Option<TemplateId>,
        origin: TemplateId,
        submitted: &Template,
    ) -> VariantSettings {
        let current = task_variant.unwrap_or_else(|| self.for_first_attempt(origin));
        let definition = self.get(current).map_or(submitted, Arc::as_ref);
        VariantSettings {
            resources: definition.resources,
            processor_level: required_cpu_level(definition),
            time_need: definition.time_need,
            ..VariantSettings::MIN
        }
    }

    /// Returns the variant of a submitted template with `settings`, creating it if necessary.
    pub(super) fn variant_of(
        &mut self,
        state: &DurableState,
        origin: TemplateId,
        template: &Template,
        settings: VariantSettings,
    ) -> TemplateId {
        if let Some(number) = self.numbers.get(&(origin, settings)) {
            return *number;
        }
        let number = self.number_template(state);
        let template = Arc::new(settings.apply_to(template));
        self.variants.insert(number, Variant { origin, template });
        self.numbers.insert((origin, settings), number);
        number
    }

    /// Returns the resource usage of a category with automatic allocation.
    pub(super) fn usage_of(&self, category: &str) -> Option<&CategoryUsage> {
        self.usage.get(category)
    }

    /// Records a task's resource usage if its category is allocated automatically. Returns the
    /// category if its allocations must be recomputed.
    pub(super) fn note_usage(
        &mut self,
        state: &DurableState,
        template: TemplateId,
        run_result: &RunResult,
    ) -> Option<String> {
        let template = &state.templates.get(&template)?.template;
        if template.allocation == AllocationMode::Fixed || run_result.result.is_err() {
            return None;
        }
        let category = &template.category;
        if self.usage.len() >= CATEGORIES_MAX && !self.usage.contains_key(category) {
            self.usage.pop_first();
        }
        let usage = self.usage.entry(category.clone()).or_default();
        usage.add(&run_result.measured).then(|| category.clone())
    }

    /// Returns the submitted templates of a category, each with its allocation for first attempts.
    pub(super) fn choose_allocations(
        &self,
        state: &DurableState,
        workers: KnownWorkers<'_>,
        category: &str,
    ) -> Vec<(TemplateId, Resources)> {
        let choose = |template: &Template| {
            let mode = template.allocation;
            if template.category != category || mode == AllocationMode::Fixed {
                return None;
            }
            let mut resources = self.usage_of(category)?.allocation(mode, &template.resources);
            // Take both caps, memory and cores, from a single worker, so that at least that worker
            // can run the tasks.
            let largest = workers.shapes_for(template).max_by_key(|shape| {
                (shape.memory_bytes.min(resources.memory_bytes), shape.cores_milli)
            })?;
            resources.cores_milli = resources.cores_milli.min(largest.cores_milli);
            resources.memory_bytes = resources.memory_bytes.min(largest.memory_bytes);
            (largest.memory_bytes > 0).then_some(resources)
        };
        let templates = state.templates.iter();
        let chosen = templates
            .filter_map(|(origin, journaled)| Some((*origin, choose(&journaled.template)?)));
        chosen.collect()
    }

    /// Sets the resources for first attempts with a submitted template. Returns the variant for
    /// first attempts if it has changed.
    pub(super) fn set_first_allocation(
        &mut self,
        state: &DurableState,
        origin: TemplateId,
        resources: Resources,
    ) -> Option<TemplateId> {
        let settings = VariantSettings { resources, is_first: true, ..VariantSettings::MIN };
        let template = &state.templates.get(&origin)?.template;
        let first = self.variant_of(state, origin, template, settings);
        (self.for_first_attempts.insert(origin, first) != Some(first)).then_some(first)
    }

    /// Removes and returns the variants of a submitted template.
    pub fn remove_variants_of(&mut self, origin: TemplateId) -> Vec<TemplateId> {
        if self.variants.is_empty() {
            return Vec::new();
        }
        self.for_first_attempts.remove(&origin);
        let next = TemplateId(origin.0 + 1);
        let origin_variants =
            self.numbers.range((origin, VariantSettings::MIN)..(next, VariantSettings::MIN));
        let removed: Vec<((TemplateId, VariantSettings), TemplateId)> =
            origin_variants.map(|(key, number)| (*key, *number)).collect();
        for (key, number) in &removed {
            self.numbers.remove(key);
            self.variants.remove(number);
        }
        removed.into_iter().map(|(_, number)| number).collect()
    }
}

impl<'a> KnownWorkers<'a> {
    /// Returns the resources of each kind of worker that can run a template's tasks.
    pub fn shapes_for(self, template: &'a Template) -> impl Iterator<Item = &'a Resources> {
        let plain_shapes =
            self.sched.shapes(&template.excluded).filter(|_| template.features.is_empty());
        // A worker must also have the template's counted resources, unless they are counted for the
        // whole project.
        let mut request = template.request();
        (_, request.counted) = request.counted.split_by(self.sched.project_resources());
        let needed = request.clone();
        let resources = request.resources;
        let workers_with_features =
            self.children.featured_workers().filter(move |(child, worker)| {
                !template.features.is_empty()
                    && !self.sched.is_excluded(*child, &template.excluded)
                    && suffice(&worker.features, template)
                    && needed.times_in_counted(&worker.counted) > 0
            });
        let has_counted = move |shape: &&Resources| {
            let workers = self.sched.counted_workers().filter(|worker| worker.shape == **shape);
            let mut fits = workers.map(|worker| request.times_in_counted(&worker.counted) > 0);
            // Workers without counted resources are not listed.
            if request.counted.is_empty() { fits.all(|fits| fits) } else { fits.any(|fits| fits) }
        };
        plain_shapes
            .filter(has_counted)
            .chain(workers_with_features.map(|(_, worker)| &worker.shape))
            .filter(move |shape| resources.times_in(shape) > 0)
    }
}

/// Returns the minimum CPU level of a template's tasks, or 0 for any CPU.
fn required_cpu_level(template: &Template) -> u8 {
    let needed = template.features.iter();
    let levels = needed.filter_map(|feature| feature.strip_prefix(PROCESSOR)?.parse().ok());
    levels.max().unwrap_or(0)
}

impl VariantSettings {
    /// Returns a copy of `template` with these settings applied.
    pub fn apply_to(self, template: &Template) -> Template {
        let mut template = template.clone();
        template.resources = self.resources;
        template.time_need = self.time_need;
        if self.processor_level > 0 {
            template.features.push(format!("{PROCESSOR}{}", self.processor_level));
        }
        template
    }

    /// Settings that require nothing. They are also the smallest value in sort order.
    const MIN: VariantSettings = VariantSettings {
        resources: Resources::cores(0),
        processor_level: 0,
        time_need: None,
        is_first: false,
    };
}

/// The maximum number of categories whose resource usage is tracked. Each takes a few kilobytes.
const CATEGORIES_MAX: usize = 4_096;
