//! Tests lists of selectors: those of one kind mean any of them, and different kinds must all match.

use crate::fixture::{Fixture, Running};
use crate::wait::LONG;
use crate::waits::{run, start_project};

#[test]
fn several_categories_mean_any_of_them() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    for name in ["a", "b", "c"] {
        run(&fixture, &format!("submit --category {name} echo {name}"), 0);
    }

    let stdout = run(&fixture, "wait @a @b", 0).stdout;

    assert!(["a\nb\n", "b\na\n"].contains(&stdout.as_str()), "{stdout}");
    assert!(run(&fixture, "wait @a @typo", 2).stderr.contains("\"typo\""));
    assert_eq!(run(&fixture, "wait . @c failed", 0).stdout, "");
    assert_eq!(run(&fixture, "wait 2-3 @a @c", 0).stdout, "c\n");
}

#[test]
fn several_states_mean_any_of_them_within_the_other_selectors() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    run(&fixture, "submit --wait test {} = a ::: a b", 1);
    run(&fixture, "submit --feature absent echo ::: c d", 0);
    fixture.write("other/notes", "");
    let mut elsewhere = fixture.muster("submit --wait false");
    elsewhere.current_dir(fixture.work().join("other"));
    Running::start(elsewhere).finish(LONG).ended_with(1);
    let listed = |selector: &str| {
        let lines = run(&fixture, &format!("status --json --tasks {selector}"), 0).json_lines();
        Vec::from_iter(lines.iter().filter_map(|line| line["task"].as_u64()))
    };

    assert_eq!(run(&fixture, "cancel 1-3 running waiting", 0).stdout, "1\n");
    assert_eq!(listed("failed,cancelled"), [2, 3, 5]);
    assert_eq!(listed(".,failed,cancelled"), [2, 3]);
    assert_eq!(run(&fixture, "cancel waiting held", 0).stdout, "1\n");
    assert_eq!(run(&fixture, "retry . failed", 0).stdout, "6\n");
    run(&fixture, "retry 3-5 failed cancelled", 0);
    assert_eq!(listed("7-20").len(), 3);
    assert!(run(&fixture, "cancel . 5", 2).stderr.contains("only with states and categories"));
}
