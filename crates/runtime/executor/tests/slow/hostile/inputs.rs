//! Tests with tasks that tamper with their two inputs, the files `in` and `large`. The stored files
//! must stay intact or the damage must be detected, so that the next task gets intact inputs.
//!
//! Each case has a name, a script and a list of declared outputs. In a name, `X-for-Y` means that
//! the script replaces Y with X, and "it" is the input.

use super::Needs::Root;
use super::*;

#[test]
fn next_task_gets_intact_inputs() {
    run_cases("input", &modified_input_cases());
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
