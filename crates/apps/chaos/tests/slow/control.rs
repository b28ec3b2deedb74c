//! Tests the controls that users and site operators have over tasks: updates, holds, core time
//! accounting (the ledger), core time budgets and failure limits.
//!
//! Each test simulates one workload and checks it against `world.observer.0`, the simulator's own
//! list of all runs.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_chaos::federation::{GeneratedWorld, Profile, generate_world, run_seeds};
use muster_proto::rng::Rng;
use muster_proto::task::{FailureLimit, TaskChanges, Template};
use muster_proto::usage::Budget;
use muster_proto::wire::UpdateTasks;
use muster_proto::{Span, TaskId, Time};
use muster_sim::actor::{ActorId, Observation, Observer, SimulatedRun};
use muster_sim::role_machine::{RoleConfig, RoleMachine};
use muster_sim::scripted_task::ScriptedTask;
use muster_sim::user::{Script, UserAction};
use muster_sim::world::World;

use crate::chaos::describe_first_failure;

#[test]
fn updates_holds_and_budgets_change_no_result_under_faults() {
    let report = run_seeds(0..25, &Profile::named("updates").unwrap());
    assert!(report.failures.is_empty(), "{}", describe_first_failure(&report));
}

#[test]
fn updates_apply_to_all_later_starts_and_start_nothing_twice() {
    for seed in 0..SEEDS {
        // Tasks take 40 to 200 s, so many would fail unless the update raises this time limit.
        let mut generated =
            generate_workload(seed, |template| template.policy.wall_max = Some(Span::secs(100)));
        // Hold all tasks so that no more of them start, change their settings at 85 s, and then
        // release them. In `changes`, `Some(Some(x))` sets a limit to `x`.
        let hold_s = 50 + seed;
        let release_s = 90 + 9 * seed;
        let changes = TaskChanges {
            time_limit: Some(Some(Span::secs(100_000))),
            memory_bytes: Some(1 << 30),
            running_max: Some(Some(2)),
            ..TaskChanges::default()
        };
        for (seconds, hold, changes) in [
            (hold_s, Some(true), TaskChanges::default()),
            (85, None, changes),
            (release_s, Some(false), TaskChanges::default()),
        ] {
            let request = UpdateTasks {
                ranges: vec![(TaskId(1), TaskId(TASKS))],
                changes,
                hold,
                ..UpdateTasks::default()
            };
            user_script(&mut generated)
                .actions
                .push((at(seconds), UserAction::Update(Box::new(request))));
        }
        let mut world = start(seed, &generated);
        run_to_completion(&mut world);

        let runs = &world.observer.0;
        assert_eq!(runs.len() as u64, TASKS, "seed {seed}");
        assert!(
            runs.iter().all(|run| run.has_succeeded),
            "seed {seed}: a run kept its old time limit"
        );
        // Allow 1 s for the hold to arrive. Every later run must wait for the release and use the
        // new settings.
        for run in runs.iter().filter(|run| run.spec.started > at(hold_s + 1)) {
            let running = runs.iter().filter(|other| {
                other.spec.started <= run.spec.started && Some(run.spec.started) < other.end
            });
            assert!(
                running.count() <= 2 && run.spec.started >= at(release_s),
                "seed {seed}: {}",
                run.spec.attempt
            );
            assert_eq!(run.spec.resources.memory_bytes, 1 << 30);
        }
    }
}

#[test]
fn ledger_is_within_one_percent_despite_evictions_and_restarts() {
    let mut lost_runs = 0;
    for seed in 0..SEEDS {
        let generated = generate_workload(seed, |_| {});
        let mut rng = Rng::new(seed);
        let mut world = start(seed, &generated);
        let roles = &generated.actors_by_role;
        let (master, _) = roles.masters[0];
        // Every minute, restart a worker, and 30 s later the master or a foreman.
        for minute in 1..12 {
            world.run_until(at(60 * minute));
            let (worker, _) = *rng.pick(&roles.workers);
            let is_graceful = rng.permille(500);
            if is_graceful {
                world.drain_process(worker);
                world.run_until(at(60 * minute + 1));
            }
            world.kill_process(worker, Some(Span::secs(20)));
            world.run_until(at(60 * minute + 30));
            let foreman = *rng.pick(&roles.foremen);
            world.kill_process(*rng.pick(&[master, foreman]), Some(Span::secs(rng.below(10))));
        }
        run_to_completion(&mut world);

        let Some(RoleMachine::Master(master)) = world.state_machine(master) else {
            panic!("the master is not running")
        };
        let recorded: f64 =
            master.state().usage.since(0).map(|(_, usage)| usage.core_time.as_secs_f64()).sum();
        let actual = core_seconds(world.observer.0.iter(), world.now());
        assert!(
            (recorded / actual - 1.0).abs() < 0.01,
            "seed {seed}: {recorded} s recorded, {actual} s used"
        );
        lost_runs += world.observer.0.iter().filter(|run| !run.has_succeeded).count();
    }
    assert!(lost_runs > 100, "only {lost_runs} runs were evicted");
}

#[test]
fn budget_holds_during_master_outage_and_after_foreman_restart() {
    for seed in 0..SEEDS {
        let mut generated = generate_workload(seed, |_| {});
        let roles = generated.actors_by_role.clone();
        let budget_core_s = 150 + 5 * seed;
        let foreman = *roles.foremen.last().unwrap();
        let RoleConfig::Foreman { rules, .. } = &mut generated.actors[foreman.0].config else {
            panic!("the actor is not a foreman")
        };
        rules.budgets = vec![Budget {
            project: None,
            person: (seed % 2 == 0).then(|| "owner".to_owned()),
            since_ms: 0,
            core_time: Span::secs(budget_core_s),
            is_paid: false,
        }];
        let mut world = start(seed, &generated);
        world.run_until(at(50));
        // The master stays down for 0, 200 or 400 s.
        world.kill_process(roles.masters[0].0, Some(Span::secs(seed % 3 * 200)));
        world.run_until(at(400));
        world.kill_process(foreman, Some(Span::secs(1)));
        world.run_until(at(2_000));

        let runs = world.observer.0.iter().filter(|run| roles.parents[run.worker.0] == [foreman]);
        // The site must use up its budget, but start no run after that (within one percent).
        let last_start = runs.clone().map(|run| run.spec.started).max().unwrap();
        assert!(
            core_seconds(runs.clone(), last_start) < budget_core_s as f64 * 1.01,
            "seed {seed}"
        );
        assert!(
            core_seconds(runs, world.now()) >= budget_core_s as f64,
            "seed {seed}: the site stopped early"
        );
    }
}

#[test]
fn sites_apply_the_failure_limit_while_the_master_is_away() {
    let mut starts_without_master = 0;
    for seed in 0..SEEDS {
        let generated = generate_workload(seed, |template| {
            // Every task needs at least 40 s, so every run fails at this time limit.
            template.policy.wall_max = Some(Span::secs(19));
            template.failure_limit = Some(FailureLimit {
                // An arbitrary ID of the user command whose failures are counted together.
                command: 1,
                tolerated: 3,
                keeps_running: false,
            });
        });
        let mut world = start(seed, &generated);
        let roles = &generated.actors_by_role;
        world.run_until(at(48));
        world.kill_process(roles.masters[0].0, Some(Span::secs(1_000)));
        world.run_until(at(1_000));

        let runs = &world.observer.0;
        // A site must start no run after its fourth failure. Allow it 1 s to learn of a failure.
        for run in runs {
            let is_at_same_site =
                |other: &&Run| roles.parents[other.worker.0] == roles.parents[run.worker.0];
            let failed_before = runs.iter().filter(is_at_same_site).filter(|other| {
                other.end.is_some_and(|end| end + Span::secs(1) < run.spec.started)
            });
            assert!(failed_before.count() <= 3, "seed {seed}: {}", run.spec.attempt);
        }
        starts_without_master += runs.iter().filter(|run| run.spec.started > at(60)).count();
        run_to_completion(&mut world);
        // The limit must have kept some tasks from ever starting.
        assert!(
            BTreeSet::from_iter(world.observer.0.iter().map(|run| run.spec.attempt.key)).len()
                < TASKS as usize,
            "seed {seed}"
        );
    }
    assert!(starts_without_master > 0, "no site started a task while the master was down");
}

const SEEDS: u64 = 20;
const TASKS: u64 = 120;

/// One attempt on a worker, as the simulator observed it.
#[derive(Debug)]
struct Run {
    worker: ActorId,
    spec: SimulatedRun,
    end: Option<Time>,
    has_succeeded: bool,
}

#[derive(Debug, Default)]
struct Runs(Vec<Run>);

impl Observer for Runs {
    fn observe(&mut self, now: Time, observation: &Observation<'_>) {
        if let Observation::RunStarted { actor, run } = observation {
            self.0.push(Run {
                worker: *actor,
                spec: SimulatedRun::clone(run),
                end: None,
                has_succeeded: false,
            });
        } else if let Observation::RunEnded { actor, attempt, .. }
        | Observation::RunKilled { actor, attempt, .. } = observation
            && let Some(run) =
                self.0.iter_mut().rfind(|run| (run.worker, run.spec.attempt) == (*actor, *attempt))
        {
            run.end = Some(now);
            run.has_succeeded = matches!(observation, Observation::RunEnded { result, .. } if result.result.is_ok());
        }
    }
}

/// Generates a world in which one user submits `TASKS` single-core tasks of 40 to 200 s each, at
/// time 30 s. Each site keeps a reserve of tasks that it may start without the master.
fn generate_workload(seed: u64, edit_template: impl Fn(&mut Template)) -> GeneratedWorld {
    let mut generated = generate_world(
        seed,
        &Profile {
            masters_max: 1,
            submits_max: 1,
            foremen_max: 3,
            ..Profile::named("sites").unwrap()
        },
    );
    generated.config.has_ledgers = true;
    for actor in &mut generated.actors {
        if let RoleConfig::Foreman { rules, .. } = &mut actor.config {
            rules.reserve = Span::secs(3_600);
        }
    }
    let (_, UserAction::Submit(template, tasks)) = &mut user_script(&mut generated).actions[0]
    else {
        panic!("the user's first action is not a submit")
    };
    let template = Arc::make_mut(template);
    let mut rng = Rng::new(seed);
    (template.excluded, template.policy.retries) = (Vec::new(), 0);
    edit_template(template);
    tasks.resize(TASKS as usize, Default::default());
    for (number, task) in (1..).zip(tasks) {
        task.argv =
            ScriptedTask::plain(number, rng.between(40_000_000, 200_000_000)).to_argv().unwrap();
    }
    generated
}

fn user_script(generated: &mut GeneratedWorld) -> &mut Script {
    let RoleConfig::User(script) = &mut generated.actors.last_mut().unwrap().config else {
        panic!("the last actor is not a user")
    };
    script
}

fn start(seed: u64, generated: &GeneratedWorld) -> World<RoleMachine, Runs> {
    let mut world = World::new(seed, generated.config.clone(), Runs::default());
    for actor in &generated.actors {
        world.add_actor(actor.clone(), Span::ZERO);
    }
    world
}

fn run_to_completion(world: &mut World<RoleMachine, Runs>) {
    while !world.actors().all(|actor| world.state_machine(actor).is_some_and(RoleMachine::is_idle))
    {
        assert!(world.now() < at(100_000), "the tasks do not finish");
        world.run_until(world.now() + Span::millis(54_321));
    }
    world.run_until(world.now() + Span::secs(30));
}

fn core_seconds<'a>(runs: impl Iterator<Item = &'a Run>, until: Time) -> f64 {
    runs.map(|run| run.end.unwrap_or(until).min(until).since(run.spec.started).as_secs_f64()).sum()
}

fn at(seconds: u64) -> Time {
    Time(0) + Span::secs(seconds)
}
