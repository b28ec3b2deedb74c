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
//!
//! The slots of running workers are filled first. The slots that a site's pools may still get take
//! only the remaining tasks, because their batch jobs may never start.

mod chains;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::rc::Rc;

use muster_bookkeeping::PoolTracker;
use muster_proto::limits::{
    RESERVE_BYTES_MAX, RESERVED_PER_SLOT_UNMEASURED, RESERVED_TASK_BYTES_MAX, RESERVED_TASKS_MAX,
};
use muster_proto::task::{FileRef, Template};
use muster_proto::wire::{ReserveOffer, ReserveState};
use muster_proto::{Digest, LinkId, Peer, Role, Span, TaskId, TemplateId, Time};
use muster_sched::{ChildId, ClassId, QueueWalk};

use crate::attempts::Attempts;
use crate::attempts::leases::Leases;
use crate::attempts::queues::Queues;
use crate::chains::dependents::Dependents;
use crate::{DurableState, OpenTask};
use chains::Successors;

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
    /// Whether no running worker of the site can take any task of its reserve.
    pub awaits_jobs: bool,
}

pub(super) struct Planner<'a> {
    state: &'a DurableState,
    leases: &'a Leases,
    queues: &'a Queues,
    dependents: &'a Dependents,
    pools: &'a PoolTracker,
    sites: Vec<SitePlan<'a>>,
    plan: Plan,
    /// The tasks that are in the plan so far.
    placed: HashMap<TaskId, Placed>,
    /// How many of them are new at their sites.
    added_count: usize,
    /// The number of entries at sites that are not planned, for example while disconnected.
    at_unplanned_sites: usize,
    sites_by_class: BTreeMap<ClassId, Rc<[ClassAtSite]>>,
    /// The cached size in bytes of each template.
    template_sizes: BTreeMap<TemplateId, usize>,
}

/// Where a task is planned.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Placed {
    /// The index into `Planner::sites`.
    site: usize,
    /// The run time of the task and its longest chain of predecessors.
    end: Span,
}

/// One site's reserve while it is being planned.
struct SitePlan<'a> {
    foreman: &'a Peer,
    child: ChildId,
    link: LinkId,
    offer: &'a ReserveOffer,
    recent_cores_milli: u64,
    /// How long the planned tasks would keep each kind of slot busy.
    planned_work: BTreeMap<Slots, Span>,
    /// The same for the successors of the planned queued tasks. They are planned last, but they
    /// must already count when the queued tasks are dealt.
    following_work: BTreeMap<Slots, Span>,
    /// The same for the whole site at full size: for CPU-only tasks, and for GPU tasks.
    work_at_full_size: [Span; 2],
    has_running_slots: bool,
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
    kind: Slots,
    run_time: Span,
    is_measured: bool,
    /// The number of slots of this kind.
    slots: u64,
    /// The number of running and queued slots together.
    all_slots: u64,
}

/// A kind of slot at a site. The kinds work side by side.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Slots {
    /// Whether the slots belong to batch jobs that have yet to start.
    are_queued: bool,
    have_gpus: bool,
}

impl<'a> Planner<'a> {
    pub fn new(
        now: Time,
        state: &'a DurableState,
        Attempts { leases, queues }: &'a Attempts,
        dependents: &'a Dependents,
        pools: &'a PoolTracker,
    ) -> Self {
        let sites = leases.reserves.sites.iter();
        let sites = sites.filter(|(foreman, site)| {
            site.takes_tasks() && leases.reserves.late_until(foreman).is_none()
        });
        let sites = sites.filter_map(|(foreman, site)| {
            let (child, link) = site.connection?;
            Some(SitePlan {
                foreman,
                child,
                link,
                offer: site.requested.as_ref()?,
                recent_cores_milli: site.recent_cores_milli(now),
                planned_work: BTreeMap::new(),
                following_work: BTreeMap::new(),
                work_at_full_size: [Span::ZERO; 2],
                has_running_slots: false,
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
        Planner {
            state,
            leases,
            queues,
            dependents,
            pools,
            sites: sites.collect(),
            plan: Plan::default(),
            placed: HashMap::new(),
            added_count: 0,
            at_unplanned_sites: 0,
            sites_by_class: BTreeMap::new(),
            template_sizes: BTreeMap::new(),
        }
    }

    /// Plans all reserves. Costs O(reserved tasks x sites).
    pub fn plan(mut self) -> Plan {
        let entries = &self.state.reserves;
        self.at_unplanned_sites =
            entries.iter().filter(|(_, entry)| self.index_of(&entry.holder).is_none()).count();
        let mut predecessors =
            self.follow_chains(self.running_predecessors(), Successors::LeasedAhead);
        let dependents = self.dependents;
        predecessors
            .extend(self.deal_queue().into_iter().filter(|task| dependents.is_watched(*task)));
        self.follow_chains(predecessors, Successors::All);
        // A partial plan has not seen all entries, so it withdraws only those that it has moved.
        let withdrawn = entries.iter().filter(|(task, entry)| {
            let placed = self.placed.get(task).map(|placed| placed.site);
            self.index_of(&entry.holder)
                .is_some_and(|holder| placed.map_or(!self.plan.is_partial, |site| site != holder))
        });
        let withdrawn = withdrawn.map(|(task, _)| task).collect();
        let finish = |(index, mut site): (usize, SitePlan<'_>)| {
            site.added.retain(|task| self.placed[task].site == index);
            SiteAdditions {
                foreman: site.foreman.clone(),
                summary: site.summary(self.leases),
                tasks: site.added,
            }
        };
        Plan {
            withdrawn,
            sites: self.sites.into_iter().enumerate().map(finish).collect(),
            ..self.plan
        }
    }

    /// Deals the queued tasks to the sites, in the order of service. Returns those that got a site.
    fn deal_queue(&mut self) -> Vec<TaskId> {
        let mut dealt = Vec::new();
        let mut kept_for_jobs = Vec::new();
        let mut walk = QueueWalk::new(&self.leases.sched);
        while let Some((key, class)) = walk.next().filter(|_| self.may_examine()) {
            let Some(holder) = self.holder_of(key.task) else {
                continue;
            };
            let eligible = self.eligible_sites(class);
            match self.place(key.task, holder, &eligible, Span::ZERO) {
                Some(at_site) => {
                    dealt.push(key.task);
                    let is_kept_for_jobs = at_site.kind.are_queued && Some(at_site.site) == holder;
                    kept_for_jobs.extend(is_kept_for_jobs.then_some((key.task, class)));
                }
                None if holder.is_none()
                    && eligible.iter().all(|at_site| self.sites[at_site.site].is_full(at_site)) =>
                {
                    walk.skip_class(class);
                }
                None => {}
            }
        }
        // Move these last, so that they displace nothing from the sites with running workers.
        for (task, class) in kept_for_jobs {
            let mut running = self.eligible_sites(class).to_vec();
            running.retain(|at_site| {
                !at_site.kind.are_queued && at_site.site != self.placed[&task].site
            });
            self.place(task, None, &running, Span::ZERO);
        }
        dealt
    }

    /// Counts one more examined task. Returns `false` if the plan must end instead.
    fn may_examine(&mut self) -> bool {
        let reserved = self.state.reserves.len();
        // Limit the growth per plan, so that little effort is wasted if tasks finish as fast as
        // they are reserved.
        self.plan.is_partial |= self.added_count >= GROWTH_LIMIT_MIN.max(reserved)
            && reserved + self.added_count < RESERVED_TASKS_MAX;
        let may_examine = !self.plan.is_partial
            && self.plan.examined_count < EXAMINED_MAX
            && self.at_unplanned_sites + self.placed.len() < RESERVED_TASKS_MAX;
        self.plan.examined_count += usize::from(may_examine);
        may_examine
    }

    fn index_of(&self, foreman: &Peer) -> Option<usize> {
        self.sites.binary_search_by(|site| site.foreman.cmp(foreman)).ok()
    }

    /// Returns the index of a task's holder, if it has one. Returns `None` if the holder is not
    /// being planned, and therefore keeps the task.
    #[expect(clippy::option_option, reason = "callers leave at once without the outer value")]
    fn holder_of(&self, task: TaskId) -> Option<Option<usize>> {
        let entry = self.state.reserves.get(task);
        entry.map_or(Some(None), |entry| self.index_of(&entry.holder).map(Some))
    }

    /// Returns the slots on which the tasks of `class` may run while the master is unreachable.
    fn eligible_sites(&mut self, class: ClassId) -> Rc<[ClassAtSite]> {
        let sched = &self.leases.sched;
        let sites = &self.sites;
        let pools = self.pools;
        let find = || {
            let (mut eligible, Some(needs)) = (Vec::new(), sched.describe_reservable(class)) else {
                return Rc::from([]);
            };
            for (index, site) in sites.iter().enumerate() {
                if !site.offer.people.allow_person(needs.submitter.as_deref()) {
                    continue;
                }
                let slots = sched.reserve_slots(class, site.child, site.offer);
                let all_slots = slots.workers.max(if pools.refuses(site.link, &needs) {
                    0
                } else {
                    slots.pools
                });
                let is_unsuited = slots.workers == 0 && !sched.shapes_of(site.child).is_empty();
                let recent_slots =
                    site.recent_cores_milli / u64::from(needs.resources.cores_milli.max(1));
                let running =
                    if is_unsuited { 0 } else { recent_slots.clamp(slots.workers, all_slots) };
                let measured = sched.reserve_run_time(class, site.child);
                let span = site.offer.span;
                // Cap the run time at the reserve's duration, so that each slot gets one task even
                // if the task runs longer.
                let run_time = measured
                    .map_or(Span(span.0.div_ceil(RESERVED_PER_SLOT_UNMEASURED)), |time| {
                        time.min(span)
                    });
                for (are_queued, slots) in [(false, running), (true, all_slots - running)] {
                    eligible.extend((slots > 0).then_some(ClassAtSite {
                        site: index,
                        kind: Slots { are_queued, have_gpus: needs.resources.gpus > 0 },
                        run_time,
                        is_measured: measured.is_some(),
                        slots,
                        all_slots,
                    }));
                }
            }
            Rc::from(eligible)
        };
        Rc::clone(self.sites_by_class.entry(class).or_insert_with(find))
    }

    /// Chooses slots for a task that can start after `start`, and adds the task to their site's plan.
    fn place(
        &mut self,
        task: TaskId,
        holder: Option<usize>,
        eligible: &[ClassAtSite],
        start: Span,
    ) -> Option<ClassAtSite> {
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
        let has_inputs = task_inputs(open_task).next().is_some();
        let keep_limit_percent = if has_inputs { 300 } else { 150 };
        let mut candidates = Vec::new();
        for at_site in eligible {
            let site = &mut self.sites[at_site.site];
            let may_keep = Some(at_site.site) == holder
                && site.work(at_site).0 < site.offer.span.0 * keep_limit_percent / 100;
            if (may_keep || !site.is_full(at_site))
                && !reads_other_site(self.state, open_task, site.foreman)
                && site.has_space(template, open_task)
            {
                let following = site.following_work.get(&at_site.kind).copied().unwrap_or_default();
                candidates.push((site.work(at_site) + following, at_site));
            }
        }
        let is_holder = |at_site: &ClassAtSite| Some(at_site.site) == holder;
        let for_jobs = candidates
            .iter()
            .copied()
            .find(|(_, at_site)| is_holder(at_site) && at_site.kind.are_queued);
        if candidates.iter().any(|(_, at_site)| !at_site.kind.are_queued) {
            candidates.retain(|(_, at_site)| !at_site.kind.are_queued);
        }
        let least_work = candidates.iter().map(|(work, _)| work.0).min()?;
        // Drop the sites with more than 1.5 times the least work, plus one task's run time. A holder
        // that has the task's inputs gets a second run time. Chains are dealt more evenly, because
        // their unequal shares would last all night.
        let starts_chain = start == Span::ZERO && self.dependents.is_watched(task);
        let margin = least_work / if starts_chain { 8 } else { 2 };
        candidates.retain(|(work, at_site)| {
            let rounds = if has_inputs && is_holder(at_site) { 2 } else { 1 };
            work.0 <= least_work + margin + rounds * at_site.run_time.0
        });
        // A holder whose running slots have enough keeps the task for its queued slots, until
        // `deal_queue` knows whether another site has room to spare.
        let stays_running = candidates.iter().any(|(_, at_site)| {
            is_holder(at_site)
                && !at_site.kind.are_queued
                && !self.sites[at_site.site].is_full(at_site)
        });
        let is_among_jobs = candidates.iter().all(|(_, at_site)| at_site.kind.are_queued);
        if let Some(kept) = for_jobs.filter(|_| !stays_running && !is_among_jobs) {
            candidates = vec![kept];
        }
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
        let steps = if starts_chain { self.count_following_steps(task, at_site) } else { 0 };
        let site = &mut self.sites[at_site.site];
        site.add(at_site, template, open_task);
        *site.following_work.entry(at_site.kind).or_default() +=
            Span(steps * at_site.run_time.0.div_ceil(at_site.slots));
        if Some(at_site.site) != holder {
            site.added.push(task);
            self.added_count += 1;
        }
        self.placed.insert(task, Placed { site: at_site.site, end: start + at_site.run_time });
        Some(*at_site)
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
    fn work(&self, at_site: &ClassAtSite) -> Span {
        self.planned_work.get(&at_site.kind).copied().unwrap_or_default()
    }

    fn is_full(&self, at_site: &ClassAtSite) -> bool {
        self.work(at_site) >= self.offer.span || self.description_bytes >= RESERVE_BYTES_MAX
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
        *self.planned_work.entry(at_site.kind).or_default() += time;
        self.work_at_full_size[usize::from(at_site.kind.have_gpus)] +=
            Span(at_site.run_time.0.div_ceil(at_site.all_slots).max(1));
        self.has_running_slots |= !at_site.kind.are_queued;
        *self.work_by_submitter.entry(template.submitter.as_deref()).or_default() += time;
        self.has_unmeasured |= !at_site.is_measured;
        self.tasks += 1;
    }

    fn summary(&self, leases: &Leases) -> SiteSummary {
        let time = self.work_at_full_size[0].max(self.work_at_full_size[1]);
        SiteSummary {
            awaits_jobs: self.tasks > 0 && !self.has_running_slots,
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
