//! Repairs the local index of submitted tasks after a command was killed while submitting.
//!
//! The master may have accepted tasks whose ids the command never recorded. Without the ids,
//! `--resume` would start the tasks a second time, and `muster wait` would not record their
//! results.

use std::collections::BTreeSet;

use muster_proto::diagnostic::CommandError;
use muster_proto::task_set::tasks_of;
use muster_study::dirs;
use muster_study::records::last_submit::SubmitProgress;
use muster_study::records::run_record::RunRecord;
use muster_study::records::submitted_tasks::{RunPart, SubmittedTasks, add_to_run};

use crate::Client;

/// Asks the master for the tasks of interrupted submits, adds them to the index, and returns the
/// index.
pub async fn complete_index(client: &Client) -> Result<SubmittedTasks, CommandError> {
    let mut index = SubmittedTasks::read(client.numbering().await?.master)?;
    let state = dirs::state()?;
    let mut seen_keys = BTreeSet::new();
    // The master identifies a submit by a key, and a resumed command may reuse an earlier command's
    // key. Unrecorded tasks belong to the newest command with their key, so go from newest to
    // oldest and handle each key once.
    for command in index.commands.iter().rev() {
        if let Some((key, run)) = command.key.zip(command.run)
            && seen_keys.insert(key)
            && command.progress == SubmitProgress::Begun
            && matches!(RunRecord::open(&state, run), Ok(Some(record)) if !record.is_running)
            && let Some(submit) = client.submit_by_key(key).await?
        {
            // Pair each task id with its row in the command's argument list. `submit.runs` holds
            // ranges of consecutive ids, each with its first row. The master counts rows from 0,
            // and the local record counts them from 1.
            let numbered_tasks = submit
                .runs
                .iter()
                .flat_map(|rows| tasks_of(rows.range()).zip(rows.row.saturating_add(1)..=u64::MAX));
            let unrecorded = numbered_tasks
                .filter(|(task, _)| index.place_in_run(&client.known_numbering(), *task).is_none());
            add_to_run(&client.known_numbering(), RunPart::of(run), unrecorded)?;
        }
    }
    index.read_new_lines()?;
    Ok(index)
}
