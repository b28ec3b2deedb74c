//! `muster status .`: shows the states of the rows of each step in this directory.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::os_text::printable;
use muster_proto::text::quantity::counted;
use muster_proto::wire::KnownState;
use muster_session::studies::join_master;
use muster_study::records::recorded_run::Detail;
use muster_study::records::run_record::describe_command;
use muster_study::study::{Row, Study};
use serde_json::json;
use tokio::time::timeout;

use crate::args::{MasterAddressArgs, current_directory};
use crate::output::print;
use crate::runtime::runtime;

/// Prints a line for each step. Without an answer from the project, uses only the records.
pub(super) fn print_steps(
    master: &MasterAddressArgs,
    is_json: bool,
) -> Result<ExitCode, CommandError> {
    let mut study = Study::from_records(&current_directory(), Detail::States)?;
    let recorded = study.runs.iter().map(|run| &run.start.master).rfind(|name| !name.is_empty());
    let mut is_joined = false;
    if let Some(name) = recorded.cloned() {
        let is_given = master.project.is_some() || master.master.is_some();
        let master = if is_given { master.clone() } else { master.named(&name) };
        is_joined = runtime()?.block_on(async {
            let Ok(Ok(client)) = timeout(MASTER_TIMEOUT, master.connect(MASTER_TIMEOUT)).await
            else {
                eprintln!(" {name} does not answer, so only downloaded results are known");
                return Ok(false);
            };
            join_master(&client, &mut study).await?;
            client.close().await;
            Ok::<_, CommandError>(true)
        })?;
    }
    let mut lines = Vec::new();
    for (index, step) in study.steps.iter().enumerate() {
        let run = &study.runs[step.run];
        let is_shown = |row: &&Row| row.is_in_project || !is_joined && !run.is_embedded();
        let mut counts = BTreeMap::<RowStatus, u64>::new();
        for row in study.rows_of_step(index).filter(is_shown) {
            *counts.entry(RowStatus::of(row)).or_default() += 1;
        }
        let unlisted = study.runs_with_unlisted().find(|(other, _)| other.number == run.number);
        if let Some((_, count)) = unlisted {
            *counts
                .entry(if run.is_running { RowStatus::Unfinished } else { RowStatus::Cancelled })
                .or_default() += count;
        }
        if !counts.is_empty() {
            lines.push((index, run, counts));
        }
    }
    if is_json {
        let steps = Vec::from_iter(lines.iter().map(|(_, run, counts)| {
            let rows = BTreeMap::from_iter(counts.iter().map(|(status, count)| (status.word(), count)));
            json!({"step": run.start.step, "run": run.number, "command": describe_command(&run.start.words), "rows": rows})
        }));
        return print(&format!("{}\n", json!({"schema": "muster.steps/1", "steps": steps})));
    }
    if lines.is_empty() {
        return print("no steps were submitted from this directory\n");
    }
    let names = Vec::from_iter(lines.iter().map(|(step, run, _)| {
        let category = run.start.description.as_ref().map_or("", |submit| &submit.category);
        let unnamed = || printable(&format!("{} ({category})", study.describe_step(*step)));
        run.start.step.clone().unwrap_or_else(unnamed)
    }));
    let width = names.iter().map(|name| name.chars().count()).max().unwrap_or(0);
    let text = names.iter().zip(&lines).map(|(name, (_, _, counts))| {
        let states = Vec::from_iter(
            counts.iter().map(|(status, count)| format!("{count} {}", status.word())),
        );
        format!(
            "{name:width$}  {}: {}\n",
            counted(counts.values().sum::<u64>(), "row"),
            states.join(", ")
        )
    });
    print(&String::from_iter(text))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RowStatus {
    Done,
    Outdated,
    Unfinished,
    Failed,
    Cancelled,
    Unknown,
}

impl RowStatus {
    fn of(row: &Row) -> RowStatus {
        match row.current().state {
            KnownState::Done if row.is_stale => RowStatus::Outdated,
            KnownState::Done => RowStatus::Done,
            KnownState::Open => RowStatus::Unfinished,
            KnownState::Failed => RowStatus::Failed,
            KnownState::Cancelled => RowStatus::Cancelled,
            KnownState::Forgotten => RowStatus::Unknown,
        }
    }

    fn word(self) -> &'static str {
        match self {
            RowStatus::Done => "done",
            RowStatus::Outdated => "outdated",
            RowStatus::Unfinished => "unfinished",
            RowStatus::Failed => "failed",
            RowStatus::Cancelled => "cancelled",
            RowStatus::Unknown => "unknown",
        }
    }
}

const MASTER_TIMEOUT: Duration = Duration::from_secs(3);
