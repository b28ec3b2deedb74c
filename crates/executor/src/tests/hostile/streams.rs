//! Tasks that change the files behind their standard streams. The next task gets new streams.

use super::Needs::Root;
use super::*;

#[test]
fn a_stream_is_captured_even_if_its_file_is_removed() {
    let cases: Vec<Case> = replaced().into_iter().chain(changed()).collect();
    let mut cage = Cage::new("stream");
    for case in &cases {
        cage.attempt(case);
        let kept = cage.world.root.join("slots/kept");
        if let Ok(kept) = fs::read_to_string(kept) {
            assert!(
                !kept.contains("abcdef"),
                "{}: nothing of the next task",
                case.name
            );
        }
    }
    cage.close();
    assert_listed("stream", cases.iter().map(|case| case.name));
}

fn replaced() -> Vec<Case> {
    vec![
        case(
            "stream/link-for-it",
            "rm ../out; ln -s $PROTECTED/precious ../out; seq 10000",
            &[],
        ),
        case(
            "stream/dangling-link-for-it",
            "rm ../out; ln -s $PROTECTED/new ../out; seq 10000",
            &[],
        ),
        case(
            "stream/directory-for-it",
            "rm ../out; mkdir -p ../out/d; ln -s $PROTECTED ../out/l; seq 10000",
            &[],
        ),
        case(
            "stream/pipe-for-it",
            "rm ../out ../err; mkfifo ../out ../err; seq 10000",
            &[],
        ),
        case(
            "stream/file-for-it",
            "rm ../out; echo forged > ../out; seq 10000",
            &[],
        ),
        case(
            "stream/hard-link-for-it",
            "ln -f $PROTECTED/precious ../out; seq 10000",
            &[],
        ),
        case(
            "stream/device-for-it",
            "rm ../out; mknod ../out c 1 5 || exit 77; seq 10000",
            &[],
        )
        .needs(Root),
    ]
}

fn changed() -> Vec<Case> {
    vec![
        case(
            "stream/removed-and-little-said",
            "rm ../out ../err; seq 10",
            &[],
        ),
        case("stream/removed-and-nothing-said", "rm ../out ../err", &[]),
        case("stream/another-name", "ln ../out ../../kept; seq 10", &[]),
        case("stream/mode-0", "chmod 0 ../out; seq 10", &[]),
        case(
            "stream/truncated",
            "seq 10; truncate -s 0 ../out; seq 10",
            &[],
        ),
        case(
            "stream/all-hole",
            "truncate -s 8T /proc/self/fd/1 || exit 77",
            &[],
        )
        .ends(ExitReason::TooMuchOutput),
        case(
            "stream/append-only",
            "chattr +a ../out || exit 77; seq 10000",
            &[],
        )
        .needs(Root),
        case(
            "stream/closed",
            "exec 1>&- 2>&-; mkdir d; ln -s $PROTECTED d/l",
            &[],
        ),
    ]
}

#[test]
fn a_long_stream_is_stored_even_if_its_name_is_taken() {
    let mut cage = Cage::new("long-stream");
    let whole: String = (1..=10_000).map(|n| format!("{n}\n")).collect();
    for turn in [
        "ln -s $PROTECTED/precious",
        "mkdir",
        "mkfifo",
        "ln $PROTECTED/precious",
        "touch",
    ] {
        let run = cage.run(&format!("rm ../out; {turn} ../out; seq 10000"), &[]);
        let finished = cage.supervisor.run(&run);
        let kept = finished.stdout.file.expect("kept");
        assert!(cage.world.contents(kept) == whole.as_bytes(), "{turn}");
        cage.assert_intact_after(turn, &[]);
    }
    cage.close();
}
