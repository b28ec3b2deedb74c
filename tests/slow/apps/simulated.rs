//! Tests that `muster sim` rejects invalid scenarios, and that `muster sim chaos` runs.

use std::fs;

use crate::fixture::Fixture;
use crate::wait::{LONG, SOON};

#[test]
fn scenario_error_is_one_line_with_a_line_number() {
    let fixture = Fixture::new();
    let path = fixture.path("mine.toml");
    let name = path.to_string_lossy().into_owned();
    for (from, to, expected_message) in [
        ("machines = 2", "machine = 2", "line 10: "),
        ("tasks = 10", "tasks = -10", "line 6: "),
        ("run = \"1min\"", "run = \"-1min\"", "line 7: "),
        ("run = \"1min\"", "run = { trace = \"gone.csv\" }", "line 7: "),
        ("at_once = 2", "at_once", "line 11"),
    ] {
        let bad = VALID_SCENARIO.replacen(from, to, 1);
        fs::write(&path, &bad).expect("a file");
        let result = fixture.run(format!("sim run {name}"), SOON);
        assert_eq!(result.code, Some(2), "{result:#?}");
        assert_eq!(result.stdout, "");
        assert!(result.stderr.contains(expected_message), "{to}: {}", result.stderr);
        assert_eq!(result.stderr.trim_end().lines().count(), 1, "{}", result.stderr);
    }
    // The error for a misspelt built-in scenario shows the correct name.
    let result = fixture.run("sim run folding-at-wrok", SOON);
    assert_eq!(result.code, Some(2));
    assert!(result.stderr.contains("folding-at-work"), "{}", result.stderr);
}

/// A smoke test only, because the simulator's own tests run hundreds of seeds in an optimised
/// build.
#[test]
fn chaos_runs_from_the_command_line() {
    let fixture = Fixture::new();
    for profile in ["default", "pairs", "sites", "catalog", "standby"] {
        let line = format!("sim chaos --profile {profile} --first 7 --seeds 1 --json");
        let report = fixture.run(line, LONG).ended_with(0).json();
        assert_eq!(report["seeds"], 1, "{profile}");
        assert_eq!(report["failures"], serde_json::json!([]), "{profile}");
    }
}

const VALID_SCENARIO: &str = r#"about = "Ten tasks of a minute on two workers."
[[master]]
name = "m"
[[work]]
category = "c"
tasks = 10
run = "1min"
[[pool]]
name = "p"
machines = 2
at_once = 2
"#;
