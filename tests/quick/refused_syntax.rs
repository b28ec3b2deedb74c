//! Tests that a command whose meaning is unclear is refused, and that the spelling in the error does
//! what bash does (guarantee U1).

use crate::fixture::{Fixture, RunResult, run_to_end, script};
use crate::wait::SOON;

#[test]
fn u1_both_spellings_for_a_separate_operator_work() {
    let fixture = Fixture::new();
    let refused = bash(&fixture, "muster run echo \"it's\" {} '|' wc -c ::: 'a  b'").ended_with(2);
    let (_, advice) = refused.stderr.split_once("write the command as ").expect("advice");
    let (advice, _) = advice.split_once(" [MU").expect("an error code");
    let spellings = advice.split_once(", or to pass the argument to the program, as ");
    let (for_shell, for_program) = spellings.expect("two spellings");

    for (spelling, operator) in [(for_shell, "|"), (for_program, "'|'")] {
        let actual = bash(&fixture, &format!("muster run -q {spelling} ::: 'a  b'")).ended_with(0);

        let expected = bash(&fixture, &format!("echo \"it's\" 'a  b' {operator} wc -c"));
        assert_eq!((actual.stdout, actual.stderr), (expected.stdout, String::new()));
    }
}

#[test]
fn u1_an_option_after_the_arguments_is_refused() {
    let fixture = Fixture::new();
    for command in ["run", "submit"] {
        for list in ["a b --in-place", "a -j4 ::: 1", "--fast --slow --cores=2"] {
            let line = format!("muster {command} --dry-run echo ::: {list}");
            assert!(bash(&fixture, &line).ended_with(2).stderr.contains("follows :::"), "{line}");
        }
    }
    for list in ["--fast --slow", "-a -l", "-j1 -j2", "-1 -0.5"] {
        let result = bash(&fixture, &format!("muster run --dry-run echo --resume ::: {list}"));
        assert_eq!((result.stdout.lines().count(), result.stderr.as_str()), (2, ""), "{list}");
    }
}

#[test]
fn u1_piped_input_is_read_or_refused_unless_it_is_inherited() {
    let fixture = Fixture::new();
    for line in ["echo a | \"$MUSTER\" run wc -l", "echo a | muster run wc -l"] {
        let refused = bash(&fixture, line).ended_with(2);
        assert!(refused.stdout.is_empty() && refused.stderr.contains(":::: -"), "{refused:?}");
    }
    for (line, expected) in [
        ("echo a,b | muster run --dry-run --colsep , echo {2}", "echo b\n"),
        ("echo a | muster run --dry-run echo :::: -", "echo a\n"),
        ("true | muster run --dry-run echo", "echo\n"),
        ("seq 2 | while read -r n; do muster run --dry-run echo $n; done", "echo 1\necho 2\n"),
        ("printf '%s\\n' '\"$MUSTER\" run --dry-run echo' 'echo end' | bash", "echo\nend\n"),
    ] {
        let result = bash(&fixture, line).ended_with(0);
        assert_eq!((result.stdout.as_str(), result.stderr.as_str()), (expected, ""), "{line}");
    }
}

#[test]
fn u1_only_the_cells_that_tasks_use_are_refused() {
    let fixture = Fixture::new();
    fixture.write("t.csv", "id;dose\na;0,5\n");
    for (command, is_refused) in [
        ("echo {id}", false),
        ("--array 7 echo {2}", false),
        ("--array 7 echo {3}", true),
        ("echo {-1}", true),
        ("--env D={dose} echo {id}", true),
        ("--env I={id} echo", true),
    ] {
        let result = bash(&fixture, &format!("muster run --dry-run --from-csv t.csv {command}"));
        let expected = if is_refused { (Some(2), true) } else { (Some(0), false) };
        assert_eq!((result.code, result.stderr.contains("--decimal-comma")), expected, "{command}");
    }
}

#[test]
fn a_quoted_sign_does_not_make_an_input_an_output() {
    let fixture = Fixture::new();
    let line = "--in-place --output n \"grep -c '>' {} > n\" ::: a.fa";
    fixture.write("a.fa", ">1\n");
    bash(&fixture, &format!("muster run {line}")).ended_with(0);

    fixture.write("a.fa", ">1\n>2\n");
    bash(&fixture, &format!("muster run --resume-changed {line}")).ended_with(0);

    assert_eq!(fixture.read("n"), "2\n");
}

#[test]
fn an_unclosed_quote_in_options_for_another_program_is_refused() {
    let fixture = Fixture::new();
    fixture.write("set", "set\n");
    fixture.write("Makeflow", "out:\n\ttouch out\n");
    for line in [
        r#"allpairs -e "-n 'a" set set echo"#,
        r#"sand align -e "-q '0.1" pairs reads out"#,
        r#"sand align -e "-q '0.1" cat pairs reads out"#,
        r#"makeflow -B "-p 'long""#,
        r#"work_queue_factory -T local -B "-p 'long" localhost 1"#,
        r#"work_queue_factory -T local -E "--feature 'a" localhost 1"#,
        r#"run --shell "bash -o 'pipefail" 'true | true'"#,
    ] {
        let refused = fixture.run(line, SOON).ended_with(2);
        assert!(refused.stderr.contains("a quote is not closed"), "{line}: {refused:?}");
    }
    fixture.write("config", r#"{"worker-extra-options": "--feature 'a"}"#);
    let refused =
        fixture.run("work_queue_factory -T local -C config localhost 1", SOON).ended_with(2);
    assert!(refused.stderr.contains("whose quotes are closed"), "{refused:?}");
}

/// Runs a line in bash, in which the function `muster` runs the binary under a wrapper.
fn bash(fixture: &Fixture, line: &str) -> RunResult {
    let mut command = script(fixture, r#"exec bash --norc -c "$LINE""#);
    command.env("LINE", format!(r#"muster() {{ timeout 600 "$MUSTER" "$@"; }}; {line}"#));
    run_to_end(command, SOON)
}
