//! Tests inputs that come from another task's outputs (`--input-from`) or from a site's storage.
//!
//! `--input-from 1:d=e` gives a task the output `d` of task 1 under the name `e`.
//!
//! `submit` prints the new task's number, so that number is the first line of most expected
//! `stdout` values.

use muster_proto::TaskId;
use muster_proto::outcome::MixedInput;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult, sh};
use crate::wait::{SOON, until_true};

#[test]
fn delivered_outputs_can_be_used_whole_in_part_or_renamed() {
    let fixture = Fixture::new();
    let (mut master, _worker) = start_project(&fixture, "");
    let script = "mkdir d; for i in $(seq 600); do echo $i > d/$i; done; echo one > r";
    submit(&fixture, "--output d/ --output r --output-dir first", script).ended_with(0);
    // `T=300` is a file name, whose `=` must not be mistaken for a rename.
    submit(&fixture, "--output r --output T=300", "echo two > r; echo warm > T=300").ended_with(0);
    master.kill_and_start();

    let options = "--sandbox --input-from 1:d/=e --input-from 1:d/99=last --input-from 1:r=r1 --input-from 2:r=r2 --input-from 2:T=300";
    let result = submit(&fixture, options, "ls e | wc -l; cat e/98 last r1 r2 T=300; ls | wc -l")
        .ended_with(0);
    // Task 3 counts 600 files in `e`, prints five files, and counts 5 entries in its directory.
    assert_eq!(result.stdout, "3\n600\n98\n99\none\ntwo\nwarm\n5\n");
    let missing = submit(&fixture, "--input-from 1:d/601", "true").ended_with(1);
    assert!(missing.stderr.contains("could not get its input d/601"), "{missing:?}");
}

#[test]
fn modified_directory_is_passed_whole_but_only_changes_are_downloaded() {
    let fixture = Fixture::new();
    let _federation = start_project(&fixture, "");
    submit(
        &fixture,
        "--output d",
        "mkdir d; for i in $(seq 600); do echo $i > d/$i; done; ln -s 1 d/link",
    )
    .ended_with(0);
    fixture.write("d/2", "edited\n");
    submit(&fixture, "--input-from 1:d --output d", "rm d/3; echo new > d/new").ended_with(0);

    let result = submit(&fixture, "--input-from 2:d=e", "ls e | wc -l; cat e/2 e/99 e/link e/new");

    // Task 3 counts 601 entries, and reads the original `2` instead of the user's edited copy.
    assert_eq!(result.ended_with(0).stdout, "3\n601\n2\n99\n1\nnew\n");
    assert_eq!(fixture.read("d/2"), "edited\n");
}

#[test]
fn input_from_overrides_local_files_and_conflicts_are_refused() {
    let fixture = Fixture::new();
    let _federation = start_project(&fixture, "");
    std::fs::create_dir(fixture.work().join("d")).unwrap();
    (0..300).for_each(|n| fixture.write(&format!("d/{n}"), "old\n"));
    submit(&fixture, "--output x", "echo new > x").ended_with(0);
    fixture.write("x", "old\n");

    let result =
        submit(&fixture, "--input-from 1:x --input d --input-from 1:x=d/7", "cat x d/7 d/8")
            .ended_with(0);
    assert_eq!(result.stdout, "2\nnew\nnew\nold\n");
    for options in [
        "--input x --input-from 1:x",
        "--input-from 1:x --input-from 2:x",
        "--in-place --input-from 1:x",
        "--after-each 1-2 --array 1-3",
    ] {
        assert_eq!(submit(&fixture, options, "true").ended_with(2).stdout, "", "{options}");
    }
}

#[test]
fn evicted_output_is_named_in_the_error() {
    let fixture = Fixture::new();
    // The cache has space for only one of the two outputs, so `b` evicts `a`.
    let _federation = start_project(&fixture, "--output-cache 6K");
    submit(&fixture, "--output a", "echo a > a").ended_with(0);
    submit(&fixture, "--output b", "echo b > b").ended_with(0);

    let evicted = submit(&fixture, "--input-from 1:a", "cat a").ended_with(1);

    assert!(
        evicted.stderr.contains("output a of t1, which the master does not have"),
        "{evicted:?}"
    );
    assert_eq!(submit(&fixture, "--input-from 2:b", "cat b").ended_with(0).stdout, "4\nb\n");
}

#[test]
fn site_output_stays_readable_while_it_fits_the_cache() {
    for (cache, exit_code) in [("1M", 0), ("0", 1)] {
        let fixture = Fixture::new();
        let line = format!("master --project p --output-cache {cache}");
        let mut master = Daemon::listening(&fixture, "master-p", line);
        let mut foreman = Daemon::foreman(&fixture, "a", &[master.address()]);
        let _worker = Daemon::worker(&fixture, "w", &foreman.address(), 1);
        submit(&fixture, "--output-at-site x", "echo made > x").ended_with(0);
        submit(&fixture, "--input-from 1:x", "cat x").ended_with(0);

        // The first reader always gets `x`. A later reader gets it only if it is still cached.
        let later = submit(&fixture, "--input-from 1:x", "cat x").ended_with(exit_code);

        assert_eq!(later.stdout.ends_with("made\n"), exit_code == 0, "{later:?}");
    }
}

#[test]
fn empty_directories_arrive_from_sites_and_from_unchanged_inputs() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = Daemon::foreman(&fixture, "a", &[master.address()]);
    let _worker = Daemon::worker(&fixture, "w", &foreman.address(), 1);
    std::fs::create_dir_all(fixture.work().join("in/empty")).unwrap();
    let script = "touch in/new; mkdir -p s/empty; touch s/x";
    submit(&fixture, "--input in --output in --output-at-site s", script).ended_with(0);

    submit(&fixture, "--input-from 1:in=a --input-from 1:s", "ls a/empty a/new s/empty s/x")
        .ended_with(0);

    assert!(!fixture.work().join("s").exists());
}

#[test]
fn readers_of_a_recomputed_output_get_its_new_bytes_and_a_warning() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = Daemon::foreman(&fixture, "a", &[master.address()]);
    let mut worker = Daemon::worker(&fixture, "w1", &foreman.address(), 1);
    // Task 1 writes its own number to `x`. Task 2 waits for a worker with the feature `late`, while
    // task 3 reads `x` at once. The site then loses `x`.
    submit(&fixture, "--output-at-site x", "echo $MUSTER_TASK_ID > x").ended_with(0);
    fixture.run("submit --feature late --input-from 1:x=y cat y", SOON).ended_with(0);
    assert_eq!(submit(&fixture, "--input-from 1:x", "cat x").ended_with(0).stdout, "3\n1\n");
    worker.kill();
    foreman.kill();
    std::fs::remove_dir_all(foreman.state_dir().join("files")).unwrap();
    foreman.start();
    let _fresh =
        Daemon::mute(&fixture, "worker-w2", format!("worker {} --feature late", master.address()));

    let result = fixture.run("wait 2", SOON).ended_with(0);

    // The master reran task 1 as task 4 to recompute `x`. Task 2 therefore read "4", whereas task 3
    // had read "1".
    assert_eq!(result.stdout, "4\n");
    let warning = MixedInput { producer: TaskId(1), earlier_reader: TaskId(3) }.to_string();
    assert!(result.stderr.contains(&warning), "{result:?}");
    master.kill_and_start();
    assert!(fixture.run("explain 1", SOON).stdout.contains(&warning));
}

#[test]
fn foreman_rereads_site_data_after_losing_its_cache() {
    let fixture = Fixture::new();
    fixture.write("reference", "known\n");
    let mut master = Daemon::master(&fixture, "p");
    let line = format!(
        "foreman --site a --name a --parent {} --data d={}",
        master.address(),
        fixture.work().display()
    );
    let mut foreman = Daemon::listening(&fixture, "foreman-a", line);
    // `a:d/reference` is a file in the directory `d` that site `a` exports. The task stays queued,
    // because there is no worker yet.
    until_true("the site has the file", SOON, || {
        fixture.run("submit --input a:d/reference=r cat r", SOON).code == Some(0)
    });

    foreman.kill();
    std::fs::remove_dir_all(foreman.state_dir().join("files")).unwrap();
    foreman.start();
    let _worker = Daemon::worker(&fixture, "w", &foreman.address(), 1);

    assert_eq!(fixture.run("wait last", SOON).ended_with(0).stdout, "known\n");
}

fn start_project<'a>(fixture: &'a Fixture, options: &str) -> (Daemon<'a>, Daemon<'a>) {
    let mut master =
        Daemon::listening(fixture, "master-p", format!("master --project p {options}"));
    let worker = Daemon::worker(fixture, "w", &master.address(), 2);
    (master, worker)
}

/// Submits a script and waits for it. The first line of standard output is the task's number.
fn submit(fixture: &Fixture, options: &str, script: &str) -> RunResult {
    fixture.run(format!("submit --wait {options} -- {}", sh(script)), SOON)
}
