//! Distinguishes a host that cannot run a class of tasks from tasks that fail everywhere (S2).
//!
//! The evidence is kept for each child and class. To a master, a whole site is one host.
//!
//! ```text
//!             a failure streak, and another host may do better          back-off over
//! open ──────────────────────────────────────────────────────> excluded ─────────────> open
//!   ^                                                             │
//!   └─────────────────────────────────────────────────────────────┘
//!     the class works there; a moved task fails at a good host, too; no host is left
//! ```
//!
//! A task that fails immediately is moved if another host may do better. The first host is excluded
//! only briefly until a moved task succeeds, which proves that the host is faulty. If the tasks
//! fail on all hosts, no host is excluded and the failures are accepted. A broken command therefore
//! fails as quickly as on a single host.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_proto::limits::{AT_ONCE_MAX, MOVES_MAX};
use muster_proto::machine::Deadline;
use muster_proto::outcome::{Failure, RunResult};
use muster_proto::reason::HostFailure;
use muster_proto::submit::SubmitKey;
use muster_proto::task::{TaskBody, Template};
use muster_proto::text::missing_part::MissingPart;
use muster_proto::{MasterId, Span, TaskKey, Time};

use super::child::Child;
use super::{ChildId, ChildKind, Scheduler};

/// An attempt ("run") that has finished on the child that holds its task.
#[derive(Clone, Copy, Debug)]
pub struct HostRun<'a> {
    /// The result that the child reported.
    pub ran: &'a RunResult,
    /// The settings that the task shares with other tasks.
    pub template: &'a Template,
    /// The task's own arguments and inputs.
    pub body: &'a TaskBody,
    /// The moves that the caller may make.
    pub scope: MoveScope,
}

/// The moves that a parent may make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveScope {
    /// This parent may not start the task again.
    None,
    /// A foreman's moves. The foreman leaves the last move to the master, unless it has a good
    /// host.
    Site,
    /// A master's moves.
    Project,
}

/// What an attempt says about its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostVerdict {
    /// The host can run tasks of this class, and the result is accepted.
    Works,
    /// The result is accepted here, but a parent may know a better host.
    Undecided,
    /// The result is dropped, and the caller queues the task again.
    Move,
}

/// The evidence about whether one class works on one child.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HostRecord {
    /// The submit of the last task that has worked there. Submits of one program share a class.
    works_for: Option<Option<SubmitKey>>,
    /// The number of failures that the host may have caused since a task last worked.
    failures: u32,
    /// Whether there are too many failures to be a coincidence.
    is_failing: bool,
    /// Whether the child is a worker, or a site that has not tried a second host for a task.
    has_no_good_host: bool,
    /// Whether a task that has failed there has succeeded elsewhere since.
    is_proven: bool,
    exclusions: u32,
    excluded_until: Option<Time>,
    /// How many times the child has refused the class since the class last ran there, counted once
    /// per offer.
    refusals: u8,
}

impl HostRecord {
    /// Records that the child gets tasks of the class again. Another failure excludes it again.
    pub(super) fn end_exclusion(&mut self) {
        self.excluded_until = None;
    }
}

/// The moved tasks, the excluded hosts, and the failure reports for users.
#[derive(Debug, Default)]
pub(super) struct HostFaults {
    moved: BTreeMap<TaskKey, MovedTask>,
    /// The end of each exclusion, with its child and class. Some may be over already.
    exclusions: BTreeSet<(Time, ChildId, u32)>,
    /// The sites whose pools have spare capacity and report no obstacle. Some sites may have left.
    pool_sites: BTreeSet<ChildId>,
    /// The end of each wait for a site in `pool_sites`, with the waiting class. The class may no
    /// longer exist.
    site_waits: BTreeSet<(Time, u32)>,
    /// Whether an exclusion has ended since the last call of `end_host_exclusions`.
    has_lifted: bool,
    /// The latest failures, oldest first. They outlive their classes, for `muster status`.
    reports: VecDeque<FailureReport>,
}

#[derive(Debug, Default)]
struct MovedTask {
    moves: u8,
    /// The children on which the task has failed, with their host ids.
    left: Vec<(ChildId, u64)>,
}

#[derive(Debug)]
struct FailureReport {
    child: ChildId,
    owner: MasterId,
    category: u32,
    at: Time,
    /// Whether the host is excluded, or its fault proven.
    is_shown: bool,
    failure: HostFailure,
}

/// How a run has ended, as far as it concerns its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Symptom {
    /// The task succeeded, or ran for a long time.
    Works,
    /// The program, or a program, module or library that it needs, is missing or cannot be executed.
    CannotStart,
    /// Like `CannotStart`, but after the task had run for a long time.
    LacksProgramLate,
    /// The task failed immediately for another reason.
    AtOnce,
    /// The task exceeded a limit, lacked an input or was stopped.
    Unrelated,
}

/// How well a child suits a moved task; the best comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Prospect {
    Good,
    Untested,
    Doubtful,
    /// The task has failed on the child's host, or the child keeps refusing the task's class.
    Tried,
}

/// A class and the number of a child.
#[derive(Clone, Copy)]
struct Place {
    class: u32,
    child: u32,
}

impl Scheduler {
    /// Notes what an attempt shows about its host, and decides whether its task moves. The lease
    /// stays.
    pub fn judge_host(&mut self, now: Time, key: TaskKey, run: HostRun<'_>) -> HostVerdict {
        let task = self.tasks.find(key).map(|task| self.tasks.get(task));
        let Some((class, child)) = task.and_then(|task| Some((task.class, task.state.child()?)))
        else {
            return HostVerdict::Undecided;
        };
        let (place, submit) = (Place { class, child }, run.template.submit);
        let symptom = self.symptom_of(class, run);
        if symptom != Symptom::Works && self.moves_of(key) > 0 {
            // A retry keeps away from this host, too.
            self.note_tried(key, child);
        }
        if symptom == Symptom::Works || run.ran.kind_works_here {
            self.note_working(place, submit);
        }
        if run.ran.result.is_ok() {
            self.prove_faults(now, key, class);
            return HostVerdict::Works;
        }
        let works = self.record(place).works_for == Some(submit);
        match symptom {
            Symptom::Unrelated => return HostVerdict::Undecided,
            Symptom::Works => return HostVerdict::Works,
            Symptom::AtOnce if works => {
                self.clear_unproven_faults(key, class);
                return HostVerdict::Works;
            }
            Symptom::AtOnce | Symptom::CannotStart | Symptom::LacksProgramLate => {}
        }
        self.count_failure(place, symptom, works);
        let is_worker = self.children.get(child).kind == ChildKind::Worker;
        self.record(place).has_no_good_host |= is_worker || run.ran.moves == 0;
        self.note_moves(key, run.ran.moves);
        if self.try_move(now, key, place, symptom, run) {
            return HostVerdict::Move;
        }
        if works {
            self.clear_unproven_faults(key, class);
        } else if self.give_last_move_to_site(key, place, symptom, run) {
            return HostVerdict::Move;
        } else if run.scope == MoveScope::Project {
            self.withdraw_reports(key, class);
        }
        HostVerdict::Undecided
    }

    /// Returns the number of times that a task was moved.
    pub fn moves_of(&self, key: TaskKey) -> u8 {
        self.host_faults
            .moved
            .get(&key)
            .map_or(0, |moved| moved.moves)
    }

    /// Records how many times other parents have moved a task.
    pub fn note_moves(&mut self, key: TaskKey, moves: u8) {
        if moves > 0 {
            let moved = self.moved_task(key);
            moved.moves = moved.moves.max(moves);
        }
    }

    /// Forgets the moves of a task that will not be queued here again.
    pub fn forget_moves(&mut self, key: TaskKey) {
        self.host_faults.moved.remove(&key);
    }

    /// Returns the hosts that have lately failed tasks which work elsewhere, with the tasks' masters.
    pub fn failing_hosts(&self, now: Time) -> impl Iterator<Item = (MasterId, &HostFailure)> {
        let reports = self.host_faults.reports.iter().rev();
        let shown = reports.filter(move |report| report.is_shown && now < report.at + SHOWN_MAX);
        shown.map(|report| (report.owner, &report.failure))
    }

    /// Returns the end of a child's exclusion, if a class fails there.
    pub(super) fn failing_until(class: u32, child: &Child) -> Option<Time> {
        child.host_records.get(class)?.excluded_until
    }

    /// Notes that a child has refused a class after its last offer.
    pub(super) fn count_refusal(&mut self, class: u32, child: u32) {
        let record = self.record(Place { class, child });
        record.refusals = record.refusals.saturating_add(1);
    }

    /// Notes whether the pools of a site would start workers for waiting tasks.
    pub fn set_has_pool(&mut self, child: ChildId, has_pool: bool) {
        if has_pool {
            self.host_faults.pool_sites.insert(child);
        } else {
            self.host_faults.pool_sites.remove(&child);
        }
    }

    /// Whether a site that has no workers, and where the class has not failed, can start workers
    /// for the class.
    fn awaits_site(&self, class: u32) -> bool {
        let until = self.classes.get(class).awaits_site_until;
        if until.is_some_and(|until| until <= self.now) {
            return false;
        }
        let numbers = (self.host_faults.pool_sites.iter()).filter_map(|id| self.children.find(*id));
        numbers.map(|number| self.children.get(number)).any(|site| {
            site.shapes.is_empty()
                && !site.is_paused
                && site
                    .host_records
                    .get(class)
                    .is_none_or(|record| record.failures == 0)
                && !site.has_name_among(&self.classes.get(class).spec.excluded)
        })
    }

    /// Returns the children at which no worker should start for a class, because it fails there.
    pub(super) fn failing_children(&self, class: u32) -> impl Iterator<Item = &Child> {
        // Include children with only a few failures. Otherwise, no pool might learn about the tasks
        // that avoid those children.
        let has_failed = move |child: &&Child| {
            let record = child.host_records.get(class);
            record.is_some_and(|record| record.failures > 0 && record.works_for.is_none())
        };
        let is_awaited = self.has_moved_tasks() && self.awaits_site(class);
        let avoided = is_awaited.then(|| self.children.iter().filter(has_failed));
        let exclusions = self.host_faults.exclusions.iter();
        let of_class = exclusions.filter(move |(.., known)| *known == class);
        let excluded = of_class.filter_map(move |(until, child, _)| {
            let child = self.children.get(self.children.find(*child)?);
            (Self::failing_until(class, child) == Some(*until)).then_some(child)
        });
        excluded.chain(avoided.into_iter().flatten())
    }

    /// Whether a task avoids a child, because the task was moved and a better child exists.
    pub(super) fn prefers_other_host(&self, task: u32, child: u32) -> bool {
        let known = self.tasks.get(task);
        let Some(moved) = self.host_faults.moved.get(&known.key) else {
            return false;
        };
        let prospect = prospect_of(known.class, self.children.get(child), moved);
        // An untested host is worth a try while the task has another move.
        if prospect == Prospect::Good || prospect == Prospect::Untested && moved.moves < MOVES_MAX {
            return false;
        }
        if prospect > Prospect::Untested && self.awaits_site(known.class) {
            return true;
        }
        self.children.iter().any(|other| {
            prospect_of(known.class, other, moved) < prospect
                && self.could_run(known.class, other)
                && !self.is_too_large(task, other.number)
        })
    }

    /// Whether any task was moved.
    pub(super) fn has_moved_tasks(&self) -> bool {
        !self.host_faults.moved.is_empty()
    }

    /// Ends the exclusions that are over. Returns whether any has ended since the last call.
    pub(super) fn end_host_exclusions(&mut self) -> bool {
        while let Some(&(until, child, class)) = self.host_faults.exclusions.first()
            && until <= self.now
        {
            self.host_faults.exclusions.pop_first();
            if let Some(child) = self.children.find(child)
                && Self::failing_until(class, self.children.get(child)) == Some(until)
            {
                self.lift_exclusion(Place { class, child });
            }
        }
        while let Some(&(until, class)) = self.host_faults.site_waits.first()
            && until <= self.now
        {
            self.host_faults.site_waits.pop_first();
            self.host_faults.has_lifted = true;
            for child in self.children.numbers() {
                let record = self.children.get(child).host_records.get(class);
                if record.is_some_and(|record| !record.is_proven) {
                    self.lift_exclusion(Place { class, child });
                }
            }
        }
        std::mem::take(&mut self.host_faults.has_lifted)
    }

    /// Returns the end of the first exclusion.
    pub(super) fn host_exclusion_deadline(&self) -> Option<Deadline> {
        let exclusion = self.host_faults.exclusions.first().map(|(at, ..)| *at);
        let wait = self.host_faults.site_waits.first().map(|(at, _)| *at);
        exclusion.into_iter().chain(wait).min().map(|at| Deadline {
            at,
            why: "a host at which tasks have failed is tried again",
        })
    }

    fn symptom_of(&self, class: u32, run: HostRun<'_>) -> Symptom {
        let Err(failure) = &run.ran.result else {
            return Symptom::Works;
        };
        let wall = run.ran.measured.wall;
        let category = self.categories.get(self.classes.get(class).category);
        let is_early = (category.run_times.recent()).is_none_or(|usual| wall + wall < usual);
        let is_at_once = wall < ALWAYS_IMMEDIATE_BELOW || wall < AT_ONCE_MAX && is_early;
        let mut symptom = symptom_of_failure(failure);
        if symptom == Symptom::AtOnce && MissingPart::is_software(&run.ran.stderr.tail) {
            symptom = Symptom::CannotStart;
        }
        match (symptom, is_at_once) {
            (Symptom::CannotStart, false) => Symptom::LacksProgramLate,
            (_, false) => Symptom::Works,
            // A batch system runs a job's script once, whatever its exit code.
            _ if run.template.batch_job.is_some() || run.ran.is_interrupted() => Symptom::Unrelated,
            (symptom, true) => symptom,
        }
    }

    fn count_failure(&mut self, place: Place, symptom: Symptom, works: bool) {
        let running = self.children.get(place.child).running_count(place.class);
        let record = self.record(place);
        record.failures += 1;
        record.refusals = 0;
        // Immediate failures arrive before the first success. On a good host, the other tasks are
        // still running.
        record.is_failing |= if symptom == Symptom::CannotStart && !works {
            record.failures >= FAILED_STARTS_MIN
        } else {
            record.failures >= FAILURES_MIN && record.failures > running
        };
    }

    /// Moves a task if another host may do better, and excludes a host that keeps failing.
    fn try_move(
        &mut self,
        now: Time,
        key: TaskKey,
        place: Place,
        symptom: Symptom,
        run: HostRun<'_>,
    ) -> bool {
        let HostRecord {
            is_failing,
            is_proven,
            ..
        } = *self.record(place);
        // The master waits for another worker rather than let a proven fault fail the queue.
        let must_move = is_proven && run.scope == MoveScope::Project;
        if !must_move && !self.has_better_host(now, place, symptom) {
            return false;
        }
        self.report_failure(now, place, run);
        if is_failing {
            self.exclude_host(now, place);
        }
        let awaits_site = symptom == Symptom::CannotStart && self.awaits_site(place.class);
        let moves = self.moves_of(key);
        let may_move = match run.scope {
            MoveScope::None => false,
            MoveScope::Site if moves == MOVES_MAX - 1 => {
                self.has_better_host(now, place, Symptom::LacksProgramLate)
            }
            MoveScope::Site | MoveScope::Project => moves < MOVES_MAX || must_move,
        };
        if !may_move || !must_move && !awaits_site && !self.has_untried_host(key, place) {
            return false;
        }
        if awaits_site {
            self.show_report(place);
            let class = self.classes.get_mut(place.class);
            let until = *class.awaits_site_until.get_or_insert(now + SITE_WAIT_MAX);
            self.host_faults.site_waits.insert((until, place.class));
        }
        self.moved_task(key).moves = moves.saturating_add(1);
        self.note_tried(key, place.child);
        true
    }

    /// Lets a site try a third host, if the site left the last move to the master and the master
    /// has no other host.
    fn give_last_move_to_site(
        &mut self,
        key: TaskKey,
        place: Place,
        symptom: Symptom,
        run: HostRun<'_>,
    ) -> bool {
        let is_given = run.scope == MoveScope::Project
            && symptom == Symptom::CannotStart
            && self.children.get(place.child).kind == ChildKind::Foreman
            && run.ran.moves == MOVES_MAX - 1
            && self.moves_of(key) < MOVES_MAX;
        if is_given {
            self.moved_task(key).moves = MOVES_MAX;
        }
        is_given
    }

    fn note_tried(&mut self, key: TaskKey, child: u32) {
        let child = self.children.get(child);
        let left = (child.id, child.host_id);
        let moved = self.moved_task(key);
        if !moved.left.contains(&left) {
            moved.left.push(left);
        }
    }

    /// Whether another host may be able to run a class that failed with `symptom`. If all hosts
    /// fail, the unproven exclusions are lifted.
    fn has_better_host(&mut self, now: Time, place: Place, symptom: Symptom) -> bool {
        let class = place.class;
        if now < self.classes.get(class).fails_everywhere_until {
            return false;
        }
        if symptom == Symptom::CannotStart && self.awaits_site(class) {
            return true;
        }
        let own = self.children.get(place.child).host_id;
        let record_of = |child: &Child| child.host_records.get(class).copied().unwrap_or_default();
        let mut others = (self.children.iter())
            .filter(|other| other.host_id != own && !record_of(other).is_failing)
            .filter(|other| {
                self.could_run(class, other) && record_of(other).refusals < REFUSALS_MAX
            })
            .peekable();
        if others.peek().is_some() {
            return others.any(|other| {
                symptom == Symptom::CannotStart
                    || record_of(other).works_for.is_some()
                    || symptom == Symptom::AtOnce && other.running_count(class) > 0
            });
        }
        drop(others);
        let undecided = self.undecided_sites(place);
        // The class does not fail everywhere while a site still tries hosts.
        if !undecided.is_empty() && symptom != Symptom::AtOnce {
            let reopens = symptom == Symptom::CannotStart;
            if reopens {
                for child in undecided {
                    self.lift_exclusion(Place { class, child });
                }
            }
            return reopens;
        }
        if self.record(place).is_failing && self.record(place).has_no_good_host {
            // The search looks at every child, so it is not repeated for each failure.
            self.classes.get_mut(class).fails_everywhere_until = now + SEARCH_INTERVAL;
            for child in self.children.numbers() {
                let record = self.children.get(child).host_records.get(class);
                if record.is_some_and(|record| !record.is_proven) {
                    self.clear_suspicion(Place { class, child });
                }
            }
        }
        false
    }

    /// Returns the other sites that fail a class, but still try further hosts.
    fn undecided_sites(&self, own: Place) -> Vec<u32> {
        let class = own.class;
        let is_undecided = |record: &HostRecord| record.is_failing && !record.has_no_good_host;
        let others = self
            .children
            .iter()
            .filter(|other| other.number != own.child);
        let sites = others.filter(|other| other.host_records.get(class).is_some_and(is_undecided));
        sites.map(|site| site.number).collect()
    }

    /// Whether a host on which the task has not failed could run it.
    fn has_untried_host(&self, key: TaskKey, place: Place) -> bool {
        let own = self.children.get(place.child).host_id;
        let left = self
            .host_faults
            .moved
            .get(&key)
            .map_or(&[][..], |moved| &moved.left);
        let task = self.tasks.find(key);
        self.children.iter().any(|other| {
            other.host_id != own
                && !task.is_some_and(|task| self.is_too_large(task, other.number))
                && left.iter().all(|(_, host)| *host != other.host_id)
                && self.could_run(place.class, other)
        })
    }

    /// Excludes a child, and the other workers on its host, from a class.
    fn exclude_host(&mut self, now: Time, place: Place) {
        let record = self.record(place);
        let pause = if record.is_proven {
            EXCLUSION_MAX
        } else if record.excluded_until.is_some() {
            // The failed task was leased before the exclusion began.
            return;
        } else {
            Span(EXCLUSION_MIN.0 << (2 * record.exclusions.min(8))).min(EXCLUSION_MAX)
        };
        record.exclusions += 1;
        let (class, host) = (place.class, self.children.get(place.child).host_id);
        for number in self.children.numbers() {
            let child = self.children.get_mut(number);
            if child.host_id == host {
                child.excluded.insert(class);
                let record = child
                    .host_records
                    .or_insert_with(class, HostRecord::default);
                record.excluded_until = Some(now + pause);
                (self.host_faults.exclusions).insert((now + pause, child.id, class));
            }
        }
        self.show_report(place);
    }

    fn lift_exclusion(&mut self, place: Place) {
        if self.record(place).excluded_until.take().is_some() {
            self.children.change(place.child, |child| {
                child.excluded.remove(&place.class);
            });
            self.host_faults.has_lifted = true;
        }
    }

    /// Notes that a task of this submit works at a child.
    fn note_working(&mut self, place: Place, submit: Option<SubmitKey>) {
        let record = *self.record(place);
        // A report may be older than the class: the host was repaired between two submits.
        if record.failures > 0 || record.excluded_until.is_some() || record.works_for.is_none() {
            self.clear_suspicion(place);
        }
        *self.record(place) = HostRecord {
            works_for: Some(submit),
            ..HostRecord::default()
        };
        let class = self.classes.get_mut(place.class);
        (class.fails_everywhere_until, class.awaits_site_until) = (Time(0), None);
    }

    /// Records that a moved task has succeeded, which proves that its earlier hosts were at fault.
    fn prove_faults(&mut self, now: Time, key: TaskKey, class: u32) {
        for place in self.earlier_places(key, class) {
            let record = self.record(place);
            let is_new = record.is_failing && record.has_no_good_host && !record.is_proven;
            record.is_proven |= is_new;
            // If the host has run other tasks since, the failure may have been the task's own.
            if record.failures > 0 {
                self.show_report(place);
            }
            if is_new {
                self.exclude_host(now, place);
            }
        }
    }

    /// Clears the suspicion on a moved task's earlier hosts, because the task also fails on a good
    /// host.
    fn clear_unproven_faults(&mut self, key: TaskKey, class: u32) {
        for place in self.earlier_places(key, class) {
            let record = self.record(place);
            if !record.is_proven {
                (record.failures, record.is_failing) = (0, false);
                self.clear_suspicion(place);
            }
        }
    }

    /// Hides the unproven reports about a task's earlier hosts, because the task failed despite
    /// being moved.
    fn withdraw_reports(&mut self, key: TaskKey, class: u32) {
        for place in self.earlier_places(key, class) {
            if !self.record(place).is_proven
                && let Some(at) = self.find_report(place)
            {
                self.host_faults.reports[at].is_shown = false;
            }
        }
    }

    /// Ends the exclusion of a child, and removes its failure report.
    fn clear_suspicion(&mut self, place: Place) {
        self.lift_exclusion(place);
        if let Some(at) = self.find_report(place) {
            self.host_faults.reports.remove(at);
        }
    }

    fn earlier_places(&self, key: TaskKey, class: u32) -> Vec<Place> {
        let left = self.host_faults.moved.get(&key).into_iter();
        let children = left.flat_map(|moved| &moved.left);
        let known = children.filter_map(|(child, _)| self.children.find(*child));
        known.map(|child| Place { class, child }).collect()
    }

    fn report_failure(&mut self, now: Time, place: Place, run: HostRun<'_>) {
        let Err(failure) = &run.ran.result else {
            return;
        };
        let earlier = self.find_report(place);
        let earlier = earlier.and_then(|at| self.host_faults.reports.remove(at));
        let (class, child) = (
            self.classes.get(place.class),
            self.children.get(place.child),
        );
        let is_missing = matches!(failure, Failure::NotFound | Failure::NotExecutable);
        let argv = run.template.command.listed(&run.body.argv);
        let program = argv.iter().next().filter(|_| is_missing);
        let stderr = String::from_utf8_lossy(&run.ran.stderr.tail);
        let shortened = |text: &str| String::from_iter(text.chars().take(TEXT_CHARS_MAX));
        self.host_faults.reports.push_back(FailureReport {
            child: child.id,
            owner: class.spec.owner,
            category: class.category,
            at: now,
            is_shown: earlier.is_some_and(|report| report.is_shown),
            failure: HostFailure {
                site: child.site.clone(),
                host: (child.kind == ChildKind::Worker).then(|| child.host.clone()),
                program: shortened(program.unwrap_or(&class.spec.category)),
                failure: failure.clone(),
                message: shortened(stderr.trim().lines().last().unwrap_or_default()),
            },
        });
        if self.host_faults.reports.len() > REPORTS_MAX {
            self.host_faults.reports.pop_front();
        }
    }

    fn show_report(&mut self, place: Place) {
        if let Some(at) = self.find_report(place) {
            self.host_faults.reports[at].is_shown = true;
        }
    }

    fn find_report(&self, place: Place) -> Option<usize> {
        let (class, child) = (
            self.classes.get(place.class),
            self.children.get(place.child),
        );
        self.host_faults.reports.iter().position(|report| {
            (report.child, report.owner, report.category)
                == (child.id, class.spec.owner, class.category)
        })
    }

    fn record(&mut self, place: Place) -> &mut HostRecord {
        let records = &mut self.children.get_mut(place.child).host_records;
        records.or_insert_with(place.class, HostRecord::default)
    }

    fn moved_task(&mut self, key: TaskKey) -> &mut MovedTask {
        self.host_faults.moved.entry(key).or_default()
    }
}

fn symptom_of_failure(failure: &Failure) -> Symptom {
    match failure {
        Failure::NotFound
        | Failure::NotExecutable
        | Failure::CannotStart(_)
        | Failure::NoInterpreter(_)
        | Failure::Exit(126 | 127) => Symptom::CannotStart,
        // After an illegal instruction, the master retries the task on a newer CPU.
        Failure::Signal(4) | Failure::Exit(132) => Symptom::Unrelated,
        Failure::Exit(_) | Failure::Signal(_) | Failure::OutputMissing(_) => Symptom::AtOnce,
        Failure::TimeLimit
        | Failure::InputMissing(_)
        | Failure::TooMuchOutput
        | Failure::LostTooOften
        | Failure::Exhausted { .. }
        | Failure::BadArchive { .. }
        | Failure::OutputUnchanged(_)
        | Failure::Cancelled
        | Failure::Dependency(_)
        | Failure::NoCheckpoint(_)
        | Failure::OutputGone(..)
        | Failure::NoRoom(_)
        | Failure::DirectoryFull
        | Failure::Overlapped
        | Failure::NotStored(..)
        | Failure::OutlastsJobs(_) => Symptom::Unrelated,
    }
}

fn prospect_of(class: u32, child: &Child, moved: &MovedTask) -> Prospect {
    let record = child.host_records.get(class).copied().unwrap_or_default();
    if record.refusals >= REFUSALS_MAX || moved.left.iter().any(|(_, host)| *host == child.host_id)
    {
        Prospect::Tried
    } else if record.works_for.is_some() && !record.is_failing {
        Prospect::Good
    } else if record.failures == 0 {
        Prospect::Untested
    } else {
        Prospect::Doubtful
    }
}

/// The run time below which a failure counts as immediate, however short the class's tasks are.
const ALWAYS_IMMEDIATE_BELOW: Span = Span::secs(2);
/// The number of consecutive failures to start before a host is excluded. A single failure may be a
/// misspelt program name.
const FAILED_STARTS_MIN: u32 = 3;
/// The number of other consecutive failures before a host is excluded. This is higher because the
/// task is more often at fault.
const FAILURES_MIN: u32 = 5;
/// The number of refusals after which moved tasks stop waiting for a child, although the child is
/// still tried after each new offer.
const REFUSALS_MAX: u8 = 3;
/// The duration of the first exclusion for an unproven fault. Each further exclusion is four times
/// as long.
const EXCLUSION_MIN: Span = Span::secs(2);
/// The duration of an exclusion for a proven fault. A repaired host is used again within this time.
const EXCLUSION_MAX: Span = Span::secs(600);
/// The maximum wait for the first worker of another site. A task with a misspelt program fails
/// after this time.
const SITE_WAIT_MAX: Span = Span::secs(60);
/// The interval between searches for a better host for a class that fails everywhere.
const SEARCH_INTERVAL: Span = Span::secs(1);
/// The time for which the status names a failing host.
const SHOWN_MAX: Span = Span::secs(3_600);
/// The maximum number of failure reports that are kept for the status.
const REPORTS_MAX: usize = 64;
/// The maximum length of the program name and of the message in a report.
const TEXT_CHARS_MAX: usize = 120;
