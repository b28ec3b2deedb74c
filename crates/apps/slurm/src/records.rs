//! Keeps a local record of submitted Slurm jobs.
//!
//! A master can lose jobs, for example when it is restored from a backup. With the local record, a
//! command that names a lost job fails, instead of acting on a different job with the same number
//! (guarantee M11).

use anyhow::{Context as _, Result, bail};
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::task::Template;
use muster_proto::task_set::{TaskRange, TaskSet};
use muster_session::{Client, ClientError, NewTasks};
use muster_study::records::submitted_tasks::{SubmitHistory, SubmitRecorder};

use crate::project;

/// Submits the tasks of one job, and records them. Returns the (first, last) task IDs. The first ID
/// is the job number.
pub async fn submit(client: &Client, template: &Template, tasks: NewTasks) -> Result<TaskRange> {
    let name = project::name()?;
    let master = client.numbering().await?.master;
    let tasks = client.submit_rows(template, tasks).await?.pop();
    let tasks = tasks.context("the master returned no task number for the job")?;
    let write_record = || -> Result<(), CommandError> {
        Ok(SubmitRecorder::begin(master, &name, client.address())?.add(
            &client.known_numbering(),
            tasks,
            |_| None,
        )?)
    };
    // Only warn on failure, because jobs may call `sbatch` on hosts whose home directory is
    // read-only.
    if let Err(error) = write_record() {
        eprintln!(
            "warning: cannot record job {} locally, so Muster will not notice if the master loses \
             it: {error}",
            tasks.0.0
        );
    }
    Ok(tasks)
}

/// Fails if the master has lost any of these jobs.
pub async fn check_not_lost(client: &Client, numbers: impl Iterator<Item = u64>) -> Result<()> {
    let numbering = client.numbering().await?;
    let history = SubmitHistory::read(&project::name()?, &numbering).ok();
    let recorded_as_lost = history.as_ref().map(SubmitHistory::lost).unwrap_or_default();
    // A restored master skips the task IDs that it may have handed out after its backup.
    let is_lost = |task: &TaskId| recorded_as_lost.contains(*task) || numbering.is_skipped(*task);
    let lost = numbers.map(TaskId).filter(is_lost);
    let lost: TaskSet = lost.map(|task| (task, task)).collect();
    if let Some((task, _)) = lost.ranges().next() {
        history.inspect(|history| history.mark_loss_reported(&lost));
        bail!(ClientError::TasksLost { task });
    }
    Ok(())
}
