//! Reads the log that `--joblog` writes, in Muster or in GNU parallel.
//!
//! The log has a line for each task that has ended. The tasks were submitted together, in the order
//! of the column `Seq`. Their start times are a result of the recorded run, and are ignored.

use std::collections::BTreeMap;

use super::columns::{Header, Row};
use super::table::{BYTES_IN, BYTES_OUT, Columns, SECONDS};
use super::{FoundJobs, InvalidJobs, JobKind};

/// Whether a text is a job log as it was written, with tabs and without quotes.
pub(super) fn is_unquoted(text: &str) -> bool {
    text.starts_with("Seq\tHost\tStarttime\tJobRuntime\t")
}

pub(super) fn has_columns(header: &Header) -> bool {
    header
        .find(&["Seq"])
        .and(header.find(&["JobRuntime"]))
        .is_some()
}

pub(super) fn read(
    header: &mut Header,
    mut columns: Columns,
    rows: impl Iterator<Item = Row>,
    usual: &JobKind,
) -> Result<FoundJobs, InvalidJobs> {
    columns.id = header.take(&["Seq"], "identifier and order");
    columns.run_time = header.take(&["JobRuntime"], SECONDS);
    columns.input = columns.input.or_else(|| header.take(&["Send"], BYTES_IN));
    columns.output = columns
        .output
        .or_else(|| header.take(&["Receive"], BYTES_OUT));
    let command = header.take(&["Command"], "recognises repeated tasks");
    let exit_status = header.find(&["Exitval"]);
    let (mut found, mut latest) = (FoundJobs::default(), BTreeMap::new());
    for row in rows {
        if command.is_some_and(|column| row.cells.len() <= column) {
            found.count("incomplete lines skipped");
            continue;
        }
        let number = row.value(columns.id, "a task number", |text| text.parse::<u64>().ok())?;
        let mut listed = columns.job(&row, usual)?;
        let has_failed = !matches!(row.text(exit_status), "" | "0");
        // The log has 0 for files that it does not count, so the sizes of the scenario apply.
        listed.job.input_bytes.take_if(|bytes| *bytes == 0);
        listed.job.output_bytes.take_if(|bytes| *bytes == 0);
        if latest
            .insert((number, row.text(command).to_owned()), (listed, has_failed))
            .is_some()
        {
            found.count("earlier runs of repeated tasks skipped");
        }
    }
    for (listed, has_failed) in latest.into_values() {
        if has_failed {
            found.count("failed tasks that are simulated as successes with the same run time");
        }
        if listed.job.input_bytes.or(listed.job.output_bytes).is_none() {
            found.count("tasks without file sizes in the log (`muster sim from` has sizes, cores and memory)");
        }
        found.jobs.push(listed);
    }
    Ok(found)
}
