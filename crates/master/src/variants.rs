//! Variants of templates: the same tasks with other resources, or for processors of a higher level.
//!
//! A task that has exceeded its memory or disk, or met an instruction that its processor does not have, gets a variant with more,
//! without being charged. Tasks whose allocation follows their category begin with one that fits what others have used.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::allocation::AllocationMode;
use muster_proto::features::PROCESSOR;
use muster_proto::outcome::{Failure, Resource, RunResult};
use muster_proto::task::Template;
use muster_proto::{AttemptNo, Resources, TaskId, TemplateId};

use crate::Master;
use crate::allocation::CategoryUsage;
use crate::history::TaskEvent;

/// The variants of all templates.
#[derive(Debug, Default)]
pub(crate) struct Variants {
    variants: BTreeMap<TemplateId, Variant>,
    numbers: BTreeMap<(TemplateId, Difference), TemplateId>,
    /// The variants of first attempts, by submitted template.
    first: BTreeMap<TemplateId, TemplateId>,
    /// What the tasks of each category have used, if their allocation follows that.
    usage: BTreeMap<String, CategoryUsage>,
}

#[derive(Debug)]
struct Variant {
    /// The submitted template.
    origin: TemplateId,
    template: Arc<Template>,
}

/// What a variant has of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Difference {
    resources: Resources,
    /// The level that its processor needs at least; 0 for any.
    processor_level: u8,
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
        let mut template = template.clone();
        template.resources = difference.resources;
        if difference.processor_level > 0 {
            template
                .features
                .push(format!("{PROCESSOR}{}", difference.processor_level));
        }
        let template = Arc::new(template);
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
    /// Lets a task that has lacked something run again where it has more of that, without being charged. Returns the event of the
    /// attempt; none if no worker has more, or if more does not help.
    pub(crate) fn give_more(
        &mut self,
        attempt_no: AttemptNo,
        task: TaskId,
        ran: &RunResult,
    ) -> Option<TaskEvent> {
        let failure = ran.result.as_ref().err()?;
        let origin = self.state.open.get(&task)?.template;
        let submitted = Arc::clone(&self.state.templates.get(&origin)?.template);
        let own = self.live_tasks.get(&task).and_then(|live| live.variant);
        let present = own.unwrap_or_else(|| self.variants.first(origin));
        let contents = self.variants.get(present).unwrap_or(&submitted);
        let mut difference = Difference {
            resources: contents.resources,
            processor_level: needed_level(contents),
            is_first: false,
        };
        let event = if let Failure::Exhausted {
            resource, limit, ..
        } = failure
        {
            let amount = extensible(&mut difference.resources, *resource)?;
            // The allocation of first attempts may be another by now.
            let before = own.map_or(*limit, |_| *amount);
            *amount = self.more_than(before, &submitted, *resource)?;
            TaskEvent::NeedsMore(attempt_no, *resource)
        } else if let Failure::Signal(SIGILL) | Failure::Exit(SIGILL_OF_SHELL) = failure {
            let level = ran.measured.processor_level;
            let is_known = level > 0 && level >= difference.processor_level;
            if !is_known || self.children.processor_level() <= level {
                return None;
            }
            difference.processor_level = level + 1;
            TaskEvent::NeedsProcessor(attempt_no, level)
        } else {
            return None;
        };
        let variant = self.variant_of(origin, &submitted, difference);
        self.live_tasks.or_default(task).variant = Some(variant);
        Some(event)
    }

    /// Returns the variant of a submitted template that differs in this, made if there is none.
    fn variant_of(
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

    /// Returns the amount for a task that had `before` and needs more: twice that, as far as a worker has so much. It may exceed what
    /// its submit asks for once.
    fn more_than(&self, before: u64, submitted: &Template, resource: Resource) -> Option<u64> {
        let amount = |resources: &Resources| {
            let mut resources = *resources;
            extensible(&mut resources, resource).map_or(0, |amount| *amount)
        };
        let asked = amount(&submitted.resources);
        if asked > 0 && before > asked {
            return None;
        }
        let usage = self.variants.usage.get(&submitted.category);
        let used = usage.map_or(0, |usage| usage.greatest(resource));
        let mut more = before.saturating_mul(2).max(used);
        if before < asked {
            more = more.min(asked);
        }
        let at_workers = self.sched.greatest(&submitted.resources, amount);
        Some(more.min(at_workers)).filter(|more| *more > before)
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
            // Tasks that are limited in number or paced stay together.
            let is_limited = template.running_max.is_some() || template.start_interval.is_some();
            let Some(usage) = self.variants.usage.get(category) else {
                return;
            };
            if mode == AllocationMode::Fixed || is_limited {
                continue;
            }
            let mut resources = usage.allocation(mode, &template.resources);
            let cores = |shape: &Resources| u64::from(shape.cores_milli);
            let most = self.sched.greatest(&template.resources, cores);
            resources.cores_milli = resources
                .cores_milli
                .min(u32::try_from(most).unwrap_or(u32::MAX));
            let most = self
                .sched
                .greatest(&template.resources, |shape| shape.memory_bytes);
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
            processor_level: 0,
            is_first: true,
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

/// The amount of a resource of which a task can have more than it had.
fn extensible(resources: &mut Resources, resource: Resource) -> Option<&mut u64> {
    match resource {
        Resource::Memory => Some(&mut resources.memory_bytes),
        Resource::Disk => Some(&mut resources.disk_bytes),
        Resource::Files | Resource::Processes => None,
    }
}

/// The level that the processor of a template's tasks needs at least; 0 for any.
fn needed_level(template: &Template) -> u8 {
    let needed = template.features.iter();
    let levels = needed.filter_map(|feature| feature.strip_prefix(PROCESSOR)?.parse().ok());
    levels.max().unwrap_or(0)
}

impl Difference {
    /// The first in order.
    const LEAST: Difference = Difference {
        resources: Resources::cores(0),
        processor_level: 0,
        is_first: false,
    };
}

/// The signal of a process that has met an instruction which its processor does not have.
const SIGILL: i32 = 4;
/// The exit code by which a shell reports it.
const SIGILL_OF_SHELL: i32 = 128 + SIGILL;
/// Categories whose use of resources is remembered: some kilobytes each.
const CATEGORIES_MAX: usize = 4_096;
