//! Tests for function servers.
//!
//! Some tests set the environment variable `MARK` to a unique value, so that
//! `find_marked_processes` can list the server and its descendants.

use super::*;
use crate::function_server::EXIT_CODE_UNANSWERED;

/// A function server that prints its PID for each call, and executes the call's first argument as
/// Python code. The code may set `code` (the exit code) and `stays` (1 to accept further calls).
const SERVER: &str = "\
import os, socket, struct, sys, time
link = socket.socket(fileno=os.dup(0))
def read(count):
    got = b''
    while len(got) < count:
        got += link.recv(count - len(got)) or sys.exit(3)
    return got
while True:
    number, length = struct.unpack('<II', read(8))
    words = read(length).decode().split('\\0')
    os.chdir(os.environ['MUSTER_SANDBOX'])
    names = {'words': words, 'code': 0, 'stays': 1, 'number': number, 'link': link}
    os.write(1, b'%d ' % os.getpid())
    exec(words[0], globals(), names)
    link.sendall(struct.pack('<IiB', names['number'], names['code'], names['stays']))
";

/// Builds an execution that calls `SERVER` with these arguments.
fn call(argv: &[&str]) -> ExecutionSpec {
    let mut execution = exec(&["python3", "-S", "-c", SERVER]);
    execution.call = Some(Argv::new(argv).expect("the arguments are valid"));
    execution
}

/// Returns the server's PID and the output of a call.
fn pid_and_output(finished: &FinishedExecution) -> (i32, &str) {
    let (pid, rest) =
        text(&finished.stdout).split_once(' ').expect("the output starts with the server's PID");
    (pid.parse().expect("a number"), rest)
}

#[test]
fn server_is_reused_with_a_fresh_sandbox_for_each_call() {
    let world = World::new("server");
    let mut supervisor = world.supervisor(0);
    let list_files =
        "os.write(1, ' '.join(sorted(os.listdir('.'))).encode()); open('left', 'w').close()";
    let mut execution = call(&[list_files]);
    execution.inputs.push(world.input("in/put", "contents"));
    let first = supervisor.run(&execution);
    assert_eq!(first.reason, ExitReason::Exited(0));
    let (pid, names) = pid_and_output(&first);
    assert_eq!(names, "in");
    let second = supervisor.run(&call(&[list_files]));
    assert_eq!(
        pid_and_output(&second),
        (pid, ""),
        "the same server handles the second call in an empty sandbox"
    );
    let mut third =
        with_outputs(call(&["open('out', 'w').write(words[1]); code = 5", "text"]), &["out"]);
    third.execution_id = 3;
    let third = supervisor.run(&third);
    assert_eq!((&third.reason, pid_and_output(&third).0), (&ExitReason::Exited(5), pid));
    assert_eq!(world.contents(third.outputs[0].file.digest), b"text");
    world.close();
}

#[test]
fn each_call_reports_its_own_exit_code_and_cpu_time() {
    let world = World::new("answers");
    let mut supervisor = world.supervisor(0);
    let busy_loop =
        "until = time.process_time() + 0.2\nwhile time.process_time() < until: pass\ncode = -7";
    let finished = supervisor.run(&call(&[busy_loop]));
    assert_eq!(finished.reason, ExitReason::Exited(-7));
    assert!(finished.user >= Span::millis(200), "{finished:?}");
    let finished = supervisor.run(&call(&["pass"]));
    assert!(finished.user < Span::millis(200), "{finished:?}");
    world.close();
}

#[test]
fn long_call_is_not_truncated() {
    let world = World::new("long");
    let mut supervisor = world.supervisor(0);
    let long_argument = "x".repeat(120_000);
    let finished =
        supervisor.run(&call(&["os.write(1, str(len(words[1])).encode())", &long_argument]));
    assert_eq!(pid_and_output(&finished).1, "120000");
    world.close();
}

#[test]
fn server_without_valid_answer_fails_call_and_is_replaced() {
    let world = World::new("crash");
    let mut supervisor = world.supervisor(0);
    for (crash, reason) in [
        ("os._exit(0)", ExitReason::Exited(EXIT_CODE_UNANSWERED)),
        ("os._exit(9)", ExitReason::Exited(9)),
        ("os.kill(os.getpid(), 9)", ExitReason::Signalled(9)),
        ("os.kill(os.getpid(), 11)", ExitReason::Signalled(11)),
        ("link.close(); os.close(0); time.sleep(60)", ExitReason::Exited(EXIT_CODE_UNANSWERED)),
        // An answer with the wrong call number, and then an answer of nine junk bytes.
        ("number += 1", ExitReason::Exited(EXIT_CODE_UNANSWERED)),
        ("link.sendall(b'x' * 9)", ExitReason::Exited(EXIT_CODE_UNANSWERED)),
    ] {
        let old_pid = pid_and_output(&supervisor.run(&call(&["pass"]))).0;
        assert_eq!(supervisor.run(&call(&[crash])).reason, reason, "{crash}");
        let after = supervisor.run(&call(&["pass"]));
        assert_eq!(after.reason, ExitReason::Exited(0), "{crash}");
        assert_ne!(pid_and_output(&after).0, old_pid, "{crash}");
    }
    world.close();
}

#[test]
fn server_is_killed_if_not_reusable_or_it_leaks_processes() {
    let world = World::new("leaves");
    let marker = unique_marker("leaves");
    let mut supervisor = world.supervisor(0);
    // A double fork leaves behind a process that is no longer the server's child.
    let start_daemon = "if os.fork() == 0:\n  if os.fork() == 0:\n    os.setsid(); time.sleep(1000)\n  os._exit(0)\nos.wait()";
    for script in ["stays = 0", start_daemon] {
        let mut execution = call(&[script]);
        execution.environment.push(("MARK".into(), marker.clone()));
        let first = supervisor.run(&execution);
        assert_eq!(first.reason, ExitReason::Exited(0), "{script}");
        // `[0; 0]` is an empty list of PIDs.
        assert_eq!(find_marked_processes(&marker), [0; 0], "{script}");
        let next = supervisor.run(&execution);
        assert_eq!(next.reason, ExitReason::Exited(0));
        assert_ne!(pid_and_output(&first).0, pid_and_output(&next).0, "{script}");
    }
    world.close();
}

#[test]
fn a_server_ends_before_another_program_runs() {
    let world = World::new("beside");
    let marker = unique_marker("beside");
    let mut supervisor = world.supervisor(0);
    let mut execution = call(&["pass"]);
    execution.environment.push(("MARK".into(), marker.clone()));
    supervisor.run(&execution);
    assert_eq!(find_marked_processes(&marker).len(), 1, "the server stays alive");
    assert_eq!(supervisor.sh("exit 4").reason, ExitReason::Exited(4));
    assert_eq!(find_marked_processes(&marker), [0; 0]);
    supervisor.run(&execution);
    // An execution with a different environment gets a new server.
    let other = supervisor.run(&call(&["os.write(1, os.environ.get('MARK', 'none').encode())"]));
    assert_eq!(pid_and_output(&other).1, "none");
    assert_eq!(find_marked_processes(&marker), [0; 0]);
    world.close();
}

#[test]
fn cancellation_and_limits_apply_to_calls() {
    let world = World::new("limits");
    let marker = unique_marker("limits");
    let mut supervisor = world.supervisor(0);
    let mut execution = call(&["open('begun', 'w').close(); time.sleep(1000)"]);
    execution.environment.push(("MARK".into(), marker.clone()));
    supervisor.start(&execution);
    let started_file = world.sandbox(0).join("begun");
    wait_until("the call has started", || started_file.exists());
    supervisor.send(&ToSupervisor::Cancel { execution_id: 1, grace_max: Span::ZERO });
    assert_eq!(supervisor.receive_result().reason, ExitReason::Cancelled);
    assert_eq!(find_marked_processes(&marker), [0; 0]);
    execution.wall_max = Some(Span::millis(300));
    assert_eq!(supervisor.run(&execution).reason, ExitReason::TimedOut);
    let mut execution = call(&["os.write(1, b'x' * 5000)"]);
    execution.stream_bytes_max = 1_000;
    assert_eq!(supervisor.run(&execution).reason, ExitReason::TooMuchOutput);
    let finished = supervisor.run(&call(&["os.write(1, b'y' * 5000)"]));
    assert!(finished.stdout.file.is_some(), "long stdout is saved in the store");
    let finished = supervisor.run(&call(&["os.write(1, b'z')"]));
    assert_eq!(pid_and_output(&finished).1, "z", "the next call starts with an empty stdout");
    assert_eq!(supervisor.run(&call(&["pass"])).reason, ExitReason::Exited(0));
    world.close();
}

#[test]
fn a_server_that_dies_between_calls_is_replaced() {
    let world = World::new("between");
    let mut supervisor = world.supervisor(0);
    let marker = unique_marker("between");
    let mut execution = call(&["pass"]);
    execution.environment.push(("MARK".into(), marker.clone()));
    let first_pid = pid_and_output(&supervisor.run(&execution)).0;
    let servers = find_marked_processes(&marker);
    for pid in &servers {
        let pid = Pid::from_raw(*pid).expect("a process");
        rustix::process::kill_process(pid, Signal::KILL).expect("killed");
    }
    // Wait until the server is reaped. Waiting for its environment marker to disappear is not
    // enough, because that happens before the supervisor notices the exit.
    let is_reaped = |pid: &i32| !Path::new(&format!("/proc/{pid}")).exists();
    wait_until("the server is reaped", || servers.iter().all(is_reaped));
    let second = supervisor.run(&execution);
    assert_eq!(second.reason, ExitReason::Exited(0));
    assert_ne!(pid_and_output(&second).0, first_pid);
    world.close();
}

#[test]
fn missing_server_program_is_reported_as_not_found() {
    let world = World::new("unstarted");
    let mut supervisor = world.supervisor(0);
    let mut execution = exec(&["no-such-program"]);
    execution.call = Some(Argv::default());
    assert_eq!(supervisor.run(&execution).reason, ExitReason::NotFound);
    assert_eq!(
        supervisor.sh("cat; exit 3").reason,
        ExitReason::Exited(3),
        "the next task's stdin is not the server's socket"
    );
    world.close();
}

#[test]
fn an_idle_server_and_its_child_end_with_the_fork_server() {
    let world = World::confined("server-orphan", Confinement::Subreaper);
    let mut supervisor = world.supervisor(0);
    let marker = unique_marker("server-orphan");
    // The function server answers, and its forked child keeps sleeping in a new session.
    let mut execution = call(&["os.fork() or (os.setsid(), time.sleep(1000))"]);
    execution.environment.push(("MARK".into(), marker.clone()));
    assert_eq!(supervisor.run(&execution).reason, ExitReason::Exited(0));
    assert_eq!(find_marked_processes(&marker).len(), 2);

    send_signal(world.fork_server_pid(), Signal::KILL);

    assert_eq!(supervisor.receive(), None);
    assert!(find_marked_processes(&marker).is_empty());
    world.close();
}
