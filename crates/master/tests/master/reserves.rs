//! Tests for reserves (guarantee F8). The master distributes them among its sites, and reconciles
//! them after a reconnect.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_master::ReservePolicy;
use muster_proto::limits::FOREMAN_GRACE;
use muster_proto::machine::FetchResult;
use muster_proto::outcome::{AttemptEnd, Failure, Loss};
use muster_proto::task::{Dependency, DependencyKind, FailureLimit, TaskBody, Template};
use muster_proto::wire::{
    Frame, Inventory, Offer, ReserveOffer, ReserveState, Submit, WithdrawReserves,
};
use muster_proto::{AttemptNo, Epoch, LinkId, Role, Span, TaskId};
use muster_testkit::samples::{self, attempt, first, input};

use crate::harness::{Harness, TaskAttempt, peer, ran, template};

#[test]
fn reserves_are_filled_round_robin_and_a_site_prefers_its_reserved_tasks() {
    let (mut harness, mut north, south) = two_sites();
    assert_eq!(
        (north.reserved_tasks(), south.reserved_tasks()),
        (vec![3, 5, 7, 9], vec![4, 6, 8, 10])
    );
    // Only the running tasks 1 and 2 count as attempts.
    assert_eq!(harness.counts().attempts, 2);

    let order = Vec::from_iter((0..5).map(|_| north.finish_task(&mut harness)));

    // The preference has a limit: north takes south's older task 4 before its own task 9.
    assert_eq!(order, [3, 5, 7, 4, 9]);
    assert!(harness.outcomes().iter().all(|outcome| outcome.attempts == 1));
}

#[test]
fn lost_sites_reserved_tasks_run_last_in_reverse_order() {
    for restarts in [false, true] {
        let (mut harness, mut north, south) = two_sites();
        harness.disconnect(south.link);
        if restarts {
            harness = harness.restart();
            north.connect(&mut harness, "north");
        }
        harness.advance(if restarts { LATE_GRACE } else { FOREMAN_GRACE });

        let order = Vec::from_iter((0..9).map(|_| north.finish_task(&mut harness)));

        // South may be running its reserve from the front, so north takes it from the back.
        assert!(order.ends_with(&[10, 8, 6, 4]), "{order:?}");
    }
}

#[test]
fn reserve_results_are_accepted_except_for_immediate_failures() {
    let (mut harness, _, south) = two_sites();
    harness.disconnect(south.link);
    let link = harness.connect(&peer(Role::Foreman, "south"));

    let lost = vec![(attempt(first(4)), Loss::Evicted); 2];
    harness.receive(link, Inventory { lost, ..Inventory::default() });
    harness.succeed(link, first(4));
    let mut late_failure = ran(Err(Failure::Exit(1)), &[]);
    Arc::make_mut(&mut late_failure).measured.wall = Span::secs(600);
    harness.end(link, first(6), AttemptEnd::Ran(late_failure));
    harness.fail(link, first(8));

    let outcomes = harness.outcomes().into_iter().map(|outcome| (outcome.task.0, outcome.attempts));
    // (task, attempts). Task 4 succeeded after two evictions, and task 6 failed after 600 s. Task 8
    // failed immediately, so it has no outcome.
    assert_eq!(Vec::from_iter(outcomes), [(4, 3), (6, 1)]);
    assert!(harness.status().losses.contains(&("evicted".to_owned(), 2)));
}

#[test]
fn master_restored_from_an_older_backup_accepts_a_reserve_result_once() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 4);
    let backup = harness.journal.clone();
    let mut site = Site::new(&mut harness, "north");

    // Start a master from the backup, in another directory (`location`).
    let mut restored =
        Harness::with(&backup, |config| (config.take_over, config.location) = (Some(Epoch(1)), 2));
    // The site has run task 2 from its reserve, and reports the result twice.
    site.reserve.remove(&TaskId(2));
    site.connect(&mut restored, "north");
    restored.succeed(site.link, first(2));
    restored.succeed(site.link, first(2));
    site.update(&mut restored);

    assert_eq!(restored.outcomes().len(), 1);
    assert_eq!(site.reserved_tasks(), [3, 4]);
    assert!(site.reserve.values().all(|number| number.epoch > Epoch(1)));
}

#[test]
fn unsuitable_tasks_are_never_in_a_reserve() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 2);
    for unsuitable in [
        Template { side_effects: true, ..template(0) },
        Template { running_max: Some(5), ..template(0) },
        Template { start_interval: Some(Span::secs(1)), ..template(0) },
        Template { excluded: vec!["campus".to_owned()], ..template(0) },
        Template { features: vec!["matlab".to_owned()], ..template(0) },
        Template {
            // These inputs exceed the site's `input_bytes_max`.
            inputs: (0..=100).map(input).collect(),
            ..template(0)
        },
    ] {
        harness.submit_tasks(unsuitable, 1);
    }
    harness.submit_tasks(template(0), 1);

    // Task 1 is running, and tasks 3 to 8 are the unsuitable ones.
    assert_eq!(Site::new(&mut harness, "north").reserved_tasks(), [2, 9]);
}

#[test]
fn a_higher_priority_replaces_a_full_reserve() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 100);
    let mut site = Site::new(&mut harness, "north");
    // Task 1 is running, and the reserve is full with 32 tasks.
    assert_eq!(site.reserved_tasks(), Vec::from_iter(2..34));

    let mut urgent = template(0);
    urgent.policy.priority = 1;
    harness.submit_tasks(urgent, 100);
    site.update(&mut harness);

    assert!(
        // The reserve has the first 32 urgent tasks, and at most 16 of the earlier tasks.
        site.reserved_tasks().ends_with(&Vec::from_iter(101..133))
            && site.reserved_tasks().len() <= 48
    );
}

#[test]
fn cancelling_and_stopping_withdraw_the_reserve_and_the_status_names_a_lost_site() {
    let (mut harness, mut north, mut south) = two_sites();
    harness.disconnect(south.link);
    let user = harness.add_user();

    // Cancel tasks 3 to 6.
    harness.cancel(user, &[(3, 6)]);
    north.update(&mut harness);
    assert_eq!(north.reserved_tasks(), [7, 9]);
    assert_eq!(reserve_states(&mut harness), [ReserveState::Held, ReserveState::Disconnected]);
    south.connect(&mut harness, "south");
    assert_eq!(south.reserved_tasks(), [8, 10]);

    // The command that stops a master sends this request first.
    harness.receive(user, WithdrawReserves {});
    north.update(&mut harness);
    assert!(north.reserve.is_empty());
}

#[test]
fn a_restarted_master_remembers_reserves_whose_withdrawal_was_not_confirmed() {
    for (is_confirmed, remembered) in [(false, 2), (true, 0)] {
        let (mut harness, ..) = two_sites();
        let user = harness.add_user();
        harness.receive(user, WithdrawReserves {});
        if is_confirmed {
            // The sites' replies to a status query confirm that they have seen the withdrawal.
            harness.status();
        }

        assert_eq!(
            reserve_states(&mut harness.restart()),
            vec![ReserveState::Disconnected; remembered]
        );
    }
}

#[test]
fn reserves_can_be_disabled() {
    for (policy, state) in [
        (ReservePolicy::SwitchedOff, ReserveState::SwitchedOff),
        (ReservePolicy::NotDurable, ReserveState::NotDurable),
    ] {
        let mut harness = Harness::new();
        harness.master = harness.master.with_reserves(policy);
        harness.submit_tasks(template(0), 5);

        assert!(Site::new(&mut harness, "north").reserve.is_empty());
        assert_eq!(reserve_states(&mut harness), [state]);
    }
}

#[test]
fn f5_a_late_site_keeps_its_tasks_for_as_long_as_the_master_was_away() {
    let hours = |count: u64| Span::secs(count * 3_600);
    for (absence, wait) in
        [(Span::secs(60), LATE_GRACE), (hours(8), hours(8)), (hours(20), hours(4))]
    {
        let (mut harness, mut north) = morning_without_south(absence);

        harness.advance(Span(wait.0 - Span::secs(20).0));
        north.read_frames(&mut harness);
        assert_eq!((harness.counts().leased, &north.leases[..]), (1, &[][..]));
        assert!(
            harness
                .status()
                .notes
                .iter()
                .any(|note| note.to_string().contains("muster site forget campus"))
        );

        harness.advance(Span::secs(40));
        north.read_frames(&mut harness);
        assert_ne!(north.leases, []);
    }
}

#[test]
fn a_forgotten_site_is_not_waited_for() {
    let (mut harness, mut north) = morning_without_south(Span::secs(3_600));
    let user = harness.add_user();

    harness.receive(user, muster_proto::wire::ForgetSite { site: "campus".to_owned() });

    north.update(&mut harness);
    assert_eq!(north.leases[0].0, TaskId(10));
}

#[test]
fn a_reserved_task_that_ran_at_two_sites_counts_twice() {
    let (mut harness, mut north, south) = two_sites();
    harness.disconnect(south.link);
    while north.finish_task(&mut harness) != 8 {}
    let attempts = harness.counts().attempts;

    let link = harness.connect(&peer(Role::Foreman, "south"));
    harness.succeed(link, first(10));

    assert_eq!(harness.counts().attempts, attempts + 1);
}

#[test]
fn a_chain_is_reserved_at_one_site_and_moves_with_its_first_task() {
    let (mut harness, mut north, mut south) = two_sites();
    // Tasks 11 and 12 follow south's task 4. Task 13 needs a task of each site.
    let user = harness.add_user();
    let tasks = [(4, 4), (11, 11), (5, 6)].map(|(first, last)| TaskBody {
        dependencies: [Dependency {
            first: TaskId(first),
            last: TaskId(last),
            kind: DependencyKind::Succeeded,
        }]
        .into(),
        ..TaskBody::default()
    });
    for (sequence, task) in (1..).zip(tasks) {
        let template = Arc::new(template(0));
        harness.receive(
            user,
            Submit { session: 2, sequence, template, tasks: vec![task], ..Submit::default() },
        );
    }
    assert_eq!(harness.counts().submitted, 13);
    north.update(&mut harness);
    south.update(&mut harness);
    assert_eq!(
        (north.reserved_tasks(), south.reserved_tasks()),
        (vec![3, 5, 7, 9], vec![4, 6, 8, 10, 11, 12])
    );

    while north.finish_task(&mut harness) != 4 {}

    south.read_frames(&mut harness);
    assert_eq!(south.reserved_tasks(), [6, 8, 10]);
}

#[test]
fn a_site_gets_no_task_whose_feature_it_lacks() {
    let (_, north, south) =
        two_sites_with(Template { features: vec!["matlab".to_owned()], ..template(0) });

    assert!([north, south].iter().all(|site| site.leases.is_empty() && site.reserve.is_empty()));
}

/// Suspends the master of [`two_sites`]. Only north returns, and finishes all its tasks.
fn morning_without_south(absence: Span) -> (Harness, Site) {
    let (mut harness, mut north, south) = two_sites();
    harness.now = harness.now + absence;
    harness.disconnect(north.link);
    harness.disconnect(south.link);
    north.connect(&mut harness, "north");
    assert_eq!(Vec::from_iter((0..4).map(|_| north.finish_task(&mut harness))), [3, 5, 7, 9]);
    harness.succeed(north.link, north.leases.remove(0));
    (harness, north)
}

const LATE_GRACE: Span = Span::secs(5 * 60);

#[test]
fn failure_limit_keeps_the_results_that_sites_computed_without_the_master() {
    // A master whose host was suspended still believes that its link to south works.
    for notices_lost_link in [true, false] {
        let failure_limit = Some(FailureLimit { command: 1, tolerated: 0, keeps_running: false });
        let (mut harness, north, south) = two_sites_with(Template { failure_limit, ..template(0) });
        harness.disconnect(north.link);
        if notices_lost_link {
            harness.disconnect(south.link);
        }

        // North brings two successes, whose files 53 and 55 take long to download, and a failure.
        let north_link = harness.connect(&peer(Role::Foreman, "north"));
        harness.finish(north_link, first(3), &[53]);
        harness.finish(north_link, first(5), &[55]);
        let mut failure = ran(Err(Failure::Exit(1)), &[]);
        Arc::make_mut(&mut failure).measured.wall = Span::secs(600);
        harness.end(north_link, first(7), AttemptEnd::Ran(failure));
        harness.receive(north_link, samples::offer(1));
        harness.receive(north_link, samples::inventory(&[], true));
        harness.advance(Span::secs(5));
        if !notices_lost_link {
            harness.disconnect(south.link);
        }
        harness.advance(Span::secs(120));
        // South brings another success, but never completes its inventory.
        let south_link = harness.connect(&peer(Role::Foreman, "south"));
        harness.succeed(south_link, first(4));
        harness.advance(Span::secs(120));
        harness.finish_fetch(north_link, 53, FetchResult::Stored);
        harness.finish_fetch(north_link, 55, FetchResult::Absent);
        harness.advance(Span::secs(120));

        // Task 7's failure exceeds the limit, but the successes of tasks 4 and 3 are still
        // accepted. All other tasks are cancelled, including task 5, whose file is missing.
        let outcomes = harness.outcomes();
        let accepted = outcomes.iter().filter(|outcome| !outcome.is_cancelled());
        assert_eq!(Vec::from_iter(accepted.map(|outcome| outcome.task.0)), [7, 4, 3]);
        assert_eq!(outcomes.len(), 10);
        assert_eq!(harness.take_assigned(north_link), []);
    }
}

/// A fake one-slot foreman that tracks its leases and its reserve from the master's frames.
#[derive(Default)]
struct Site {
    link: LinkId,
    leases: Vec<TaskAttempt>,
    reserve: BTreeMap<TaskId, AttemptNo>,
}

impl Site {
    fn new(harness: &mut Harness, name: &str) -> Site {
        let mut site = Site::default();
        site.connect(harness, name);
        site
    }

    fn connect(&mut self, harness: &mut Harness, name: &str) {
        self.link = harness.connect(&peer(Role::Foreman, name));
        let reserve = ReserveOffer {
            span: Span::secs(12 * 3_600),
            input_bytes_max: 1_000,
            ..ReserveOffer::default()
        };
        harness.receive(self.link, Offer { reserve: Some(Box::new(reserve)), ..samples::offer(1) });
        let reserved = self.reserve.clone().into_iter().map(attempt).collect();
        harness
            .receive(self.link, Inventory { reserved, ..samples::inventory(&self.leases, true) });
        self.update(harness);
    }

    /// Waits for the master to update the reserves, and then reads its frames.
    fn update(&mut self, harness: &mut Harness) {
        harness.tick();
        harness.advance(Span::secs(1));
        self.read_frames(harness);
    }

    fn read_frames(&mut self, harness: &mut Harness) {
        for frame in harness.take_frames(self.link) {
            if let Frame::Reserve(change) = frame {
                self.reserve
                    .retain(|task, _| change.is_enabled && !change.withdrawn.contains(task));
                self.reserve
                    .extend(change.added.tasks.iter().map(|task| (task.task, task.attempt_no)));
            } else if let Frame::Assign(assign) = frame {
                self.leases.extend(assign.tasks.iter().map(|task| (task.task, task.attempt_no)));
            }
        }
    }

    /// Finishes the running task after a minute, and returns the number of the next task.
    fn finish_task(&mut self, harness: &mut Harness) -> u64 {
        let mut result = ran(Ok(()), &[]);
        Arc::make_mut(&mut result).measured.wall = Span::secs(60);
        harness.end(self.link, self.leases.remove(0), AttemptEnd::Ran(result));
        self.read_frames(harness);
        let (next_task, _) = self.leases[0];
        next_task.0
    }

    fn reserved_tasks(&self) -> Vec<u64> {
        self.reserve.keys().map(|task| task.0).collect()
    }
}

/// Returns a master with ten tasks, each with a different input, and the sites north and south.
/// North runs task 1 and has 3, 5, 7 and 9 in its reserve. South runs task 2 and has 4, 6, 8 and
/// 10.
fn two_sites() -> (Harness, Site, Site) {
    two_sites_with(template(0))
}

fn two_sites_with(template: Template) -> (Harness, Site, Site) {
    let mut harness = Harness::new();
    let [mut north, mut south] = ["north", "south"].map(|name| Site::new(&mut harness, name));
    let tasks = (1..=10).map(|file| TaskBody {
        inputs: [input(file)].into_iter().collect(),
        ..TaskBody::default()
    });
    let user = harness.add_user();
    harness.receive(
        user,
        Submit {
            session: 1,
            sequence: 1,
            template: Arc::new(template),
            tasks: tasks.collect(),
            ..Submit::default()
        },
    );
    north.update(&mut harness);
    south.update(&mut harness);
    (harness, north, south)
}

fn reserve_states(harness: &mut Harness) -> Vec<ReserveState> {
    harness.status().reserves.iter().map(|reserve| reserve.state).collect()
}
