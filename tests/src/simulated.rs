//! `muster sim`: chaos tests find no broken guarantee, a known month is reproduced, and bad scenarios are refused.

use std::fs;
use std::thread::available_parallelism;

use serde_json::Value;

use crate::fixture::{Fixture, Running, is_soak};
use crate::wait::{LONG, SOON};

/// The published figures; simulated ones may differ by 2 %.
const TABLE: [(&str, f64); 6] = [
    ("/assigned", 283_830.0),
    ("/received", 122_141.0),
    ("/execution_minutes/mean", 125.0),
    ("/execution_minutes/sd", 87.0),
    ("/workers", 5_000.0),
    ("/machines", 370.0),
];

fn month(fixture: &Fixture, seed: &str) -> Value {
    let ran = fixture.run(
        format!("sim run folding-at-work --seed {seed} --json"),
        LONG,
    );
    assert_eq!(ran.code, Some(0), "{}", ran.stderr);
    serde_json::from_str(&ran.stdout).expect("one line of JSON")
}

#[test]
fn the_published_figures_of_a_month_are_reproduced() {
    let fixture = Fixture::new();
    let seeds = if is_soak() { 10 } else { 1 };
    for seed in 1..=seeds {
        let report = month(&fixture, &seed.to_string());
        assert_eq!(report["schema"], "muster.sim.run/1");
        for (figure, published) in TABLE {
            let emerged = report.pointer(figure).and_then(Value::as_f64);
            let emerged = emerged.unwrap_or_else(|| panic!("no {figure}"));
            let off = (emerged / published - 1.0).abs();
            assert!(off <= 0.02, "seed {seed}: {figure} is {emerged}");
        }
        let losses = report["losses"].as_object().expect("a ledger");
        let lost: u64 = losses.values().filter_map(Value::as_u64).sum();
        let received = report["received"].as_u64().unwrap_or_default();
        assert_eq!(report["assigned"].as_u64(), Some(received + lost));
    }
}

#[test]
fn an_error_in_a_scenario_is_one_sentence_with_its_line() {
    let fixture = Fixture::new();
    let path = fixture.path("mine.toml");
    let name = path.to_string_lossy().into_owned();
    for (from, to, said) in [
        ("machines = 2", "machine = 2", "line 10: "),
        ("tasks = 10", "tasks = -10", "line 6: "),
        ("run = \"1min\"", "run = \"-1min\"", "line 7: "),
        (
            "run = \"1min\"",
            "run = { trace = \"gone.csv\" }",
            "line 7: ",
        ),
        ("at_once = 2", "at_once", "line 11"),
    ] {
        let bad = GOOD.replacen(from, to, 1);
        fs::write(&path, &bad).expect("a file");
        let ran = fixture.run(format!("sim run {name}"), SOON);
        assert_eq!(ran.code, Some(2), "{ran:#?}");
        assert_eq!(ran.stdout, "");
        assert!(ran.stderr.contains(said), "{to}: {}", ran.stderr);
        assert_eq!(ran.stderr.trim_end().lines().count(), 1, "{}", ran.stderr);
    }
    let ran = fixture.run("sim run folding-at-wrok", SOON);
    assert_eq!(ran.code, Some(2));
    assert!(ran.stderr.contains("folding-at-work"), "{}", ran.stderr);
}

#[test]
fn chaos_of_all_faults_breaks_no_guarantee() {
    // The simulator's own tests run the first 500 seeds of this profile.
    assert_chaos_passes("default", 20);
}

#[test]
fn chaos_of_shared_sites_wastes_no_slot() {
    assert_chaos_passes("sites", CHAOS_SEEDS);
}

#[test]
fn chaos_in_the_catalog_breaks_no_guarantee() {
    assert_chaos_passes("catalog", CHAOS_SEEDS);
}

#[test]
fn chaos_of_a_primary_and_its_standbys_breaks_no_guarantee() {
    assert_chaos_passes("standby", CHAOS_SEEDS);
}

/// Runs the chaos tests of `profile` over `seeds` seeds, in one process for each processor.
fn assert_chaos_passes(profile: &str, seeds: u64) {
    let fixture = Fixture::new();
    let parts = available_parallelism().map_or(1, |count| count.get() as u64);
    let seeds = seeds.div_ceil(parts);
    let start = |part: u64| {
        let first = part * seeds;
        let line = format!("sim chaos --profile {profile} --first {first} --seeds {seeds}");
        Running::start(fixture.muster(line))
    };
    let running: Vec<Running> = (0..parts).map(start).collect();
    for part in running {
        let ran = part.finish(LONG);
        assert_eq!(ran.code, Some(0), "{}{}", ran.stdout, ran.stderr);
    }
}

/// Seeds of each profile. `cargo xtask soak` runs more.
const CHAOS_SEEDS: u64 = 500;

/// A valid scenario.
const GOOD: &str = r#"about = "Ten tasks of a minute on two workers."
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
