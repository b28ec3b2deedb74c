//! Tests for how a slot supervisor starts, measures, limits, queues and cancels programs.
//! `world.supervisor(n)` starts the supervisor of slot `n`.

use std::sync::Arc;

use super::*;

#[test]
fn the_result_of_a_program_is_its_exit_code_or_signal() {
    let world = World::new("codes");
    let mut supervisor = world.supervisor(0);
    assert_eq!(supervisor.sh("exit 0").reason, ExitReason::Exited(0));
    assert_eq!(supervisor.sh("exit 7").reason, ExitReason::Exited(7));
    assert_eq!(supervisor.sh("kill -9 $$").reason, ExitReason::Signalled(9));
    assert_eq!(supervisor.sh("kill -SEGV $$").reason, ExitReason::Signalled(11));
    let finished = supervisor.sh("i=0; while [ $i -lt 20000 ]; do i=$((i+1)); done");
    assert_eq!(finished.reason, ExitReason::Exited(0));
    assert!(
        finished.user > Span::ZERO && finished.user <= finished.wall + Span::millis(10),
        "{finished:?}"
    );
    assert!(finished.rss_bytes_max > 100_000, "{finished:?}");
    world.close();
}

#[test]
fn io_is_counted_per_task_across_its_processes() {
    let world = World::new("bytes");
    let mut supervisor = world.supervisor(0);
    let finished = supervisor.sh("head -c 300000 /dev/zero > a; cat a > b");
    assert_eq!(finished.reason, ExitReason::Exited(0));
    // `head` and `cat` each read and write 300 000 bytes.
    let read = finished.read_bytes;
    let written = finished.written_bytes;
    assert!((600_000..700_000).contains(&read), "{read}");
    assert!((600_000..700_000).contains(&written), "{written}");
    let next = supervisor.sh("true");
    assert!(next.read_bytes < 100_000 && next.written_bytes < 1_000);
    world.close();
}

#[test]
fn task_is_pinned_to_assigned_cpus() {
    let world = World::new("processors");
    let mut supervisor = world.supervisor(0);
    let print_allowed_cpus = "sed -n 's/^Cpus_allowed_list:.//p' /proc/self/status";
    let all_cpus = text(&supervisor.sh(print_allowed_cpus).stdout).to_owned();
    for (processors, expected) in [(vec![0], "0\n"), (Vec::new(), all_cpus.as_str())] {
        supervisor.send(&ToSupervisor::Shared(Arc::new(SharedSpec {
            processors,
            ..SharedSpec::default()
        })));
        assert_eq!(text(&supervisor.sh(print_allowed_cpus).stdout), expected);
    }
    world.close();
}

#[test]
fn a_program_that_cannot_be_started_reports_why() {
    let world = World::new("starts");
    let mut supervisor = world.supervisor(0);
    let notes = world.input("notes", "no program");
    let mut execution = exec(&["no-such-program"]);
    assert_eq!(supervisor.run(&execution).reason, ExitReason::NotFound);
    execution.argv = Argv::new(&["/no/such/program"]).expect("the arguments are valid");
    assert_eq!(supervisor.run(&execution).reason, ExitReason::NotFound);
    execution.argv = Argv::default();
    assert_eq!(supervisor.run(&execution).reason, ExitReason::NotFound);
    execution = exec(&["./notes"]);
    execution.inputs.push(notes.clone());
    assert_eq!(supervisor.run(&execution).reason, ExitReason::NotExecutable);
    execution = exec(&["notes"]);
    // The empty entry after the colon means the current directory.
    execution.environment = vec![("PATH".into(), "/nowhere:".into())];
    execution.inputs.push(notes);
    assert_eq!(supervisor.run(&execution).reason, ExitReason::NotExecutable);
    assert_eq!(supervisor.sh("exit 0").reason, ExitReason::Exited(0));
    world.close();
}

#[test]
fn relative_program_path_is_resolved_in_sandbox() {
    let world = World::new("slash");
    let mut supervisor = world.supervisor(0);
    let mut script = world.input("bin/script", "#!/bin/sh\necho from $0 $1\n");
    script.kind = InputKind::Program;
    let mut execution = exec(&["bin/script", "x"]);
    execution.inputs.push(script);
    let finished = supervisor.run(&execution);
    assert_eq!(
        (finished.reason, text(&finished.stdout)),
        (ExitReason::Exited(0), "from bin/script x\n")
    );
    world.close();
}

#[test]
fn task_pid_matches_its_proc_entry() {
    let world = World::new("proc");
    let mut supervisor = world.supervisor(3);
    // Prints the shell's PID, its PID according to `/proc`, and its command name.
    let finished = supervisor.sh("echo $$; sed 's/ .*//' /proc/$$/stat; cat /proc/$$/comm");
    let lines: Vec<_> = text(&finished.stdout).lines().collect();
    assert_eq!(lines[0], lines[1]);
    assert!(lines[2].ends_with("sh"), "{lines:?}");
}

#[test]
fn concurrent_tasks_of_different_workers_have_different_pids() {
    let create = |kind| World::confined(&format!("pids-{kind:?}"), kind);
    let worlds: Vec<_> = all_confinements().into_iter().map(create).collect();
    let mut supervisors = Vec::new();
    let mut pids = std::collections::BTreeSet::new();
    for (world, slot) in worlds.iter().flat_map(|world| [(world, 0), (world, 1)]) {
        let mut supervisor = world.supervisor(slot);
        supervisor.start(&sh("sleep 1000 & echo $PPID $$ $! > new; mv new pids; wait"));
        supervisors.push(supervisor);
        let file = world.sandbox(slot).join("pids");
        wait_for_file(&file);
        let written = fs::read_to_string(file).expect("a file");
        pids.extend(written.split_whitespace().map(str::to_owned));
    }
    // Each task wrote three PIDs: its supervisor's, its shell's and that of `sleep`.
    assert_eq!(pids.len(), 3 * supervisors.len(), "{pids:?}");
    worlds.into_iter().for_each(World::close);
}

#[test]
fn environment_has_only_requested_and_sandbox_variables() {
    let world = World::new("environment");
    let mut supervisor = world.supervisor(3);
    let mut execution = exec(&["env"]);
    execution.environment.push(("HOME".into(), "/somewhere".into()));
    let finished = supervisor.run(&execution);
    let sandbox = world.sandbox(3);
    let temp = sandbox.with_file_name("tmp");
    let sandbox = sandbox.display();
    let temp = temp.display();
    let mut actual: Vec<_> = text(&finished.stdout).lines().collect();
    actual.sort_unstable();
    let expected = format!(
        "HOME=/somewhere\nMUSTER_SANDBOX={sandbox}\nPATH=/usr/bin:/bin\nTMPDIR={temp}\nWORK_QUEUE_SANDBOX={sandbox}"
    );
    assert_eq!(actual.join("\n"), expected);
    // Tasks inherit the worker's umask. In this test, the worker is the test process.
    let umask = Command::new("sh").args(["-c", "umask"]).output();
    let umask = String::from_utf8(umask.expect("a shell").stdout).expect("text");
    // `ls -A` and `cat` print nothing, because the sandbox and standard input are empty.
    let finished = supervisor.sh("pwd; umask; ls -A; ls /proc/self/fd; cat");
    assert_eq!(
        text(&finished.stdout),
        format!("{sandbox}\n{umask}0\n1\n2\n3\n"),
        "only descriptors 0 to 2 are inherited; ls itself opens 3"
    );
    world.close();
}

#[test]
fn stream_tail_is_returned_and_long_stream_is_stored() {
    let world = World::new("streams");
    let mut supervisor = world.supervisor(0);
    let finished = supervisor.sh("echo out; echo err >&2");
    assert_eq!((text(&finished.stdout), text(&finished.stderr)), ("out\n", "err\n"));
    assert_eq!((finished.stdout.file, finished.stderr.file), (None, None));
    let finished = supervisor.sh("seq 100000; echo short >&2");
    let full_output: String = (1..=100_000).map(|n| format!("{n}\n")).collect();
    assert_eq!(finished.stdout.bytes, full_output.len() as u64);
    assert_eq!(finished.stdout.tail, full_output.as_bytes()[full_output.len() - TAIL_BYTES_MAX..]);
    assert_eq!(
        world.contents(finished.stdout.file.expect("long stdout is saved in the store")),
        full_output.as_bytes()
    );
    assert_eq!(text(&finished.stderr), "short\n");
    let finished = supervisor.sh("true");
    assert_eq!(
        (finished.stdout, finished.stderr),
        (CapturedStream::default(), CapturedStream::default())
    );
    assert_eq!(text(&supervisor.sh("echo again").stdout), "again\n");
    world.close();
}

#[test]
fn a_task_over_a_limit_is_killed_at_once() {
    let world = World::new("limits");
    let mut supervisor = world.supervisor(0);
    let mut execution = sh("trap '' TERM; sleep 1000 & sleep 1000");
    execution.wall_max = Some(Span::millis(50));
    let finished = supervisor.run(&execution);
    assert_eq!(finished.reason, ExitReason::TimedOut);
    assert!(
        finished.wall >= Span::millis(50) && finished.wall < Span::secs(10),
        "{:?}",
        finished.wall
    );
    let mut execution = sh("while :; do seq 100; done");
    execution.stream_bytes_max = 100_000;
    assert_eq!(supervisor.run(&execution).reason, ExitReason::TooMuchOutput);
    let mut execution = sh("seq 100");
    execution.stream_bytes_max = 100;
    assert_eq!(supervisor.run(&execution).reason, ExitReason::TooMuchOutput);
    assert_eq!(supervisor.sh("exit 3").reason, ExitReason::Exited(3));
    world.close();
}

#[test]
fn recall_affects_only_queued_executions() {
    let world = World::new("recall");
    let mut supervisor = world.supervisor(0);
    for (number, script) in [(1, "touch here; sleep 1000"), (2, "exit 2"), (3, "exit 3")] {
        let mut execution = sh(script);
        execution.execution_id = number;
        supervisor.start(&execution);
    }
    wait_until("the first task is running", || world.sandbox(0).join("here").exists());
    // A recall takes an execution back from the queue. Execution 1 has started, 2 is queued, and 9
    // is unknown.
    for execution in [1, 2, 9] {
        supervisor.send(&ToSupervisor::Recall { execution_id: execution });
    }
    let recalled = supervisor.receive_result();
    assert_eq!((recalled.execution_id, recalled.reason), (2, ExitReason::Recalled));
    supervisor.send(&ToSupervisor::Cancel { execution_id: 1, grace_max: Span::ZERO });
    let remaining_ids: Vec<_> = (0..2).map(|_| supervisor.receive_result().execution_id).collect();
    assert_eq!(remaining_ids, [1, 3]);
    world.close();
}

#[test]
fn result_is_not_delayed_by_following_long_execution() {
    let world = World::new("untold");
    let mut supervisor = world.supervisor(0);
    for (number, script) in [(1, "exit 1"), (2, "sleep 1000")] {
        let mut execution = sh(script);
        execution.execution_id = number;
        supervisor.start(&execution);
    }
    assert_eq!(supervisor.receive_result().reason, ExitReason::Exited(1));
    supervisor.send(&ToSupervisor::Cancel { execution_id: 2, grace_max: Span::ZERO });
    assert_eq!(supervisor.receive_result().reason, ExitReason::Cancelled);
    world.close();
}

#[test]
fn cancel_affects_running_and_queued_executions() {
    let world = World::new("cancel");
    let mut supervisor = world.supervisor(0);
    for (number, script) in [(1, "touch here; sleep 1000"), (2, "exit 2"), (3, "exit 3")] {
        let mut execution = sh(script);
        execution.execution_id = number;
        supervisor.start(&execution);
    }
    wait_until("the first task is running", || world.sandbox(0).join("here").exists());
    // Execution 9 is unknown, 2 is queued, and 1 has started.
    for execution in [9, 2, 1] {
        supervisor.send(&ToSupervisor::Cancel { execution_id: execution, grace_max: Span::ZERO });
    }
    let results: Vec<_> = (0..3)
        .map(|_| supervisor.receive_result())
        .map(|finished| (finished.execution_id, finished.reason))
        .collect();
    assert_eq!(
        results,
        [(2, ExitReason::Cancelled), (1, ExitReason::Cancelled), (3, ExitReason::Exited(3))]
    );
    assert_eq!(supervisor.sh("ls -A").stdout, CapturedStream::default());
    world.close();
}

#[test]
fn two_hundred_executions_on_two_supervisors_keep_their_order() {
    let world = World::new("pipeline");
    let mut supervisors = [world.supervisor(0), world.supervisor(1)];
    for number in 0..200 {
        let mut execution = sh(&format!("echo {number}; exit {}", number % 7));
        execution.execution_id = number;
        supervisors[number as usize % 2].start(&execution);
    }
    for number in 0..200 {
        let finished = supervisors[number as usize % 2].receive_result();
        assert_eq!(
            (finished.execution_id, finished.reason),
            (number, ExitReason::Exited(number as i32 % 7))
        );
        assert_eq!(text(&finished.stdout), format!("{number}\n"));
    }
    world.close();
}

#[test]
fn failure_on_full_disk_is_reported_as_no_space() {
    let world = World::new("full-disk");
    let mut supervisor = world.supervisor(0);
    assert_eq!(supervisor.sh("exit 1").reason, ExitReason::Exited(1));
    // The task creates the store's full-disk marker, as another slot would when it finds the disk
    // full.
    let marker_path = world.store.root().join("disk-was-full");
    let finished = supervisor.sh(&format!("touch {}; exit 1", marker_path.display()));
    assert!(matches!(finished.reason, ExitReason::NoSpace | ExitReason::DiskFull), "{finished:?}");
    drop(supervisor);
    world.close();
}
