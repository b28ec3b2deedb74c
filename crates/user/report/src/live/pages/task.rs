//! The dashboard's detail page for one task.

use muster_proto::TaskId;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::phase::Phase;

use super::address;
use crate::amounts::{bytes, count, seconds};
use crate::live::tables::{place_of, run_time_of};
use crate::markup::{Markup, all, tag};
use crate::outcome::describe_failure;
use crate::page::section;
use crate::table::Table;

/// The tails of a running task's standard streams.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiveOutput {
    pub stdout: String,
    pub stderr: String,
}

/// Renders a task's page: its details, location, latest output and attempts.
pub fn task(
    id: TaskId,
    record: Option<&TaskRecord>,
    output: &LiveOutput,
    history: &[String],
) -> Markup {
    let details = record.map(|record| {
        let streams = [
            ("Standard output, so far", &output.stdout),
            ("Standard error, so far", &output.stderr),
            ("Standard error, at the end", &record.stderr),
        ];
        let streams = streams.into_iter().filter(|(_, text)| !text.is_empty());
        all([
            section(
                &format!("Task {}", record.task.0),
                [preformatted(&record.shown_command().join(" ")), details_table(record).html()],
            ),
            all(streams.map(|(heading, text)| section(heading, [preformatted(text)]))),
        ])
    });
    let lines = history.iter().map(|line| tag("li").text(line));
    let heading = if details.is_some() {
        "Attempts and history".to_owned()
    } else {
        format!("Task {}", id.0)
    };
    all([details.unwrap_or_default(), section(&heading, [tag("ul").holding(lines)])])
}

/// Renders preformatted text. Carriage returns become line breaks, so each update of a progress
/// indicator gets its own line.
fn preformatted(text: &str) -> Markup {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    tag("pre").attr("tabindex", "0").text(text)
}

fn details_table(record: &TaskRecord) -> Table {
    let has_ended = [Phase::Done, Phase::Failed].contains(&record.phase());
    let rows = [
        ("phase", Some(record.shown_phase(Phase::label).to_owned())),
        ("where", Some(place_of(record))),
        ("why", record.failure.as_ref().map(describe_failure)),
        ("run time", Some(run_time_of(record))),
        ("CPU time", has_ended.then(|| seconds(record.cpu.as_secs_f64()))),
        ("memory", has_ended.then(|| bytes(record.memory_bytes as f64))),
        ("attempts", Some(count(record.attempts.into()))),
        ("category", Some(record.category.clone())),
        ("submitted by", record.submitter.clone()),
        ("runs again as", record.retried_as.map(|task| task.0.to_string())),
    ];
    let mut table = Table::new("Now", ["what", "value"]);
    for (name, value) in rows {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            table.push([name.to_owned(), value]);
        }
    }
    // Link the value in the "where" row (row 1, column 1) to the task's worker.
    if record.phase() == Phase::Running {
        table.link(1, 1, address("workers", &[("site", &record.site), ("words", &record.host)]));
    }
    table
}
