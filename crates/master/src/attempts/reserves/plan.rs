//! Plans the reserves: decides which waiting tasks each site may start while the master is
//! unreachable.
//!
//! Each site asks for enough work to last a given time (`offer.span`), for example one hour. The
//! planner walks the queue in scheduling order, and gives each task to the site that has the least
//! work so far, measured in time.
//!
//! A task's *holder* is the site that already has the task in its reserve. The task stays there
//! unless that site has much more work than another, because moving a task means sending its inputs
//! again.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use muster_proto::limits::{
    RESERVE_BYTES_MAX, RESERVED_PER_SLOT_UNMEASURED, RESERVED_TASK_BYTES_MAX, RESERVED_TASKS_MAX,
};
use muster_proto::task::{FileRef, Template};
use muster_proto::wire::{ReserveOffer, ReserveState};
use muster_proto::{Digest, LinkId, Peer, Role, Span, TaskId, TemplateId, Time};
use muster_sched::{ChildId, ClassId, PoolTracker, QueueWalk};

use crate::attempts::leases::Leases;
use crate::{DurableState, OpenTask};

/// The changes that bring the reserves up to date.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub withdrawn: Vec<TaskId>,
    pub sites: Vec<SiteAdditions>,
    /// The number of tasks that the planner examined.
    examined_count: usize,
    /// Whether the plan added as many tasks as one plan may (see `GROWTH_LIMIT_MIN`), so that
    /// another plan must follow.
    is_partial: bool,
}

/// The tasks to add to one foreman's reserve.
#[derive(Debug)]
pub(super) struct SiteAdditions {
    pub foreman: Peer,
    pub summary: SiteSummary,
    pub tasks: Vec<TaskId>,
}

/// The last plan's estimates for a site, shown in the status.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SiteSummary {
    /// The time that the reserve lasts, divided by its number of tasks. `None` if unknown.
    pub time_per_task: Option<Span>,
    /// What keeps the site from getting more tasks: no workers, or no space for inputs.
    pub obstacle: Option<ReserveState>,
}

pub(super) struct Planner<'a> {
    state: &'a DurableState,
    leases: &'a Leases,
    pools: &'a PoolTracker,
    sites: Vec<SitePlan<'a>>,
    /// The cached size in bytes of each template (the settings and inputs that tasks share).
    template_sizes: BTreeMap<TemplateId, usize>,
}

/// One site's reserve while it is being planned.
struct SitePlan<'a> {
    foreman: &'a Peer,
    child: ChildId,
    link: LinkId,
    offer: &'a ReserveOffer,
    /// How long the planned tasks would keep the site busy. CPU-only tasks (index 0) and GPU tasks
    /// (index 1) are summed separately, because they run side by side.
    planned_work: [Span; 2],
    /// The planned work for each submitter.
    work_by_submitter: BTreeMap<Option<&'a str>, Span>,
    tasks: u64,
    /// Whether the run time of any planned task is a guess.
    has_unmeasured: bool,
    lacks_space: bool,
    templates: BTreeSet<TemplateId>,
    /// Templates whose inputs exceed the remaining space.
    oversized_templates: BTreeSet<TemplateId>,
    /// The size of the planned task descriptions and templates, without their input files.
    description_bytes: usize,
    inputs: HashSet<Digest>,
    input_bytes: u64,
    added: Vec<TaskId>,
}

/// How a class of similar tasks would run at one site: its run time and the available slots.
#[derive(Clone, Copy)]
struct ClassAtSite {
    /// The index into `Planner::sites`.
    site: usize,
    /// The index into `SitePlan::planned_work`: 0 for CPU-only tasks, 1 for GPU tasks.
    work_index: usize,
    run_time: Span,
    is_measured: bool,
    slots: u64,
}

impl<'a> Planner<'a> {
    pub fn new(state: &'a DurableState, leases: &'a Leases, pools: &'a PoolTracker) -> Self {
        let sites = leases.reserves.sites.iter().filter(|(_, site)| site.takes_tasks());
        let sites = sites.filter_map(|(foreman, site)| {
            let (child, link) = site.connection?;
            Some(SitePlan {
                foreman,
                child,
                link,
                offer: site.requested.as_ref()?,
                planned_work: [Span::ZERO; 2],
                work_by_submitter: BTreeMap::new(),
                tasks: 0,
                has_unmeasured: false,
                lacks_space: false,
                templates: BTreeSet::new(),
                oversized_templates: BTreeSet::new(),
                description_bytes: 0,
                inputs: HashSet::new(),
                input_bytes: 0,
                added: Vec::new(),
            })
        });
        Planner { state, leases, pools, sites: sites.collect(), template_sizes: BTreeMap::new() }
    }

    /// Plans all reserves. Costs O(reserved tasks x sites).
    pub fn plan(mut self) -> Plan {
        let entries = &self.state.reserves;
        let at_unplanned_sites =
            entries.iter().filter(|(_, entry)| self.index_of(&entry.holder).is_none()).count();
        let (mut plan, mut kept, mut added_count) = (Plan::default(), HashSet::new(), 0);
        let mut sites_by_class = BTreeMap::new();
        let mut walk = QueueWalk::new(&self.leases.sched);
        while plan.examined_count < EXAMINED_MAX
            && at_unplanned_sites + kept.len() + added_count < RESERVED_TASKS_MAX
            && let Some((key, class)) = walk.next()
        {
            // Limit the growth per plan, so that little effort is wasted if tasks finish as fast as
            // they are reserved.
            if added_count >= GROWTH_LIMIT_MIN.max(entries.len())
                && entries.len() + added_count < RESERVED_TASKS_MAX
            {
                plan.is_partial = true;
                break;
            }
            plan.examined_count += 1;
            let holder = match entries.get(key.task).map(|entry| self.index_of(&entry.holder)) {
                // The holder is not being planned, for example while disconnected. It keeps the
                // task.
                Some(None) => continue,
                holder => holder.flatten(),
            };
            let eligible: &Vec<ClassAtSite> =
                sites_by_class.entry(class).or_insert_with(|| self.eligible_sites(class));
            match self.choose_site(key.task, holder, eligible) {
                Some(site) if Some(site) == holder => drop(kept.insert(key.task)),
                Some(site) => {
                    added_count += 1;
                    plan.withdrawn.extend(holder.map(|_| key.task));
                    self.sites[site].added.push(key.task);
                }
                None if holder.is_none()
                    && eligible.iter().all(|at_site| self.sites[at_site.site].is_full(at_site)) =>
                {
                    walk.skip_class(class)
                }
                None => {}
            }
        }
        if !plan.is_partial {
            let surplus = entries.iter().filter(|(task, entry)| {
                !kept.contains(task) && self.index_of(&entry.holder).is_some()
            });
            plan.withdrawn = surplus.map(|(task, _)| task).collect();
        }
        let finish = |site: SitePlan<'_>| SiteAdditions {
            foreman: site.foreman.clone(),
            summary: site.summary(self.leases),
            tasks: site.added,
        };
        plan.sites = self.sites.into_iter().map(finish).collect();
        plan
    }

    fn index_of(&self, foreman: &Peer) -> Option<usize> {
        self.sites.binary_search_by(|site| site.foreman.cmp(foreman)).ok()
    }

    /// Returns the sites that may run the tasks of `class` while the master is unreachable.
    fn eligible_sites(&self, class: ClassId) -> Vec<ClassAtSite> {
        let Leases { sched, children, .. } = self.leases;
        let Some(needs) = sched.describe_reservable(class) else {
            return Vec::new();
        };
        let describe_site = |(index, site): (usize, &SitePlan<'_>)| {
            let has_features = needs.features.is_empty()
                || children.featured_workers().any(|(child, worker)| {
                    child == site.child
                        && needs
                            .features
                            .split(' ')
                            .all(|feature| worker.features.contains(feature))
                });
            let site_slots = sched.reserve_slots(class, site.child, site.offer);
            let slots = u64::max(
                if has_features { site_slots.workers } else { 0 },
                if self.pools.refuses(site.link, &needs) { 0 } else { site_slots.pools },
            );
            let (measured, span) = (sched.reserve_run_time(class, site.child), site.offer.span);
            (slots > 0 && site.offer.people.allow_person(needs.submitter.as_deref())).then(|| {
                ClassAtSite {
                    site: index,
                    work_index: (needs.resources.gpus > 0).into(),
                    // Cap the run time at the reserve's duration, so that each slot gets one task
                    // even if the task runs longer.
                    run_time: measured
                        .map_or(Span(span.0.div_ceil(RESERVED_PER_SLOT_UNMEASURED)), |time| {
                            time.min(span)
                        }),
                    is_measured: measured.is_some(),
                    slots,
                }
            })
        };
        self.sites.iter().enumerate().filter_map(describe_site).collect()
    }

    /// Chooses a site for a task and adds the task to that site's plan. Returns the site's index.
    fn choose_site(
        &mut self,
        task: TaskId,
        holder: Option<usize>,
        eligible: &[ClassAtSite],
    ) -> Option<usize> {
        let (template, open_task) = self.state.task_with_template(task)?;
        let template_bytes =
            *self.template_sizes.entry(open_task.template).or_insert_with(|| template.weight());
        if !template.suits_reserve()
            || template_bytes + open_task.body.weight() > RESERVED_TASK_BYTES_MAX
            || self.needs_master(task, open_task)
        {
            return None;
        }
        // Let the current holder keep tasks even if its reserve exceeds the requested duration,
        // because run time estimates fluctuate. The margin is larger for a task with inputs, which
        // would have to be sent again.
        let keep_limit_percent = if task_inputs(open_task).next().is_some() { 300 } else { 150 };
        let mut candidates = Vec::new();
        for at_site in eligible {
            let site = &mut self.sites[at_site.site];

            let may_keep = Some(at_site.site) == holder
                && site.planned_work[at_site.work_index].0
                    < site.offer.span.0 * keep_limit_percent / 100;
            if (may_keep || !site.is_full(at_site))
                && !reads_other_site(self.state, open_task, site.foreman)
                && site.has_space(template, open_task)
            {
                candidates.push((site.planned_work[at_site.work_index], at_site));
            }
        }
        let least_work = candidates.iter().map(|(work, _)| work.0).min()?;
        // Drop the sites with more than 1.5 times the least work, plus one task's run time.
        candidates
            .retain(|(work, at_site)| work.0 <= least_work + least_work / 2 + at_site.run_time.0);
        // Prefer the holder, then the site that lacks the fewest input bytes, then a site with
        // nearly the least work.
        let (_, at_site) = candidates.into_iter().min_by_key(|(work, at_site)| {
            let site = &self.sites[at_site.site];
            (
                Some(at_site.site) != holder,
                site.missing_bytes(task_inputs(open_task)),
                work.0 > least_work + at_site.run_time.0,
                // Next, prefer the site with the least work from this submitter. Every site shares
                // its slots among all submitters, so it needs tasks from each of them.
                site.work_by_submitter.get(&template.submitter.as_deref()),
                *work,
            )
        })?;
        self.sites[at_site.site].add(at_site, template, open_task);
        Some(at_site.site)
    }

    /// Returns whether the task's next attempt needs the master, to adjust its resources or to
    /// update its inputs.
    fn needs_master(&self, task: TaskId, open_task: &OpenTask) -> bool {
        self.leases.tasks.variant_of(task).is_some()
            || !self.state.recomputed.is_empty()
                && !self.state.recomputed.new_input_versions(&open_task.body).is_empty()
    }
}

impl<'a> SitePlan<'a> {
    fn is_full(&self, at_site: &ClassAtSite) -> bool {
        self.planned_work[at_site.work_index] >= self.offer.span
            || self.description_bytes >= RESERVE_BYTES_MAX
    }

    /// Returns whether the task's inputs fit in the site's remaining space, and records a shortage.
    fn has_space(&mut self, template: &Template, open_task: &OpenTask) -> bool {
        let bytes_left = self.offer.input_bytes_max.saturating_sub(self.input_bytes);
        let mut missing = self.missing_bytes(task_inputs(open_task));
        if self.oversized_templates.contains(&open_task.template) {
            return false;
        }
        if !self.templates.contains(&open_task.template) && missing <= bytes_left {
            missing = missing
                .saturating_add(self.missing_bytes(template.files().map(|input| input.file)));
            self.oversized_templates.extend((missing > bytes_left).then_some(open_task.template));
        }
        self.lacks_space |= missing > bytes_left;
        missing <= bytes_left
    }

    fn missing_bytes(&self, files: impl Iterator<Item = FileRef>) -> u64 {
        files
            .filter(|file| !self.inputs.contains(&file.digest))
            .fold(0, |sum, file| sum.saturating_add(file.bytes))
    }

    fn add(&mut self, at_site: &ClassAtSite, template: &'a Template, open_task: &OpenTask) {
        let new_template = self.templates.insert(open_task.template).then_some(template);
        let shared = new_template.into_iter().flat_map(Template::files).map(|input| input.file);
        for file in shared.chain(task_inputs(open_task)) {
            if self.inputs.insert(file.digest) {
                self.input_bytes += file.bytes;
            }
        }
        self.description_bytes +=
            open_task.body.weight() + new_template.map_or(0, Template::weight);
        let time = Span(at_site.run_time.0.div_ceil(at_site.slots).max(1));
        self.planned_work[at_site.work_index] += time;
        *self.work_by_submitter.entry(template.submitter.as_deref()).or_default() += time;
        self.has_unmeasured |= !at_site.is_measured;
        self.tasks += 1;
    }

    fn summary(&self, leases: &Leases) -> SiteSummary {
        let time = self.planned_work[0].max(self.planned_work[1]);
        SiteSummary {
            time_per_task: if self.has_unmeasured {
                None
            } else {
                time.0.checked_div(self.tasks).map(Span)
            },
            obstacle: if self.offer.pools.is_empty()
                && leases.sched.shapes_of(self.child).is_empty()
            {
                Some(ReserveState::NoWorkers)
            } else {
                self.lacks_space.then_some(ReserveState::NoSpace)
            },
        }
    }
}

fn task_inputs(open_task: &OpenTask) -> impl Iterator<Item = FileRef> {
    open_task.body.files().map(|input| input.file)
}

/// Returns whether one of the task's own inputs is kept at another site. The task will probably run
/// there, so relaying the file for a reserve would be wasted.
fn reads_other_site(state: &DurableState, open_task: &OpenTask, foreman: &Peer) -> bool {
    let mut site_outputs =
        task_inputs(open_task).filter_map(|file| state.site_outputs.get(&file.digest));
    site_outputs.any(|output| output.holder.role == Role::Foreman && output.holder != *foreman)
}

/// Decides when to plan, so that the amortized planning cost per task stays small and constant.
#[derive(Debug, Default)]
pub(super) struct PlanTimer {
    /// The number of tasks that have entered or left the queue since the last plan.
    changes: u64,
    queue_length: u64,
    /// Whether the queue has grown since the last plan.
    has_grown: bool,
    is_requested: bool,
    not_before: Time,
    due: Option<Time>,
}

impl PlanTimer {
    pub fn request(&mut self) {
        self.is_requested = true;
    }

    pub fn note_changes(&mut self, removed_entries: usize, queue_length: u64) {
        self.changes += queue_length.abs_diff(self.queue_length).max(removed_entries as u64);
        self.has_grown |= queue_length > self.queue_length;
        self.queue_length = queue_length;
    }

    /// Returns whether a plan is scheduled because the queue has grown or `request` was called.
    pub fn is_plan_pending(&self) -> bool {
        self.due.is_some() && (self.is_requested || self.has_grown)
    }

    pub fn due(&self) -> Option<Time> {
        self.due
    }

    pub fn stop(&mut self) {
        self.due = None;
    }

    /// Returns whether to plan now. Otherwise sets the time of the next plan, if one is needed.
    pub fn take_due(&mut self, now: Time, reserved: usize) -> bool {
        if self.is_requested || self.changes > 0 {
            let is_urgent =
                self.is_requested || self.changes * URGENT_CHANGES_DIVISOR >= reserved as u64;
            let due =
                (now + if is_urgent { PLAN_DELAY } else { PLAN_DELAY_MAX }).max(self.not_before);
            self.due = Some(self.due.map_or(due, |earlier| earlier.min(due)));
        }
        self.due.take_if(|due| *due <= now).is_some()
    }

    pub fn note_plan(&mut self, now: Time, plan: &Plan) {
        (self.changes, self.is_requested) = (0, plan.is_partial);
        self.has_grown = false;
        self.not_before = now + PLAN_DELAY + Span(PAUSE_PER_TASK.0 * plan.examined_count as u64);
        self.due = plan.is_partial.then_some(self.not_before);
    }
}

/// A plan may add this many tasks, or as many as are already reserved if that is more.
const GROWTH_LIMIT_MIN: usize = 512;
/// The maximum number of tasks that a plan examines, which bounds how long it blocks the master.
const EXAMINED_MAX: usize = 2 * RESERVED_TASKS_MAX;
/// The time from a change to the next plan. Changes within this time share one plan.
const PLAN_DELAY: Span = Span::millis(500);
/// The time to the next plan if that plan is not urgent.
const PLAN_DELAY_MAX: Span = Span::secs(5 * 60);
/// A plan is urgent once the changes reach the number of reserved tasks divided by this.
const URGENT_CHANGES_DIVISOR: u64 = 32;
/// The pause after a plan, per task examined: 50 microseconds.
const PAUSE_PER_TASK: Span = Span(50);
