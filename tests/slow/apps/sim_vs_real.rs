//! Compares the simulator with real runs, by running one workload in both and by replaying a real
//! journal.

use crate::daemon::Daemon;
use crate::fixture::{Fixture, sh};
use crate::wait::{LONG, SOON};

#[test]
fn a_workload_runs_for_real_and_simulated() {
    let fixture = Fixture::new();
    // The `churn` workload kills workers while they run tasks.
    let result = fixture.run("sim validate --workload churn --tasks 200 --keep kept --json", SOON);
    let comparison = result.json();
    // The command must exit with status 1 exactly if the two durations differ by more than 10%.
    // This test does not require them to agree, because concurrent tests slow the real run down.
    // The simulator's own tests check its accuracy against recorded runs.
    let [real_s, simulated_s] =
        ["real", "simulated"].map(|side| comparison[side]["makespan_s"].as_f64().unwrap());
    assert_eq!(result.code, Some(((simulated_s / real_s - 1.0).abs() > 0.1).into()), "{result:#?}");
    assert_eq!(comparison["schema"], "muster.sim.validate/1");
    for side in ["real", "simulated"] {
        let side = &comparison[side];
        assert_eq!((&side["results"], &side["failed"]), (&200.into(), &0.into()));
        let count = |name: &str| side[name].as_u64().unwrap_or_default();
        assert!(count("losses") > 0, "workers were killed: {side}");
        assert_eq!(count("attempts"), 200 + count("losses"), "{side}");
        assert!(side["makespan_s"].as_f64() > Some(2.0), "{side}");
    }
    let resimulated = fixture.run("sim run kept/churn.toml --json", SOON).ended_with(0).json();
    assert_eq!(
        (&resimulated["received"], &resimulated["is_complete"]),
        (&200.into(), &true.into())
    );
}

#[test]
fn validate_runs_the_people_and_pool_workloads() {
    let fixture = Fixture::new();

    let result = fixture.run(
        "sim validate --workload people --workload sized-pool --tasks 5 --keep kept --json",
        LONG,
    );

    let lines = result.json_lines();
    assert_eq!(lines.len(), 2, "{result:#?}");
    for line in lines {
        let kept = fixture.read(&format!("kept/{}.json", line["workload"].as_str().unwrap()));
        let kept: serde_json::Value = serde_json::from_str(&kept).unwrap();
        assert_eq!([&kept["results"], &line["simulated"]["results"]], [5, 5]);
    }
}

#[test]
fn a_sweep_over_a_job_log_lists_the_tasks_of_each_simulation() {
    let fixture = Fixture::new();
    fixture.run("run --joblog log --array 1-3 -- true", LONG).ended_with(0);
    fixture.write("s.toml", "master = [{name = 'm'}]\npool = [{name = 'p', total_workers = 1}]\nwork = [{from = 'log'}]");

    let result =
        fixture.run("sim run s.toml --set cores=1,2 --seeds 2 --csv out", SOON).ended_with(0);

    // The note about the job log's `Starttime` column appears once, not once per simulation.
    assert_eq!(result.stderr.matches("Starttime").count(), 1, "{result:#?}");
    let table = fixture.read("out/tasks.csv");
    let lines = Vec::from_iter(table.lines());
    // A header, and three tasks for each of four simulations (two core counts times two seeds).
    assert_eq!(lines.len(), 1 + 3 * 4, "{table}");
    assert!(
        lines[0].ends_with(
            "attempts,id,submitter,worker,memory_bytes,gpus,time_limit_s,seed,set.cores"
        ),
        "{table}"
    );
    // The last row is task 3 on the worker `p-p-1`, in the simulation with seed 1 and 2 cores.
    assert!(lines[12].ends_with(",3,owner,p-p-1,0,0,,1,2"), "{table}");
}

#[test]
fn sim_from_includes_worker_sizes_behind_a_foreman() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = Daemon::foreman(&fixture, "s", &[master.address()]);
    let line = format!("worker {} --site s --cores 3 --memory 700M --gpus 0", foreman.address());
    let _worker = Daemon::mute(&fixture, "worker", line);
    fixture.run("run --on p --memory 400M -- true", LONG).ended_with(0);
    // This query flushes the event log, which `sim from` reads.
    fixture.run("status --tasks all", SOON).ended_with(0);

    let scenario = fixture.run("sim from p", SOON).ended_with(0).stdout;

    assert!(scenario.contains("cores = 3\nmemory = 734003200\ngpus = 0\n"), "{scenario}");
}

#[test]
fn a_journal_is_summarised_and_simulated_with_other_settings() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 2);
    // Task 3 fails, and the other 19 tasks sleep for 0.1 s each.
    let script = "test {} != 3 && sleep 0.1";
    fixture.run(format!("run --on p --array 1-20 -- {}", sh(script)), SOON).ended_with(1);
    master.kill();
    let state = master.state_dir().display().to_string();
    let result = fixture
        .run(format!("sim replay {state} --cores 2 --set fast_abort=none,2 --json"), SOON)
        .ended_with(0);
    let lines = result.json_lines();
    // The first line has the facts about the real run, and each further line is a simulation.
    let [facts, simulated @ ..] = lines.as_slice() else {
        panic!("{result:#?}");
    };
    let facts = &facts["facts"];
    assert_eq!((&facts["done"], &facts["failed"]), (&19.into(), &1.into()));
    assert!(facts["sites"]["home"]["w1"]["core_s"].as_f64() > Some(1.8), "{facts}");
    // One simulation with unchanged settings, and one for each value of `fast_abort`.
    assert_eq!(simulated.len(), 3);
    for report in simulated {
        assert_eq!((&report["received"], &report["failed"]), (&19.into(), &1.into()));
        // The tasks sleep for 1.9 s in total, on two cores.
        assert!(report["makespan_s"].as_f64() > Some(0.95), "{report}");
    }
}

#[test]
fn the_directory_that_a_run_has_kept_is_replayed() {
    let fixture = Fixture::new();
    let result = fixture.run("run --keep --array 1-3 -- true", LONG).ended_with(0);
    let kept = result.stderr.lines().find_map(|line| {
        let (_, path) = line.split_once("logs and journals: ")?;
        Some(path.to_owned())
    });
    let kept = kept.expect("muster run prints the kept directory");
    let replayed =
        fixture.run(format!("sim replay {kept} --set retries=0 --json"), SOON).ended_with(0);
    assert_eq!(replayed.json_lines()[0]["facts"]["done"], 3);
}

#[test]
fn sim_from_includes_slots_and_dependencies() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 2);
    for line in ["submit --array 1-4 -- sleep 1", "submit --after 1-4 -- sleep 1", "wait 1-5"] {
        fixture.run(line, LONG).ended_with(0);
    }
    let scenario = fixture.run("sim from p", SOON).ended_with(0).stdout;
    std::fs::write(fixture.work().join("p.toml"), &scenario).expect("a file");
    // On two cores, four one-second tasks and their successor need 3 s. With more workers, 2 s.
    for (changes, min_seconds) in [("", 3.0), ("--set total_workers=9", 2.0)] {
        let report =
            fixture.run(format!("sim run p.toml --json {changes}"), SOON).ended_with(0).json();
        assert_eq!(report["received"], 5, "{scenario}");
        assert!(report["makespan_s"].as_f64() >= Some(min_seconds), "{scenario}");
    }
    assert!(scenario.contains("cores = 2"), "{scenario}");
}

#[test]
fn scale_benchmark_measures_each_role_and_both_restarts() {
    let report = Fixture::new()
        .run("bench scale --workers 6 --foremen 2 --seconds 1 --json", LONG)
        .ended_with(0)
        .json();
    for field in [
        "/slots_busy",
        "/back_after_foreman_s",
        "/back_after_master_s",
        "/master/seconds",
        "/foreman/seconds",
        "/worker/seconds",
    ] {
        assert!(
            report.pointer(field).and_then(|number| number.as_f64()) > Some(0.0),
            "{field}: {report}"
        );
    }
}

#[test]
fn makeflow_log_run_times_exclude_waiting() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 2);
    let scenario = "master = [{name = 'm'}]\npool = [{name = 'p', total_workers = 1}]\nwork = [{from = 'Makeflow'}]";
    for (name, text) in
        [("Makeflow", "a:\n\tsleep 2; touch a\n\nb: a\n\ttouch b\n"), ("log.toml", scenario)]
    {
        std::fs::write(fixture.work().join(name), text).expect("a file");
    }
    fixture.run("makeflow --on p Makeflow", LONG).ended_with(0);
    std::fs::write(
        fixture.work().join("events.toml"),
        fixture.run("sim from p", SOON).ended_with(0).stdout,
    )
    .expect("a file");
    // Simulate the run from the Makeflow log and from the master's event log. Rule `b` waits 2 s
    // for rule `a`. If the Makeflow log counted that as run time, it would give twice the busy
    // time.
    let [by_log, by_events] = ["log", "events"].map(|source| {
        let report =
            fixture.run(format!("sim run {source}.toml --json"), SOON).ended_with(0).json();
        report["busy_cpu_days"].as_f64().expect("a number")
    });
    assert!((by_log / by_events - 1.0).abs() < 0.2, "{by_log} {by_events}");
}
