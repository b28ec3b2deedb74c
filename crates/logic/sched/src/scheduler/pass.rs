//! The scheduling pass, which places waiting tasks on children.
//!
//! A pass first serves the classes whose **supply** of workers is scarce, such as GPU tasks, and
//! then all other classes. In both rounds, each submitter's next class (its **head**) competes for
//! a turn by fair share.
//!
//! A class that finds no slot is **blocked**, and later classes are kept off the workers that it
//! needs. For example, one-core tasks must not keep taking the cores that an earlier eight-core
//! task is waiting for.
//!
//! There can be 100,000 classes, so a pass cannot afford to visit them all. It counts its
//! **misses**: visits to a class that cannot place its next task. After [`BLOCKED_MAX`] misses, it
//! visits only classes that fit some free resources.
//!
//! The pass finds those classes in the `ladder`. Its cost therefore grows with the number of steps,
//! not with the number of classes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use muster_proto::sizes::Size;
use muster_proto::{Span, Time};

use super::ladder::{Step, StepId};
use super::scarcity::Supply;
use super::service_order::{Contenders, Rank, Turn};
use super::shares::REPLY_WAIT;
use super::{ClassId, Placement, PlacementProgress, Scheduler, TaskInputs};

/// The state that a pass leaves behind.
#[derive(Debug, Default)]
pub(super) struct Pass {
    /// The classes that found no slot, in scheduling order.
    pub blocked: Vec<ClassId>,
    /// When the last hold began. A hold briefly keeps slots free for a master that has just
    /// received a result and is likely to send another task.
    held_from: Option<Time>,
    /// The end of the hold, if the last pass has kept a slot free.
    pub held_until: Option<Time>,
}

/// The state of a pass that has switched to searching by step.
#[derive(Default)]
struct StepSearch {
    /// For each step, the sort key (`Rank`) of the next class to visit.
    next: BTreeSet<Rank>,
    /// The largest task sizes for which some child may have a slot.
    free_sizes: Vec<Size>,
    /// Whether tasks were placed since `free_sizes` was collected.
    is_outdated: bool,
    /// For each step, the number of classes that placed nothing although their size fits.
    misses_by_step: BTreeMap<StepId, u32>,
}

impl Scheduler {
    /// Leases ready tasks to children, at most `budget` of them, and appends the placements to `out`.
    ///
    /// Costs O(log n) per placement under `Algorithm::FirstCome`, and O(children that changed)
    /// under the other algorithms.
    pub fn place(
        &mut self,
        budget: usize,
        input_lookup: &dyn TaskInputs,
        out: &mut Vec<Placement>,
    ) -> PlacementProgress {
        let changed_children = self.children.take_eligibility_changes();
        changed_children.iter().for_each(|child| self.reservations.release(*child));
        self.unpark_fitting(&changed_children);
        self.update_supplies();
        self.order.update_ladders(|class| self.classes.get(class).spec.size());
        self.group_new_tasks(input_lookup);
        self.classes.projects.charge_up_to(self.now, &self.total_resources);
        self.classes.submitters.charge_up_to(self.now, &self.total_resources);
        self.reservations.begin_pass(self.now);
        self.review_slow_sites();
        self.reopen_released();
        let out_len_max = out.len() + budget;
        let mut progress = self.run_pass(out_len_max, input_lookup, out);
        for _ in 1..PASSES_MAX {
            if progress == PlacementProgress::BudgetSpent || !self.reopen_released() {
                break;
            }
            progress = self.run_pass(out_len_max, input_lookup, out);
        }
        self.displace_prefetched();
        self.overtake_at_sites();
        if !self.hand_over(out_len_max, input_lookup, out) {
            progress = PlacementProgress::BudgetSpent;
        }
        self.classes.projects.record_dominant_shares(&self.total_resources);
        self.classes.submitters.record_dominant_shares(&self.total_resources);
        progress
    }

    /// Runs one pass, which stops early once `out` has `out_len_max` entries.
    fn run_pass(
        &mut self,
        out_len_max: usize,
        input_lookup: &dyn TaskInputs,
        out: &mut Vec<Placement>,
    ) -> PlacementProgress {
        self.pass.blocked.clear();
        self.pass.held_until = None;
        self.project_resources.clear_withheld();
        for supply in [Supply::Scarce, Supply::Ample] {
            if self.serve_heads(supply, out_len_max, input_lookup, out)
                == PlacementProgress::BudgetSpent
            {
                return PlacementProgress::BudgetSpent;
            }
        }
        // Release the workers that were reserved for classes that are no longer blocked. A blocked
        // class keeps at most one worker per queued task. Only a complete pass shows which classes
        // are blocked.
        let blocked = &self.pass.blocked;
        let classes = &self.classes;
        self.reservations.trim(|class| {
            if blocked.contains(&class) { classes.get(class).queue.length } else { 0 }
        });
        PlacementProgress::Complete
    }

    /// Places the classes with the given `supply` (scarce or ample workers) in fair-share order.
    fn serve_heads(
        &mut self,
        supply: Supply,
        out_len_max: usize,
        input_lookup: &dyn TaskInputs,
        out: &mut Vec<Placement>,
    ) -> PlacementProgress {
        let mut heads = Contenders(self.order.open()).heads(supply);
        let mut misses = self.pass.blocked.len();
        let mut step_search = None;
        let awaited = if heads.is_empty() { None } else { self.awaited_master() };
        while let Some((turn, index)) = heads.iter().map(|rank| self.turn_of(rank)).zip(0..).min() {
            if misses >= BLOCKED_MAX
                && step_search.is_none()
                && let Some(search) = self.begin_step_search()
            {
                heads = Contenders(&step_search.insert(search).next).heads(supply);
                continue;
            }
            if out.len() >= out_len_max {
                return PlacementProgress::BudgetSpent;
            }
            let class = heads[index].class;
            // If several classes compete, place one task at a time, because each placement may
            // change whose turn it is.
            let is_alone = heads.len() == 1 && awaited.is_none();
            let class_out_len_max = if is_alone { out_len_max } else { out.len() + 1 };
            let placed_before = out.len();
            // Keep the slot free instead of starting a long task, if a master with lower usage is
            // about to send a task.
            let may_continue = if let Some((usage, until)) = awaited
                && usage < turn.project_usage
                && self.has_long_tasks(class)
            {
                self.pass.held_until = Some(until);
                false
            } else {
                self.serve_class(class, class_out_len_max, input_lookup, out)
            };
            if let Some(search) = &mut step_search {
                search.is_outdated |= out.len() > placed_before;
                search.next.remove(&heads[index]);
                let next = if may_continue {
                    self.next_of_step(search, heads[index], Included(heads[index]))
                } else {
                    self.next_after_miss(search, heads[index])
                };
                search.next.extend(next);
            }
            let contenders =
                Contenders(step_search.as_ref().map_or(self.order.open(), |search| &search.next));
            if may_continue {
                contenders.renew_head(&mut heads, index);
            } else {
                misses += 1;
                contenders.skip_head(&mut heads, index);
            }
        }
        PlacementProgress::Complete
    }

    /// Starts a search by step at each step's first class that is worth visiting. Returns `None` if
    /// there are so few classes that no ladder was built.
    fn begin_step_search(&self) -> Option<StepSearch> {
        let ladder = self.order.open_ladder()?;
        let mut search = StepSearch::default();
        if self.may_have_free_cores() {
            search.free_sizes = self.leasable_sizes();
        } else if self.pass.blocked.len() == BLOCKED_MAX {
            // No class can be placed or marked as blocked, so the search stays empty.
            return Some(search);
        }
        search.next = ladder
            .steps()
            .filter_map(|step| self.first_fitting(step, &search.free_sizes, Unbounded))
            .collect();
        Some(search)
    }

    /// Returns the next class to try in the step of the class `missed`, or `None` if the step is
    /// exhausted or has had too many misses.
    fn next_after_miss(&self, search: &mut StepSearch, missed: Rank) -> Option<Rank> {
        if std::mem::take(&mut search.is_outdated) {
            search.free_sizes = self.leasable_sizes();
        }
        let fits =
            self.should_visit(&self.classes.get(missed.class).spec.size(), &search.free_sizes);
        // A class is parked if no child could run it, even with all resources free.
        let is_set_aside = self.pass.blocked.contains(&missed.class)
            || self.order.parked().contains(&missed.class);
        let misses = search.misses_by_step.entry(missed.step).or_default();
        *misses += u32::from(fits && !is_set_aside);
        (*misses < MISSES_PER_STEP_MAX)
            .then(|| self.next_of_step(search, missed, Excluded(missed)))?
    }

    fn next_of_step(&self, search: &StepSearch, rank: Rank, from: Bound<Rank>) -> Option<Rank> {
        self.first_fitting(self.order.open_ladder()?.step_of(&rank)?, &search.free_sizes, from)
    }

    fn first_fitting(&self, step: &Step, free: &[Size], from: Bound<Rank>) -> Option<Rank> {
        step.fitting(from, |size| self.should_visit(size, free))
            .find(|rank| !self.pass.blocked.contains(&rank.class))
    }

    /// Returns whether to visit a class of this size. While the blocked list has space, even a
    /// class that fits nowhere is visited, so that it can be marked as blocked.
    fn should_visit(&self, size: &Size, free: &[Size]) -> bool {
        self.pass.blocked.len() < BLOCKED_MAX || free.iter().any(|free| size.fits(free))
    }

    /// Returns a head's fair-share sort key. The head with the lowest key is served next.
    fn turn_of(&self, rank: &Rank) -> Turn<u128> {
        Turn {
            project_usage: self.classes.projects.expected_usage(rank.master, &self.total_resources),
            project: rank.master.0.into(),
            priority: rank.priority,
            person_usage: self
                .classes
                .submitters
                .expected_usage(rank.person, &self.total_resources),
            position: rank.position,
        }
    }

    /// Checks whether free slots should be held for a master that is about to send a task. Returns
    /// that master's usage and the end of the hold.
    ///
    /// Some masters send their next task only after receiving a result. Such a master has nothing
    /// queued at the moment when its slot becomes free. Without a short wait, a long task of
    /// another master would take the slot.
    fn awaited_master(&mut self) -> Option<(u128, Time)> {
        let awaited = self.classes.projects.likely_to_submit(&self.total_resources)?;
        self.may_hold().then_some(awaited)
    }

    /// Makes the workers whose reservations have ended available to all classes again. Returns
    /// whether there were any.
    fn reopen_released(&mut self) -> bool {
        let mut has_reopened = false;
        while let Some(worker) = self.reservations.pop_released() {
            self.children.mark_changed(worker);
            has_reopened = true;
        }
        has_reopened
    }

    /// Recomputes which classes need scarce workers, if the workers or the waiting scarce classes
    /// have changed.
    fn update_supplies(&mut self) {
        self.apply_census();
        let scarce = self.order.open().iter().take_while(|rank| rank.supply == Supply::Scarce);
        self.census
            .set_waiting(scarce.map(|rank| self.classes.get(rank.class).spec.request.resources));
        self.apply_census();
    }

    /// Updates each class's supply if the census (the count of workers by size) has changed.
    fn apply_census(&mut self) {
        if !self.census.take_changed() {
            return;
        }
        let changed = self.classes.iter().filter_map(|(class_id, class)| {
            let supply = self.census.supply_for(&class.spec.request.resources);
            (supply != class.supply).then_some((class_id, supply))
        });
        for (class, supply) in Vec::from_iter(changed) {
            let old_rank = self.rank(class);
            self.classes.get_mut(class).supply = supply;
            self.update_rank(class, old_rank);
        }
    }

    /// Whether free slots may be held for a master now. Holds are limited to one second
    /// (`REPLY_WAIT`) per minute (`LONG_RUN`), so that a master whose next task always comes too
    /// late hardly delays the other masters.
    fn may_hold(&mut self) -> bool {
        let now = self.now;
        let period_start = self.pass.held_from.filter(|from| *from + LONG_RUN > now);
        let from = *self.pass.held_from.insert(period_start.unwrap_or(now));
        from + REPLY_WAIT > now
    }

    /// Whether the tasks of a class run so long that a short wait for another master's task is negligible.
    fn has_long_tasks(&self, class: ClassId) -> bool {
        self.typical_run_time(class).is_none_or(|typical| typical > LONG_RUN)
    }

    /// Marks a class as waiting for a slot, so that later classes do not take the slots that it
    /// needs.
    pub(super) fn mark_blocked(&mut self, class: ClassId) {
        self.park_if_unfit(class);
        if self.pass.blocked.len() < BLOCKED_MAX
            && !self.order.parked().contains(&class)
            && !self.pass.blocked.contains(&class)
        {
            self.pass.blocked.push(class);
        }
    }
}

/// Tasks that typically run longer than this may be delayed by a second, in favour of a master that
/// is below its fair share.
const LONG_RUN: Span = Span::secs(60);

/// The maximum number of passes in one call. Each further pass fills the workers that the previous
/// pass has released.
const PASSES_MAX: usize = 4;
/// The maximum number of classes that a pass marks as blocked. No slots are kept for further
/// classes, so they may wait longer. Also the number of misses that starts the search by step.
const BLOCKED_MAX: usize = 64;
/// A pass gives up on a step after this many of the step's classes have placed nothing. The classes
/// of a step have the same limits, features and exclusions, so whatever stops one usually stops
/// all.
const MISSES_PER_STEP_MAX: u32 = 4;
