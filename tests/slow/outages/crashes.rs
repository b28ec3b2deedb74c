//! Kills masters, foremen and workers at random moments, and checks that every task gets exactly
//! one outcome.
//!
//! Tasks append their starts and ends to a `Ledger` file, so the checks do not rely on Muster's own
//! counters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_host::clock::Clock;
use serde_json::Value;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running, is_soak, sh};
use crate::ledger::{Ledger, Line};
use crate::rng::Rng;
use crate::wait::{LONG, SOON, sleep_for, span, until_true};

#[test]
fn every_task_has_one_outcome_although_processes_are_killed() {
    let fixture = Fixture::new();
    let (tasks, faults) = if is_soak() { (2_000, 20) } else { (400, 6) };
    let mut scenario = Scenario::begin(&fixture, tasks);
    let mut rng = Rng::from_env_or(2);
    for kind in
        [Fault::KillMaster, Fault::KillForeman, Fault::KillWorker].into_iter().cycle().take(faults)
    {
        scenario.check_status_for(Duration::from_millis(200 + rng.below(1_000)));
        scenario.inject(kind, &mut rng);
    }
    scenario.end(tasks, |ledger, finished_at_kill| {
        let any_finished = finished_at_kill.iter().any(|(_, tasks)| !tasks.is_empty());
        assert!(any_finished, "some tasks had ended before a kill");
        for (note, finished) in finished_at_kill {
            let started_later = started_after(ledger, note);
            let repeated: Vec<&u64> = started_later.intersection(finished).collect();
            assert!(repeated.is_empty(), "finished tasks started again after {note}: {repeated:?}");
        }
        assert_eq!(ledger.ends().len() as u64, tasks, "each task ended");
    });
}

/// Workers and foremen keep their tasks and results while their parent is down (guarantees M7 and
/// F4).
#[test]
fn no_task_runs_twice_when_masters_and_foremen_are_killed_or_paused() {
    let fixture = Fixture::new();
    let (tasks, faults) = if is_soak() { (1_000, 12) } else { (200, 4) };
    let mut scenario = Scenario::begin(&fixture, tasks);
    let mut rng = Rng::from_env_or(5);
    let kinds = [Fault::KillMaster, Fault::KillForeman, Fault::PauseMaster, Fault::PauseForeman];
    for kind in kinds.into_iter().cycle().take(faults) {
        scenario.check_status_for(Duration::from_millis(200 + rng.below(800)));
        scenario.inject(kind, &mut rng);
    }
    scenario.end(tasks, |ledger, _| ledger.assert_each_once(tasks));
}

/// Tasks are on disk when `submit` returns (guarantee M1).
#[test]
fn submitted_tasks_survive_a_kill_of_the_master() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    for round in 1..=5 {
        fixture.run("submit --project p --array 1-100 -- true", SOON).ended_with(0);
        master.kill();
        master.start();
        let status = fixture.status("--project p");
        assert_eq!(status["tasks"]["submitted"], round * 100);
        // The epoch goes up by one at each start of the master.
        assert_eq!(status["epoch"], round + 1);
        assert_sums(&status);
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillMaster,
    KillForeman,
    KillWorker,
    PauseMaster,
    PauseForeman,
}

/// A federation that runs tasks while faults are injected, and a command that waits for the tasks.
struct Scenario<'a> {
    fixture: &'a Fixture,
    ledger: Ledger,
    master: Daemon<'a>,
    foremen: Vec<Daemon<'a>>,
    workers: Vec<Daemon<'a>>,
    wait_command: Running,
    /// One entry for each kill of the master. An entry holds the note that marks the kill in the
    /// ledger, and the tasks whose outcomes were in the master's journal at that moment.
    finished_at_kill: Vec<(String, BTreeSet<u64>)>,
}

impl<'a> Scenario<'a> {
    fn begin(fixture: &'a Fixture, tasks: u64) -> Scenario<'a> {
        let ledger = Ledger::new(fixture);
        let mut master = Daemon::master(fixture, "p");
        let parents = [master.address()];
        let mut foremen: Vec<Daemon<'_>> =
            ["a", "b"].map(|site| Daemon::foreman(fixture, site, &parents)).into();
        let mut workers = Vec::new();
        for n in 0..4 {
            let parent = foremen[n % 2].address();
            workers.push(Daemon::worker(fixture, &format!("w{n}"), &parent, 1));
        }
        let array = format!("1-{tasks}");
        let script = ledger.script("sleep 0.05");
        fixture
            .run(format!("submit --project p --array {array} -- {}", sh(&script)), SOON)
            .ended_with(0);
        let waiting = Running::start(fixture.muster("wait --project p --json"));
        until_true("the first task has started", SOON, || !ledger.starts().is_empty());
        Scenario {
            fixture,
            ledger,
            master,
            foremen,
            workers,
            wait_command: waiting,
            finished_at_kill: Vec::new(),
        }
    }

    /// Repeatedly checks that the status counts add up, for the duration `time`.
    fn check_status_for(&self, time: Duration) {
        let clock = Clock::start();
        let end = clock.now() + span(time);
        while clock.now() < end {
            // Ignore a failed request, because a master that has just started may not reply yet.
            let result = self.fixture.run("status --project p --json", SOON);
            if result.code == Some(0) {
                assert_sums(&result.json());
            }
            sleep_for(Duration::from_millis(50));
        }
    }

    /// Pauses a process, or kills and restarts it.
    fn inject(&mut self, fault: Fault, rng: &mut Rng) {
        let pause = Duration::from_millis(500 + rng.below(1_000));
        let foreman = rng.below(2) as usize;
        let worker = rng.below(4) as usize;
        // The ledger's line count makes each note unique.
        let note =
            format!("{} {fault:?} foreman {foreman} worker {worker}", self.ledger.lines().len());
        self.ledger.note(&note);
        match fault {
            Fault::KillMaster => {
                self.master.kill();
                // Write a second note now that the master is dead. Only task starts after this note
                // count as repeats.
                let note = format!("{note}, dead");
                self.ledger.note(&note);
                self.finished_at_kill.push((note, self.finished_in_journal()));
                self.master.start();
            }
            Fault::KillForeman => self.foremen[foreman].kill_and_start(),
            Fault::KillWorker => self.workers[worker].kill_and_start(),
            Fault::PauseMaster => self.master.pause(pause),
            Fault::PauseForeman => self.foremen[foreman].pause(pause),
        }
    }

    /// Returns the tasks that have an outcome (an `accounted` event) in the master's journal.
    fn finished_in_journal(&self) -> BTreeSet<u64> {
        let state = self.master.state_dir().display().to_string();
        let export = self.fixture.run(format!("journal export {state}"), SOON).ended_with(0);
        let lines = export.json_lines();
        let accounted = lines.iter().filter_map(|line| line["event"]["accounted"].as_array());
        accounted.flatten().filter_map(|outcome| outcome["task"].as_u64()).collect()
    }

    /// Waits for all tasks, checks that each has exactly one outcome, and then calls
    /// `check_ledger`.
    fn end(mut self, tasks: u64, check_ledger: impl FnOnce(&Ledger, &[(String, BTreeSet<u64>)])) {
        let waited = self.wait_command.finish(LONG).ended_with(0);
        let mut outcome_counts: BTreeMap<u64, u64> = BTreeMap::new();
        for outcome in waited.json_lines() {
            assert_eq!(outcome["ok"], true, "{outcome}");
            *outcome_counts.entry(outcome["task"].as_u64().expect("a task")).or_default() += 1;
        }
        let expected: BTreeMap<u64, u64> = (1..=tasks).map(|task| (task, 1)).collect();
        assert_eq!(outcome_counts, expected, "one outcome for each task");
        let status = self.fixture.status("--project p");
        assert_sums(&status);
        let count = |name: &str| status["tasks"][name].as_u64();
        assert_eq!(
            (count("submitted"), count("delivered")),
            (Some(tasks), Some(tasks)),
            "{status}"
        );
        check_ledger(&self.ledger, &self.finished_at_kill);
        assert!(self.master.stop().success());
    }
}

/// Checks that the task counts add up, as they must at any moment (guarantee M2). `accounted`
/// counts the tasks that have an outcome.
fn assert_sums(status: &Value) {
    let count = |name: &str| status["tasks"][name].as_u64().expect("a count");
    assert_eq!(
        count("submitted"),
        count("waiting") + count("leased") + count("accounted"),
        "{status}"
    );
    assert_eq!(count("accounted"), count("delivered") + count("undelivered"), "{status}");
}

/// Returns the tasks that started after `note` was written to the ledger.
fn started_after(ledger: &Ledger, note: &str) -> BTreeSet<u64> {
    let note = Line::Note(format!("driver {note}"));
    let lines = ledger.lines().into_iter().skip_while(|line| *line != note);
    let tasks = lines.filter_map(|line| match line {
        Line::Start { task, .. } => Some(task),
        Line::End { .. } | Line::Note(_) => None,
    });
    tasks.collect()
}
