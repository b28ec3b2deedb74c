//! `muster status .`: shows the states of the rows of each step in this directory.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::os_text::printable;
use muster_proto::text::quantity::counted;
use muster_proto::wire::KnownState;
use muster_session::run::retry::complete_selection;
use muster_session::run::{Reach, Resume, StepRetry};
use muster_study::decision::{Action, Policy, Wish};
use muster_study::records::run_record::describe_command;
use muster_study::study::Row;
use serde_json::json;
use tokio::time::timeout;

use crate::args::{MasterAddressArgs, ParseRecorded, current_directory};
use crate::output::print;
use crate::replanner::Replanner;
use crate::runtime::runtime;

/// Prints a line for each step. Without an answer from the project, uses only the records.
pub(super) fn print_steps(
    master: &MasterAddressArgs,
    is_json: bool,
    parse_run: ParseRecorded,
) -> Result<ExitCode, CommandError> {
    let runtime = runtime()?;
    let policy = Policy { keeps_deleted: true, ..Policy::default() };
    let mut resume = Resume::read(&current_directory(), policy)?;
    let runs = resume.study.runs.iter();
    let name = runs.map(|run| &run.start.master).rfind(|name| !name.is_empty()).cloned();
    let mut client = None;
    if let Some(name) = &name {
        let is_given = master.project.is_some() || master.master.is_some();
        let master = if is_given { master.clone() } else { master.named(name) };
        let connect = async { timeout(MASTER_TIMEOUT, master.connect(MASTER_TIMEOUT)).await };
        client = runtime.block_on(connect).ok().and_then(Result::ok);
        match &client {
            Some(client) => runtime.block_on(resume.join(client))?,
            None => eprintln!(" {name} does not answer, so only downloaded results are known"),
        }
    }
    let is_joined = client.is_some();
    let mut planner =
        Replanner::new(&runtime, client.as_ref().zip(name.as_deref()), parse_run, &resume.study);
    planner.is_offline = !is_joined;
    let decided = decide_rows(&mut resume, &planner)?;
    if let Some(client) = client {
        runtime.block_on(client.close());
    }
    let study = &resume.study;
    let mut lines = Vec::new();
    for (index, step) in study.steps.iter().enumerate() {
        let run = &study.runs[step.run];
        let is_shown = |row: &&Row| row.is_in_project || !is_joined && !run.is_embedded();
        let recorded = study.rows_of_step(index).filter(is_shown).map(RowStatus::of);
        let mut counts = BTreeMap::<RowStatus, u64>::new();
        for status in decided.get(&index).cloned().unwrap_or_else(|| recorded.collect()) {
            *counts.entry(status).or_default() += 1;
        }
        let unlisted = study.runs_with_unlisted().find(|(other, _)| other.number == run.number);
        if let Some((_, count)) = unlisted.filter(|_| !decided.contains_key(&index)) {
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

/// Decides about the project's steps as a retry would, and returns the status of each step's rows. Omits
/// the steps that cannot be planned again.
fn decide_rows(
    resume: &mut Resume,
    planner: &Replanner<'_>,
) -> Result<HashMap<usize, Vec<RowStatus>>, CommandError> {
    let study = &resume.study;
    let is_shown = |row: &&Row| {
        row.is_in_project || planner.is_offline && !study.run_of(row.last()).is_embedded()
    };
    let steps =
        study.rows.iter().filter(|row| row.is_wanted()).filter(is_shown).map(|row| row.step);
    let steps =
        steps.map(|step| (step, StepRetry { step, reach: Reach::Whole, ..StepRetry::default() }));
    for retry in complete_selection(resume, steps.collect())? {
        if let Err(error) = planner.plan_step(resume, &retry, false) {
            let step = resume.study.describe_step(retry.step);
            eprintln!(" {step}: its inputs are not compared: {}", printable(&error.to_string()));
        }
    }
    let mut decided = HashMap::<usize, Vec<RowStatus>>::new();
    for (step, identity, facts, action) in resume.actions() {
        let row = resume.study.row(identity).filter(|row| row.is_wanted() && row.step == step);
        let status = match (row.map(RowStatus::of), action) {
            (None, Action::Keep) if facts.wish == Wish::Update => RowStatus::Done,
            (None, Action::Keep) => continue,
            (None, _) => RowStatus::New,
            (Some(RowStatus::Done), Action::Run(_) | Action::Refuse(_)) => RowStatus::Outdated,
            (Some(RowStatus::Done), _) if facts.deleted.is_some() => RowStatus::Deleted,
            (Some(status), _) => status,
        };
        decided.entry(step).or_default().push(status);
    }
    Ok(decided)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RowStatus {
    Done,
    Deleted,
    Outdated,
    New,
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
            RowStatus::Deleted => "deleted",
            RowStatus::New => "new",
            RowStatus::Unfinished => "unfinished",
            RowStatus::Failed => "failed",
            RowStatus::Cancelled => "cancelled",
            RowStatus::Unknown => "unknown",
        }
    }
}

const MASTER_TIMEOUT: Duration = Duration::from_secs(3);
