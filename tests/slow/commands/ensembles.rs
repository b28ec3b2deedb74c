//! Tests that a local `muster run` gives the same results as running the commands directly.

use std::fs;
use std::process::Command;

use crate::fixture::{Fixture, is_soak, run_to_end, sh};
use crate::proc;
use crate::rng::Rng;
use crate::wait::LONG;

#[test]
fn checksums_from_two_sites_equal_local_ones() {
    let fixture = Fixture::new();
    let files = if is_soak() { 1_000 } else { 300 };
    let names: Vec<String> = (0..files).map(|n| format!("in/data {n:04}.bin")).collect();
    fs::create_dir(fixture.work().join("in")).expect("a directory");
    let mut rng = Rng::from_env_or(1);
    for name in &names {
        let bytes: Vec<u8> = (0..rng.below(20_000)).map(|_| rng.below(256) as u8).collect();
        fixture.write(name, bytes);
    }

    let line = "run --quiet --sites 2 --workers 4 --output {/}.sum -- sh -c \"sha256sum '{}' > '{/}.sum'\" :::";
    let mut command = fixture.muster(line);
    command.args(&names);
    let result = run_to_end(command, LONG).ended_with(0);
    assert_eq!((result.stdout.as_str(), result.stderr.as_str()), ("", ""));

    let local = Command::new("sha256sum").args(&names).current_dir(fixture.work()).output();
    let local = String::from_utf8(local.expect("sha256sum runs").stdout).expect("text");
    assert_eq!(local.lines().count(), names.len());
    for (name, line) in names.iter().zip(local.lines()) {
        let sum = format!("{}.sum", name.trim_start_matches("in/"));
        assert_eq!(fixture.read(&sum), format!("{line}\n"), "{name}");
    }
    assert!(
        proc::with_mark(&fixture.mark()).is_empty(),
        "processes are left: {:#?}",
        proc::with_mark(&fixture.mark())
    );
}

#[test]
fn keep_order_prints_output_in_argument_order() {
    let fixture = Fixture::new();
    let script = sh("sleep 0.0$((20 - {})); echo {}; echo to {} >&2");
    let line = format!("run --quiet --workers 2 --keep-order --array 1-20 -- {script}");
    let result = fixture.run(line, LONG).ended_with(0);
    let numbers = |prefix: &str| (1..=20).map(|n| format!("{prefix}{n}\n")).collect::<String>();
    assert_eq!(result.stdout, numbers(""));
    assert_eq!(result.stderr, numbers("to "));
}
