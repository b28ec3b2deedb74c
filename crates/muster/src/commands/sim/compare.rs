//! `muster sim compare`: compares simulated runs. Each *side* of a comparison is a scenario or a
//! saved report, with one run per seed. For example, one scenario with `--set fast_abort=2,3` gives
//! two sides.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use muster_experiments::reports::simulation::{Comparison, Side};
use muster_experiments::{Repeats, ScenarioSource, SimError, Simulation, simulate_all};
use muster_host::output::print_warnings;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_sim::run::RunReport;
use muster_sim::scenario::{Override, sweep};
use serde_json::Value;

use super::report_files::ReportFiles;
use crate::error::JsonError;
use crate::output::print;

/// Compare scenarios, their variants, or saved reports, with ratios to the first
#[derive(Args, Debug)]
pub struct CompareArgs {
    /// Names from `muster sim list`, TOML files, or files with the output of `muster sim run --json`
    #[arg(required = true)]
    scenarios: Vec<String>,
    /// Seed for the random number generator
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of seeds; with several seeds, the comparison shows which differences are
    /// statistically significant
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1000))]
    seeds: u64,
    /// Override a value of every scenario; several values are compared with each other
    #[arg(long, value_name = "KEY=VALUE[,VALUE...]")]
    set: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Write an HTML report with the table and charts
    #[arg(short = 'o', long = "output", value_name = "compare.html")]
    page: Option<PathBuf>,
}

/// Simulates the scenarios, and prints the comparison.
pub fn run(args: &CompareArgs) -> Result<ExitCode, CommandError> {
    let override_lists = sweep(&args.set).map_err(SimError::Set)?;
    let mut sources = Vec::new();
    for argument in &args.scenarios {
        let path = Path::new(argument);
        match read_saved(path)? {
            Some(text) => {
                print_warnings(
                    args.set
                        .first()
                        .map(|_| format!("--set does not change the saved runs of {argument}")),
                );
                sources.extend(parse_reports(argument, &text)?);
            }
            None => sources.extend(scenarios(&ScenarioSource::find(argument)?, &override_lists)?),
        }
    }
    if sources.len() < 2 {
        let name = args.scenarios.concat();
        return Err(SimError::Alone { name }.into());
    }
    let files = ReportFiles::page(args.page.clone());
    files.prepare()?;
    let comparison = Comparison::new(build_sides(sources, args.seed, args.seeds)?);
    let text = if args.json { comparison.json() + "\n" } else { comparison.text() };
    print(&text)?;
    files.write(|| comparison.page(), Vec::new, Vec::new)?;
    Ok(ExitCode::Success)
}

/// The input for one side of the comparison.
#[derive(Debug)]
enum SideSource {
    /// Saved reports, one for each seed.
    Saved { name: String, runs: Vec<Value> },
    /// A scenario to simulate.
    Scenario(Box<Simulation>),
}

/// Builds one side from each source, simulating the scenarios among them.
fn build_sides(sources: Vec<SideSource>, seed: u64, seeds: u64) -> Result<Vec<Side>, CommandError> {
    let mut sides = Vec::new();
    let mut simulations = Vec::new();
    for source in sources {
        match source {
            SideSource::Saved { name, runs } => sides.push(Side { name, runs }),
            SideSource::Scenario(simulation) => {
                sides.push(Side { name: simulation.name.clone(), runs: Vec::new() });
                simulations.push(*simulation);
            }
        }
    }
    crate::output::warn_if_unoptimised();
    let reports = simulate_all(&simulations, Repeats::new(seed, seeds), |_| Ok(()))?;
    for (side, runs) in sides.iter_mut().filter(|side| side.runs.is_empty()).zip(reports) {
        side.runs =
            runs.iter().map(serde_json::to_value).collect::<Result<_, _>>().map_err(JsonError)?;
    }
    Ok(sides)
}

/// Returns the simulations for one scenario file. The file may define variants, which are named
/// sets of overrides. Each variant is combined with each list of `--set` overrides, so two variants
/// and `--set fast_abort=2,3` give four simulations. A scenario without variants counts as one
/// variant.
fn scenarios(
    source: &ScenarioSource,
    override_lists: &[Vec<Override>],
) -> Result<Vec<SideSource>, SimError> {
    let variants = source.variants()?;
    let variants = match variants.as_slice() {
        [] => vec![(source.name.clone(), Vec::new())],
        _ => variants,
    };
    let mut sources = Vec::new();
    for (name, variant_overrides) in &variants {
        for overrides in override_lists {
            // The `--set` overrides come last, so that they take precedence over the variant's.
            let set = [variant_overrides.as_slice(), overrides].concat();
            let name = match override_lists.len() {
                1 => name.clone(),
                _ => format!("{name} {}", format_overrides(overrides)),
            };
            sources.push(SideSource::Scenario(Box::new(Simulation {
                scenario: source.scenario(&set)?,
                name,
                overrides: set,
            })));
        }
    }
    Ok(sources)
}

fn format_overrides(overrides: &[Override]) -> String {
    let assignments: Vec<String> =
        overrides.iter().map(|(key, value)| format!("{key}={value}")).collect();
    assignments.join(" ")
}

/// Returns the contents of `path` if it holds saved JSON reports. They are recognised by a leading
/// `{`, with which no TOML scenario can begin.
fn read_saved(path: &Path) -> Result<Option<String>, SimError> {
    if !path.is_file() {
        return Ok(None);
    }
    let text = fs::read_to_string(path)
        .map_err(|source| SimError::File { path: path.to_owned(), source })?;
    Ok(text.trim_start().starts_with('{').then_some(text))
}

/// Parses a file with one report per line. Reports that differ only in their seed form one side of
/// the comparison.
fn parse_reports(path: &str, text: &str) -> Result<Vec<SideSource>, SimError> {
    let stem = Path::new(path).file_stem().unwrap_or_default();
    let stem = stem.to_string_lossy();
    // Each side's `--set` values and its reports.
    let mut sides: Vec<(Vec<String>, Vec<Value>)> = Vec::new();
    for (n, line) in text.lines().enumerate() {
        if line.trim().is_empty() {
            continue;
        }
        let invalid_line = || SimError::Saved { path: path.to_owned(), line: n + 1 };
        let report: Value = serde_json::from_str(line).map_err(|_| invalid_line())?;
        match report.get("schema").and_then(Value::as_str) {
            Some(RunReport::SCHEMA) => {}
            // Skip the line that holds the means of the preceding runs.
            Some(Comparison::SCHEMA) => continue,
            _ => return Err(invalid_line()),
        }
        let overrides = report["set"].as_array().into_iter().flatten();
        let overrides = overrides.filter_map(Value::as_str).map(str::to_owned).collect();
        let has_other_seed = |run: &Value| run["seed"] != report["seed"];
        let mut candidates = sides.iter_mut();
        let matching_side =
            candidates.find(|(known, runs)| *known == overrides && runs.iter().all(has_other_seed));
        match matching_side {
            Some((_, runs)) => runs.push(report),
            None => sides.push((overrides, vec![report])),
        }
    }
    let count = sides.len();
    let sources = sides.into_iter().enumerate().map(|(n, (overrides, runs))| {
        let name = match (count, overrides.as_slice()) {
            (1, _) => stem.clone().into_owned(),
            (_, []) => format!("{stem} {}", n + 1),
            (_, overrides) => format!("{stem} {}", overrides.join(" ")),
        };
        SideSource::Saved { name, runs }
    });
    Ok(sources.collect())
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    fn args(scenarios: &[&str]) -> CompareArgs {
        CompareArgs {
            scenarios: scenarios.iter().map(|name| (*name).to_owned()).collect(),
            seed: 0,
            seeds: 1,
            set: Vec::new(),
            json: false,
            page: None,
        }
    }

    #[test]
    fn saved_reports_are_named_by_file_and_settings() {
        let line = serde_json::to_string(&fixture::report()).expect("a report is JSON");
        let names = |text: &str| -> Vec<String> {
            let sources = parse_reports("dir/may.json", text).expect("the saved reports parse");
            let sides =
                build_sides(sources, 0, 1).expect("saved reports convert to sides").into_iter();
            sides.map(|side| side.name).collect()
        };
        assert_eq!(names(&line), ["may"]);
        // Two reports with the same seed form two sides. Their names then include the fixture's
        // `--set` value.
        assert_eq!(names(&format!("{line}\n\n{line}\n")), ["may fast_abort=2"; 2]);
    }

    #[test]
    fn invalid_comparisons_are_usage_errors() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::write(&path, text).expect("a file");
            path.to_string_lossy().into_owned()
        };
        let line = serde_json::to_string(&fixture::report()).expect("a report is JSON");
        let good = file("good.json", &line);
        let truncated = file("cut.json", &line[..100]);
        let other = file("other.json", "{\"schema\":\"muster.status/1\"}");
        // MU0601: unknown scenario. MU0606: nothing to compare. MU0605: not a file of reports.
        for (scenarios, code) in [
            (vec!["nowhere", "nothing"], "MU0601"),
            (vec![good.as_str()], "MU0606"),
            (vec![&good, &truncated], "MU0605"),
            (vec![&other], "MU0605"),
        ] {
            let error = run(&args(&scenarios)).expect_err("the comparison is rejected");
            assert_eq!((error.code(), error.exit_code()), (code, ExitCode::Usage), "{error}");
        }
        run(&args(&[&good, &good])).expect("two reports can be compared");
    }
}
