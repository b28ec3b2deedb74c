//! Retries a failed write to site storage without recomputing the outputs.
//!
//! A task can have its outputs written to a directory at a site. If that write fails, for example
//! because the disk is full, the task fails, but its outputs stay cached for a day. The retry is a
//! new task that takes those files as inputs, runs `true`, and declares them as outputs with the
//! same destinations.

use std::collections::BTreeMap;

use muster_proto::diagnostic::{CommandError, Diagnostic as _, ExitCode};
use muster_proto::outcome::{Failure, Outcome, OutcomeKind, ReturnedFile, RunResult};
use muster_proto::task::{
    Argv, Command, InputFile, InputKind, OutputFile, OutputLocation, OutputNeed, ReturnWhen,
    SiteDestination, TaskBody, Template,
};
use muster_proto::task_set::{TaskSet, describe_tasks};
use muster_proto::wire::WriteFailure::{CacheFull, NoRoom, NotWritable, Storage};
use muster_proto::{Resources, TaskId, tagged};
use muster_study::records::recorded_tasks::{RecordedTasks, TaskInRun};
use muster_study::records::run_record::KeptOutputs;
use muster_study::records::submitted_tasks::{RunPart, add_to_run};
use muster_study::study::{History, Standings};

use crate::Client;
use crate::studies::load_standings;

/// Returns the outputs to record for a task that failed only because they could not be written to
/// site storage.
pub(super) fn kept_outputs(outcome: &Outcome) -> Option<KeptOutputs> {
    let OutcomeKind::Ran { ran: run_result, .. } = &outcome.kind else {
        return None;
    };
    // Only these failures are retried. If the site refused to overwrite an existing file, for
    // example, a retry could destroy that file.
    matches!(
        run_result.result,
        Err(Failure::NotStored(_, NoRoom | Storage | CacheFull | NotWritable))
    )
    .then(|| KeptOutputs::of(run_result, Vec::new(), |output| output.location.is_at_site()))
}

/// Submits a new task for each of `tasks` whose write to site storage failed. Skips tasks that were
/// already retried or whose outputs are gone. Returns a map from failed task to new task.
///
/// # Errors
/// Fails if the master cannot be reached, or the records cannot be read or written.
pub async fn store_again(
    client: &Client,
    tasks: &TaskSet,
) -> Result<BTreeMap<TaskId, TaskId>, CommandError> {
    let mut records = RecordedTasks::open(client.master_id())?;
    let mut retries = BTreeMap::new();
    // `unplaced` lists the tasks with outputs that could not be written, locally or at a site.
    let unplaced = records.submitted.unplaced(&client.known_numbering(), tasks);
    let unstored = TaskSet::from_iter(unplaced.iter().flat_map(|(tasks, _)| tasks.ranges()));
    let mut standings = Standings::default();
    let mut failed_by_latest = BTreeMap::new();
    load_standings(&mut standings, client, &unstored, History::Recent).await?;
    for task in unstored.difference(&standings.dismissed).tasks() {
        let latest = standings
            .successor(task)
            .map_or(Some(task), |successor| successor.task.filter(|_| !successor.is_other_row));
        failed_by_latest.extend(latest.map(|latest| (latest, task)));
    }
    for (latest_task, failed) in failed_by_latest {
        let Some(recorded) = records.find(&client.known_numbering(), latest_task)? else {
            continue;
        };
        let Some((template, body)) = build_store_task(recorded) else {
            continue;
        };
        let new_task = match client.submit(&template, vec![body]).await {
            // The submit was refused, so skip the task. Its outputs may be gone, there may be too
            // many, or the site may still reject them.
            Err(error) if error.exit_code() != ExitCode::Unreachable => continue,
            // The reply lists id ranges. Take the id of the only task.
            submitted => submitted?[0].0,
        };
        add_to_run(
            &client.known_numbering(),
            RunPart { run: recorded.run.number, read_at: recorded.read_at },
            [(new_task, recorded.number)],
        )?;
        records.submitted.note_retried(&client.known_numbering(), &[latest_task])?;
        retries.insert(failed, new_task);
    }
    Ok(retries)
}

/// Returns a message about the tasks that [`store_again`] has submitted, if any.
pub fn describe_stored_again(retries: &BTreeMap<TaskId, TaskId>) -> Option<String> {
    (!retries.is_empty()).then(|| {
        let failed = describe_tasks(&crate::to_ranges(retries.keys().copied()));
        format!(
            "{failed}: writing the kept outputs to the site's storage, without computing them again"
        )
    })
}

/// Builds the task that repeats the write: its settings (`Template`) and its files (`TaskBody`).
fn build_store_task(recorded: TaskInRun<'_>) -> Option<(Template, TaskBody)> {
    let run_result: RunResult = tagged::read(&recorded.end?.kept.as_ref()?.result).ok()?;
    let destinations = &recorded.planned?.destinations;
    let start = &recorded.run.start;
    let input = |output: &ReturnedFile| InputFile {
        name: output.name.clone(),
        file: output.file,
        kind: if output.executable { InputKind::Program } else { InputKind::Data },
    };
    let mut files = Vec::new();
    let mut file_destinations = Vec::new();
    for (file, place) in
        destinations.iter().flat_map(|destination| destination.files_of(&run_result))
    {
        files.push(file);
        file_destinations.push(SiteDestination { name: file.name.clone(), place: place? });
    }
    let output = |file: &&ReturnedFile| OutputFile {
        name: file.name.clone(),
        need: OutputNeed::Present,
        when: ReturnWhen::Success,
        location: OutputLocation::Site,
    };
    let body = TaskBody {
        inputs: files.iter().copied().map(input).collect(),
        outputs: files.iter().map(output).collect(),
        destinations: Some(file_destinations)
            .filter(|file_destinations| !file_destinations.is_empty())?
            .into(),
        ..TaskBody::default()
    };
    let template = Template {
        command: Command::Exec(Argv::new(&["true"]).ok()?),
        resources: Resources::cores(1),
        category: "store-again".to_owned(),
        excluded: start.excluded.clone(),
        ..Template::default()
    };
    Some((template, body))
}
