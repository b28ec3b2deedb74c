//! Variants of templates: the same tasks with other resources, or for processors of a higher level.
//!
//! A second try has a variant with more (see `second_tries`). Tasks whose allocation follows their category begin with one that fits what others have used.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::allocation::AllocationMode;
use muster_proto::features::{PROCESSOR, suffice};
use muster_proto::outcome::RunResult;
use muster_proto::task::Template;
use muster_proto::{Capabilities, Resources, TaskId, TemplateId};

use crate::Master;
use crate::attempts::allocation::CategoryUsage;

/// The variants of all templates.
#[derive(Debug, Default)]
pub(crate) struct Variants {
    variants: BTreeMap<TemplateId, Variant>,
    numbers: BTreeMap<(TemplateId, Difference), TemplateId>,
    /// The variants of first attempts, by submitted template.
    first: BTreeMap<TemplateId, TemplateId>,
    /// What the tasks of each category have used, if their allocation follows that.
    pub usage: BTreeMap<String, CategoryUsage>,
}

#[derive(Debug)]
struct Variant {
    /// The submitted template.
    origin: TemplateId,
    template: Arc<Template>,
}

/// What a variant has of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Difference {
    pub resources: Resources,
    /// The level that its processor needs at least; 0 for any.
    pub processor_level: u8,
    /// Whether its tasks have inputs within archives of other tasks' outputs.
    has_pack: bool,
    /// Whether it is for first attempts.
    is_first: bool,
}

impl Variants {
    pub fn is_empty(&self) -> bool {
        self.variants.is_empty()
    }

    pub fn get(&self, template: TemplateId) -> Option<&Arc<Template>> {
        self.variants
            .get(&template)
            .map(|variant| &variant.template)
    }

    /// The submitted template of a variant, or the template itself.
    pub fn origin(&self, template: TemplateId) -> TemplateId {
        self.variants
            .get(&template)
            .map_or(template, |variant| variant.origin)
    }

    /// The template by which first attempts at the tasks of a submitted one run.
    pub fn first(&self, template: TemplateId) -> TemplateId {
        self.first.get(&template).copied().unwrap_or(template)
    }

    /// Adds the variant `number` of a submitted template.
    fn add(
        &mut self,
        number: TemplateId,
        origin: TemplateId,
        template: &Template,
        difference: Difference,
    ) {
        let template = Arc::new(difference.apply_to(template));
        self.variants.insert(number, Variant { origin, template });
        self.numbers.insert((origin, difference), number);
    }

    /// Removes the variants of a submitted template; returns them.
    pub fn remove_of(&mut self, origin: TemplateId) -> Vec<TemplateId> {
        if self.variants.is_empty() {
            return Vec::new();
        }
        self.first.remove(&origin);
        let next = TemplateId(origin.0 + 1);
        let of_origin = self
            .numbers
            .range((origin, Difference::LEAST)..(next, Difference::LEAST));
        let removed: Vec<((TemplateId, Difference), TemplateId)> =
            of_origin.map(|(key, number)| (*key, *number)).collect();
        for (key, number) in &removed {
            self.numbers.remove(key);
            self.variants.remove(number);
        }
        removed.into_iter().map(|(_, number)| number).collect()
    }
}

impl Master {
    /// Returns the template by which the next attempt at an open task runs.
    pub(crate) fn variant_for(&mut self, task: TaskId) -> Option<TemplateId> {
        self.fit_second_try(task);
        let open = self.state.open.get(&task)?;
        let (origin, has_pack) = (
            open.template,
            open.body.made_inputs().iter().any(|it| it.pack.is_some()),
        );
        let own = self.live_tasks.get(&task).and_then(|live| live.variant);
        if !has_pack {
            return Some(own.unwrap_or(origin));
        }
        let submitted = Arc::clone(&self.state.templates.get(&origin)?.template);
        let difference = Difference {
            has_pack,
            ..self.difference_of(task, origin, &submitted)
        };
        Some(self.variant_of(origin, &submitted, difference))
    }

    /// Returns what the attempts at a task have at present.
    pub(crate) fn difference_of(
        &self,
        task: TaskId,
        origin: TemplateId,
        submitted: &Arc<Template>,
    ) -> Difference {
        let own = self.live_tasks.get(&task).and_then(|live| live.variant);
        let present = own.unwrap_or_else(|| self.variants.first(origin));
        let contents = self.variants.get(present).unwrap_or(submitted);
        Difference {
            resources: contents.resources,
            processor_level: needed_level(contents),
            ..Difference::LEAST
        }
    }

    /// Returns the shapes of the workers that can run the tasks of a template. Earlier releases do
    /// not say their features, and are assumed to have all.
    pub(crate) fn shapes_for<'a>(
        &'a self,
        template: &'a Template,
    ) -> impl Iterator<Item = &'a Resources> {
        let is_known = |has: Capabilities| {
            !template.features.is_empty() && has.contains(Capabilities::SNAPSHOTS)
        };
        let unknown = self
            .sched
            .shapes()
            .filter(move |(_, has)| !is_known(*has))
            .map(|(shape, _)| shape);
        let (_, counted) = template.counted.split_by(self.sched.project_resources());
        let needed = counted.clone();
        let featured = self.children.featured_workers().filter(move |it| {
            !template.features.is_empty()
                && suffice(&it.features, template)
                && needed.times_in(&it.counted) > 0
        });
        let has_counted = move |shape: &&Resources| {
            counted.is_empty()
                || self
                    .sched
                    .counted_workers()
                    .any(|it| it.shape == **shape && counted.times_in(&it.counted) > 0)
        };
        unknown
            .filter(has_counted)
            .chain(featured.map(|it| &it.shape))
            .filter(|shape| template.resources.times_in(shape) > 0)
    }

    /// Returns the variant of a submitted template that differs in this, made if there is none.
    pub(crate) fn variant_of(
        &mut self,
        origin: TemplateId,
        template: &Template,
        difference: Difference,
    ) -> TemplateId {
        if let Some(number) = self.variants.numbers.get(&(origin, difference)) {
            return *number;
        }
        let number = self.number_template();
        self.variants.add(number, origin, template, difference);
        number
    }

    /// Notes what a task has used, if those of its category get resources by that.
    pub(crate) fn note_usage(&mut self, template: TemplateId, ran: &RunResult) {
        let Some(shared) = self.state.templates.get(&template) else {
            return;
        };
        if shared.template.allocation == AllocationMode::Fixed || ran.result.is_err() {
            return;
        }
        let category = shared.template.category.clone();
        if self.variants.usage.len() >= CATEGORIES_MAX
            && !self.variants.usage.contains_key(&category)
        {
            self.variants.usage.pop_first();
        }
        let usage = self.variants.usage.entry(category.clone()).or_default();
        if usage.add(&ran.measured) {
            self.choose_allocations(&category);
        }
    }

    /// Gives the waiting tasks of a category what others have used.
    fn choose_allocations(&mut self, category: &str) {
        let templates = self.state.templates.iter();
        let alike = templates.filter(|(_, shared)| shared.template.category == category);
        let alike: Vec<(TemplateId, Arc<Template>)> = alike
            .map(|(number, shared)| (*number, Arc::clone(&shared.template)))
            .collect();
        for (origin, template) in alike {
            let mode = template.allocation;
            let Some(usage) = self.variants.usage.get(category) else {
                return;
            };
            if mode == AllocationMode::Fixed {
                continue;
            }
            let mut resources = usage.allocation(mode, &template.resources);
            // One worker must have both.
            let largest = self.shapes_for(&template).max_by_key(|shape| {
                (
                    shape.memory_bytes.min(resources.memory_bytes),
                    shape.cores_milli,
                )
            });
            let Some(&Resources {
                cores_milli,
                memory_bytes: most,
                ..
            }) = largest
            else {
                continue;
            };
            resources.cores_milli = resources.cores_milli.min(cores_milli);
            resources.memory_bytes = resources.memory_bytes.min(most);
            if most > 0 {
                self.begin_with(origin, &template, resources);
            }
        }
    }

    /// Sets the resources of first attempts at the tasks of a submitted template, those that wait included.
    fn begin_with(&mut self, origin: TemplateId, template: &Template, resources: Resources) {
        let difference = Difference {
            resources,
            is_first: true,
            ..Difference::LEAST
        };
        let before = self.variants.first(origin);
        let first = self.variant_of(origin, template, difference);
        if first == before {
            return;
        }
        let waiting = self.classes.get(before);
        self.variants.first.insert(origin, first);
        if let (Some(from), Some(to)) = (waiting, self.class_of(first)) {
            self.sched.move_waiting(from, to);
        }
    }
}

/// The level that the processor of a template's tasks needs at least; 0 for any.
fn needed_level(template: &Template) -> u8 {
    let needed = template.features.iter();
    let levels = needed.filter_map(|feature| feature.strip_prefix(PROCESSOR)?.parse().ok());
    levels.max().unwrap_or(0)
}

impl Difference {
    /// Returns the variant of a submitted template that differs in this.
    pub fn apply_to(self, template: &Template) -> Template {
        let mut template = template.clone();
        template.resources = self.resources;
        if self.has_pack {
            template.body_needs = template.body_needs | Capabilities::PACKED_INPUTS;
        }
        if self.processor_level > 0 {
            template
                .features
                .push(format!("{PROCESSOR}{}", self.processor_level));
        }
        template
    }

    /// The first in order.
    const LEAST: Difference = Difference {
        resources: Resources::cores(0),
        processor_level: 0,
        has_pack: false,
        is_first: false,
    };
}

/// Categories whose use of resources is remembered: some kilobytes each.
const CATEGORIES_MAX: usize = 4_096;
