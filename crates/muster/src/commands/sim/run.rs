//! `muster sim run`: simulates a scenario, either once or as a sweep over several `--set` values.

use std::io::Write as _;

use clap::Args;
use muster_experiments::reports::simulation::{self, Comparison, Side, Sweep, SweepTasks};
use muster_experiments::{
    Repeats, ScenarioSource, SimError, Simulation, simulate_all, simulate_scenario,
};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_session::FileError;
use muster_sim::run::RunReport;
use muster_sim::scenario::sweep;

use super::report_files::ReportFiles;
use crate::error::JsonError;
use crate::output::print;

/// Simulate a scenario using Muster's real schedulers
#[derive(Args, Debug)]
pub struct RunArgs {
    /// Name from `muster sim list`, or a TOML file
    scenario: String,
    /// Seed for the random number generator
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Repeat the simulation with this many random seeds, and show means with 95 % confidence
    /// intervals
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1000))]
    seeds: u64,
    /// Override a scenario setting; each value is simulated separately
    #[arg(long, value_name = "KEY=VALUE[,VALUE...]")]
    set: Vec<String>,
    /// Print each measurement as a line of JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    files: ReportFiles,
}

/// Simulates and reports. A run that does not complete its tasks is not an error.
pub fn run(args: &RunArgs) -> Result<ExitCode, CommandError> {
    let source = ScenarioSource::find(&args.scenario)?;
    let override_lists = sweep(&args.set).map_err(SimError::Set)?;
    // Parse all scenarios before simulating any, so that errors are reported immediately.
    let mut scenarios = Vec::new();
    for overrides in override_lists {
        scenarios.push(Simulation {
            name: source.name.clone(),
            scenario: source.scenario(&overrides)?,
            overrides,
        });
    }
    args.files.prepare()?;
    print_variants(&source)?;
    crate::output::warn_if_unoptimised();
    match scenarios.as_slice() {
        [Simulation { scenario, overrides, .. }] if args.seeds == 1 => report_run(
            args,
            &simulate_scenario(
                &source.name,
                scenario,
                args.seed,
                overrides,
                args.files.has_tables(),
            ),
        ),
        simulations => {
            let reports = simulate_sweep(args, simulations)?;
            if args.seeds > 1 {
                let means = means(&source.name, simulations, &reports)?;
                if args.json {
                    print(&(means.json() + "\n"))?;
                } else if simulations.len() == 1 {
                    print(&means.text())?;
                    args.files.write(
                        || means.page(),
                        || vec![("means.csv", means.csv())],
                        Vec::new,
                    )?;
                    return Ok(ExitCode::Success);
                }
            }
            let override_lists =
                simulations.iter().map(|simulation| simulation.overrides.clone()).collect();
            report_sweep(args, &Sweep::new(override_lists, reports).map_err(JsonError)?)
        }
    }
}

/// Runs all simulations, and returns the reports by simulation and then by seed.
///
/// With `--csv`, appends each simulation's tasks to `tasks.csv`.
fn simulate_sweep(
    args: &RunArgs,
    simulations: &[Simulation],
) -> Result<Vec<Vec<RunReport>>, CommandError> {
    let repeats =
        Repeats { lists_tasks: args.files.has_tables(), ..Repeats::new(args.seed, args.seeds) };
    let mut table = args.files.create_table("tasks.csv")?;
    let mut rows = SweepTasks::default();
    simulate_all(simulations, repeats, |report| {
        if let Some((path, file)) = &mut table {
            file.write_all(rows.next_lines(report).as_bytes())
                .map_err(|error| FileError::new(path, error))?;
        }
        print_if_json(args.json.then_some(report))
    })
}

/// Averages each simulation's results over all seeds.
fn means(
    name: &str,
    simulations: &[Simulation],
    reports: &[Vec<RunReport>],
) -> Result<Comparison, JsonError> {
    let mut sides = Vec::new();
    for (Simulation { overrides, .. }, runs) in simulations.iter().zip(reports) {
        let labels = overrides.iter().map(|(key, value)| format!(" {key}={value}"));
        let runs: serde_json::Result<Vec<_>> = runs.iter().map(serde_json::to_value).collect();
        sides.push(Side {
            name: format!("{name}{}", labels.collect::<String>()),
            runs: runs.map_err(JsonError)?,
        });
    }
    Ok(Comparison::new(sides))
}

/// Prints `report` as a line of JSON. Callers pass `None` if `--json` was not given.
pub fn print_if_json(report: Option<&RunReport>) -> Result<(), CommandError> {
    report.map_or(Ok(()), |report| print(&json_line(report)?).map(drop))
}

fn report_run(args: &RunArgs, report: &RunReport) -> Result<ExitCode, CommandError> {
    let text = if args.json { json_line(report)? } else { simulation::text(report) };
    print(&text)?;
    args.files.write(
        || simulation::page(report),
        || simulation::csv_files(report).into(),
        || simulation::figure_files(report),
    )?;
    Ok(ExitCode::Success)
}

fn report_sweep(args: &RunArgs, sweep: &Sweep) -> Result<ExitCode, CommandError> {
    if !args.json {
        print(&sweep.text())?;
    }
    args.files.write(|| sweep.page(), || vec![("sweep.csv", sweep.csv())], || sweep.figures())?;
    Ok(ExitCode::Success)
}

/// Returns the report as a line of JSON with the schema `muster.sim.run/1`.
fn json_line(report: &RunReport) -> Result<String, CommandError> {
    let json = serde_json::to_string(report).map_err(JsonError)?;
    Ok(json + "\n")
}

/// Prints the names of the scenario's variants (named sets of overrides in its file).
fn print_variants(source: &ScenarioSource) -> Result<(), CommandError> {
    let variants = source.variants()?;
    if !variants.is_empty() {
        let names: Vec<&str> = variants.iter().map(|(name, _)| name.as_str()).collect();
        eprintln!(
            "muster: {} has variants ({}); `muster sim compare` runs them all",
            source.name,
            names.join(", ")
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::super::fixture;
    use super::*;

    fn args(scenario: &str, set: &[&str]) -> RunArgs {
        RunArgs {
            scenario: scenario.to_owned(),
            seed: 0,
            seeds: 1,
            set: set.iter().map(|set| (*set).to_owned()).collect(),
            json: false,
            files: ReportFiles::default(),
        }
    }

    #[test]
    fn json_report_is_one_line_with_required_fields() {
        let line = json_line(&fixture::report()).expect("a report is JSON");
        assert_eq!((line.lines().count(), line.ends_with('\n')), (1, true));
        let json: serde_json::Value = serde_json::from_str(&line).expect("JSON");
        assert_eq!(json["schema"], "muster.sim.run/1");
        for field in ["wall_s", "execution_minutes", "losses", "makespan_s"] {
            assert!(json.get(field).is_some(), "{field}");
        }
    }

    #[test]
    fn documented_options_are_parsed() {
        let command = RunArgs::augment_args(clap::Command::new("run"));
        let command_line =
            "run million --seed 3 --set a=1,2 --set b=4 --json -o r.html --csv c --svg s";
        let matches = command.try_get_matches_from(command_line.split(' '));
        let args = RunArgs::from_arg_matches(&matches.expect("the command line parses"));
        let args = args.expect("all required arguments are present");
        assert_eq!((args.seed, args.json), (3, true));
        assert_eq!(args.set, ["a=1,2", "b=4"]);
    }

    #[test]
    fn bad_input_is_a_usage_error() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("bad.toml");
        std::fs::write(&path, "about = \"x\"\nnonsense\n").expect("a file");
        for (args, code) in [
            (args("no-such-scenario", &[]), "MU0601"),
            (args("no/such.toml", &[]), "MU0602"),
            (args(&path.to_string_lossy(), &[]), "MU0603"),
            (args("folding-at-work", &["nonsense"]), "MU0604"),
            (args("folding-at-work", &["no_such_key=1"]), "MU0603"),
        ] {
            let error = run(&args).expect_err("the invalid input is rejected");
            assert_eq!((error.code(), error.exit_code()), (code, ExitCode::Usage), "{error}");
            assert_eq!(error.to_string().lines().count(), 1, "{error}");
        }
    }
}
