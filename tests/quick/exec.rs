//! Tests `muster exec`, and `--in-place` tasks, which run in the user's own directory.

use std::fs::File;

use rustix::process::Signal;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running, run_to_end, script, sh};
use crate::wait::{SOON, until_true};

#[test]
fn exec_forwards_streams_and_exit_codes() {
    let fixture = Fixture::new();
    fixture.write("in.txt", "first\nb\na\n");
    let text = "
        printf 'x\ny\n' | $MUSTER exec -- cat
        { read -r line; $MUSTER exec -- sort; } < in.txt
        { echo 1; $MUSTER exec -- echo 2; echo 3; $MUSTER exec -- sh -c 'echo 4 >&2'; } > out.txt 2>&1
        $MUSTER exec -- echo 5 >> out.txt
        cat out.txt
        $MUSTER exec -- sh -c 'echo wrong >&2; exit 7'; echo $?
        $MUSTER exec -- sh -c 'kill -9 $$'; echo $?
        $MUSTER exec -- ./missing 2> /dev/null; echo $?
        $MUSTER exec --no-such-option 2> /dev/null; echo $?
        $MUSTER exec --sandbox --input in.txt --output copy -- cp in.txt copy; cmp in.txt copy && echo same
    ";
    let result = run_to_end(script(&fixture, text), SOON).ended_with(0);
    // `x y` is piped input, `a b` is the sorted rest of `in.txt`, and 1 to 5 are `out.txt`. The
    // exit statuses follow: the task's own 7, 137 for SIGKILL, 127 for a missing program, and 125
    // for Muster's own error.
    let expected = "x\ny\na\nb\n1\n2\n3\n4\n5\n7\n137\n127\n125\nsame\n";
    assert_eq!((result.stdout.as_str(), result.stderr.as_str()), (expected, "wrong\n"));
}

#[test]
fn in_place_tasks_use_the_users_directory_and_environment() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let _worker = Daemon::worker(&fixture, "w1", &address, 2);
    let text = "umask 027; export OWN=mine; \
        $MUSTER run -q --in-place --master $MASTER -- sh -c 'echo $OWN > {}; umask >> {}; pwd' ::: a b";
    let mut command = script(&fixture, text);
    command.env("MASTER", &address);
    let result = run_to_end(command, SOON).ended_with(0);
    let work = fixture.work().canonicalize().expect("the working directory exists");
    assert_eq!(result.stdout, format!("{0}\n{0}\n", work.display()));
    for name in ["a", "b"] {
        assert_eq!(fixture.read(name), "mine\n0027\n");
    }
    let mut command = fixture.muster(format!("exec --master {address} -- cat"));
    command.stdin(File::open(fixture.work().join("a")).expect("a file"));
    assert_eq!(run_to_end(command, SOON).ended_with(0).stdout, "mine\n0027\n");
}

#[test]
fn an_interrupted_run_returns_what_its_tasks_save() {
    let fixture = Fixture::new();
    let task =
        "trap 'echo {} > {}.saved; exit' TERM; touch $DIR/{}.began; while :; do sleep 0.01; done";
    let mut command =
        fixture.muster(format!("run --workers 1 --output {{}}.saved -- {} ::: a", sh(task)));
    command.env("DIR", fixture.work());
    let mut running = Running::start(command);
    until_true("the task runs", SOON, || fixture.work().join("a.began").exists());
    let pid = rustix::process::Pid::from_child(running.child());
    rustix::process::kill_process(pid, Signal::INT).expect("muster run is running");
    let result = running.finish(SOON).ended_with(130);
    assert!(result.stderr.contains("1 cancelled"), "{result:?}");
    assert_eq!(fixture.read("a.saved"), "a\n");
}
