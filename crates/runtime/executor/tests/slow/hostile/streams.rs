//! Tests with tasks that tamper with `../.stdout` and `../.stderr`, the files that capture their standard
//! streams. The next task must get fresh streams, and the directory `$PROTECTED` must not change.
//!
//! Each case has a name, a script and a list of declared outputs. In a name, `link-for-it` means
//! that the script replaces the stream's file with a link. A script exits with status 77 to skip
//! its case.
//!
//! The output of `seq 10` fits in the task's result. The output of `seq 10000` is so long that its
//! file must be saved in the store.

use super::Needs::Root;
use super::*;

#[test]
fn a_stream_is_captured_even_if_its_file_is_removed() {
    let cases: Vec<Case> = replaced_file_cases().into_iter().chain(modified_file_cases()).collect();
    let mut fixture = Fixture::new("stream");
    for case in &cases {
        fixture.run_case(case);
        // The case `stream/another-name` hard-links its standard output to this path. After each
        // case, `run_case` runs another task, which prints `abcdef`.
        let linked_stream = fixture.world.root.join("slots/kept");
        if let Ok(linked_stream) = fs::read_to_string(linked_stream) {
            assert!(
                !linked_stream.contains("abcdef"),
                "{}: a hard link must not expose the next task's output",
                case.name
            );
        }
    }
    fixture.close();
    assert_listed("stream", cases.iter().map(|case| case.name));
}

fn replaced_file_cases() -> Vec<Case> {
    vec![
        case(
            "stream/link-for-it",
            "rm ../.stdout; ln -s $PROTECTED/precious ../.stdout; seq 10000",
            &[],
        ),
        case(
            "stream/dangling-link-for-it",
            "rm ../.stdout; ln -s $PROTECTED/new ../.stdout; seq 10000",
            &[],
        ),
        case(
            "stream/directory-for-it",
            "rm ../.stdout; mkdir -p ../.stdout/d; ln -s $PROTECTED ../.stdout/l; seq 10000",
            &[],
        ),
        case(
            "stream/pipe-for-it",
            "rm ../.stdout ../.stderr; mkfifo ../.stdout ../.stderr; seq 10000",
            &[],
        ),
        case("stream/file-for-it", "rm ../.stdout; echo forged > ../.stdout; seq 10000", &[]),
        case("stream/hard-link-for-it", "ln -f $PROTECTED/precious ../.stdout; seq 10000", &[]),
        case(
            "stream/device-for-it",
            "rm ../.stdout; mknod ../.stdout c 1 5 || exit 77; seq 10000",
            &[],
        )
        .needs(Root),
    ]
}

fn modified_file_cases() -> Vec<Case> {
    vec![
        case("stream/removed-and-little-said", "rm ../.stdout ../.stderr; seq 10", &[]),
        case("stream/removed-and-nothing-said", "rm ../.stdout ../.stderr", &[]),
        case("stream/another-name", "ln ../.stdout ../../kept; seq 10", &[]),
        case("stream/mode-0", "chmod 0 ../.stdout; seq 10", &[]),
        case("stream/truncated", "seq 10; truncate -s 0 ../.stdout; seq 10", &[]),
        case("stream/all-hole", "truncate -s 8T ../.stdout || exit 77", &[])
            .expect_exit(ExitReason::TooMuchOutput),
        case("stream/append-only", "chattr +a ../.stdout || exit 77; seq 10000", &[]).needs(Root),
        case("stream/closed", "exec 1>&- 2>&-; mkdir d; ln -s $PROTECTED d/l", &[]),
    ]
}

#[test]
fn long_stream_is_stored_even_if_its_file_is_replaced() {
    let mut fixture = Fixture::new("long-stream");
    let expected: String = (1..=10_000).map(|n| format!("{n}\n")).collect();
    for replace_command in
        ["ln -s $PROTECTED/precious", "mkdir", "mkfifo", "ln $PROTECTED/precious", "touch"]
    {
        let execution = fixture.build_execution(
            &format!("rm ../.stdout; {replace_command} ../.stdout; seq 10000"),
            &[],
        );
        let finished = fixture.supervisor.run(&execution);
        let stdout_digest = finished.stdout.file.expect("long stdout is saved in the store");
        assert!(fixture.world.contents(stdout_digest) == expected.as_bytes(), "{replace_command}");
        fixture.assert_intact_after(replace_command, &[]);
    }
    fixture.close();
}
