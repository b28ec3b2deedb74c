//! Parses the log that the `--joblog` option of Muster or GNU parallel writes.
//!
//! The log has one line per ended task. The tasks are simulated as submitted together, in the order
//! of the `Seq` column. The logged start times are ignored, because they resulted from the original
//! run's scheduling.

use std::collections::BTreeMap;

use super::columns::Header;
use super::table::{Columns, INPUT_MEANING, OUTPUT_MEANING, RUN_TIME_MEANING};
use super::{InvalidJobs, JobKind, ParsedJobs};
use crate::scenario::rows::Row;

/// Returns whether `text` is an unmodified job log: tab-separated and unquoted.
pub(super) fn is_unquoted(text: &str) -> bool {
    text.starts_with("Seq\tHost\tStarttime\tJobRuntime\t")
}

pub(super) fn has_columns(header: &Header) -> bool {
    header.find(&["Seq"]).and(header.find(&["JobRuntime"])).is_some()
}

pub(super) fn read(
    header: &mut Header,
    mut columns: Columns,
    rows: impl Iterator<Item = Row>,
    defaults: &JobKind,
) -> Result<ParsedJobs, InvalidJobs> {
    columns.id = header.take(&["Seq"], "identifier and order");
    columns.run_time = header.take(&["JobRuntime"], RUN_TIME_MEANING);
    columns.input = columns.input.or_else(|| header.take(&["Send"], INPUT_MEANING));
    columns.output = columns.output.or_else(|| header.take(&["Receive"], OUTPUT_MEANING));
    let command = header.take(&["Command"], "recognises repeated tasks");
    let exit_status = header.find(&["Exitval"]);
    // `latest` holds the last logged run of each task, by sequence number and command.
    let mut latest = BTreeMap::new();
    let mut parsed = ParsedJobs::of_rows(&header.names, rows, |parsed, row| {
        let number = row.value(columns.id, "a task number", |text| text.parse::<u64>().ok())?;
        let mut entry = columns.job(row, defaults)?;
        let has_failed = !matches!(row.text(exit_status), "" | "0");
        // The log writes 0 for sizes that it did not measure. Treat 0 as unknown, so that the
        // scenario's sizes apply.
        entry.job.input_bytes.take_if(|bytes| *bytes == 0);
        entry.job.output_bytes.take_if(|bytes| *bytes == 0);
        if latest.insert((number, row.text(command).to_owned()), (entry, has_failed)).is_some() {
            parsed.count_row("earlier runs of repeated tasks skipped");
        }
        Ok(())
    })?;
    for (entry, has_failed) in latest.into_values() {
        if has_failed {
            parsed.count_row("failed tasks that are simulated as successes with the same run time");
        }
        if entry.job.input_bytes.or(entry.job.output_bytes).is_none() {
            parsed.count_row("tasks without file sizes in the log (`muster sim from` has sizes, cores and memory)");
        }
        parsed.jobs.push(entry);
    }
    Ok(parsed)
}
