//! Chaos tests: each seed generates a "world" of simulated masters, foremen, workers and users,
//! with a workload and faults. A `Profile` sets the kind of world and the faults that are allowed.
//!
//! A test has two phases. In the first, faults are injected and no guarantee may be violated. In
//! the second, all faults are healed and the world must recover: every user receives all outcomes,
//! and no process still holds tasks or results. The time limit for recovery is [`RECOVERY_MAX`]
//! plus the time that the work takes.
//!
//! The same seed always produces the same events. A failing seed is rerun to record a transcript of
//! the affected tasks.

mod control;
mod fault_injector;
mod fault_plan;
mod focus;
mod generate;
mod operator;
mod profile;
mod report;
mod transcript;

use std::any::Any;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use muster_proto::limits::UNNEEDED_GRACE;
use muster_proto::reason::Explanation;
use muster_proto::{Role, Span, TaskKey, Time};

pub use fault_plan::{AllowedFaults, FaultKind, FaultPlan, Quality};
pub use generate::{GeneratedWorld, generate_world};
pub use profile::{Profile, Topology, UnknownProfile};
pub use report::{ChaosReport, FailedSeed};

use crate::catalog;
use crate::checkers::{Checkers, Coverage, FairnessChecker, SmallestShare, Totals, Violation};
use muster_proto::rng::Rng;
use muster_sim::actor::{ActorId, Observation, Observer};
use muster_sim::event_hash::EventHash;
use muster_sim::role_machine::RoleMachine;
use muster_sim::world::World;

use fault_injector::FaultInjector;
use operator::Operator;
use transcript::Transcript;

/// Tests all `seeds` and returns their merged report.
pub fn run_seeds(seeds: Range<u64>, profile: &Profile) -> ChaosReport {
    let mut report = ChaosReport::default();
    for seed in seeds {
        report.merge(run_and_explain(seed, profile));
    }
    report
}

/// Tests one seed. If a guarantee is broken, runs it again to record a transcript.
fn run_and_explain(seed: u64, profile: &Profile) -> ChaosReport {
    if profile.topology == Topology::Catalog {
        return catalog::chaos::report_seed(seed, profile.name);
    }
    if profile.topology == Topology::Standby {
        return crate::standby::report_seed(seed, profile.name);
    }
    let outcome = run_seed(seed, profile, None);
    let failure = outcome.violation.map(|violation| {
        let transcript =
            Transcript::for_tasks(&violation.tasks, &generate_world(seed, profile).actors_by_role);
        FailedSeed {
            seed,
            profile: profile.name,
            checker: violation.checker.to_owned(),
            at: violation.at.0 as f64 / 1e6,
            description: violation.description,
            world: outcome.description,
            transcript: run_seed(seed, profile, Some(transcript)).transcript,
        }
    });
    ChaosReport {
        seeds: 1,
        failures: failure.into_iter().collect(),
        share: outcome.smallest_share,
        events: outcome.event_hash.event_count(),
        tasks: outcome.tasks,
        runs: outcome.runs,
        recomputed: outcome.recomputed,
        coverage: outcome.coverage,
    }
}

/// Returns a human-readable description of the actors and faults that a seed generates.
pub fn describe_seed(seed: u64, profile: &Profile) -> String {
    if profile.topology == Topology::Catalog {
        return catalog::chaos::describe_seed(seed);
    }
    if profile.topology == Topology::Standby {
        return crate::standby::describe_seed(seed);
    }
    generate_world(seed, profile).to_string()
}

/// The result of one run of a seed.
struct ChaosOutcome {
    violation: Option<Violation>,
    event_hash: EventHash,
    tasks: u64,
    runs: u64,
    /// Tasks that ran again because a site had lost their outputs.
    recomputed: u64,
    coverage: Coverage,
    /// The worst fairness measured while several masters competed for one foreman's workers.
    smallest_share: Option<SmallestShare>,
    description: String,
    transcript: Vec<String>,
}

/// Simulates one seed. Each `fork(n)` derives an independent random stream; `n` is only a label.
fn run_seed(seed: u64, profile: &Profile, transcript: Option<Transcript>) -> ChaosOutcome {
    let mut generated = generate_world(seed, profile);
    if profile.has_updates {
        control::add_updates(&mut Rng::new(seed).fork(6), &mut generated);
    }
    let mut checkers = Checkers::new(generated.actors_by_role.clone());
    if profile.topology == Topology::SharedForeman {
        checkers.fairness =
            Some(FairnessChecker::new(&generated.actors_by_role, generated.longest_run));
    }
    // Some checks apply only from `fault_free_since`, when the faults have worn off. Small cache
    // disks (`cache_disk_bytes`) are a fault that never heals, so a world that has them skips these
    // checks.
    if profile.topology == Topology::Sites {
        checkers.fault_free_since = Time(0);
    } else if generated.fault_plan.cache_disk_bytes.is_none() {
        checkers.fault_free_since = Time(0) + generated.fault_plan.duration + FAULT_AFTERMATH;
    }
    let chaos_observer = ChaosObserver { event_hash: EventHash::new(), checkers, transcript };
    let mut rng = Rng::new(seed).fork(2);
    let mut world = World::new(rng.next(), generated.config.clone(), chaos_observer);
    for (actor_spec, clock) in generated.actors.iter().zip(&generated.clocks) {
        let delay = Span(rng.below(5_000_000));
        let actor = world.add_actor(actor_spec.clone(), delay);
        world.set_clock(actor, *clock);
    }
    let faults = FaultInjector::new(rng.fork(3), generated.fault_plan.clone());
    let mut operator =
        (profile.topology == Topology::Random).then(|| Operator::new(rng.fork(4), generated.focus));
    if let Some(operator) = &mut operator {
        operator.sets_budgets = profile.has_updates;
    }
    let result =
        catch_unwind(AssertUnwindSafe(|| run_phases(&mut world, &generated, faults, operator)));
    let panic_violation = result.err().map(|panic| Violation {
        checker: "panic",
        at: world.now(),
        description: panic_message(&*panic),
        tasks: Vec::new(),
    });
    let ChaosObserver { event_hash, checkers, transcript } = world.observer;
    let Totals { tasks, runs, recomputed } = checkers.totals();
    ChaosOutcome {
        violation: checkers.violations.first().cloned().or(panic_violation),
        event_hash,
        tasks,
        runs,
        recomputed,
        coverage: checkers.coverage(),
        smallest_share: checkers.fairness.as_ref().and_then(FairnessChecker::share),
        description: generated.to_string(),
        transcript: transcript.map(Transcript::lines).unwrap_or_default(),
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("a panic without words")
        .to_owned()
}

/// All observers of a test.
#[derive(Debug)]
struct ChaosObserver {
    event_hash: EventHash,
    checkers: Checkers,
    transcript: Option<Transcript>,
}

impl Observer for ChaosObserver {
    fn observe(&mut self, now: Time, observation: &Observation<'_>) {
        self.event_hash.observe(now, observation);
        if let Some(transcript) = &mut self.transcript {
            transcript.observe(now, observation);
        }
        self.checkers.observe(now, observation);
    }
}

type ChaosWorld = World<RoleMachine, ChaosObserver>;

/// Injects faults, heals them, waits for recovery, and checks for leaked state.
fn run_phases(
    world: &mut ChaosWorld,
    generated: &GeneratedWorld,
    mut faults: FaultInjector,
    mut operator: Option<Operator>,
) {
    let end = Time(0) + generated.fault_plan.duration;
    let mut next_check = Time(0);
    while world.now() < end {
        let until = faults.next_at().min(operator.as_ref().map_or(end, Operator::next_at)).min(end);
        if !advance(world, until) {
            return;
        }
        if next_check <= until {
            next_check = until + CHECK_INTERVAL;
            check_actors(world);
        }
        faults.inject_due(world);
        if let Some(operator) = &mut operator {
            operator.act(world);
        }
    }
    world.heal_all();
    if let Some(operator) = &mut operator {
        operator.finish(world);
    }
    let deadline = world.now() + RECOVERY_MAX + generated.total_work;
    let mut previous_run_count = 0;
    let mut last_run_at = world.now();
    while !is_finished(world) {
        let run_count = world.observer.checkers.totals().runs;
        if std::mem::replace(&mut previous_run_count, run_count) < run_count
            || world.actors().any(|actor| world.running(actor).next().is_some())
        {
            last_run_at = world.now();
        }
        // Give up at the deadline, or earlier if no worker has run a task for `RECOVERY_MAX`.
        if world.now() > deadline.min(last_run_at + RECOVERY_MAX) {
            return report_unfinished(world);
        }
        check_wait_reasons(world);
        let now = world.now();
        // No task may wait for long while a suitable slot is free.
        world.observer.checkers.check_idle_fit(now);
        let until = world.now() + FINISH_POLL_INTERVAL;
        if !advance(world, until) {
            return;
        }
    }
    let until = world.now() + SETTLE_TIME;
    if advance(world, until) {
        check_actors(world);
        check_leftover_results(world);
    }
}

/// Advances the clock to `until`. Returns false if a guarantee was broken.
fn advance(world: &mut ChaosWorld, until: Time) -> bool {
    while world.next_at().is_some_and(|at| at <= until) {
        world.process_next_event();
        if !world.observer.checkers.violations.is_empty() {
            return false;
        }
    }
    world.run_until(until);
    true
}

/// Checks that replaying each journal reproduces the live state, and that caches respect their
/// limits.
fn check_actors(world: &mut ChaosWorld) {
    check_wait_reasons(world);
    for actor in world.actors() {
        check_cache_limit(world, actor);
        let records = world.journal(actor).records();
        if let Some(mismatch) = world
            .state_machine(actor)
            .and_then(|state_machine| state_machine.check_journal(records))
        {
            let name = world.identity(actor).to_string();
            add_violation(world, "journal", format!("{name}: {mismatch}"), Vec::new());
        }
    }
}

/// Checks that each master can name a reason for every waiting task (guarantee M14).
fn check_wait_reasons(world: &mut ChaosWorld) {
    let unexplained =
        |actor| world.state_machine(actor)?.find_unexplained_wait(world.local_time(actor));
    if let Some(key) = world.actors().find_map(unexplained) {
        add_violation(world, "reasons", format!("{key} waits without a reason"), vec![key]);
    }
}

/// Checks that a cache holds no more unneeded bytes than its limit. Skips a process with unsynced
/// records, because its deletions may be waiting for the journal.
fn check_cache_limit(world: &mut ChaosWorld, actor: ActorId) {
    let has_cache = matches!(world.identity(actor).role, Role::Foreman | Role::Worker);
    if !has_cache || !world.is_running(actor) || world.has_unsynced_records(actor) {
        return;
    }
    let limit = world.role_config(actor).cache_bytes_max();
    let cache = &world.observer.checkers.cache;
    let files = cache.unneeded_files(actor, world.contents(actor));
    let unneeded: u64 = files.values().sum();
    if unneeded > limit {
        let name = world.identity(actor).to_string();
        let description = format!(
            "{name} keeps {unneeded} bytes that nothing needs, and {limit} is its limit: {files:?}"
        );
        add_violation(world, "cache", description, Vec::new());
    }
}

/// Returns whether every user has all outcomes and every process is idle.
fn is_finished(world: &ChaosWorld) -> bool {
    let idle = |actor| world.state_machine(actor).is_some_and(RoleMachine::is_idle);
    world.actors().all(idle) && world.observer.checkers.unfinished().is_empty()
}

/// Reports the tasks without outcome and the processes that are not idle.
fn report_unfinished(world: &mut ChaosWorld) {
    let unfinished_tasks = world.observer.checkers.unfinished();
    let busy = |actor: &ActorId| !world.state_machine(*actor).is_some_and(RoleMachine::is_idle);
    let busy: Vec<String> = world
        .actors()
        .filter(busy)
        .map(|actor| {
            let name = world.identity(actor);
            let awaited = if let Some(RoleMachine::User(user)) = world.state_machine(actor) {
                user.describe_wait()
            } else {
                None
            };
            awaited
                .map_or_else(|| name.to_string(), |awaited| format!("{name} (waits for {awaited})"))
        })
        .collect();
    let (checker, description) = if unfinished_tasks.is_empty() {
        ("nothing_left", format!("held long after the end, by {}", busy.join(", ")))
    } else {
        (
            "liveness",
            format!(
                "{} task(s) have no outcome; busy: {}; {}",
                unfinished_tasks.len(),
                busy.join(", "),
                describe_task_states(world, &unfinished_tasks)
            ),
        )
    };
    let held_tasks = world.actors().flat_map(|actor| match world.state_machine(actor) {
        Some(RoleMachine::Foreman(foreman)) if unfinished_tasks.is_empty() => foreman.held_tasks(),
        _ => Vec::new(),
    });
    let tasks = unfinished_tasks.iter().copied().chain(held_tasks).take(3).collect();
    add_violation(world, checker, description, tasks);
}

/// Returns what the masters report about the state of each task, for up to 20 tasks.
fn describe_task_states(world: &ChaosWorld, tasks: &[TaskKey]) -> String {
    let state = |key: &TaskKey| {
        world.actors().find_map(|actor| {
            let RoleMachine::Master(master) = world.state_machine(actor)? else {
                return None;
            };
            (master.state().master == key.master).then(|| {
                let task = key.task;
                let now = world.local_time(actor);
                let state = master.current_state(now, task);
                Explanation::State { task, state }.to_string()
            })
        })
    };
    Vec::from_iter(tasks.iter().filter_map(state).take(20)).join("; ")
}

/// Reports each process that keeps more bytes of unneeded results than its cache limit allows.
/// Skips users, and processes that have ever been killed.
fn check_leftover_results(world: &mut ChaosWorld) {
    let results = world.observer.checkers.unneeded_results();
    // `incarnation` counts how often the process has started.
    let never_killed = |actor: &ActorId| {
        !world.identity(*actor).role.is_person() && world.incarnation(*actor) == 1
    };
    let survivors: Vec<ActorId> = world.actors().filter(never_killed).collect();
    for actor in survivors {
        let limit = world.role_config(actor).cache_bytes_max();
        let needed = match world.state_machine(actor) {
            Some(RoleMachine::Master(master)) => {
                world.observer.checkers.kept_for_retries(master.state())
            }
            _ => Default::default(),
        };
        let leftover_bytes: u64 = world
            .contents(actor)
            .iter()
            .filter(|(digest, _)| results.contains(digest) && !needed.contains(digest))
            .map(|(_, bytes)| bytes)
            .sum();
        if leftover_bytes > limit {
            let name = world.identity(actor).to_string();
            add_violation(
                world,
                "nothing_left",
                format!("{name} keeps {leftover_bytes} bytes of results"),
                Vec::new(),
            );
        }
    }
}

fn add_violation(
    world: &mut ChaosWorld,
    checker: &'static str,
    description: String,
    tasks: Vec<TaskKey>,
) {
    let at = world.now();
    world.observer.checkers.violations.push(Violation { checker, at, description, tasks });
}

/// The time allowed for recovery after all faults have ended, in addition to the work itself. It
/// also limits how long all workers may be idle while something is unfinished.
pub const RECOVERY_MAX: Span = Span::secs(600);

/// The time after the last fault by which its effects have worn off, because timers such as
/// reconnect grace periods and worker quarantines have expired.
const FAULT_AFTERMATH: Span = Span::secs(300);
/// How often to check whether the world has finished. It is not a round number, so that the checks
/// do not coincide with users' requests, which come at whole seconds.
const FINISH_POLL_INTERVAL: Span = Span::millis(4_321);
/// The minimum time between two replays of all journals, which are the most expensive check.
const CHECK_INTERVAL: Span = Span::secs(30);
/// How long to wait after recovery for the last records to become durable and the last files to be
/// deleted.
const SETTLE_TIME: Span = Span(UNNEEDED_GRACE.0 + Span::secs(10).0);

#[cfg(test)]
mod tests;
