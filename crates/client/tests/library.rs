//! Tests the Rust library with real workers.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt;
use muster_client::blocking::{Queue, TimedOut};
use muster_client::{
    ConnectOptions, Error, FailureKind, FinishedTask, LocalOptions, Outcome, Task,
};
use muster_embedded::local_sites::StopMode;
use muster_embedded::queue::{LocalWorkers, MasterSettings, OwningQueue};
use muster_testkit::{SmallDisk, built_program};
use tempfile::{TempDir, tempdir};

#[test]
fn inputs_are_uploaded_and_outputs_downloaded() {
    let (dir, queue) = local_queue();
    // The `=` must not be taken for the `PATH=NAME` syntax.
    let data = dir.path().join("da=ta");
    fs::write(&data, "0123456789").unwrap();
    let task = Task::shell("cat da=ta renamed bytes part > all; cp all copy; echo > log")
        .input(&data)
        .input_as(&data, "renamed")
        .input_bytes("-", "bytes")
        .piece(&data, 2..=4, "part")
        .output("all")
        .output_to("copy", "deep/other")
        .output_on_failure("log")
        .output_dir(dir.path().join("out"));

    let number = queue.submit(task).unwrap();
    let finished = queue.wait().unwrap().unwrap();

    assert_eq!(finished.number(), number);
    // `log` is not downloaded, because the task succeeded.
    assert_eq!(finished.outputs().count(), 2);
    for path in ["out/all", "out/deep/other"] {
        let contents = fs::read_to_string(dir.path().join(path)).unwrap();
        assert_eq!(contents, "01234567890123456789-234");
    }
    assert!(queue.wait().is_none());
}

#[test]
fn an_output_keeps_its_mode_and_time() {
    let (dir, queue) = local_queue();
    let task = Task::shell("touch -d @1577836800 out; chmod 640 out");

    queue.submit(task.output("out").output_dir(dir.path())).unwrap();
    queue.wait().unwrap().unwrap();

    let metadata = fs::metadata(dir.path().join("out")).unwrap();
    assert_eq!((metadata.mode() & 0o777, metadata.mtime()), (0o640, 1_577_836_800));
}

#[test]
fn only_a_later_success_replaces_an_unchanged_file() {
    let (dir, queue) = local_queue();
    let out = dir.path().join("out");
    let append = |line: &str| Task::shell(line).input(&out).output("out").output_dir(dir.path());
    let read_output = |task: &FinishedTask| {
        fs::read_to_string(task.outputs().next().expect("an output").1).unwrap()
    };
    fs::write(&out, "0").unwrap();
    for _ in 0..3 {
        queue.submit(append("printf 1 >> out")).unwrap();
        queue.wait().unwrap().unwrap();
    }
    assert_eq!(fs::read_to_string(&out).unwrap(), "0111");

    queue.submit(append("printf half > out; exit 1")).unwrap();
    let Some(Err(Error::Task(failure))) = queue.wait() else { panic!("the task succeeded") };
    assert_eq!(read_output(failure.task()), "half");
    assert_eq!(fs::read_to_string(&out).unwrap(), "0111");

    queue.submit(append(&format!("printf 2 >> out; printf edit > {}", out.display()))).unwrap();
    assert_eq!(read_output(&queue.wait().unwrap().unwrap()), "01112");
    assert_eq!(fs::read_to_string(&out).unwrap(), "edit");
}

#[test]
fn concurrent_tasks_with_one_output_conflict_unless_they_wait_for_each_other() {
    for is_chain in [true, false] {
        let (dir, queue) = local_queue();
        let gate = dir.path().join("gate");
        let write = |text: &str| {
            let line = format!(
                "until test -e {}; do sleep 0.01; done; printf {text} > out",
                gate.display()
            );
            Task::shell(line).output("out").output_dir(dir.path())
        };
        let first = queue.submit(write("first")).unwrap();
        let between = queue.submit(Task::new("true").after(first)).unwrap();
        queue.submit(if is_chain { write("last").after(between) } else { write("last") }).unwrap();
        fs::write(&gate, "").unwrap();

        let mut texts = Vec::new();
        let mut failure_count = 0;
        for outcome in Vec::from_iter(std::iter::from_fn(|| queue.wait())) {
            let task = match &outcome {
                Ok(task) => task,
                Err(Error::Task(failure)) => failure.task(),
                Err(error) => panic!("{error}"),
            };
            failure_count += usize::from(outcome.is_err());
            texts.extend(task.outputs().map(|(_, path)| fs::read_to_string(path).unwrap()));
        }

        texts.sort();
        assert_eq!(texts, [if is_chain { "last" } else { "first" }, "last"]);
        assert_eq!(failure_count, usize::from(!is_chain));
    }
}

#[test]
fn every_kind_of_failure_is_an_error() {
    let (dir, queue) = local_queue();
    let not_a_directory = dir.path().join("file");
    fs::write(&not_a_directory, "").unwrap();
    for (task, kind) in [
        (Task::shell("exit 3"), FailureKind::Exit(3)),
        (Task::shell("kill -9 $$"), FailureKind::Signal(9)),
        (Task::new("no-such-program"), FailureKind::CannotStart),
        (Task::new("true").output("absent"), FailureKind::OutputMissing),
        (Task::shell("sleep 100").time_limit("50ms"), FailureKind::TimeLimit),
        (Task::shell("echo > a").output("a").output_dir(&not_a_directory), FailureKind::Other),
    ] {
        queue.submit(task).unwrap();
        assert_eq!(expect_failure(queue.wait()), kind);
    }
}

#[test]
fn an_invalid_task_is_refused_and_has_no_outcome() {
    let (_dir, queue) = local_queue();
    let new = || Task::new("true");
    for (task, message) in [
        (new().memory("much").cores(1), "memory cannot be \"much\""),
        (new().speculate(2.0).in_place(), "speculate cannot be used with in_place"),
        (new().cores(3), "needs 3 cores, and this queue has 2"),
        (new().memory("1000T"), "bytes of memory"),
        (new().input("/no/such/file"), "/no/such/file"),
        (new().output("../up"), "name in a sandbox"),
        (new().option("after", Some("1-99999999999")), "is not in this queue"),
        (Task::shell("echo").arg("word"), "takes no separate arguments"),
        (Task::default(), "needs a command"),
    ] {
        let error = queue.submit(task).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
    assert!(queue.wait().is_none());
}

#[test]
fn task_can_depend_on_an_already_returned_task() {
    let (dir, queue) = local_queue();
    let failed = queue.submit(Task::new("false")).unwrap();
    assert_eq!(expect_failure(queue.wait()), FailureKind::Exit(1));

    let producer = Task::shell("echo made > a").output("a").output_dir(dir.path());
    let producer_number = queue.submit(producer.after_failure(failed)).unwrap();
    queue.submit(Task::shell("cat a").input_from(producer_number, "a").after_end(failed)).unwrap();
    let stdouts = queue.outcomes().map(|outcome| outcome.unwrap().stdout().unwrap());
    assert_eq!(stdouts.collect::<String>(), "made\n");

    queue.submit(Task::new("true").after(producer_number).after(failed)).unwrap();
    assert_eq!(expect_failure(queue.wait()), FailureKind::Dependency);
}

#[test]
fn a_wait_times_out_and_a_cancelled_task_has_an_outcome() {
    let (_dir, queue) = local_queue();
    let number = queue.submit(Task::shell("sleep 100")).unwrap();

    assert!(matches!(queue.wait_timeout(Duration::from_millis(10)), Err(TimedOut)));
    queue.cancel(number).unwrap();

    assert_eq!(expect_failure(queue.wait()), FailureKind::Cancelled);
}

#[tokio::test]
async fn concurrent_streams_share_the_outcomes_and_all_end() {
    let dir = tempdir().unwrap();
    let queue = muster_client::Queue::local_with(local_options(dir.path())).await.unwrap();
    let mut submitted = Vec::new();
    for count in 0..50 {
        // A local queue ignores required features.
        let task = Task::new("cat").arg("n").input_bytes(count.to_string(), "n").feature("gpu");
        submitted.push(queue.submit(task).await.unwrap());
    }

    let numbers = || queue.outcomes().map(|outcome| outcome.unwrap().number()).collect::<Vec<_>>();
    let (mut returned, others) = tokio::join!(numbers(), numbers());

    returned.extend(others);
    returned.sort();
    assert_eq!(returned, submitted);
    queue.close().await.unwrap();
    let leftovers = fs::read_dir(dir.path().join("muster-queues")).unwrap();
    assert_eq!(leftovers.count(), 0);
}

#[test]
fn a_connected_queue_runs_tasks_and_reports_the_loss_of_its_master_once() {
    let dir = tempdir().unwrap();
    let (master, options) = master_with_a_worker(dir.path());
    let options = options.reconnect_timeout(Duration::from_secs(3));
    let queue = Queue::connect_with(&master.address().to_string(), options).unwrap();
    // No worker has this feature, so these two tasks are still waiting when the master dies.
    for _ in 0..2 {
        queue.submit(Task::new("true").feature("absent").priority(1)).unwrap();
    }
    queue.submit(Task::new("echo").arg("a  b")).unwrap();
    assert_eq!(queue.wait().unwrap().unwrap().stdout().unwrap(), "a  b\n");

    master.close(StopMode::Kill);

    assert!(matches!(queue.wait(), Some(Err(Error::Disconnected(_)))));
    assert!(queue.wait().is_none());
    assert!(matches!(queue.submit(Task::new("true")), Err(Error::Disconnected(_))));
}

#[test]
fn resubmitting_a_key_from_a_new_queue_does_not_rerun_the_task() {
    let dir = tempdir().unwrap();
    let (master, options) = master_with_a_worker(dir.path());
    let connect = || Queue::connect_with(&master.address().to_string(), options.clone()).unwrap();
    let dir_path = dir.path().display();
    // Each run appends its task id to `runs`, waits for the file `go`, and prints `runs`.
    let line = format!(
        "echo $MUSTER_TASK_ID >> {dir_path}/runs; until [ -e {dir_path}/go ]; do sleep 0.05; done; cat {dir_path}/runs"
    );
    let old_queue = connect();
    old_queue.submit(Task::shell(&line).key("step")).unwrap();
    old_queue.close().unwrap();

    let new_queue = connect();
    new_queue.submit(Task::shell(&line).key("step")).unwrap();
    new_queue.flush().unwrap();
    fs::write(dir.path().join("go"), "").unwrap();

    // Only task 1, from the old queue, has run.
    assert_eq!(new_queue.wait().unwrap().unwrap().stdout().unwrap(), "1\n");
    new_queue.close().unwrap();
    master.close(StopMode::Kill);
}

/// The master and its worker share a disk that is too small for all inputs at once. Every task
/// whose own inputs fit must still run (X11 in `docs/reference/guarantees.md`).
#[test]
fn tasks_run_when_their_total_input_exceeds_the_disk() {
    let dir = tempdir().unwrap();
    let Some(_disk) = SmallDisk::mount_or_skip(dir.path().join("small"), 40) else {
        return;
    };
    let queue = Queue::local_with(local_options(&dir.path().join("small"))).unwrap();
    // The disk has 40 MiB, so only the fourth input is too large. The inputs are filled with the
    // letters a to k, and each task prints its letter, so "d" will be missing.
    let mebibytes = [5, 5, 5, 50, 5, 5, 5, 5, 5, 5, 5];

    let mut numbers = Vec::new();
    for (byte, size) in (b'a'..).zip(mebibytes) {
        let input = dir.path().join(byte.to_string());
        fs::write(&input, vec![byte; size << 20]).unwrap();
        let task = Task::shell("tail -c 1 in").input_as(input, "in");
        numbers.push(queue.submit(task).unwrap());
    }

    let mut stdouts = Vec::new();
    let mut refused = Vec::new();
    for outcome in queue.outcomes() {
        match outcome {
            Ok(finished) => stdouts.push(finished.stdout().unwrap()),
            Err(Error::Task(failure)) => {
                println!("{failure}");
                refused.push(failure.task().number());
            }
            Err(error) => panic!("{error}"),
        }
    }
    stdouts.sort();
    assert_eq!((stdouts.concat(), refused), ("abcefghijk".to_owned(), vec![numbers[3]]));
}

#[test]
fn task_waiting_for_disk_space_blocks_no_others_and_can_be_cancelled() {
    let dir = tempdir().unwrap();
    let Some(_disk) = SmallDisk::mount_or_skip(dir.path().join("small"), 40) else {
        return;
    };
    let queue = Queue::local_with(local_options(&dir.path().join("small"))).unwrap();
    let large = dir.path().join("large");
    fs::write(&large, vec![1; 50 << 20]).unwrap();
    let long = queue.submit(Task::shell("sleep 1000").input_bytes("1", "in")).unwrap();
    queue.flush().unwrap();

    // The 50 MiB input does not fit on the 40 MiB disk.
    let waiting = queue.submit(Task::new("true").input(large)).unwrap();
    let later = queue.submit(Task::new("true")).unwrap();

    assert_eq!(queue.wait().unwrap().unwrap().number(), later);
    for task in [waiting, long] {
        queue.cancel(task).unwrap();
        assert_eq!(expect_failure(queue.wait()), FailureKind::Cancelled);
    }
}

#[test]
fn error_names_the_missing_executable() {
    let error = Queue::local_with(LocalOptions::default().program("/no/muster")).unwrap_err();
    assert!(error.to_string().contains("/no/muster"), "{error}");
}

fn master_with_a_worker(dir: &Path) -> (OwningQueue, ConnectOptions) {
    let keys = dir.join("keys");
    let mut settings = MasterSettings::private_below("test", dir.to_owned());
    settings.keys = Some(keys.clone());
    let master = OwningQueue::open(&settings, "test").expect("the master starts");
    let workers = LocalWorkers {
        binary: built_program(),
        sites: 0,
        workers: 1,
        cores: 1,
        memory_bytes: None,
    };
    master.add_sites(workers).expect("the worker starts");
    let options = ConnectOptions::default().keys(keys).scratch_dir(dir);
    (master, options)
}

fn local_queue() -> (TempDir, Queue) {
    let dir = tempdir().expect("a temporary directory");
    let queue = Queue::local_with(local_options(dir.path())).expect("the queue starts");
    (dir, queue)
}

fn local_options(dir: &Path) -> LocalOptions {
    LocalOptions::default().cores(2).program(built_program()).scratch_dir(dir)
}

fn expect_failure(outcome: Option<Outcome>) -> FailureKind {
    match outcome {
        Some(Err(Error::Task(failure))) => failure.kind(),
        other => panic!("expected a failed task, got {other:?}"),
    }
}
