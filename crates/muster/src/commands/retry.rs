//! `muster retry`: submits tasks again, under new numbers. Each task keeps its one outcome.
//!
//! The master repeats a failed task as it has recorded it. On the host that submitted the task, its
//! files are read again first, so that a corrected script counts. A task that the master has not
//! kept is submitted again from here, with the variables and predecessors that its submit had.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::io;
use std::process::{Command, Stdio};

use clap::Args;
use muster_frontend::describe::sandbox_path::local_path;
use muster_frontend::records::submitted_tasks::{SubmitRecorder, SubmittedTasks};
use muster_frontend::{Client, to_ranges};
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
/// They keep their variables and predecessors, and tasks that have failed because of them run again too. On the computer that
/// submitted them, their files are read again, so that corrections count. From elsewhere, they get the files that the master has
/// kept for a week. Prints the new ids.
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
    let (retry, mut tasks) = args.master.with_client(async |client| {
        let numbering = client.numbering().await?;
        let (mut submits, submitted_again) = RememberedSubmits::of_master(&name).read(&numbering);
        let mut tasks = select(client, (&text, &filter), &name, &numbering).await?;
        if filter.is_by_state() {
            tasks.retain(|task, record| {
                record.retried_as.is_none() && !submitted_again.contains(task)
            });
        }
        follow_retries(client, &mut tasks).await?;
        tasks.retain(|task, record| {
            if is_open(record) {
                eprintln!(" {task} has not ended, so it is not submitted again");
            }
            !is_open(record)
        });
        let followers = if text == "failed" || tasks.is_empty() {
            Vec::new()
        } else {
            add_followers(client, &args.master, &mut tasks).await?
        };
        client
            .check_room(QueueSize::of(tasks.len() as u64, 0))
            .await?;
        let selected = tasks.keys().map(|task| (*task, *task)).collect();
        submits.extend(RememberedSubmit::at_master(client, &selected).await?);
        let (address, master, can_amend) = (&args.master, numbering.master, client.keeps_submits());
        Ok((
            Retry {
                address,
                name: &name,
                master,
                submits,
                can_amend,
                followers,
            },
            tasks,
        ))
    })?;
    if tasks.is_empty() {
        eprintln!(" no such tasks");
        return Ok(ExitCode::Success);
    }
    let retried = retry.run(&tasks)?;
    for follower in retry
        .followers
        .iter()
        .filter(|task| !retried.contains_key(task))
    {
        tasks.remove(follower);
    }
    args.master
        .with_client(async |client| report((client, retry.master), &name, tasks, &retried))
}

type Records = BTreeMap<TaskId, TaskRecord>;
/// Tasks with their new numbers.
type NewNumbers = BTreeMap<TaskId, TaskId>;

/// A retry at one master.
struct Retry<'a> {
    address: &'a MasterAddressArgs,
    name: &'a str,
    master: MasterId,
    /// The submits that this computer has made of the tasks.
    submits: Vec<RememberedSubmit>,
    /// Whether the master takes new files for the tasks that it has kept.
    can_amend: bool,
    /// The tasks that were not selected, and have failed because of those that were.
    followers: Vec<TaskId>,
}

impl Retry<'_> {
    /// Runs the tasks again, and those that have failed because of them.
    fn run(&self, tasks: &Records) -> Result<NewNumbers, CommandError> {
        let is_kept = |record: &TaskRecord| {
            self.can_amend && record.state == TaskState::Failed && record.retried_as.is_none()
        };
        let (kept, others): (Records, Records) = tasks
            .clone()
            .into_iter()
            .partition(|(_, record)| is_kept(record));
        let mut retried = NewNumbers::new();
        // Predecessors have the smaller numbers, and come first.
        let is_kept_first = tasks
            .keys()
            .next()
            .is_some_and(|first| kept.contains_key(first));
        let amended = self.read_again(&kept, Reading::Files);
        if !is_kept_first {
            self.submit_again(&others, &amended, &mut retried)?;
        }
        self.repeat(&kept, (&NewNumbers::new(), &amended), &mut retried)?;
        let mut rest = if is_kept_first {
            others
        } else {
            Records::new()
        };
        rest.extend(
            kept.into_iter()
                .filter(|(task, _)| !retried.contains_key(task)),
        );
        self.submit_again(&rest, &amended, &mut retried)?;
        Ok(retried)
    }

    /// Submits tasks from here, and leaves those to the master for which that is impossible.
    fn submit_again(
        &self,
        tasks: &Records,
        amended: &NewNumbers,
        retried: &mut NewNumbers,
    ) -> Result<(), CommandError> {
        let submitted = self.read_again(tasks, Reading::Tasks);
        self.repeat(tasks, (&submitted, amended), retried)
    }

    fn repeat(
        &self,
        tasks: &Records,
        read: (&NewNumbers, &NewNumbers),
        retried: &mut NewNumbers,
    ) -> Result<(), CommandError> {
        if !tasks.is_empty() {
            let repeat = async |client: &Client| {
                retry_at_master((client, self.master), self.name, tasks, read).await
            };
            retried.extend(self.address.with_client(repeat)?);
        }
        Ok(())
    }

    /// Runs the commands of the submits for those tasks that were submitted here. Returns the tasks
    /// for which that has worked, with their new numbers if they have got any.
    fn read_again(&self, tasks: &Records, reading: Reading) -> NewNumbers {
        // A number is used anew by a new master, so the last submit counts.
        let submit_of = |task: TaskId| self.submits.iter().rposition(|it| it.row(task).is_some());
        let known = tasks
            .keys()
            .filter_map(|task| Some((submit_of(*task)?, *task)));
        let known: Vec<(usize, TaskId)> = known.collect();
        let (are_kept, mut read) = (reading == Reading::Files, NewNumbers::new());
        // In the order of their numbers, so that a task follows those for which it waits.
        for group in known
            .chunk_by(|a, b| a.0 == b.0)
            .flat_map(|it| it.chunks(RANGES_MAX))
        {
            let submit = &self.submits[group[0].0];
            let mut again = AgainTasks {
                are_kept,
                ..AgainTasks::default()
            };
            for (_, task) in group {
                // The master runs it again together with the task that has prevented it.
                let follows = matches!(tasks[task].failure, Some(Failure::Dependency(first)) if tasks.contains_key(&first) && !read.contains_key(&first));
                if are_kept || !follows {
                    again.tasks.insert(*task);
                }
            }
            let waits =
                |word: &String| word.starts_with("--after") || word.starts_with("--input-from");
            if !are_kept && submit.arguments.iter().any(waits) {
                again.replaced.clone_from(&read);
            }
            if !again.tasks.is_empty() {
                read.extend(parse_pairs(&run_submit(
                    submit,
                    &again,
                    self.address,
                    self.name,
                )));
            }
        }
        read
    }
}

/// What the command of a submit sends again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reading {
    /// Only the files, for tasks that the master has kept.
    Files,
    /// New tasks.
    Tasks,
}

/// Adds the tasks that have failed because of the selected ones, and returns them.
async fn add_followers(
    client: &Client,
    master: &MasterAddressArgs,
    tasks: &mut Records,
) -> Result<Vec<TaskId>, CommandError> {
    let mut prevented = Records::new();
    let add = |record: &TaskRecord| {
        if matches!(record.failure, Some(Failure::Dependency(_))) && record.retried_as.is_none() {
            prevented.insert(record.task, record.clone());
        }
        Ok(())
    };
    TaskFilter::parse("failed", master)?
        .for_each(client, add)
        .await?;
    let mut followers = Vec::new();
    for (task, record) in prevented {
        if matches!(record.failure, Some(Failure::Dependency(first)) if tasks.contains_key(&first))
            && tasks.insert(task, record).is_none()
        {
            followers.push(task);
        }
    }
    Ok(followers)
}

/// Replaces each task whose last retry has failed too by that retry, which its followers wait for.
async fn follow_retries(client: &Client, tasks: &mut Records) -> Result<(), CommandError> {
    let retry_of = |(task, record): (&TaskId, &TaskRecord)| Some((record.retried_as?, *task));
    // The selected task that each retry stands for.
    let mut open: NewNumbers = tasks.iter().filter_map(retry_of).collect();
    while !open.is_empty() {
        let mut next = NewNumbers::new();
        let follow = |record: &TaskRecord| {
            match (open.get(&record.task), record.retried_as) {
                (Some(selected), Some(new)) if new > record.task => {
                    next.insert(new, *selected);
                }
                (Some(selected), None) if record.state == TaskState::Failed => {
                    tasks.remove(selected);
                    tasks.insert(record.task, record.clone());
                }
                _ => {}
            }
            Ok(())
        };
        let retries = open.keys().map(|task| (*task, *task)).collect();
        TaskFilter::of(retries).for_each(client, follow).await?;
        open = next;
    }
    Ok(())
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
    (submitted, amended): (&NewNumbers, &NewNumbers),
) -> Result<NewNumbers, CommandError> {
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
        return Ok(submitted.clone());
    };
    let (mut added, mut kept) = (TaskSet::default(), TaskSet::default());
    for &(task, new) in &retried {
        let is_known = tasks.get(&task).is_some_and(|it| it.retried_as.is_some());
        if !is_known && !submitted.contains_key(&task) && added.insert(new) {
            if !amended.contains_key(&task) {
                kept.insert(new);
            }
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
    Ok(BTreeMap::from_iter(retried))
}

/// Prints the new numbers, and what to send for tasks that the master has not kept.
fn report(
    (client, master): (&Client, MasterId),
    name: &str,
    mut tasks: BTreeMap<TaskId, TaskRecord>,
    retried: &NewNumbers,
) -> Result<ExitCode, CommandError> {
    let (mut before, mut new) = (BTreeSet::new(), BTreeSet::new());
    for (task, again) in retried {
        let record = tasks.remove(task);
        if record.and_then(|record| record.retried_as) == Some(*again) {
            eprintln!(" {task} runs again as {again} already");
            continue;
        }
        // A task may have failed at once, before its predecessor was submitted again.
        if !new.remove(task) {
            before.insert(*task);
        }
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
fn run_submit(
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
