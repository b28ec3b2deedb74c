//! `muster sim list`: lists the scenarios that ship with Muster.

use clap::Args;
use muster_experiments::ScenarioSource;
use muster_experiments::reports::simulation::first_sentence;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::text_table::Align::Left;
use muster_report::text_table::TextTable;
use muster_sim::scenario::SHIPPED;
use serde_json::json;

use crate::output::print;

/// List the scenarios that ship with Muster
#[derive(Args, Debug)]
pub struct ListArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Prints each scenario's name and the first sentence of its description.
pub fn list(args: &ListArgs) -> Result<ExitCode, CommandError> {
    let mut scenarios = Vec::new();
    for (name, _) in SHIPPED {
        let about = ScenarioSource::find(name)?.scenario(&[])?.about;
        scenarios.push((name, first_sentence(&about)));
    }
    if args.json {
        let scenarios: Vec<_> =
            scenarios.iter().map(|(name, about)| json!({"name": name, "about": about})).collect();
        let line = json!({"schema": "muster.sim.list/1", "scenarios": scenarios});
        return print(&format!("{line}\n"));
    }
    let mut table = TextTable::new([Left; 2]);
    for (name, about) in &scenarios {
        table.row([name, about]);
    }
    print(&table.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shipped_scenarios_parse_and_have_descriptions() {
        for (name, _) in SHIPPED {
            let source = ScenarioSource::find(name).expect("the shipped scenario is found");
            let about = source.scenario(&[]).expect("the scenario is valid").about;
            assert!(!first_sentence(&about).is_empty(), "{name}");
            for (variant, set) in source.variants().expect("the scenario's variants parse") {
                let scenario = source.scenario(&set);
                assert!(scenario.is_ok(), "{name} {variant}: {scenario:?}");
            }
        }
    }
}
