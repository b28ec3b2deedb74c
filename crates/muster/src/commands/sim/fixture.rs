//! A test fixture: the report of a very short simulation.

use muster_sim::run::{RunOptions, RunReport, run};
use muster_sim::scenario::Scenario;

/// Simulates one task on one worker.
pub fn report() -> RunReport {
    let scenario = "about = \"x\"\n[[master]]\nname = \"m\"\n[[work]]\ncategory = \"c\"\ntasks = 1\nrun = \"1s\"\n\
        [[site]]\nname = \"s\"\n[[pool]]\nname = \"p\"\nsite = \"s\"\nmachines = 1\nat_once = 1\ncores = 1\n";
    let options = RunOptions {
        name: "sample".to_owned(),
        // This override is only listed in the report. It does not affect the simulation.
        overrides: vec!["fast_abort=2".to_owned()],
        ..RunOptions::default()
    };
    run(&Scenario::parse(scenario).expect("a scenario"), &options)
}
