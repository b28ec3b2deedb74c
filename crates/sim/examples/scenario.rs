//! Runs a shipped scenario, or one from a file, and prints its report:
//! `scenario NAME [SEED [KEY=VALUE]...]`.
//!
//! This example is meant for profiling the simulator. Users run `muster sim run` instead.

use std::env;
use std::fs;

use muster_sim::run::{RunOptions, run};
use muster_sim::scenario::{Scenario, shipped};

fn main() {
    let args: Vec<String> = env::args().skip(1).collect();
    let name = args.first().map_or("folding-at-work", String::as_str);
    let text = match shipped(name) {
        Some(text) => text.to_owned(),
        None => fs::read_to_string(name).expect("the scenario's file"),
    };
    let seed = args.get(1).and_then(|seed| seed.parse().ok()).unwrap_or(1);
    let overrides: Vec<(String, String)> = args
        .iter()
        .skip(2)
        .filter_map(|arg| arg.split_once('='))
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect();
    let mut read = |path: &str| fs::read_to_string(path).map_err(|error| error.to_string());
    let scenario = match Scenario::load(&text, &overrides, &mut read) {
        Ok(scenario) => scenario,
        Err(bad) => return eprintln!("{name}: {bad}"),
    };
    let options = RunOptions { name: name.to_owned(), seed, ..RunOptions::default() };
    let mut report = run(&scenario, &options);
    report.timeline.clear();
    report.about.clear();
    println!("{report:#?}");
}
