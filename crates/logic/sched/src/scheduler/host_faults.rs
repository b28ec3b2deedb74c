//! Distinguishes a faulty host from tasks that fail everywhere. A task must not fail because of a
//! faulty host if another host could run it (guarantee S2).
//!
//! For example, if one host lacks Python, every Python task fails there within milliseconds, and
//! that host could fail the whole queue.
//!
//! A task that fails immediately is therefore *moved* (retried elsewhere) if another host may do
//! better. A host that keeps failing is briefly *excluded* from the task's class. What happens to
//! the moved task then shows who was at fault:
//!
//! - If the task succeeds, the host's fault is *proven*, and the exclusion becomes long.
//! - If the task also fails on a *good* host, an unproven exclusion is lifted. A host is good if a
//!   task of the class has *worked* there: it succeeded, or at least ran for a long time.
//!
//! An exclusion also ends when its time is up, or when a task of the class works on the host.
//!
//! Evidence is kept for each pair of a class and a child. A master treats a foreman's whole site as
//! one host.
//!
//! If the tasks fail on all hosts, no host is excluded and the failures are accepted. A broken
//! command therefore fails as quickly as on a single host.

mod symptom;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_proto::limits::{AT_ONCE_MAX, MOVES_MAX};
use muster_proto::machine::Deadline;
use muster_proto::outcome::{Failure, RunResult};
use muster_proto::reason::HostFailure;
use muster_proto::submit::SubmitKey;
use muster_proto::task::{TaskBody, Template};
use muster_proto::text::missing_part::MissingPart;
use muster_proto::{MasterId, Span, TaskKey, Time};

use self::symptom::{Symptom, symptom_of_failure};
use super::child::Child;
use super::indices::{CategoryIndex, ChildIndex, TaskIndex};
use super::{ChildId, ChildKind, ClassId, Scheduler};

/// A finished attempt, as input to `Scheduler::judge_host`.
#[derive(Clone, Copy, Debug)]
pub struct HostRun<'a> {
    /// The result that the child reported.
    pub ran: &'a RunResult,
    /// The settings that the task shares with other tasks.
    pub template: &'a Template,
    /// The task's own arguments and inputs.
    pub body: &'a TaskBody,
    /// Where the caller may move the task.
    pub scope: MoveScope,
}

/// Where a parent may move a failed task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveScope {
    /// This parent may not start the task again.
    None,
    /// Within a foreman's site. A task may be moved `MOVES_MAX` times in total. Unless the site has
    /// a good host, the foreman does not use the last of these moves, so that the master can still
    /// try another site.
    Site,
    /// Anywhere in the project. Used by masters.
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
    /// The submit (batch of tasks) of the last task that worked on this child. `None` if no task
    /// has worked, and `Some(None)` if that task belongs to no submit. The submit matters because
    /// several submits of one program share a class.
    works_for: Option<Option<SubmitKey>>,
    /// The number of failures that the host may have caused since a task last worked.
    failures: u32,
    /// Whether there are too many failures to be a coincidence.
    is_failing: bool,
    /// Whether the child has no other host to try. Set when a task fails on a worker, or when a
    /// site reports a failure without having moved the task.
    has_no_good_host: bool,
    /// Whether a task that failed on this child has since succeeded elsewhere.
    is_proven: bool,
    /// How often the child has been excluded. Determines the length of the next exclusion.
    exclusions: u32,
    excluded_until: Option<Time>,
    /// How often the child has refused the class (returned a task as one that it cannot run) since
    /// the class last ran there. At most one refusal is counted for each resource offer from the
    /// child.
    refusals: u8,
}

impl HostRecord {
    /// Records that the child gets tasks of the class again, until the next failure.
    pub(super) fn end_exclusion(&mut self) {
        self.excluded_until = None;
    }
}

/// The moved tasks, the excluded hosts, and the failure reports for users.
#[derive(Debug, Default)]
pub(super) struct HostFaults {
    moved_tasks: BTreeMap<TaskKey, MovedTask>,
    /// Entries may be stale.
    exclusions: BTreeSet<HostExclusion>,
    /// The sites that could start more workers. Entries may be stale.
    pool_sites: BTreeSet<ChildId>,
    /// The deadline of each class that waits for a site in `pool_sites` to start its first worker.
    /// The class may no longer exist.
    site_waits: BTreeSet<(Time, ClassId)>,
    /// Whether an exclusion or a site wait has ended since the last call of `end_host_exclusions`.
    has_lifted_exclusion: bool,
    /// The latest failures, oldest first. They outlive their classes, for `muster status`.
    reports: VecDeque<FailureReport>,
}

/// The exclusion of a class from a child. The exclusion that ends first sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct HostExclusion {
    until: Time,
    child: ChildId,
    class: ClassId,
}

#[derive(Debug, Default)]
struct MovedTask {
    moves: u8,
    /// The children on which the task has failed, with their host ids.
    failed_on: Vec<(ChildId, u64)>,
}

#[derive(Debug)]
struct FailureReport {
    child: ChildId,
    owner: MasterId,
    category: CategoryIndex,
    at: Time,
    /// Whether the status shows this report, because the host is excluded or its fault is proven.
    is_shown: bool,
    failure: HostFailure,
}

/// How promising a child is for a moved task, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Prospect {
    Good,
    Untested,
    /// Other tasks of the class have failed on the child.
    Doubtful,
    /// The task has failed on the child's host, or the child keeps refusing the task's class.
    Tried,
}

/// A class and a child, which together identify a `HostRecord`.
#[derive(Clone, Copy)]
struct ClassAtChild {
    class: ClassId,
    child: ChildIndex,
}

impl Scheduler {
    /// Records what an attempt shows about its host, and decides whether to move the task. Does not
    /// end the lease.
    pub fn judge_host(&mut self, now: Time, key: TaskKey, run: HostRun<'_>) -> HostVerdict {
        let task = self.tasks.find(key).map(|task| self.tasks.get(task));
        let Some((class, child)) = task.and_then(|task| Some((task.class, task.state.child()?)))
        else {
            return HostVerdict::Undecided;
        };
        let pair = ClassAtChild { class, child };
        let submit = run.template.submit;
        let symptom = self.symptom_of(class, run);
        if symptom != Symptom::Works && self.moves_of(key) > 0 {
            // Remember this host even if the task is not moved again, so that an ordinary retry
            // also avoids it.
            self.note_tried(key, child);
        }
        if symptom == Symptom::Works || run.ran.kind_works_here {
            self.note_working(pair, submit);
        }
        if run.ran.result.is_ok() {
            self.prove_faults(now, key, class);
            return HostVerdict::Works;
        }
        let has_worked_here = self.record(pair).works_for == Some(submit);
        match symptom {
            Symptom::Unrelated => return HostVerdict::Undecided,
            Symptom::Works => return HostVerdict::Works,
            Symptom::AtOnce if has_worked_here => {
                self.clear_unproven_faults(key, class);
                return HostVerdict::Works;
            }
            Symptom::AtOnce | Symptom::CannotStart | Symptom::LacksProgramLate => {}
        }
        self.count_failure(pair, symptom, has_worked_here);
        let is_worker = self.children.get(child).kind == ChildKind::Worker;
        self.record(pair).has_no_good_host |= is_worker || run.ran.moves == 0;
        self.note_moves(key, run.ran.moves);
        if self.try_move(now, key, pair, symptom, run) {
            return HostVerdict::Move;
        }
        if has_worked_here {
            self.clear_unproven_faults(key, class);
        } else if self.give_last_move_to_site(key, pair, symptom, run) {
            return HostVerdict::Move;
        } else if run.scope == MoveScope::Project {
            self.withdraw_reports(key, class);
        }
        HostVerdict::Undecided
    }

    /// Returns the number of times that a task was moved.
    pub fn moves_of(&self, key: TaskKey) -> u8 {
        self.host_faults.moved_tasks.get(&key).map_or(0, |moved| moved.moves)
    }

    /// Records how many times the task has been moved by other schedulers.
    pub fn note_moves(&mut self, key: TaskKey, moves: u8) {
        if moves > 0 {
            let moved = self.moved_task(key);
            moved.moves = moved.moves.max(moves);
        }
    }

    /// Forgets the moves of a task that will not be queued here again.
    pub fn forget_moves(&mut self, key: TaskKey) {
        self.host_faults.moved_tasks.remove(&key);
    }

    /// Returns the hosts that have lately failed tasks which work elsewhere, with the tasks' masters.
    pub fn failing_hosts(&self, now: Time) -> impl Iterator<Item = (MasterId, &HostFailure)> {
        let reports = self.host_faults.reports.iter().rev();
        let shown =
            reports.filter(move |report| report.is_shown && now < report.at + REPORT_LIFETIME);
        shown.map(|report| (report.owner, &report.failure))
    }

    /// Returns the end of a child's exclusion, if a class fails there.
    pub(super) fn failing_until(class: ClassId, child: &Child) -> Option<Time> {
        child.host_records.get(class)?.excluded_until
    }

    /// Notes that a child has refused a class after its last offer.
    pub(super) fn count_refusal(&mut self, class: ClassId, child: ChildIndex) {
        let record = self.record(ClassAtChild { class, child });
        record.refusals = record.refusals.saturating_add(1);
    }

    /// Notes whether a site has a worker pool, which starts workers for waiting tasks.
    pub fn set_has_pool(&mut self, child: ChildId, has_pool: bool) {
        if has_pool {
            self.host_faults.pool_sites.insert(child);
        } else {
            self.host_faults.pool_sites.remove(&child);
        }
    }

    /// Returns whether it is worth waiting for another site: one that has no workers yet, can start
    /// some, and has not failed this class.
    fn awaits_site(&self, class: ClassId) -> bool {
        let until = self.classes.get(class).awaits_site_until;
        if until.is_some_and(|until| until <= self.now) {
            return false;
        }
        let indices = (self.host_faults.pool_sites.iter()).filter_map(|id| self.children.find(*id));
        indices.map(|index| self.children.get(index)).any(|site| {
            site.shapes.is_empty()
                && !site.is_paused
                && site.host_records.get(class).is_none_or(|record| record.failures == 0)
                && !site.has_name_among(&self.classes.get(class).spec.excluded)
        })
    }

    /// Returns the children at which no worker should start for a class, because it fails there.
    pub(super) fn failing_children(&self, class: ClassId) -> impl Iterator<Item = &Child> {
        // While the class waits for another site, also list the children that have too few failures
        // to be excluded. Moved tasks avoid these children too. If the list left them out, the
        // pools might count on them and start no worker for the moved tasks.
        let has_failed = move |child: &&Child| {
            let record = child.host_records.get(class);
            record.is_some_and(|record| record.failures > 0 && record.works_for.is_none())
        };
        let awaits_site = self.has_moved_tasks() && self.awaits_site(class);
        let avoided = awaits_site.then(|| self.children.iter().filter(has_failed));
        let exclusions = self.host_faults.exclusions.iter();
        let class_exclusions = exclusions.filter(move |exclusion| exclusion.class == class);
        let excluded =
            class_exclusions.filter_map(move |HostExclusion { until, child, .. }| {
                let child = self.children.get(self.children.find(*child)?);
                (Self::failing_until(class, child) == Some(*until)).then_some(child)
            });
        excluded.chain(avoided.into_iter().flatten())
    }

    /// Whether a task avoids a child, because the task was moved and a better child exists.
    pub(super) fn prefers_other_host(&self, task: TaskIndex, child: ChildIndex) -> bool {
        let entry = self.tasks.get(task);
        let Some(moved) = self.host_faults.moved_tasks.get(&entry.key) else {
            return false;
        };
        let prospect = prospect_of(entry.class, self.children.get(child), moved);
        // Accept an untested host only if the task still has a move left in case it fails there.
        if prospect == Prospect::Good || prospect == Prospect::Untested && moved.moves < MOVES_MAX {
            return false;
        }
        if prospect > Prospect::Untested && self.awaits_site(entry.class) {
            return true;
        }
        self.children.iter().any(|other| {
            prospect_of(entry.class, other, moved) < prospect
                && self.could_run(entry.class, other)
                && !self.is_too_large(task, other.index)
        })
    }

    /// Whether any task was moved.
    pub(super) fn has_moved_tasks(&self) -> bool {
        !self.host_faults.moved_tasks.is_empty()
    }

    /// Ends the exclusions that are over. Returns whether any has ended since the last call.
    pub(super) fn end_host_exclusions(&mut self) -> bool {
        while let Some(&HostExclusion { until, child, class }) = self.host_faults.exclusions.first()
            && until <= self.now
        {
            self.host_faults.exclusions.pop_first();
            if let Some(child) = self.children.find(child)
                && Self::failing_until(class, self.children.get(child)) == Some(until)
            {
                self.lift_exclusion(ClassAtChild { class, child });
            }
        }
        while let Some(&(until, class)) = self.host_faults.site_waits.first()
            && until <= self.now
        {
            self.host_faults.site_waits.pop_first();
            self.host_faults.has_lifted_exclusion = true;
            for child in self.children.indices() {
                let record = self.children.get(child).host_records.get(class);
                if record.is_some_and(|record| !record.is_proven) {
                    self.lift_exclusion(ClassAtChild { class, child });
                }
            }
        }
        std::mem::take(&mut self.host_faults.has_lifted_exclusion)
    }

    /// Returns when the next exclusion or site wait ends.
    pub(super) fn host_exclusion_deadline(&self) -> Option<Deadline> {
        let exclusion = self.host_faults.exclusions.first().map(|first| first.until);
        let wait = self.host_faults.site_waits.first().map(|(at, _)| *at);
        exclusion
            .into_iter()
            .chain(wait)
            .min()
            .map(|at| Deadline { at, why: "a host at which tasks have failed is tried again" })
    }

    fn symptom_of(&self, class: ClassId, run: HostRun<'_>) -> Symptom {
        let Err(failure) = &run.ran.result else {
            return Symptom::Works;
        };
        let run_time = run.ran.measured.wall;
        let category = self.categories.get(self.classes.get(class).category);
        // A failure is early if it comes before half of the typical run time.
        let is_early =
            (category.run_times.recent()).is_none_or(|typical| run_time + run_time < typical);
        let is_immediate = run_time < ALWAYS_IMMEDIATE_BELOW || run_time < AT_ONCE_MAX && is_early;
        let mut symptom = symptom_of_failure(failure);
        if symptom == Symptom::AtOnce && MissingPart::is_software(&run.ran.stderr.tail) {
            symptom = Symptom::CannotStart;
        }
        match (symptom, is_immediate) {
            (Symptom::CannotStart, false) => Symptom::LacksProgramLate,
            (_, false) => Symptom::Works,
            // Never move a task from the `sbatch` emulation, because Slurm runs a job's script only
            // once, whatever its exit code.
            _ if run.template.batch_job.is_some() || run.ran.is_interrupted() => Symptom::Unrelated,
            (symptom, true) => symptom,
        }
    }

    fn count_failure(&mut self, pair: ClassAtChild, symptom: Symptom, has_worked_here: bool) {
        let running = self.children.get(pair.child).running_count(pair.class);
        let record = self.record(pair);
        record.failures += 1;
        record.refusals = 0;
        // Require more failures than running tasks, because immediate failures arrive before the
        // first success. For example, a host that has failed 5 tasks but is still running 20 others
        // may well be good.
        record.is_failing |= if symptom == Symptom::CannotStart && !has_worked_here {
            record.failures >= FAILED_STARTS_MIN
        } else {
            record.failures >= FAILURES_MIN && record.failures > running
        };
    }

    /// Moves a task if another host may do better, and excludes a host that keeps failing. Returns
    /// whether the task is moved.
    fn try_move(
        &mut self,
        now: Time,
        key: TaskKey,
        pair: ClassAtChild,
        symptom: Symptom,
        run: HostRun<'_>,
    ) -> bool {
        let HostRecord { is_failing, is_proven, .. } = *self.record(pair);
        // If the fault is proven, a master always requeues the task. Waiting for another worker is
        // better than letting this host fail the whole queue.
        let must_move = is_proven && run.scope == MoveScope::Project;
        if !must_move && !self.has_better_host(now, pair, symptom) {
            return false;
        }
        self.report_failure(now, pair, run);
        if is_failing {
            self.exclude_host(now, pair);
        }
        let awaits_site = symptom == Symptom::CannotStart && self.awaits_site(pair.class);
        let moves = self.moves_of(key);
        let may_move = match run.scope {
            MoveScope::None => false,
            MoveScope::Site if moves == MOVES_MAX - 1 => {
                // Use the last move only for a good host. Passing `LacksProgramLate` makes
                // `has_better_host` consider only good hosts.
                self.has_better_host(now, pair, Symptom::LacksProgramLate)
            }
            MoveScope::Site | MoveScope::Project => moves < MOVES_MAX || must_move,
        };
        // A move needs a destination: an untried host, or a site that may start workers. A
        // mandatory move needs neither.
        if !may_move || !must_move && !awaits_site && !self.has_untried_host(key, pair) {
            return false;
        }
        if awaits_site {
            self.show_report(pair);
            let class = self.classes.get_mut(pair.class);
            let until = *class.awaits_site_until.get_or_insert(now + SITE_WAIT_MAX);
            self.host_faults.site_waits.insert((until, pair.class));
        }
        self.moved_task(key).moves = moves.saturating_add(1);
        self.note_tried(key, pair.child);
        true
    }

    /// Uses a task's last move to send it back to the site where it failed, to try one more host.
    /// The foreman left that move for the master (see `MoveScope::Site`), but the master has found
    /// no better host. Returns whether the task is sent back.
    fn give_last_move_to_site(
        &mut self,
        key: TaskKey,
        pair: ClassAtChild,
        symptom: Symptom,
        run: HostRun<'_>,
    ) -> bool {
        let is_given = run.scope == MoveScope::Project
            && symptom == Symptom::CannotStart
            && self.children.get(pair.child).kind == ChildKind::Foreman
            && run.ran.moves == MOVES_MAX - 1
            && self.moves_of(key) < MOVES_MAX;
        if is_given {
            self.moved_task(key).moves = MOVES_MAX;
        }
        is_given
    }

    fn note_tried(&mut self, key: TaskKey, child: ChildIndex) {
        let child = self.children.get(child);
        let host = (child.id, child.host_id);
        let moved = self.moved_task(key);
        if !moved.failed_on.contains(&host) {
            moved.failed_on.push(host);
        }
    }

    /// Whether another host may be able to run a class that failed with `symptom`. If all hosts
    /// fail, the unproven exclusions are lifted.
    fn has_better_host(&mut self, now: Time, pair: ClassAtChild, symptom: Symptom) -> bool {
        let class = pair.class;
        if now < self.classes.get(class).fails_everywhere_until {
            return false;
        }
        if symptom == Symptom::CannotStart && self.awaits_site(class) {
            return true;
        }
        let failed_host_id = self.children.get(pair.child).host_id;
        let record_of = |child: &Child| child.host_records.get(class).copied().unwrap_or_default();
        let mut others = (self.children.iter())
            .filter(|other| other.host_id != failed_host_id && !record_of(other).is_failing)
            .filter(|other| {
                self.could_run(class, other) && record_of(other).refusals < REFUSALS_MAX
            })
            .peekable();
        if others.peek().is_some() {
            // If the program cannot start, any other host is worth a try. Otherwise require
            // evidence: the class has worked on the other host or, after an immediate failure, is
            // running there.
            return others.any(|other| {
                symptom == Symptom::CannotStart
                    || record_of(other).works_for.is_some()
                    || symptom == Symptom::AtOnce && other.running_count(class) > 0
            });
        }
        drop(others);
        let undecided = self.undecided_sites(pair);
        // Do not conclude that the class fails everywhere while another site is still trying its
        // hosts.
        if !undecided.is_empty() && symptom != Symptom::AtOnce {
            let retries_sites = symptom == Symptom::CannotStart;
            if retries_sites {
                for child in undecided {
                    self.lift_exclusion(ClassAtChild { class, child });
                }
            }
            return retries_sites;
        }
        if self.record(pair).is_failing && self.record(pair).has_no_good_host {
            // Cache the conclusion, because the search visits every child and should not run for
            // each failure.
            self.classes.get_mut(class).fails_everywhere_until = now + SEARCH_INTERVAL;
            for child in self.children.indices() {
                let record = self.children.get(child).host_records.get(class);
                if record.is_some_and(|record| !record.is_proven) {
                    self.clear_suspicion(ClassAtChild { class, child });
                }
            }
        }
        false
    }

    /// Returns the other sites at which the class is failing, but which are still trying further
    /// hosts.
    fn undecided_sites(&self, current: ClassAtChild) -> Vec<ChildIndex> {
        let class = current.class;
        let is_undecided = |record: &HostRecord| record.is_failing && !record.has_no_good_host;
        let others = self.children.iter().filter(|other| other.index != current.child);
        let sites = others.filter(|other| other.host_records.get(class).is_some_and(is_undecided));
        sites.map(|site| site.index).collect()
    }

    /// Whether a host on which the task has not failed could run it.
    fn has_untried_host(&self, key: TaskKey, pair: ClassAtChild) -> bool {
        let failed_host_id = self.children.get(pair.child).host_id;
        let tried_hosts =
            self.host_faults.moved_tasks.get(&key).map_or(&[][..], |moved| &moved.failed_on);
        let task = self.tasks.find(key);
        self.children.iter().any(|other| {
            other.host_id != failed_host_id
                && !task.is_some_and(|task| self.is_too_large(task, other.index))
                && tried_hosts.iter().all(|(_, host)| *host != other.host_id)
                && self.could_run(pair.class, other)
        })
    }

    /// Excludes a child, and the other workers on its host, from a class.
    fn exclude_host(&mut self, now: Time, pair: ClassAtChild) {
        let record = self.record(pair);
        let duration = if record.is_proven {
            EXCLUSION_MAX
        } else if record.excluded_until.is_some() {
            // Do not extend the exclusion, because the failed task was leased before it began.
            return;
        } else {
            Span(EXCLUSION_MIN.0 << (2 * record.exclusions.min(8))).min(EXCLUSION_MAX)
        };
        record.exclusions += 1;
        let class = pair.class;
        let host = self.children.get(pair.child).host_id;
        for index in self.children.indices() {
            let child = self.children.get_mut(index);
            if child.host_id == host {
                child.excluded.insert(class);
                let record = child.host_records.or_insert_with(class, HostRecord::default);
                record.excluded_until = Some(now + duration);
                self.host_faults.exclusions.insert(HostExclusion {
                    until: now + duration,
                    child: child.id,
                    class,
                });
            }
        }
        self.show_report(pair);
    }

    fn lift_exclusion(&mut self, pair: ClassAtChild) {
        if self.record(pair).excluded_until.take().is_some() {
            self.children.change(pair.child, |child| {
                child.excluded.remove(&pair.class);
            });
            self.host_faults.has_lifted_exclusion = true;
        }
    }

    /// Notes that a task of this submit works at a child.
    fn note_working(&mut self, pair: ClassAtChild, submit: Option<SubmitKey>) {
        let record = *self.record(pair);
        // Also clear on the class's first success, because a report may be left over from an
        // earlier submit, before the host was repaired.
        if record.failures > 0 || record.excluded_until.is_some() || record.works_for.is_none() {
            self.clear_suspicion(pair);
        }
        *self.record(pair) = HostRecord { works_for: Some(submit), ..HostRecord::default() };
        let class = self.classes.get_mut(pair.class);
        (class.fails_everywhere_until, class.awaits_site_until) = (Time(0), None);
    }

    /// Records that a moved task has succeeded, which proves that its earlier hosts were at fault.
    fn prove_faults(&mut self, now: Time, key: TaskKey, class: ClassId) {
        for pair in self.earlier_hosts(key, class) {
            let record = self.record(pair);
            let is_newly_proven = record.is_failing && record.has_no_good_host && !record.is_proven;
            record.is_proven |= is_newly_proven;
            // Show the report only if no task has worked on the host since. Otherwise the task
            // itself may have been at fault.
            if record.failures > 0 {
                self.show_report(pair);
            }
            if is_newly_proven {
                self.exclude_host(now, pair);
            }
        }
    }

    /// Clears the suspicion on a moved task's earlier hosts, because the task also fails on a good
    /// host.
    fn clear_unproven_faults(&mut self, key: TaskKey, class: ClassId) {
        for pair in self.earlier_hosts(key, class) {
            let record = self.record(pair);
            if !record.is_proven {
                (record.failures, record.is_failing) = (0, false);
                self.clear_suspicion(pair);
            }
        }
    }

    /// Hides the unproven reports about a task's earlier hosts, because the task failed despite
    /// being moved.
    fn withdraw_reports(&mut self, key: TaskKey, class: ClassId) {
        for pair in self.earlier_hosts(key, class) {
            if !self.record(pair).is_proven
                && let Some(index) = self.find_report(pair)
            {
                self.host_faults.reports[index].is_shown = false;
            }
        }
    }

    /// Ends the exclusion of a child, and removes its failure report.
    fn clear_suspicion(&mut self, pair: ClassAtChild) {
        self.lift_exclusion(pair);
        if let Some(index) = self.find_report(pair) {
            self.host_faults.reports.remove(index);
        }
    }

    fn earlier_hosts(&self, key: TaskKey, class: ClassId) -> Vec<ClassAtChild> {
        let moved_task = self.host_faults.moved_tasks.get(&key).into_iter();
        let children = moved_task.flat_map(|moved| &moved.failed_on);
        let child_indices = children.filter_map(|(child, _)| self.children.find(*child));
        child_indices.map(|child| ClassAtChild { class, child }).collect()
    }

    fn report_failure(&mut self, now: Time, pair: ClassAtChild, run: HostRun<'_>) {
        let Err(failure) = &run.ran.result else {
            return;
        };
        let old_index = self.find_report(pair);
        let old_report = old_index.and_then(|index| self.host_faults.reports.remove(index));
        let class = self.classes.get(pair.class);
        let child = self.children.get(pair.child);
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
            is_shown: old_report.is_some_and(|report| report.is_shown),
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

    fn show_report(&mut self, pair: ClassAtChild) {
        if let Some(index) = self.find_report(pair) {
            self.host_faults.reports[index].is_shown = true;
        }
    }

    fn find_report(&self, pair: ClassAtChild) -> Option<usize> {
        let class = self.classes.get(pair.class);
        let child = self.children.get(pair.child);
        self.host_faults.reports.iter().position(|report| {
            (report.child, report.owner, report.category)
                == (child.id, class.spec.owner, class.category)
        })
    }

    fn record(&mut self, pair: ClassAtChild) -> &mut HostRecord {
        let records = &mut self.children.get_mut(pair.child).host_records;
        records.or_insert_with(pair.class, HostRecord::default)
    }

    fn moved_task(&mut self, key: TaskKey) -> &mut MovedTask {
        self.host_faults.moved_tasks.entry(key).or_default()
    }
}

fn prospect_of(class: ClassId, child: &Child, moved: &MovedTask) -> Prospect {
    let record = child.host_records.get(class).copied().unwrap_or_default();
    if record.refusals >= REFUSALS_MAX
        || moved.failed_on.iter().any(|(_, host)| *host == child.host_id)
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
/// Like `FAILED_STARTS_MIN`, for all other failures. It is higher because such failures are more
/// often the task's fault.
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
/// How long the status shows a failing host.
const REPORT_LIFETIME: Span = Span::secs(3_600);
/// The maximum number of failure reports that are kept for the status.
const REPORTS_MAX: usize = 64;
/// The maximum length of the program name and of the message in a report.
const TEXT_CHARS_MAX: usize = 120;
