//! The part of `muster submit` that serves `muster retry`: remembers the arguments of a submit, and
//! selects the rows that are submitted again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::{env, io};

use crate::submitted::RememberedSubmit;
use muster_frontend::Client;
use muster_frontend::describe::ensemble::{Ensemble, InputFiles};
use muster_frontend::describe::sandbox_path::local_path;
use muster_frontend::submit::submit_ensemble::{
    SUBMITTED_PARTS_MAX, SubmitOptions, SubmittedPart, submit_ensemble,
};
use muster_proto::diagnostic::CommandError;
use muster_proto::numbering::TaskIdentity;
use muster_proto::task_record::TaskRecord;
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::{TaskId, os_text};
use tokio::sync::{mpsc, watch};

use crate::output::print;
use crate::submitted::RememberedSubmits;
use crate::submitted::SubmitContext;
use crate::submitted::TaskRows;
use crate::task_list::{TaskFilter, is_same_command};

/// Returns a line for each of the tasks `again`, whose rows these are in order: its number and its
/// new one.
pub fn pair_with_new(again: &[TaskId], rows: &TaskRows) -> String {
    let pair = |new: TaskId| {
        let row = usize::try_from(rows.row(new)?).ok()?;
        Some(format!("{} {}\n", again.get(row)?.0, new.0))
    };
    rows.ranges()
        .into_iter()
        .flat_map(tasks_of)
        .filter_map(pair)
        .collect()
}

/// What is recorded of tasks that run again.
pub struct EarlierTasks {
    records: BTreeMap<TaskId, TaskRecord>,
    submits: Vec<RememberedSubmit>,
}

impl EarlierTasks {
    /// Reads the records of tasks, and the submits that this computer has made of them.
    pub async fn read(
        client: &Client,
        name: &str,
        tasks: &TaskSet,
    ) -> Result<EarlierTasks, CommandError> {
        let mut records = BTreeMap::new();
        let add = |record: &TaskRecord| {
            records.insert(record.task, record.clone());
            Ok(())
        };
        TaskFilter::of(tasks.ranges().collect())
            .for_each(client, add)
            .await?;
        let (mut submits, _) = RememberedSubmits::of_master(name).read(&client.numbering().await?);
        submits.retain(|submit| records.keys().any(|task| submit.row(*task).is_some()));
        submits.extend(RememberedSubmit::at_master(client, tasks).await?);
        Ok(EarlierTasks { records, submits })
    }

    /// Returns what the arguments of their submit meant then.
    pub fn context(&self) -> Option<SubmitContext> {
        self.submits.last()?.context.clone()
    }
}

/// Sends the master the files of the selected rows, for the retry of `tasks`. Prints those tasks
/// whose files could be read, each paired with itself.
pub async fn amend(
    client: &Client,
    ensemble: Ensemble,
    tasks: Vec<TaskId>,
) -> Result<(), CommandError> {
    let mut read: BTreeMap<u64, TaskId> = (0..).zip(tasks.iter().copied()).collect();
    if ensemble.in_place().is_none() {
        let (sender, mut parts) = mpsc::channel::<SubmittedPart>(SUBMITTED_PARTS_MAX);
        let (stop, ensemble) = (watch::Sender::new(false), Arc::new(ensemble));
        let options = SubmitOptions {
            amends: tasks,
            ..SubmitOptions::default()
        };
        let drop_unreadable = async {
            while let Some(part) = parts.recv().await {
                for (row, _) in part.unreadable {
                    read.remove(&row);
                }
            }
        };
        let sent = submit_ensemble(client, (&ensemble, options), stop.subscribe(), sender);
        tokio::join!(sent, drop_unreadable).0?;
    }
    let lines: Vec<String> = read
        .values()
        .map(|task| format!("{0} {0}\n", task.0))
        .collect();
    print(&lines.concat()).map(drop)
}

/// Keeps only those rows of the ensemble that the tasks were when they were submitted, and returns these tasks. Tasks whose
/// arguments came from a pipe or have changed since are left out, and so are those whose inputs are gone.
pub fn select_again(
    ensemble: &mut Ensemble,
    earlier: EarlierTasks,
    table: Option<u64>,
) -> Vec<TaskId> {
    let EarlierTasks { records, submits } = earlier;
    // The new tasks join their submit, and share its limits.
    if let Some(key) = submits.last().and_then(|submit| submit.key) {
        ensemble.join_submit(key);
    }
    let has_other_table = submits
        .iter()
        .any(|it| it.table.is_some() && it.table != table);
    let values = ensemble.parse_placeholders("{}");
    let (mut left, mut rows) = (Vec::new(), Vec::new());
    let mut files = InputFiles::with_hash_cache();
    for (task, record) in records {
        let row = submits.iter().rev().find_map(|submit| submit.row(task));
        let row = row.filter(|row| *row < ensemble.task_count());
        let is_same = |row: &u64| is_same_command(&record, &ensemble.command_of(*row));
        // In a table that has changed, only a command with all values of a row identifies it.
        let is_identified = |row: &u64| {
            let is_in_command = |value| record.command.iter().any(|word| word.contains(value));
            !has_other_table
                || ensemble
                    .fill(&values, *row)
                    .split_whitespace()
                    .all(is_in_command)
        };
        if let Some(row) = row.filter(is_same).filter(is_identified)
            && !lacks_input(ensemble, row, &record, &mut files)
        {
            left.push(task);
            rows.push(row);
        }
    }
    ensemble.select(rows);
    left
}

/// Returns a digest of the values of all rows.
pub fn table_digest(ensemble: &Ensemble) -> u64 {
    let (values, mut hasher) = (ensemble.parse_placeholders("{}"), blake3::Hasher::new());
    for row in 0..ensemble.task_count() {
        hasher
            .update(ensemble.fill(&values, row).as_bytes())
            .update(&[0]);
    }
    let mut digest = [0; 8];
    hasher.finalize_xof().fill(&mut digest);
    u64::from_le_bytes(digest)
}

/// Returns the arguments of this command as `muster retry` repeats them.
pub fn own_arguments(is_again: bool) -> Vec<String> {
    // `--again` and its value come first.
    let arguments = env::args_os().skip(if is_again { 4 } else { 2 });
    arguments
        .map(|word| os_text::encode(word.as_encoded_bytes()).into_owned())
        .collect()
}

/// Remembers in a file how the tasks `rows` were submitted, and which tasks they run again.
pub fn remember_arguments(
    (name, arguments): (&str, (Vec<String>, SubmitContext)),
    (ensemble, rows): (&Ensemble, &TaskRows),
    last: Option<TaskIdentity>,
    again: &[TaskId],
) -> io::Result<()> {
    let submits = RememberedSubmits::of_master(name);
    submits.add(arguments, rows, last, |at| ensemble.number_of(at) - 1)?;
    if !again.is_empty() {
        submits.add_retried(again.iter().copied())?;
    }
    Ok(())
}

/// Whether the task of `row` would lack an input that its command names: a word whose file is gone
/// counts as plain text.
fn lacks_input(ensemble: &Ensemble, row: u64, record: &TaskRecord, files: &mut InputFiles) -> bool {
    let is_gone = |name: &&String| {
        let top = name.split('/').next().unwrap_or(name);
        let is_named = |path: &str| record.command.iter().any(|word| word.contains(path));
        [top, name]
            .iter()
            .any(|path| is_named(path) && !local_path(path).exists())
    };
    let gone: Vec<&String> = record.inputs.iter().filter(is_gone).collect();
    if gone.is_empty() {
        return false;
    }
    // An option may give such a name to another file. The submit reports errors of those.
    let (Ok(template), Ok(tasks)) = (
        ensemble.template(files),
        ensemble.tasks(files, row..row + 1),
    ) else {
        return false;
    };
    let own = tasks.value.iter().flat_map(|task| &task.inputs);
    let inputs = own.chain(&template.value.inputs);
    !gone
        .iter()
        .all(|name| inputs.clone().any(|input| input.name.to_string() == **name))
}
