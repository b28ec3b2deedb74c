//! `muster retry`: submits tasks again, under new numbers. Each task keeps its one outcome.
//!
//! On the host that submitted them, their files are read anew, so that a corrected script counts. Otherwise the master runs
//! them with the files that it has kept.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::io;
use std::process::{Command, Stdio};

use clap::Args;
use muster_client::sandbox_path::local_path;
use muster_client::submitted_tasks::{SubmitRecorder, SubmittedTasks};
use muster_client::{Client, to_ranges};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::limits::RANGES_MAX;
use muster_proto::numbering::Numbering;
use muster_proto::outcome::Failure;
use muster_proto::task_record::{TaskRecord, TaskState};
use muster_proto::task_set::TaskSet;
use muster_proto::wire::QueueSize;
use muster_proto::{MasterId, TaskId};
use muster_report::escape::escape_control;

use crate::args::{MasterAddressArgs, TaskSelector, describe_tasks, existing_tasks, format_ranges};
use crate::output::{print, shell_quote};
use crate::submitted::LastSubmit;
use crate::submitted::{AgainTasks, RememberedSubmit, RememberedSubmits};
use crate::task_list::TaskFilter;

/// Submit tasks again, such as those that have failed
///
/// In the directory where they were submitted, their files are read again, so that corrections count. From elsewhere, they get
/// the files that the master has kept for a week. Prints the new ids.
#[derive(Args, Debug)]
pub struct RetryArgs {
    /// failed (without those that run again already), cancelled, or tasks such as 17, 1-10, last or @fold
    #[arg(default_value = "failed", value_name = "TASKS")]
    tasks: Vec<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// Submits the selected tasks again.
pub fn retry(args: &RetryArgs) -> Result<ExitCode, CommandError> {
    let name = args.master.name()?;
    let text = args.tasks.join(",");
    let filter = TaskFilter::parse(&text, &args.master)?;
    let (master, submits, mut tasks) = args.master.with_client(async |client| {
        let numbering = client.numbering().await?;
        let (mut submits, submitted_again) = RememberedSubmits::of_master(&name).read(&numbering);
        let mut tasks = select(client, (&text, &filter), &name, &numbering).await?;
        if filter.is_by_state() {
            tasks.retain(|task, record| {
                record.retried_as.is_none() && !submitted_again.contains(task)
            });
        }
        let ended = tasks.values().filter(|record| !is_open(record));
        client
            .check_room(QueueSize::of(ended.count() as u64, 0))
            .await?;
        let selected = tasks.keys().map(|task| (*task, *task)).collect();
        submits.extend(RememberedSubmit::at_master(client, &selected).await?);
        Ok((numbering.master, submits, tasks))
    })?;
    tasks.retain(|task, record| {
        let is_open = is_open(record);
        if is_open {
            eprintln!(" {task} has not ended, so it is not submitted again");
        }
        !is_open
    });
    if tasks.is_empty() {
        eprintln!(" no such tasks");
        return Ok(ExitCode::Success);
    }
    let submitted = submit_all_again(&submits, &tasks, (&args.master, &name));
    args.master.with_client(async |client| {
        let retried = retry_at_master((client, master), &name, &tasks, &submitted).await?;
        report((client, master), &name, tasks, &retried)
    })
}

/// Submits those tasks again whose files can be read here. Returns their new numbers.
fn submit_all_again(
    submits: &[RememberedSubmit],
    tasks: &BTreeMap<TaskId, TaskRecord>,
    (master, name): (&MasterAddressArgs, &str),
) -> BTreeMap<TaskId, TaskId> {
    // A number is used anew by a new master, so the last submit counts.
    let submit_of = |task: TaskId| submits.iter().rposition(|it| it.row(task).is_some());
    let known = tasks
        .keys()
        .filter_map(|task| Some((submit_of(*task)?, *task)));
    let known: Vec<(usize, TaskId)> = known.collect();
    let mut submitted = BTreeMap::new();
    // In the order of their numbers, so that a task follows those for which it waits.
    for group in known
        .chunk_by(|a, b| a.0 == b.0)
        .flat_map(|it| it.chunks(RANGES_MAX))
    {
        let (mut again, mut has_waited) = (AgainTasks::default(), false);
        for (_, task) in group {
            if let Some(Failure::Dependency(first)) = tasks[task].failure {
                // The master runs it again together with the task that has prevented it.
                if tasks.contains_key(&first) && !submitted.contains_key(&first) {
                    continue;
                }
                has_waited = true;
            }
            again.tasks.insert(*task);
        }
        if has_waited {
            again.replaced.clone_from(&submitted);
        }
        if !again.tasks.is_empty() {
            let printed = submit_again(&submits[group[0].0], &again, master, name);
            submitted.extend(parse_pairs(&printed));
        }
    }
    submitted
}

fn is_open(record: &TaskRecord) -> bool {
    matches!(record.state, TaskState::Waiting | TaskState::Running)
}

/// Returns the records of the selected tasks.
async fn select(
    client: &Client,
    (text, filter): (&str, &TaskFilter),
    name: &str,
    numbering: &Numbering,
) -> Result<BTreeMap<TaskId, TaskRecord>, CommandError> {
    if TaskSelector::parse(text).is_ok() {
        existing_tasks(text, name, numbering)?;
    }
    let mut tasks = BTreeMap::new();
    let add = |record: &TaskRecord| {
        tasks.insert(record.task, record.clone());
        Ok(())
    };
    filter.for_each(client, add).await?;
    Ok(tasks)
}

/// Lets the master run those of `tasks` again that are not `submitted` under a new number, and the
/// tasks that have failed because of any. Returns the new numbers of all.
async fn retry_at_master(
    (client, master): (&Client, MasterId),
    name: &str,
    tasks: &BTreeMap<TaskId, TaskRecord>,
    submitted: &BTreeMap<TaskId, TaskId>,
) -> Result<Vec<(TaskId, TaskId)>, CommandError> {
    let mut earlier = SubmittedTasks::read(master)?;
    let mut recorder = SubmitRecorder::begin(client, name, master)?;
    recorder.hold_results();
    // The master must know the replaced tasks before it runs those that wait for them.
    let mut selected: Vec<_> = submitted
        .iter()
        .map(|(task, new)| (*task, Some(*new)))
        .collect();
    let others = tasks.keys().filter(|task| !submitted.contains_key(task));
    selected.extend(others.map(|task| (*task, None)));
    let Some(retried) = client.retry(&selected).await? else {
        // A master of wire version 1 has only those that were submitted from here.
        return Ok(submitted.clone().into_iter().collect());
    };
    let mut kept = TaskSet::default();
    for &(task, new) in &retried {
        let is_known = tasks.get(&task).is_some_and(|it| it.retried_as.is_some());
        if !is_known && !submitted.contains_key(&task) && kept.insert(new) {
            let dir = earlier.output_dir(client, task)?;
            let described = earlier.description(client, task);
            recorder.describe(described.map(|(_, it)| it.clone()).unwrap_or_default());
            recorder.add(client, (new, new), |_| dir.clone())?;
        }
    }
    if !kept.is_empty() {
        let kept = format_ranges(&Vec::from_iter(kept.ranges()));
        eprintln!(" {kept}: with the files that the master has kept");
    }
    // It may be asked for one task twice: by its number, and as one that waited for another.
    Ok(BTreeMap::from_iter(retried).into_iter().collect())
}

/// Prints the new numbers, and what to send for tasks that the master has not kept.
fn report(
    (client, master): (&Client, MasterId),
    name: &str,
    mut tasks: BTreeMap<TaskId, TaskRecord>,
    retried: &[(TaskId, TaskId)],
) -> Result<ExitCode, CommandError> {
    let (mut before, mut new) = (BTreeSet::new(), BTreeSet::new());
    for (task, again) in retried {
        let record = tasks.remove(task);
        if record.and_then(|record| record.retried_as) == Some(*again) {
            eprintln!(" {task} runs again as {again} already");
            continue;
        }
        before.insert(*task);
        new.insert(*again);
    }
    let partial = tasks.values().filter(|record| record.is_partial);
    let partial = to_ranges(partial.map(|record| record.task));
    if !partial.is_empty() {
        eprintln!(
            " {}: the master has kept neither command nor files",
            describe_tasks(&partial)
        );
    }
    for (task, record) in tasks.iter().filter(|(_, record)| !record.is_partial) {
        let command = escape_control(&shell_quote(&record.command));
        let inputs = match &record.inputs[..] {
            [] => String::new(),
            inputs => format!("; its files were {}", escape_control(&inputs.join(", "))),
        };
        eprintln!(" {task} is not kept any more: submit it again, as {command}{inputs}");
    }
    if !new.is_empty() {
        let (before, new) = (to_ranges(before), to_ranges(new));
        LastSubmit::write(client, (name, master), &new)?;
        let new = format_ranges(&new);
        eprintln!(" {new} run again what {} ran", format_ranges(&before));
        print(&format!("{new}\n"))?;
    }
    Ok(match tasks.is_empty() {
        true => ExitCode::Success,
        false => ExitCode::Failed,
    })
}

/// Parses what `muster submit --again` prints: tasks with their new numbers.
fn parse_pairs(printed: &str) -> BTreeMap<TaskId, TaskId> {
    let pairs = printed.lines().filter_map(|line| {
        let (task, new) = line.split_once(' ')?;
        Some((TaskId(task.parse().ok()?), TaskId(new.parse().ok()?)))
    });
    pairs.collect()
}

/// Runs the command of a submit for some of its tasks, and returns what it printed. What it does not submit is left to the
/// master.
fn submit_again(
    submit: &RememberedSubmit,
    again: &AgainTasks,
    master: &MasterAddressArgs,
    name: &str,
) -> String {
    let directory = local_path(&submit.directory);
    let run = || -> io::Result<String> {
        let mut command = Command::new(env::current_exe()?);
        command.args(["submit", "--again", &again.to_argument()]);
        command.args(submit.arguments.iter().map(|word| local_path(word)));
        command.current_dir(&directory);
        command.stdin(Stdio::null()).stderr(Stdio::null());
        if master.master.is_none() {
            command.env("MUSTER_PROJECT", name);
        }
        let output = command.output()?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    };
    run().unwrap_or_else(|error| {
        tracing::debug!(%error, directory = %directory.display(), "the files are not read anew");
        String::new()
    })
}
