//! `muster report` and `muster timeline`: show what has happened in a project or run.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use clap::Args;
use muster_experiments::predict;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::escape::escape_lines;
use muster_report::history::page::report_page;
use muster_report::history::{figures, tables};
use muster_report::table::Table;
use muster_report::timeline::Timeline;
use muster_session::FileError;

use crate::args::EventSource;
use crate::output::print;

/// Report on a project or the last run: workers and tasks over time, run times, lost attempts and
/// groups of similar failures
#[derive(Args, Debug)]
pub struct ReportArgs {
    #[command(flatten)]
    source: EventSource,
    /// Write a self-contained HTML report to this file instead of printing tables
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Write the tables as .csv into this directory
    #[arg(long, value_name = "DIR")]
    csv: Option<PathBuf>,
    /// Write the charts as .svg files into this directory
    #[arg(long, value_name = "DIR")]
    svg: Option<PathBuf>,
    /// Simulate this scenario, and show its predictions next to the measured results
    #[arg(long, value_name = "SCENARIO")]
    predicted: Option<String>,
}

/// Write a timeline of all task attempts, for ui.perfetto.dev or chrome://tracing
#[derive(Args, Debug)]
pub struct TimelineArgs {
    #[command(flatten)]
    source: EventSource,
    /// File to write the timeline to
    #[arg(short, long, value_name = "FILE", default_value = "trace.json")]
    output: PathBuf,
}

/// Writes the requested report files, or prints the tables if no file was requested.
pub fn report(args: &ReportArgs) -> Result<ExitCode, CommandError> {
    let (name, history) = args.source.history()?;
    for note in history.notes() {
        eprintln!(" {note}");
    }
    if args.predicted.is_some() {
        crate::output::warn_if_unoptimised();
    }
    let prediction = args.predicted.as_deref().map(predict).transpose()?;
    let prediction = prediction.as_ref();
    let tables = [
        ("totals", tables::totals(&history, prediction)),
        ("categories", tables::summary(&history)),
        ("sites", tables::sites(&history)),
        ("people", history.people.table()),
        ("attempts", tables::attempts(&history)),
        ("failures", tables::failures(&history)),
        ("slowest", tables::slowest(&history)),
        ("files", tables::files(&history)),
    ];
    if let Some(dir) = &args.csv {
        create_dir(dir)?;
        for (name, table) in &tables {
            write_file(&dir.join(format!("{name}.csv")), &table.csv())?;
        }
        write_file(&dir.join("time.csv"), &tables::buckets_csv(&history))?;
    }
    if let Some(dir) = &args.svg {
        create_dir(dir)?;
        let over_time = figures::over_time(&history, prediction).draw("over-time");
        write_file(&dir.join("over-time.svg"), &over_time.svg_file())?;
        let run_times = figures::run_times(&history).draw("run-times");
        write_file(&dir.join("run-times.svg"), &run_times.svg_file())?;
    }
    if let Some(path) = &args.output {
        write_file(path, &report_page(&name, &history, prediction))?;
    }
    if args.output.is_some() || args.csv.is_some() || args.svg.is_some() {
        return Ok(ExitCode::Success);
    }
    let non_empty = tables.iter().filter(|(_, table)| !table.rows.is_empty());
    let text: Vec<String> = non_empty.map(|(_, table)| Table::plain(table)).collect();
    print(&escape_lines(&text.join("\n")))
}

/// Converts the event log to a trace file.
pub fn timeline(args: &TimelineArgs) -> Result<ExitCode, CommandError> {
    let mut timeline = Timeline::default();
    let log = args.source.log()?;
    let to_file_error = |source| FileError::new(log.path(), source);
    let file = fs::File::open(log.path()).map_err(to_file_error)?;
    for line in BufReader::new(file).lines() {
        timeline.add_line(&line.map_err(to_file_error)?);
    }
    write_file(&args.output, &timeline.to_json())?;
    Ok(ExitCode::Success)
}

fn create_dir(dir: &Path) -> Result<(), FileError> {
    fs::create_dir_all(dir).map_err(|source| FileError::new(dir, source))
}

fn write_file(path: &Path, text: &str) -> Result<(), FileError> {
    fs::write(path, text).map_err(|source| FileError::new(path, source))
}
