//! Tests that a shell command prints and returns what it does in bash.

use crate::fixture::{Fixture, RunResult, run_to_end, script};
use crate::wait::SOON;

#[test]
fn output_and_exit_status_are_those_of_bash() {
    let fixture = Fixture::new();
    fixture.write("data", "");
    for line in [
        r#"echo '\theta' "a\nb" | cat"#,
        "false | true",
        "true | false",
        "echo a; echo b > /dev/stdout; echo c",
        "echo a >&2; echo b | tee /dev/stderr; echo c > /dev/fd/2",
        "seq 100000; seq 3 | sort -o /dev/stdout; seq 50000 > /dev/stderr",
        "echo 'a & # b'; false",
        "false && echo 'a &#b'",
        r"echo a \&",
    ] {
        let typed = run(&fixture, "bash -c", line);
        for place in ["--in-place", "--input data"] {
            let task = run(&fixture, &format!("$MUSTER run -q {place}"), line);

            assert_eq!((task.code, &task.stdout), (typed.code, &typed.stdout), "{line} {place}");
            assert!(task.stderr.contains(&typed.stderr), "{line} {place}");
        }
    }
}

#[test]
fn command_that_ends_in_an_ampersand_waits_for_its_jobs() {
    let fixture = Fixture::new();
    // The job outlasts the time after which a task's remaining processes are killed.
    let job = "(sleep 0.5; echo done)";
    for (shell, line, printed) in [
        ("", format!("{job} &"), "done\n"),
        ("", format!("{job} & true & \t# a comment's end\n\n"), "done\n"),
        ("", format!("for n in 1 2; do {job} & done"), "done\ndone\n"),
        ("--shell 'bash -euo pipefail'", format!("{job}&"), "done\n"),
        ("sh -c", format!("{job} &"), "done\n"),
        ("", "sh -c 'sleep 1000 & echo started' &".to_owned(), "started\n"),
    ] {
        let task = run(&fixture, &format!("$MUSTER run -q {shell}"), &line);

        assert_eq!(task.ended_with(0).stdout, printed, "{line}");
    }
    run(&fixture, "$MUSTER run -q", "false &").ended_with(1);
    run(&fixture, "$MUSTER run -q --timeout 0.2s", "sleep 1000 &").ended_with(1);
}

/// Runs `program` with `line` as its last argument, and with pipes as its output streams.
fn run(fixture: &Fixture, program: &str, line: &str) -> RunResult {
    let piped = format!(r#"{{ {program} "$LINE" | cat; }} 2>&1 >&3 | cat >&2"#);
    let mut command =
        script(fixture, &format!("exec bash -o pipefail -c '{}' 3>&1", piped.replace('\'', "\"")));
    command.env("LINE", line);
    run_to_end(command, SOON)
}
