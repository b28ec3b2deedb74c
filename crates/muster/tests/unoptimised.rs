//! Tests that an unoptimised build prints a warning only where speed matters.
//!
//! This integration test also makes `cargo test --workspace` build the `muster` executable, which
//! the library crates' tests need.

use std::process::Command;

#[test]
fn benchmarks_and_simulations_warn_once_and_still_print_json() {
    let expected = usize::from(env!("MUSTER_OPT_LEVEL") == "0");
    let scenario = "../../examples/first-steps/desktops.toml";
    for line in [
        "bench dispatch --null --tasks 10 --json",
        "sim chaos --profile standby --seeds 2 --json",
        &format!("sim run {scenario} --set tasks=2 --seeds 2 --json"),
    ] {
        let (stdout, warnings) = run(line);

        assert_eq!(warnings, expected, "{line}");
        assert!(stdout.starts_with('{'), "{line}: {stdout}");
    }
}

#[test]
fn other_commands_do_not_warn() {
    for line in ["version", "sim list", "run echo ::: 1"] {
        assert_eq!(run(line).1, 0, "{line}");
    }
}

/// Runs `muster`, and returns its standard output and the number of warnings about the build.
fn run(line: &str) -> (String, usize) {
    let home = tempfile::tempdir().expect("a temporary directory");
    let output = Command::new(env!("CARGO_BIN_EXE_muster"))
        .args(line.split(' '))
        .env_clear()
        .env("PATH", "/usr/bin:/bin")
        .env("HOME", home.path())
        .output()
        .expect("muster starts");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{line}: {stderr}");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    (stdout, stderr.matches("unoptimised build").count())
}
