//! Tests where Muster stores its files, what happens when a file is lost, and `muster disk`.

use std::fs;
use std::path::{Path, PathBuf};

use crate::daemon::Daemon;
use crate::fixture::{Fixture, run_to_end};
use crate::wait::{SOON, until_true};

/// The size of the test data, chosen to differ from the size of any of Muster's own files.
const TEST_DATA_BYTES: usize = 3_000_017;

#[test]
fn x10_a_lost_file_fails_its_task_by_name_and_the_others_are_delivered() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut worker = Daemon::worker(&fixture, "w", &master.address(), 2);
    // Each of the two tasks writes N bytes to `N.out`. The large file is deleted below.
    let line =
        format!("submit --output {{}}.out 'yes | head -c {{}} > {{}}.out' ::: {TEST_DATA_BYTES} 4");
    fixture.run(line, SOON).ended_with(0);
    await_outcomes(&fixture, 2);
    worker.kill();
    master.kill();
    for file in test_data_files(&fixture.path("")) {
        fs::remove_file(file).expect("a file");
    }
    master.start();

    let waited = fixture.run("wait", SOON).ended_with(1);

    assert!(waited.stderr.contains(&format!("{TEST_DATA_BYTES}.out")), "{waited:?}");
    assert_eq!(fixture.read("4.out"), "y\ny\n");
    assert_eq!(fixture.status("--project p")["tasks"]["undelivered"], 0);
}

#[test]
fn undelivered_output_survives_a_master_restart() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 2);
    fixture.run("submit --array 1-400 printf %4000s {}", SOON).ended_with(0);
    await_outcomes(&fixture, 400);
    let store = master.state_dir().join("files");
    until_true("the outputs are packed into a large file", SOON, || {
        files_below(&store).iter().any(|(_, bytes)| *bytes > 500_000)
    });
    master.kill_and_start();

    let stdout = fixture.run("wait", SOON).ended_with(0).stdout;

    let mut numbers = Vec::from_iter(stdout.split_whitespace().flat_map(str::parse::<u32>));
    numbers.sort_unstable();
    assert_eq!(
        (stdout.len(), numbers),
        // Each of the 400 tasks printed its number, padded to 4,000 bytes.
        (1_600_000, Vec::from_iter(1..=400))
    );
}

#[test]
fn master_remembers_its_scratch_directory() {
    let mut fixture = Fixture::new();
    let scratch = fixture.path("scratch");
    fixture.set_prefix(vec!["env".to_owned(), format!("MUSTER_SCRATCH={}", scratch.display())]);
    fixture.write("in", vec![7; TEST_DATA_BYTES]);
    let master = Daemon::master(&fixture, "p");
    fixture.run("submit cksum in", SOON).ended_with(0);
    assert_eq!(
        [test_data_files(&master.state_dir()).len(), test_data_files(&scratch).len()],
        [0, 1]
    );
    // Restart without `MUSTER_SCRATCH`. The master must still find the input.
    drop(master);
    fixture.set_prefix(Vec::new());

    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);

    assert_eq!(fixture.run("wait", SOON).ended_with(0).stdout, fixture.cksum_of("in"));
}

#[test]
fn batch_worker_cleans_up_after_a_killed_worker_and_itself() {
    let mut fixture = Fixture::new();
    let scratch = fixture.path("scratch");
    // Initialize the master before setting `MUSTER_SCRATCH`, so that only the worker's files go to
    // the scratch directory.
    drop(Daemon::master(&fixture, "p"));
    fixture.set_prefix(vec![
        "env".to_owned(),
        "SLURM_JOB_ID=7".to_owned(),
        format!("MUSTER_SCRATCH={}", scratch.display()),
    ]);
    let mut master = Daemon::master(&fixture, "p");
    let line = format!("worker {} --cores 1", master.address());
    let mut worker = Daemon::spawn_with_state(&fixture, "w", line);
    fixture.write("in", vec![7; TEST_DATA_BYTES]);
    fixture.run("run --on p cksum in", SOON).ended_with(0);
    worker.kill();
    assert!(!test_data_files(&scratch).is_empty());

    worker.start();
    fixture.run("run --on p --sandbox true", SOON).ended_with(0);
    until_true("the files are removed", SOON, || test_data_files(&scratch).is_empty());
    worker.stop();

    // The commands keep what their tasks have printed on the scratch disk too.
    let mut left = files_below(&scratch);
    left.retain(|(path, _)| path.parent().is_none_or(|dir| !dir.ends_with("printed")));
    assert_eq!(left, []);
}

#[test]
fn disk_shows_a_cache_and_cleans_it_without_touching_a_result() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker =
        Daemon::spawn_with_state(&fixture, "w", format!("worker {} --cores 1", master.address()));
    fixture.write("in", vec![7; TEST_DATA_BYTES]);
    fixture.run("submit --output out 'tr \"\\7\" x < in > out'", SOON).ended_with(0);
    await_outcomes(&fixture, 1);

    let report = fixture.run("disk --json", SOON).ended_with(0).json();
    let places = report["places"].as_array().expect("a list");
    assert!(places.iter().any(|place| place["purpose"] == "master_files"), "{report}");
    assert!(report["bytes"].as_u64() > Some(2 * TEST_DATA_BYTES as u64), "{report}");
    let workers = fixture.path("state/workers");
    assert!(!test_data_files(&workers).is_empty());
    until_true("the cache is empty", SOON, || {
        fixture.run("disk --clean", SOON).ended_with(0);
        test_data_files(&workers).is_empty()
    });

    fixture.run("wait", SOON).ended_with(0);
    assert!(fixture.read("out") == "x".repeat(TEST_DATA_BYTES));
}

#[test]
fn a_resume_repeats_a_task_whose_output_a_power_cut_has_damaged() {
    let fixture = Fixture::new();
    let line = "run --resume-changed --output out 'echo whole > out'";
    fixture.run(line, SOON).ended_with(0);
    for damaged in ["", "\0\0\0\0\0\0"] {
        fixture.write("out", damaged);
        fixture.run(line, SOON).ended_with(0);
        assert_eq!(fixture.read("out"), "whole\n");
    }
}

#[test]
fn the_temporary_directory_of_a_task_outlasts_a_logout() {
    let fixture = Fixture::new();
    // A logout deletes `XDG_RUNTIME_DIR`. The task imitates that, and then writes to `$TMPDIR`.
    let runtime = tempfile::tempdir_in("/tmp").expect("a directory");
    let line = format!("run 'rm -r {}; touch $TMPDIR/part'", runtime.path().display());
    let mut command = fixture.muster(line);
    command.env("XDG_RUNTIME_DIR", runtime.path());
    run_to_end(command, SOON).ended_with(0);
}

pub fn await_outcomes(fixture: &Fixture, count: u64) {
    until_true("the tasks have ended", SOON, || {
        fixture.status("--project p")["tasks"]["accounted"] == count
    });
}

/// Finds the copies of the test data below `dir` by their size.
fn test_data_files(dir: &Path) -> Vec<PathBuf> {
    let files = files_below(dir).into_iter();
    files.filter(|(_, bytes)| *bytes == TEST_DATA_BYTES as u64).map(|(path, _)| path).collect()
}

/// Lists regular files and their sizes recursively, without following symbolic links.
pub fn files_below(dir: &Path) -> Vec<(PathBuf, u64)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => files.extend(files_below(&entry.path())),
            Ok(metadata) if metadata.is_file() => files.push((entry.path(), metadata.len())),
            Ok(_) | Err(_) => {}
        }
    }
    files
}
