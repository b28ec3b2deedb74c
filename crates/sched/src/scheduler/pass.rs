//! A pass: goes through the classes in the order of service, and lets each place its tasks.
//!
//! The first classes that find no slot are **blocked**, and keep later classes from the workers that
//! they need. After [`BLOCKED_MAX`] classes have placed nothing, the pass continues by the steps of
//! the ladder, and visits only classes that fit a free shape. Its cost therefore grows with the
//! number of steps, and not with the number of different requests.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use muster_proto::sizes::Size;
use muster_proto::{Span, Time};

use super::ladder::Step;
use super::scarcity::Supply;
use super::service_order::{Contenders, Rank, Turn};
use super::shares::REPLY;
use super::{Placement, PlacementProgress, Scheduler, TaskInputs};

/// What a pass over the classes has found.
#[derive(Debug, Default)]
pub(super) struct Pass {
    /// The classes that have found no slot, in the order of service.
    pub blocked: Vec<u32>,
    /// The start of the period in which free slots are held for a master that is below its fair
    /// share. `held_until` is the end.
    held_from: Option<Time>,
    pub held_until: Option<Time>,
}

/// The state of a pass that continues by steps.
#[derive(Default)]
struct StepSearch {
    /// The next class of each step that may find a slot.
    next: BTreeSet<Rank>,
    free: Vec<Size>,
    /// Whether tasks were placed since `free` was collected.
    is_outdated: bool,
    /// For each step, the classes that have placed nothing although their size fits.
    misses: BTreeMap<u32, u32>,
}

impl Scheduler {
    /// Leases ready tasks to children, at most `budget` of them, and appends the placements to `out`.
    ///
    /// Costs O(log n) per placement under `Algorithm::FirstCome`, O(children that changed) under the others.
    pub fn place(
        &mut self,
        budget: usize,
        inputs: &dyn TaskInputs,
        out: &mut Vec<Placement>,
    ) -> PlacementProgress {
        let reshaped = self.children.take_reshaped();
        reshaped
            .iter()
            .for_each(|child| self.reservations.release(*child));
        self.unpark_fitting(&reshaped);
        self.update_supplies();
        self.order
            .update_ladders(|class| self.classes.get(class).spec.size());
        self.group_new_tasks(inputs);
        self.classes.projects.count_until(self.now, &self.total);
        self.classes.people.count_until(self.now, &self.total);
        self.reservations.begin_pass(self.now);
        self.review_slow_sites();
        self.reopen_released();
        let full = out.len() + budget;
        let mut progress = self.run_pass(full, inputs, out);
        for _ in 1..PASSES_MAX {
            if progress == PlacementProgress::BudgetSpent || !self.reopen_released() {
                break;
            }
            progress = self.run_pass(full, inputs, out);
        }
        self.displace_prefetched();
        self.overtake_at_sites();
        if !self.hand_over(full, inputs, out) {
            progress = PlacementProgress::BudgetSpent;
        }
        self.classes.projects.note_parts(&self.total);
        self.classes.people.note_parts(&self.total);
        progress
    }

    /// Goes through the order of service once.
    fn run_pass(
        &mut self,
        full: usize,
        inputs: &dyn TaskInputs,
        out: &mut Vec<Placement>,
    ) -> PlacementProgress {
        self.pass.blocked.clear();
        self.pass.held_until = None;
        self.project.clear_awaited();
        for supply in [Supply::Scarce, Supply::Ample] {
            if self.serve_heads(supply, full, inputs, out) == PlacementProgress::BudgetSpent {
                return PlacementProgress::BudgetSpent;
            }
        }
        // Only a complete pass shows that a class no longer needs its reserved workers.
        let (blocked, classes) = (&self.pass.blocked, &self.classes);
        self.reservations.trim(|class| {
            if blocked.contains(&class) {
                classes.get(class).queue.length
            } else {
                0
            }
        });
        PlacementProgress::Complete
    }

    /// Serves the classes of one supply, always the class whose turn it is.
    fn serve_heads(
        &mut self,
        supply: Supply,
        full: usize,
        inputs: &dyn TaskInputs,
        out: &mut Vec<Placement>,
    ) -> PlacementProgress {
        let mut heads = Contenders(self.order.open()).heads(supply);
        let (mut misses, mut by_steps) = (self.pass.blocked.len(), None);
        let replying = if heads.is_empty() {
            None
        } else {
            self.replying_master()
        };
        while let Some((turn, index)) = heads.iter().map(|rank| self.turn_of(rank)).zip(0..).min() {
            if misses >= BLOCKED_MAX
                && by_steps.is_none()
                && let Some(search) = self.begin_step_search()
            {
                heads = Contenders(&by_steps.insert(search).next).heads(supply);
                continue;
            }
            if out.len() >= full {
                return PlacementProgress::BudgetSpent;
            }
            let class = heads[index].class;
            // When several classes compete, each placement may change which class is next.
            let is_alone = heads.len() == 1 && replying.is_none();
            let most = if is_alone { full } else { out.len() + 1 };
            let placed_before = out.len();
            let may_continue = if let Some((usage, until)) = replying
                && usage < turn.project_usage
                && self.is_long(class)
            {
                self.pass.held_until = Some(until);
                false
            } else {
                self.serve_class(class, most, inputs, out)
            };
            if let Some(search) = &mut by_steps {
                search.is_outdated |= out.len() > placed_before;
                search.next.remove(&heads[index]);
                let next = if may_continue {
                    self.next_of_step(search, heads[index], Included(heads[index]))
                } else {
                    self.next_after_miss(search, heads[index])
                };
                search.next.extend(next);
            }
            let contenders = Contenders(
                by_steps
                    .as_ref()
                    .map_or(self.order.open(), |search| &search.next),
            );
            if may_continue {
                contenders.renew_head(&mut heads, index);
            } else {
                misses += 1;
                contenders.skip_head(&mut heads, index);
            }
        }
        PlacementProgress::Complete
    }

    /// Finds the first class of each step that may find a slot, unless there are only few classes.
    fn begin_step_search(&self) -> Option<StepSearch> {
        let (ladder, mut search) = (self.order.open_ladder()?, StepSearch::default());
        if self.may_have_free_cores() {
            search.free = self.leasable_sizes();
        } else if self.pass.blocked.len() == BLOCKED_MAX {
            return Some(search);
        }
        search.next = ladder
            .steps()
            .filter_map(|step| self.first_fitting(step, &search.free, Unbounded))
            .collect();
        Some(search)
    }

    fn next_after_miss(&self, search: &mut StepSearch, missed: Rank) -> Option<Rank> {
        if std::mem::take(&mut search.is_outdated) {
            search.free = self.leasable_sizes();
        }
        let fits = self.may_fit(&self.classes.get(missed.class).spec.size(), &search.free);
        let has_left = self.pass.blocked.contains(&missed.class)
            || self.order.parked().contains(&missed.class);
        let misses = search.misses.entry(missed.step).or_default();
        *misses += u32::from(fits && !has_left);
        (*misses < MISSES_PER_STEP_MAX)
            .then(|| self.next_of_step(search, missed, Excluded(missed)))?
    }

    fn next_of_step(&self, search: &StepSearch, rank: Rank, from: Bound<Rank>) -> Option<Rank> {
        self.first_fitting(
            self.order.open_ladder()?.step_of(&rank)?,
            &search.free,
            from,
        )
    }

    fn first_fitting(&self, step: &Step, free: &[Size], from: Bound<Rank>) -> Option<Rank> {
        step.fitting(from, |size| self.may_fit(size, free))
            .find(|rank| !self.pass.blocked.contains(&rank.class))
    }

    /// Whether to visit a class of this size. A class that fits no free shape is still visited as
    /// long as it can become blocked.
    fn may_fit(&self, size: &Size, free: &[Size]) -> bool {
        self.pass.blocked.len() < BLOCKED_MAX || free.iter().any(|free| size.fits(free))
    }

    fn turn_of(&self, rank: &Rank) -> Turn<u128> {
        Turn {
            project_usage: self.classes.projects.expected(rank.master, &self.total),
            project: rank.master.into(),
            priority: rank.priority,
            person_usage: self.classes.people.expected(rank.person, &self.total),
            position: rank.position,
        }
    }

    /// Returns the usage of a master for which free slots are kept, and until when.
    ///
    /// A master that sends its next task only after a result has nothing queued at the moment when
    /// its slot becomes free. Without a short wait it would lose that slot to a long task of another
    /// master.
    fn replying_master(&mut self) -> Option<(u128, Time)> {
        let replying = self.classes.projects.replying(&self.total)?;
        self.may_hold().then_some(replying)
    }

    /// Lets all classes look again at the workers whose reservations have ended. Returns whether
    /// there were any.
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
        let scarce = self
            .order
            .open()
            .iter()
            .take_while(|rank| rank.supply == Supply::Scarce);
        self.census
            .set_waiting(scarce.map(|rank| self.classes.get(rank.class).spec.request.resources));
        self.apply_census();
    }

    fn apply_census(&mut self) {
        if !self.census.take_changed() {
            return;
        }
        let changed = self.classes.iter().filter_map(|(number, class)| {
            let supply = self.census.supply_for(&class.spec.request.resources);
            (supply != class.supply).then_some((number, supply))
        });
        for (class, supply) in Vec::from_iter(changed) {
            let old = self.rank(class);
            self.classes.get_mut(class).supply = supply;
            self.update_rank(class, old);
        }
    }

    /// Whether free slots may be kept for a master now. They are kept for at most one second a minute,
    /// so a master that always replies late hardly delays the other masters.
    fn may_hold(&mut self) -> bool {
        let now = self.now;
        let begun = self.pass.held_from.filter(|from| *from + LONG_RUN > now);
        let from = *self.pass.held_from.insert(begun.unwrap_or(now));
        from + REPLY > now
    }

    /// Whether the tasks of a class run so long that a short wait for another master's task is negligible.
    fn is_long(&self, class: u32) -> bool {
        self.usual_run_time(class)
            .is_none_or(|usual| usual > LONG_RUN)
    }

    /// Notes that a class waits for a slot, so that other classes leave it the slots that become
    /// free.
    pub(super) fn mark_blocked(&mut self, class: u32) {
        self.park_if_unfit(class);
        if self.pass.blocked.len() < BLOCKED_MAX
            && !self.order.parked().contains(&class)
            && !self.pass.blocked.contains(&class)
        {
            self.pass.blocked.push(class);
        }
    }
}

/// Tasks that usually run longer than this may be held for a second, in favour of a master that is
/// below its fair share.
const LONG_RUN: Span = Span::secs(60);

/// The maximum number of passes in one call. Each further pass fills the workers that the previous
/// pass has released.
const PASSES_MAX: usize = 4;
/// The maximum number of blocked classes that keep later classes from prefetching. Further classes
/// wait longer instead.
const BLOCKED_MAX: usize = 64;
/// The misses after which a pass gives up on a step. Its classes have the same limits, features and
/// exclusions, so whatever stops one of them usually stops all.
const MISSES_PER_STEP_MAX: u32 = 4;
