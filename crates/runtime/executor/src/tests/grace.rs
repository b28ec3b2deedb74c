//! Tests that every process of a task gets the full grace period between SIGTERM and SIGKILL.
//!
//! Each task runs the script `saver` (see `SAVER`), which pretends to save a checkpoint. It prints
//! `told` for each SIGTERM, and `saved` if it lives long enough to finish.
//!
//! The task's shell writes its PID to the file `shell`, and `saver` writes its PID to `ready`. A
//! trailing `; :` keeps the shell from replacing itself with the last command.

use super::*;

#[test]
fn every_process_gets_sigterm_once_and_may_save_after_its_shell_has_died() {
    let spawn_from_thread = "python3 -S -c 'import subprocess, threading
threading.Thread(target=subprocess.run, args=([\"setsid\", \"sh\", \"saver\"],)).start()'; :";
    let cancel = ToSupervisor::Cancel { execution_id: 1, grace_max: LONG_GRACE };
    let requests = [
        (ToSupervisor::Stop { execution_id: 1 }, ExitReason::Stopped),
        (cancel, ExitReason::Cancelled),
    ];
    for (confinement, (request, reason)) in CONFINEMENTS.into_iter().zip(requests) {
        for script in ["sh saver; :", "setsid -f sh saver; sleep 1000", spawn_from_thread] {
            let world = World::confined("grace", confinement);
            let mut supervisor = start_saver(&world, script, LONG_GRACE);

            supervisor.send(&request);
            let finished = finish_saving(&world, &mut supervisor);

            assert_eq!(finished.reason, reason, "{script}");
            assert_eq!(text(&finished.stdout), "told\nsaved\n", "{script}");
            world.close();
        }
    }
}

#[test]
fn stopped_process_is_resumed_so_it_can_save() {
    let world = World::new("grace-stopped");
    let mut supervisor = start_saver(&world, "setsid -f sh saver; sleep 1000", LONG_GRACE);
    send_signal(read_pid(&world, "ready"), Signal::STOP);

    supervisor.send(&ToSupervisor::Stop { execution_id: 1 });

    assert_eq!(text(&finish_saving(&world, &mut supervisor).stdout), "told\nsaved\n");
    world.close();
}

#[test]
fn a_signal_to_the_whole_batch_job_starts_the_grace_time() {
    let world = World::new("grace-job");
    let mut supervisor = start_saver(&world, "sh saver; :", LONG_GRACE);

    send_signal(world.supervisors()[0], Signal::TERM);
    rustix::process::kill_process_group(read_pid(&world, "shell"), Signal::TERM)
        .expect("the task's process group exists");
    wait_for_shell_exit(&world);
    supervisor.send(&ToSupervisor::Stop { execution_id: 1 });
    let finished = finish_saving(&world, &mut supervisor);

    assert_eq!(finished.reason, ExitReason::Stopped);
    assert_eq!(text(&finished.stdout), "told\nsaved\n");
    world.close();
}

#[test]
fn a_process_that_outlasts_the_grace_time_is_killed() {
    let world = World::new("grace-over");
    let grace = Span::millis(300);
    let mut supervisor = start_saver(&world, "setsid -f sh saver; sleep 1000", grace);
    let saver = read_pid(&world, "ready");

    supervisor.send(&ToSupervisor::Stop { execution_id: 1 });

    assert!(supervisor.receive_result().wall >= grace);
    assert!(is_reaped(saver));
    world.close();
}

#[test]
fn fork_server_death_ends_grace_period() {
    let world = World::confined("grace-death", Confinement::Subreaper);
    let mut supervisor = start_saver(&world, "setsid -f sh saver; sleep 1000", LONG_GRACE);
    supervisor.send(&ToSupervisor::Stop { execution_id: 1 });
    wait_for_shell_exit(&world);

    send_signal(world.fork_server_pid(), Signal::KILL);

    assert_eq!(supervisor.receive(), None);
    assert!(is_reaped(read_pid(&world, "ready")));
    world.close();
}

/// Starts a task whose `script` runs [`SAVER`], and waits until the SIGTERM handler is installed.
fn start_saver(world: &World, script: &str, grace: Span) -> Supervisor {
    let mut execution = sh(&format!("echo $$ > shell; {script}"));
    execution.inputs.push(world.input("saver", SAVER));
    execution.grace = grace;
    let mut supervisor = world.supervisor(0);
    supervisor.start(&execution);
    wait_for_file(&world.sandbox(0).join("ready"));
    supervisor
}

/// Waits until the task's shell has died and [`SAVER`] has received SIGTERM. Then lets the script
/// finish, and returns the result.
fn finish_saving(world: &World, supervisor: &mut Supervisor) -> FinishedExecution {
    wait_for_shell_exit(world);
    wait_for_file(&world.sandbox(0).join("told"));
    fs::write(world.sandbox(0).join("finish"), "").expect("a file");
    supervisor.receive_result()
}

fn wait_for_shell_exit(world: &World) {
    let shell = read_pid(world, "shell");
    wait_until("the shell is reaped", || is_reaped(shell));
}

fn is_reaped(process: Pid) -> bool {
    rustix::process::test_kill_process(process).is_err()
}

fn read_pid(world: &World, name: &str) -> Pid {
    let contents =
        fs::read_to_string(world.sandbox(0).join(name)).expect("the task has written its PID file");
    Pid::from_raw(contents.trim().parse().expect("a number")).expect("a PID")
}

/// A script that simulates saving a checkpoint. It prints `told` for each SIGTERM, then prints
/// `saved` and exits once the file `finish` exists.
const SAVER: &str = "trap 'echo told; touch told' TERM; echo $$ > new; mv new ready
until [ -e finish ]; do sleep 0.01; done; sleep 0.05 && echo saved";
/// A grace period that never expires during a test.
const LONG_GRACE: Span = Span::secs(3_600);
