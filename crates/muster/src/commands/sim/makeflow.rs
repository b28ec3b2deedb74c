//! `muster sim makeflow`: predicts how long a workflow takes.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use clap::Args;
use muster_experiments::SimError;
use muster_experiments::makeflow_work::jobs_of;
use muster_host::output::print_warnings;
use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::amounts;
use muster_report::escape::escape_control;
use muster_session::FileError;
use muster_sim::run::{RunOptions, run};
use muster_sim::scenario::{ParsedJob, Scenario, write_table};
use muster_workflow::engine::Unsupported;
use muster_workflow::engine::makeflow::{Language, default_log, read_workflow};
use muster_workflow::makeflow::log::run_times;
use muster_workflow::makeflow::{Forecast, Makeflow};
use serde_json::json;

use crate::output::print;

/// Predict a Makeflow workflow's run time, critical path and best number of workers
#[derive(Args, Debug)]
pub struct MakeflowArgs {
    /// Workflow file
    file: PathBuf,
    /// Maximum number of rules running at once [default: one per CPU core of this host]
    #[arg(short, long, value_name = "N")]
    jobs: Option<usize>,
    /// Run time to assume for rules that are missing from the log, either for all rules or for one
    /// category
    #[arg(long, value_name = "[CATEGORY=]SECONDS")]
    seconds: Vec<String>,
    /// Read run times from this log of an earlier run [default: FILE.makeflowlog]
    #[arg(short = 'l', long, value_name = "FILE")]
    log: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn forecast(args: &MakeflowArgs) -> Result<ExitCode, CommandError> {
    let (makeflow, graph) =
        read_workflow(&args.file, &Language::default(), &default_log(&args.file))?;
    let times = rule_run_times(args, &makeflow)?;
    let forecast = Forecast::new(&makeflow, &graph, &times);
    let jobs = args.jobs.unwrap_or(muster_host::machine::cores() as usize).max(1);
    let makespan = forecast.duration_us(jobs);
    let (critical_path, critical_path_time) = forecast.critical_path();
    let best_jobs = forecast.best_jobs();
    let simulate = || {
        simulate_site(
            jobs_of(&args.file, &makeflow, &graph, |rule| Some(times[rule as usize])),
            jobs.min(times.len()),
        )
    };
    let simulated_s =
        (1..=SIMULATED_RULES_MAX).contains(&times.len()).then(simulate).transpose()?;
    let name = |rule: &u32| {
        let outputs = &makeflow.rules[*rule as usize].outputs;
        outputs.first().map_or("a rule", |output| makeflow.name(output))
    };
    let critical_path: Vec<&str> = critical_path.iter().map(name).collect();
    let seconds = |micros: u64| micros as f64 / 1e6;
    if args.json {
        let json = json!({
            "schema": "muster.makeflow-forecast/1", "rules": times.len(), "jobs": jobs, "seconds": seconds(makespan),
            "critical_path": critical_path, "critical_path_seconds": seconds(critical_path_time), "best_jobs": best_jobs,
            "best_jobs_seconds": seconds(forecast.duration_us(best_jobs)), "simulated_seconds": simulated_s,
        });
        return print(&format!("{json}\n"));
    }
    let shown: Vec<String> =
        critical_path.iter().take(PATH_SHOWN_MAX).map(|name| escape_control(name)).collect();
    let more = match critical_path.len().checked_sub(PATH_SHOWN_MAX) {
        None | Some(0) => String::new(),
        Some(more) => format!(" and {more} more"),
    };
    print(&format!(
        "{} rules, {jobs} at a time: {}\ncritical path: {}, by {}{more}\nbest number at a time: {best_jobs}, {}\nsimulated at a site, with files and messages: {}\n",
        times.len(),
        Span(makespan),
        Span(critical_path_time),
        shown.join(", "),
        Span(forecast.duration_us(best_jobs)),
        simulated_s
            .map_or_else(|| format!("only for 1 to {SIMULATED_RULES_MAX} rules"), amounts::seconds),
    ))
}

/// Simulates the rules at a site with default network links, where each worker runs one rule at a
/// time. Returns the makespan in seconds.
fn simulate_site(mut rules: Vec<ParsedJob>, workers: usize) -> Result<f64, SimError> {
    for rule in &mut rules {
        (rule.kind.cores, rule.kind.memory_bytes) = (1, 0);
    }
    let text = format!(
        "costs = \"measured\"\n[[master]]\nname = \"master\"\n[[site]]\nname = \"site\"\n\
         [[pool]]\nname = \"pool\"\nsite = \"site\"\ntotal_workers = {workers}\n[[work]]\nat = \"10min\"\nlist = '''\n{}'''",
        write_table(&rules)
    );
    let scenario = Scenario::parse(&text)
        .map_err(|bad| SimError::Scenario { path: "the workflow".to_owned(), bad })?;
    crate::output::warn_if_unoptimised();
    Ok(run(&scenario, &RunOptions::default()).makespan_s)
}

/// Returns each rule's run time in microseconds, from the first of these sources that has one:
///
/// 1. the rule's time in the log;
/// 2. `--seconds CATEGORY=SECONDS`;
/// 3. the mean of the category's logged times;
/// 4. `--seconds SECONDS`;
/// 5. the mean of all logged times.
fn rule_run_times(args: &MakeflowArgs, makeflow: &Makeflow) -> Result<Vec<u64>, CommandError> {
    let path = args.log.clone();
    let path = path.unwrap_or_else(|| default_log(&args.file));
    let logged = match fs::read(&path) {
        Ok(text) => run_times(&String::from_utf8_lossy(&text)),
        Err(_) if args.log.is_none() => BTreeMap::new(),
        Err(source) => return Err(FileError::new(path, source).into()),
    };
    // The `--seconds` values by category. The key "" holds the value without a category.
    let mut assumed_us: BTreeMap<&str, u64> = BTreeMap::new();
    for text in &args.seconds {
        let (category, seconds) = text.rsplit_once('=').unwrap_or(("", text));
        let seconds: Option<f64> = seconds.parse().ok().filter(|seconds| *seconds >= 0.0);
        // The text ends with "this" because `Unsupported` appends "is not supported".
        let syntax_error =
            || Unsupported(format!("--seconds {text}: write SECONDS or CATEGORY=SECONDS; this"));
        let mut unlogged =
            (0..).zip(&makeflow.rules).filter(|(number, _)| !logged.contains_key(number));
        let is_used = unlogged.any(|(_, rule)| category.is_empty() || &*rule.category == category);
        print_warnings((!is_used).then(|| format!("--seconds {text:?} is not used: there is no such rule, or the log has the time of each")));
        assumed_us.insert(category, (seconds.ok_or_else(syntax_error)? * 1e6) as u64);
    }
    // The sum and count of the logged run times, per category. The key "" covers all rules.
    let mut sum_and_count: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for (rule, time) in &logged {
        if let Some(rule) = makeflow.rules.get(*rule as usize) {
            for category in [&*rule.category, ""] {
                let (sum, count) = sum_and_count.entry(category).or_default();
                *sum += time;
                *count += 1;
            }
        }
    }
    let mean = |category: &str| sum_and_count.get(category).map(|(sum, count)| sum / count);
    let no_times_error = || {
        Unsupported("a workflow without run times: run it once, or give --seconds; this".to_owned())
    };
    let time = |(number, rule): (u32, &muster_workflow::makeflow::Rule)| {
        let category = &*rule.category;
        let time = logged.get(&number).copied();
        let time = time.or_else(|| assumed_us.get(category).copied());
        let time = time.or_else(|| mean(category)).or_else(|| assumed_us.get("").copied());
        Ok(time.or_else(|| mean("")).ok_or_else(no_times_error)?)
    };
    (0..).zip(&makeflow.rules).map(time).collect()
}

/// Maximum number of rules printed for the critical path. Each is shown as its first output.
const PATH_SHOWN_MAX: usize = 5;
/// Maximum number of rules to simulate, so that the command finishes within seconds.
const SIMULATED_RULES_MAX: usize = 20_000;
