//! Tests with tasks that tamper with their two inputs, the files `in` and `large`. The stored files
//! must stay intact or the damage must be detected, so that the next task gets intact inputs.
//!
//! Each case has a name, a script and a list of declared outputs. In a name, `X-for-Y` means that
//! the script replaces Y with X, and "it" is the input.

use super::Needs::Root;
use super::*;

#[test]
fn next_task_gets_intact_inputs() {
    let cases: Vec<Case> = modified_input_cases().into_iter().chain(private_copy_cases()).collect();
    run_cases("input", &cases);
}

fn modified_input_cases() -> Vec<Case> {
    vec![
        case(
            "input/written-in-place",
            "chmod u+w in large; echo bad | dd of=in conv=notrunc; echo bad | dd of=large conv=notrunc",
            &[],
        ),
        case("input/appended", "chmod u+w in large; echo more >> in; echo more >> large", &[]),
        case("input/truncated", "chmod u+w in large; : > in; : > large", &[]),
        case("input/spoiled-and-removed", "chmod u+w large; echo more >> large; rm large", &[]),
        case(
            "input/spoiled-and-renamed",
            "chmod u+w large; echo more >> large; mv large elsewhere",
            &[],
        ),
        case(
            "input/spoiled-and-backdated",
            "chmod u+w large; echo bad | dd of=large conv=notrunc; touch -d 2001-01-01 large; chmod 444 large",
            &[],
        ),
        case("input/modes", "chmod 7777 in large; chmod 0 in", &[]),
        case("input/owner", "chown 12345:12345 in large", &[]).needs(Root),
        case(
            "input/times",
            "touch -d 2001-01-01 in large 2>/dev/null || touch -d 2001-01-01 in",
            &[],
        ),
        case("input/renamed", "mv in a; mv large b", &["a"]).expect_output("a", SMALL_CONTENTS),
        case(
            "input/link-for-it",
            "rm in large; ln -s $PROTECTED/precious in; ln -s $PROTECTED/precious large",
            &["in"],
        )
        .expect_missing("in", MissingReason::Link),
        case(
            "input/written-through-own-link",
            "ln -s large l; chmod u+w large; echo more >> l",
            &[],
        ),
        case("input/hard-link-for-it", "ln -f $PROTECTED/precious large", &[]),
        case(
            "input/directory-for-it",
            "rm in large; mkdir -p in/d large; ln -s $PROTECTED in/d/l",
            &[],
        ),
        case(
            "input/another-name-beside",
            "ln in ../../in; ln large ../../large; rm -f ../../in ../../large",
            &[],
        ),
    ]
}

/// Cases in which a task that runs as root tampers with `../copies`. There, each worker slot keeps
/// its private copies of large inputs for later tasks.
fn private_copy_cases() -> Vec<Case> {
    vec![
        case("input/copies-removed", "rm -r ../copies", &[]).needs(Root),
        case("input/link-for-copies", "rm -r ../copies; ln -s $PROTECTED ../copies", &[])
            .needs(Root),
        case("input/copies-moved", "mv ../copies ../other; mkdir ../copies", &[]).needs(Root),
        case(
            "input/copies-written",
            "for f in ../copies/*; do echo bad | dd of=$f conv=notrunc; done",
            &[],
        )
        .needs(Root),
        case(
            "input/link-for-copy",
            "for f in ../copies/*; do rm $f; ln -s $PROTECTED/precious $f; done",
            &[],
        )
        .needs(Root),
        case("input/pipe-for-copy", "for f in ../copies/*; do rm $f; mkfifo $f; done", &[])
            .needs(Root),
        case(
            "input/directory-for-copy",
            "for f in ../copies/*; do rm $f; mkdir -p $f/d; ln -s $PROTECTED $f/d/l; done",
            &[],
        )
        .needs(Root),
    ]
}

#[test]
fn tampered_idle_copy_is_not_reused() {
    let mut fixture = Fixture::new("lent");
    let assert_input_is_intact = |fixture: &mut Fixture| {
        let mut execution = fixture.build_execution("cat large", &[]);
        // A large input with an explicit mode and time gets a private copy in `../copies`.
        for input in &mut execution.inputs {
            input.kind =
                InputKind::File(FileAttributes { mode: 0o644, modified_ns: 1_000_000_000 });
        }
        let finished = fixture.supervisor.run(&execution);
        let stdout_digest = finished.stdout.file.expect("long stdout is saved in the store");
        assert!(fixture.world.contents(stdout_digest) == large_contents().as_bytes());
    };
    assert_input_is_intact(&mut fixture);
    for (description, script) in [
        ("a write", "for f in ../copies/*; do echo bad | dd of=$f conv=notrunc; done"),
        (
            "another file",
            "for f in ../copies/*; do cp $f x; echo bad | dd of=x conv=notrunc; touch -r $f x; mv x $f; done",
        ),
        ("a link", "for f in ../copies/*; do rm $f; ln -s $PROTECTED/precious $f; done"),
    ] {
        // Tamper from an execution without inputs, so that the cached copy is idle while it is
        // changed.
        let mut execution = fixture.build_execution(script, &[]);
        execution.inputs.clear();
        assert_eq!(
            fixture.supervisor.run(&execution).reason,
            ExitReason::Exited(0),
            "{description}"
        );
        assert_input_is_intact(&mut fixture);
        fixture.assert_intact_after(description, &[]);
    }
    fixture.close();
}

#[test]
fn inputs_with_conflicting_paths_are_not_staged() {
    let mut fixture = Fixture::new("clash");
    for (names, conflicting_name) in [(["a", "a/b"], "a/b"), (["a/b", "a"], "a"), (["a", "a"], "a")]
    {
        let mut execution = fixture.build_execution("true", &[]);
        execution.inputs = names.map(|name| fixture.world.input(name, SMALL_CONTENTS)).into();
        let finished = fixture.supervisor.run(&execution);
        let reports_conflict = matches!(&finished.reason, ExitReason::StagingFailed { name, .. } if *name == rel_path(conflicting_name));
        assert!(reports_conflict, "{names:?}: {finished:?}");
        fixture.assert_intact_after(conflicting_name, &[]);
    }
    fixture.close();
}
