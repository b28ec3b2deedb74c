//! Tests features that rely on the records of finished tasks: task lists, repeated waits, resumes
//! and retries.

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult, run_to_end, script};
use crate::proc::with_mark;
use crate::wait::{LONG, SOON, until_true};

fn run(fixture: &Fixture, master: &str, text: &str) -> RunResult {
    let mut command = script(fixture, text);
    command.env("MASTER", master);
    run_to_end(command, SOON)
}

#[test]
fn no_more_tasks_run_at_once_than_an_array_allows() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let _worker = Daemon::worker(&fixture, "w1", &address, 8);
    // `%2` allows two tasks at once. Each task locks one of two directories and fails if both are
    // taken, so a third concurrent task would fail.
    let text = "$MUSTER submit --wait --in-place --master $MASTER --array 1-12%2 \
        'mkdir a 2> /dev/null && d=a || { mkdir b && d=b; } || exit; sleep 0.05; rmdir $d; echo {}' | tail -n +2 | sort -n";
    let result = run(&fixture, &address, text).ended_with(0);
    let expected: String = (1..=12).map(|number| format!("{number}\n")).collect();
    assert_eq!(result.stdout, expected, "{result:?}");
}

#[test]
fn killed_remote_run_resumes_without_repeating_tasks() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let _worker = Daemon::worker(&fixture, "w1", &address, 2);
    // The tasks block until the file `gone` exists, which the script creates after killing the
    // first run. The script then prints the resume's output (1 to 6), the tasks that ran (1 to 6,
    // once each), and the number of job log entries (6).
    let text = "set -- run -q --in-place --master $MASTER --joblog log
        task='until test -e gone; do sleep 0.02; done; echo {} >> ran; echo {}'
        $MUSTER \"$@\" \"$task\" ::: 1 2 3 4 5 6 &
        until $MUSTER status --master $MASTER --tasks | grep -q ' 6 queued'; do sleep 0.01; done
        kill -9 $!; touch gone
        $MUSTER \"$@\" --resume \"$task\" ::: 1 2 3 4 5 6 | sort
        sort ran; tail -n +2 log | wc -l";
    let result = run(&fixture, &address, text);
    assert_eq!(result.stdout, "1\n2\n3\n4\n5\n6\n1\n2\n3\n4\n5\n6\n6\n", "{result:?}");
}

#[test]
fn killed_local_run_repeats_at_most_one_task_per_slot() {
    let fixture = Fixture::new();
    // Each task logs its execution, prints a line and writes an output file.
    let with_task = |text: &str| {
        let task = "task=\"echo . >> $PWD/ran/{}; echo {}; echo {} > {}.out\"
            set -- run -q -j 4 --joblog log --output {}.out -a list";
        run_to_end(script(&fixture, &format!("{task}\n{text}")), LONG).ended_with(0)
    };
    with_task(
        "mkdir ran; seq 600 > list
        $MUSTER \"$@\" \"$task\" > printed &
        until test $(ls ran | wc -l) -ge 200; do sleep 0.01; done
        kill -9 $!",
    );
    // Wait for all processes to exit, because a worker slot keeps starting tasks until it notices
    // the kill, and a resume would miss their results.
    until_true("the run's processes have ended", SOON, || with_mark(&fixture.mark()).is_empty());
    let result = with_task(
        "$MUSTER \"$@\" --resume \"$task\" >> printed
        tail -n +2 log | cut -f 1,7 | sort -u | wc -l; tail -n +2 log | wc -l
        cat *.out | sort -un | wc -l; sort -un printed | wc -l
        cat ran/* | wc -l",
    );
    let counts: Vec<u32> =
        result.stdout.lines().map(|line| line.parse().expect("a count")).collect();
    // The first four counts are distinct job log entries, all job log entries, output files and
    // printed lines. The fifth counts executions, of which each of the four slots may repeat one.
    assert_eq!(counts[..4], [600; 4], "{result:?}");
    assert!((600..=604).contains(&counts[4]), "{result:?}");
}

#[test]
fn failed_tasks_are_listed_after_a_crash_and_retried_once() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let worker = Daemon::worker(&fixture, "w1", &address, 2);
    let text = "$MUSTER submit --master $MASTER 'test -e good || exit {}' ::: 0 3 0 4
        $MUSTER wait last --master $MASTER 2> /dev/null; echo $?
        $MUSTER wait last --master $MASTER; echo $?
        $MUSTER wait --master $MASTER; echo $?";
    // The submit prints `1-4`. Tasks 2 and 4 fail, so `wait last` exits with status 1 both times. A
    // plain `wait` finds nothing to download, so it judges the run of the previous wait.
    assert_eq!(run(&fixture, &address, text).stdout, "1-4\n1\n1\n1\n");
    // Replace the worker, so that the test need not wait for it to notice the master's restart.
    drop(worker);
    master.kill_and_start();
    let _worker = Daemon::worker(&fixture, "w2", &address, 2);
    let text = "$MUSTER status --master $MASTER --tasks failed --json";
    let listed = run(&fixture, &address, text).ended_with(0).json_lines();
    let exit_codes = listed.iter().map(|task| (&task["task"], &task["exit_code"]));
    let exit_codes: Vec<String> = exit_codes.map(|(task, code)| format!("{task} {code}")).collect();
    assert_eq!(exit_codes, ["2 3", "4 4"]);
    assert_eq!(listed[0]["command"], "bash -c 'test -e good || exit 3'");
    // Retry from another directory. The tasks must still use the files of the original directory,
    // so they succeed as tasks 5 and 6. The second `retry` has nothing to do. The output of task 7
    // is discarded, so `ls` prints nothing.
    let text = "touch good; mkdir other; cd other
        $MUSTER retry failed --master $MASTER
        $MUSTER wait last --master $MASTER; echo $?
        $MUSTER retry failed --master $MASTER; echo $?
        $MUSTER submit --master $MASTER --output result -- 'echo unwanted > result'
        until $MUSTER status --master $MASTER --tasks done | grep -q unwanted; do sleep 0.01; done
        $MUSTER wait --discard 7 --master $MASTER; $MUSTER wait 7 --master $MASTER; ls
        $MUSTER status --master $MASTER --tasks done --csv | cut -d, -f 1-3";
    let result = run(&fixture, &address, text);
    let expected =
        "5-6\n0\n0\n7\ntask,state,exit_code\r\n1,done,0\n3,done,0\n5,done,0\n6,done,0\n7,done,0\n";
    assert_eq!(result.stdout.replace('\r', ""), expected.replace('\r', ""), "{result:?}");
}

#[test]
fn failed_tasks_run_again_with_the_files_that_the_master_has_kept() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let _worker = Daemon::worker(&fixture, "w1", &address, 2);
    // The first submit's directory is deleted, so its retry uses the master's copies. The second
    // submit reads its arguments from a pipe, so its retry takes them from the record.
    let text = "mkdir d; cd d; echo one > in; state=$(dirname $PWD)/good
        $MUSTER submit --master $MASTER --category fold --output out -- \
            sh -c \"test -e $state && cat in > out\"
        cd ..; printf '2\\n3\\n' | $MUSTER submit --master $MASTER -- sh -c \"test -e $state && echo {}\"
        $MUSTER wait 1-3 --master $MASTER; rm -r d; touch good
        $MUSTER retry @fold --master $MASTER
        $MUSTER wait last --master $MASTER; cat out
        $MUSTER status --master $MASTER --json | grep -o '\"failed\":.' | tail -n 1
        $MUSTER retry --master $MASTER; $MUSTER retry 3 --master $MASTER
        $MUSTER wait last --master $MASTER | sort
        $MUSTER explain 1-3 --master $MASTER | grep -c 'exit code 1'
        $MUSTER status --master $MASTER --tasks state=failed --csv | tail -n +2 | cut -d, -f 1,11,13";
    let result = run(&fixture, &address, text);
    // The submits print `1` and `2-3`. Task 1 is retried as task 4 and writes `one`, which leaves
    // two failures. They are retried as `5-6`, and print 2 and 3. `explain` still shows the
    // original 3 failures. The CSV rows give each failed task, its category and its retry.
    let expected = "1\n2-3\n4\none\n\"failed\":2\n5-6\n2\n3\n3\n1,fold,4\n2,sh,5\n3,sh,6\n";
    assert_eq!(result.stdout.replace('\r', ""), expected, "{result:?}");
}
