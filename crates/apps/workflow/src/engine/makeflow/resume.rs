//! Reads a workflow's log to find out which rules earlier runs have completed.

use std::path::Path;

use crate::makeflow::log::{self, Logged, RuleStamp, RuleState, fingerprint, name_hash};
use crate::makeflow::up_to_date::{
    RuleStatus, last_success, stamp_of_directories, stamp_of_inputs, stamp_of_outputs, up_to_date,
};
use crate::makeflow::{Graph, Makeflow};
use muster_proto::diagnostic::CommandError;

use super::file_log::{FileLog, decimals_of, now_us};
use super::host_files::HostFiles;
use super::nesting::Nesting;
use super::outputs::Outputs;

/// Opens the log and records the start of a run. Returns the log, the record of which files each
/// rule created, and each rule's status.
///
/// # Errors
/// Fails if the log cannot be read or written, or another run has locked it.
pub fn open_log<'a>(
    path: &Path,
    makeflow: &'a Makeflow,
    graph: &'a Graph,
    nesting: &Nesting,
) -> Result<(FileLog, Outputs<'a>, Vec<RuleStatus>), CommandError> {
    let (mut log, mut logged) = FileLog::open(path, makeflow, nesting)?;
    let (outputs, statuses, lines) = read_outputs(path, makeflow, graph, &mut logged);
    log.write(&format!(
        "{lines}{}# STARTED {}\n",
        log::run_start_line(decimals_of(path)),
        now_us()
    ))?;
    Ok((log, outputs, statuses))
}

/// Returns which files each rule created, each rule's status, and the lines that bring a log of
/// another format up to date.
pub fn read_outputs<'a>(
    log: &Path,
    makeflow: &'a Makeflow,
    graph: &'a Graph,
    logged: &mut Logged,
) -> (Outputs<'a>, Vec<RuleStatus>, String) {
    let mut files = HostFiles::new(makeflow, log);
    let statuses = up_to_date(makeflow, graph, logged, &mut files);
    let mut outputs = Outputs::new(makeflow, graph, logged);
    let lines =
        convert_inherited_entries(makeflow, graph, logged, &statuses, &mut outputs, &mut files);
    (outputs, statuses, lines)
}

/// Converts log entries without file states, such as Makeflow's, to the current format. Returns
/// the lines to append.
///
/// Such entries lack two things: which files a rule owns, for example within an output directory,
/// and the rule's stamp (hashes of the state of its inputs and outputs). Both are inferred from the
/// current files.
fn convert_inherited_entries(
    makeflow: &Makeflow,
    graph: &Graph,
    logged: &Logged,
    statuses: &[RuleStatus],
    outputs: &mut Outputs<'_>,
    files: &mut HostFiles<'_>,
) -> String {
    let mut lines = String::new();
    let inherited = &logged.inherited;
    let outdated_count = statuses.iter().filter(|status| **status == RuleStatus::Outdated).count();
    for number in graph.order() {
        let rule = &makeflow.rules[number as usize];
        let unstamped_success =
            last_success(makeflow, logged, number).filter(|success| success.stamp.is_none());
        let has_recorded_outputs =
            outputs.names(number).any(|name| outputs.owned.contains_key(&name_hash(name)));
        // Decide whether the rule ran under the old format. If Makeflow logged output names, look
        // for the rule's outputs among them. Otherwise look for the rule's number, unless a
        // `# MUSTER` line shows that the entries are already in the current format.
        let has_run = if inherited.files.is_empty() {
            inherited.rules.contains(&number) && !inherited.has_muster_line
        } else {
            outputs.names(number).any(|name| inherited.files.contains_key(&name_hash(name)))
        };
        if !has_recorded_outputs && (has_run || unstamped_success.is_some()) {
            let has_ended =
                !logged.running.contains_key(&number) && inherited.rules.contains(&number);
            let last_us = if has_ended { inherited.until_us } else { u64::MAX };
            // The start and end of the period in which the rule may have written files.
            let period_us = [
                inherited.since_us.unwrap_or_else(now_us),
                unstamped_success.map_or(last_us, |success| success.at_us),
            ];
            lines += &outputs.infer_ownership(number, period_us);
        }
        if unstamped_success.is_some() && statuses[number as usize] != RuleStatus::Outdated {
            let stamp = RuleStamp {
                inputs: stamp_of_inputs(makeflow, graph, number, files),
                outputs: stamp_of_outputs(makeflow, rule, &outputs.owned, files),
                directories: stamp_of_directories(makeflow, graph, rule, files),
                read_us: now_us(),
            };
            let complete = statuses.len() - outdated_count;
            let counts =
                log::RuleCounts { waiting: outdated_count, complete, running: 0, failed: 0 };
            lines += &log::line(now_us(), number, RuleState::Complete, 0, counts);
            lines += &stamp.lines(number, fingerprint(makeflow, rule));
        }
    }
    lines
}
