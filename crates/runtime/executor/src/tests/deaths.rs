//! Tests that none of a task's processes survives when the task ends, or when its slot supervisor,
//! the fork server or the worker dies, in any order (guarantee W2).
//!
//! The tests find a task's processes by a unique string in their environment, the marker. Most
//! tasks start daemons: background processes that detach from the task.

use std::io::BufRead;

use super::*;

#[test]
fn task_exit_or_cancel_kills_all_processes() {
    for confinement in all_confinements() {
        let name = format!("end-{}", confinement as u8);
        let world = World::confined(&name, confinement);
        let mut supervisor = world.supervisor(0);
        assert_eq!(supervisor.link.confinement, confinement);
        let marker = unique_marker(&name);
        let mut execution = sh(
            "(setsid sh -c '(touch here; sleep 1000; :) &' &); while ! [ -e here ]; do :; done; exit 5",
        );
        execution.environment.push(("MARK".into(), marker.clone()));
        // The script exits with status 5 as soon as its daemon is running.
        assert_eq!(supervisor.run(&execution).reason, ExitReason::Exited(5));
        assert!(find_marked_processes(&marker).is_empty());
        supervisor.start(&task_with_daemons(&marker));
        wait_for_daemons(&world.sandbox(0), &marker);
        supervisor.send(&ToSupervisor::Cancel { execution_id: 1, grace_max: Span::ZERO });
        assert_eq!(supervisor.receive_result().reason, ExitReason::Cancelled);
        assert!(find_marked_processes(&marker).is_empty());
        assert_eq!(supervisor.sh("ls -A").stdout, CapturedStream::default());
        world.close();
    }
}

#[test]
fn supervisor_death_kills_task_and_slot_recovers() {
    for confinement in all_confinements() {
        let name = format!("supervisor-{}", confinement as u8);
        let world = World::confined(&name, confinement);
        let mut supervisor = world.supervisor(0);
        let marker = unique_marker(&name);
        supervisor.start(&task_with_daemons(&marker));
        wait_for_daemons(&world.sandbox(0), &marker);
        for supervisor in world.supervisors() {
            rustix::process::kill_process(supervisor, Signal::KILL).expect("killed");
        }
        assert_eq!(supervisor.receive(), None);
        wait_until("the daemons are dead", || find_marked_processes(&marker).is_empty());
        assert_eq!(world.supervisor(0).sh("ls -A").reason, ExitReason::Exited(0));
        world.close();
    }
}

#[test]
fn unprivileged_tasks_leave_no_processes_with_or_without_user_namespace() {
    for (user_namespace, expected) in
        [(false, Confinement::Subreaper), (true, Confinement::UserNamespace)]
    {
        let name = format!("nobody-{user_namespace}");
        let root = create_test_dir(&name);
        let (world, user) = unprivileged_world(&root, user_namespace);
        let mut supervisor = world.supervisor(0);
        assert_eq!(supervisor.link.confinement, expected);
        let marker = unique_marker(&name);
        supervisor.start(&task_with_daemons(&marker));
        wait_for_daemons(&world.sandbox(0), &marker);
        supervisor.send(&ToSupervisor::Cancel { execution_id: 1, grace_max: Span::ZERO });
        assert_eq!(supervisor.receive_result().reason, ExitReason::Cancelled);
        assert!(find_marked_processes(&marker).is_empty());
        let finished = supervisor
            .run(&with_outputs(sh("id -u; mkdir d; echo 1 > d/f; chmod 0 d; echo 2 > g"), &["g"]));
        assert_eq!(
            (finished.reason, text(&finished.stdout)),
            (ExitReason::Exited(0), &*format!("{user}\n"))
        );
        assert_eq!(finished.outputs.len(), 1);
        assert_eq!(
            supervisor.sh("ls -A").stdout,
            CapturedStream::default(),
            "cleanup also removes a directory with mode 0"
        );
        world.close();
        muster_store::remove_tree::remove_tree(&root).expect("removed");
    }
}

/// Returns a test `World` whose fork server runs as an unprivileged user, and that user's ID.
fn unprivileged_world(root: &Path, user_namespace: bool) -> (World, u32) {
    let state_dir = root.join("state");
    fs::create_dir(&state_dir).expect("a directory");
    let server_command = fork_server_command();
    let confinement = Confinement::MountNamespace;
    let user = rustix::process::getuid();
    if !user.is_root() {
        return (
            World::with_command(state_dir, server_command, confinement, user_namespace),
            user.as_raw(),
        );
    }
    // Copy the test binary, because its directory may be inaccessible to other users.
    let binary = root.join("server");
    fs::copy(std::env::current_exe().expect("the test binary"), &binary).expect("copied");
    let mut fork_server = Command::new("setpriv");
    fork_server
        .args(["--reuid=65534", "--regid=65534", "--clear-groups"])
        .arg(binary)
        .args(server_command.get_args());
    let world = World::with_command(state_dir, fork_server, confinement, user_namespace);
    let chown_status =
        Command::new("chown").args(["-R", "65534:65534"]).arg(&world.root).status().expect("chown");
    assert!(chown_status.success());
    (world, 65_534)
}

#[test]
fn restarting_slot_kills_its_previous_task() {
    let world = World::new("again");
    let mut supervisor = world.supervisor(0);
    let marker = unique_marker("again");
    supervisor.start(&task_with_daemons(&marker));
    wait_for_daemons(&world.sandbox(0), &marker);
    // Requesting another supervisor for slot 0 restarts the slot.
    let mut new_supervisor = world.supervisor(0);
    assert!(find_marked_processes(&marker).is_empty());
    assert_eq!(supervisor.receive(), None);
    assert_eq!(new_supervisor.sh("ls -A").stdout, CapturedStream::default());
    world.close();
}

#[test]
fn closing_supervisor_link_kills_task() {
    let world = World::new("link");
    let mut supervisor = world.supervisor(0);
    let marker = unique_marker("link");
    supervisor.start(&task_with_daemons(&marker));
    wait_for_daemons(&world.sandbox(0), &marker);
    drop(supervisor);
    wait_until("the daemons are dead", || find_marked_processes(&marker).is_empty());
    world.close();
}

#[test]
fn fork_server_death_kills_task() {
    let world = World::new("server");
    let mut supervisor = world.supervisor(0);
    let marker = unique_marker("server");
    supervisor.start(&task_with_daemons(&marker));
    wait_for_daemons(&world.sandbox(0), &marker);
    send_signal(world.fork_server_pid(), Signal::KILL);
    assert_eq!(supervisor.receive(), None);
    wait_until("the daemons are dead", || find_marked_processes(&marker).is_empty());
    let mut new_supervisor = world.supervisor(1);
    assert_eq!(
        new_supervisor.sh("true").reason,
        ExitReason::Exited(0),
        "a new fork server replaces the dead one"
    );
    assert!(
        world.fork_server.check_host(supervisor.link.server_generation).is_err(),
        "the host check reports the fork server's death"
    );
    assert!(
        world.fork_server.check_host(new_supervisor.link.server_generation).is_ok(),
        "the host check passes with the new fork server"
    );
    world.close();
}

#[test]
fn a_removed_state_directory_is_created_again() {
    let world = World::new("removed");
    let mut supervisor = world.supervisor(0);
    assert_eq!(supervisor.sh("true").reason, ExitReason::Exited(0));
    fs::remove_dir_all(&world.root).expect("removed");
    assert!(
        world.fork_server.check_host(supervisor.link.server_generation).is_err(),
        "the host check fails without the state directory"
    );
    assert_eq!(world.supervisor(1).sh("echo 1 > a; cat a").reason, ExitReason::Exited(0));
    world.close();
}

#[test]
fn worker_death_kills_task_in_any_kill_order() {
    // Each string lists the processes to kill, in order. With "stopped", the fork server and the
    // supervisor get SIGSTOP first.
    let orders = [
        "worker",
        "worker server",
        "server worker",
        "worker supervisor",
        "supervisor server worker",
        "worker stopped",
        "server worker stopped",
        "supervisor server worker stopped",
    ];
    // "0" and "1" are indexes into `CONFINEMENTS`: a mount namespace, and a plain subreaper.
    for (kill_order, confinement) in
        orders.into_iter().flat_map(|kill_order| [(kill_order, "0"), (kill_order, "1")])
    {
        let name = kill_order.replace(' ', "-") + confinement;
        let root = create_test_dir(&name);
        let marker = unique_marker(&name);
        let mut worker = test_binary_command(
            "tests::worker_process",
            &[WORKER, &root.to_string_lossy(), &marker, confinement],
        )
        .stdout(Stdio::piped())
        .spawn()
        .expect("a worker");
        let fork_server = read_fork_server_pid(&mut worker);
        wait_for_daemons(&root.join("slots/0/box"), &marker);
        let supervisor = children(fork_server)[0];
        let pid = |number: u32| Pid::from_raw(number as i32).expect("a pid");
        if kill_order.starts_with("supervisor server") {
            wait_for_registered_groups(supervisor, &marker);
        }
        if kill_order.ends_with("stopped") {
            rustix::process::kill_process(pid(fork_server), Signal::STOP).expect("stopped");
            rustix::process::kill_process(supervisor, Signal::STOP).expect("stopped");
        }
        for role in kill_order.split(' ') {
            let victim = match role {
                "worker" => pid(worker.id()),
                "server" => pid(fork_server),
                "supervisor" => supervisor,
                _ => continue,
            };
            // Ignore errors, because killing the previous victim may have killed this one too.
            let _ = rustix::process::kill_process(victim, Signal::KILL);
        }
        worker.wait().expect("the worker is reaped");
        wait_until(kill_order, || find_marked_processes(&marker).is_empty());
        wait_until("the server is dead", || is_dead(fork_server));
        muster_store::remove_tree::remove_tree(&root).expect("removed");
    }
}

#[test]
fn tasks_that_fork_continuously_or_are_stopped_end_with_the_fork_server() {
    // In the first two scripts, each process starts its successor and exits, until the sandbox is
    // removed.
    for script in [
        "hop() { [ -e ready ] && { hop & }; }; touch ready; (hop); sleep 1000",
        "echo '[ -e ready ] && exec setsid -f sh hop' > hop; touch ready; sh hop; sleep 1000",
        "for n in $(seq 500); do setsid -f sleep 1000; touch ready; done; sleep 1000",
        "setsid -f sh -c 'touch ready; kill -STOP $$'; kill -STOP $$",
    ] {
        let world = World::confined("forks", Confinement::Subreaper);
        let mut supervisor = world.supervisor(0);
        // Detect survivors through a lock that all processes inherit, because a listing of `/proc`
        // would miss short-lived processes.
        supervisor.start(&sh(&format!("exec 9> lock; flock 9; {script}")));
        wait_for_file(&world.sandbox(0).join("ready"));
        let lock = fs::File::open(world.sandbox(0).join("lock")).expect("a file");
        assert!(lock.try_lock().is_err(), "{script}");

        send_signal(world.fork_server_pid(), Signal::KILL);

        assert_eq!(supervisor.receive(), None);
        assert!(lock.try_lock().is_ok(), "{script}");
        world.close();
    }
}

#[test]
fn task_that_kills_its_supervisor_dies_without_affecting_other_slots() {
    let world = World::confined("kills-parent", Confinement::Subreaper);
    let [mut killer, mut neighbour] = [0, 1].map(|slot| world.supervisor(slot));
    neighbour.start(&sh("touch ready; until [ -e end ]; do sleep 0.01; done"));
    wait_for_file(&world.sandbox(1).join("ready"));
    let marker = unique_marker("kills-parent");
    let mut execution = sh("setsid -f sleep 1000; kill -9 $PPID; sleep 1000");
    execution.environment.push(("MARK".into(), marker.clone()));

    killer.start(&execution);

    assert_eq!(killer.receive(), None);
    wait_until("the task is dead", || find_marked_processes(&marker).is_empty());
    fs::write(world.sandbox(1).join("end"), "").expect("a file");
    assert_eq!(neighbour.receive_result().reason, ExitReason::Exited(0));
    world.close();
}

/// Waits until the supervisor has registered all of the task's process groups. For each group, its
/// `OrphanGuard` opens a pipe that makes the kernel kill the group when the supervisor dies.
fn wait_for_registered_groups(supervisor: Pid, marker: &str) {
    let pids = find_marked_processes(marker).into_iter().filter_map(Pid::from_raw);
    let groups =
        pids.filter_map(|pid| Some(rustix::process::getpgid(Some(pid)).ok()?.as_raw_pid()));
    let groups: std::collections::BTreeSet<i32> = groups.collect();
    wait_until("the groups are registered", || {
        let files = fs::read_dir(format!("/proc/{}/fdinfo", supervisor.as_raw_pid()));
        let flags = files.expect("the supervisor is still alive").filter_map(|file| {
            let info = fs::read_to_string(file.ok()?.path()).ok()?;
            let flags = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
            i32::from_str_radix(flags.trim(), 8).ok()
        });
        // The guard's pipes are the descriptors with `O_ASYNC`. Expect two descriptors per pipe,
        // and one extra pipe because the program's own group is registered twice.
        flags.filter(|flags| flags & libc::O_ASYNC != 0).count() >= 2 * (groups.len() + 1)
            && is_sleeping(supervisor)
    });
}

fn is_sleeping(process: Pid) -> bool {
    let status = fs::read_to_string(format!("/proc/{}/status", process.as_raw_pid()));
    status.is_ok_and(|status| status.contains("State:\tS"))
}

/// Returns whether a process is gone or is a zombie. In both cases its command line is empty.
fn is_dead(pid: u32) -> bool {
    fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default().is_empty()
}

/// Reads the fork server's PID, which the worker prints after starting its task.
fn read_fork_server_pid(worker: &mut std::process::Child) -> u32 {
    let stdout = std::io::BufReader::new(worker.stdout.take().expect("a pipe"));
    let line = stdout.lines().map_while(Result::ok).find_map(|line| {
        let (_, fork_server) = line.split_once("ready ")?;
        fork_server.parse().ok()
    });
    line.expect("the worker is ready")
}

#[test]
fn a_task_in_a_namespace_cannot_signal_its_supervisor() {
    if crate::sys::create_signal_scope().is_none() {
        return muster_testkit::skip("signal scope", "this kernel's Landlock cannot limit signals");
    }
    let world = World::new("reach-supervisor");
    let mut supervisor = world.supervisor(0);
    // If killing its supervisor is denied, the task sends itself SIGTERM (15).
    let finished = supervisor.sh("kill -9 $PPID || kill -TERM $$");
    assert_eq!(finished.reason, ExitReason::Signalled(15));
    assert_eq!(supervisor.sh("exit 5").reason, ExitReason::Exited(5));
    world.close();
}
