//! Resumes a run at a running master without submitting a task twice.
//!
//! The key of a run's submit is derived from its job log. The master keeps a digest with each task,
//! and a task of a killed run is taken up only if the same one would be submitted now.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_frontend::describe::ensemble::{Ensemble, InputFiles, TaskDigests};
use muster_frontend::records::resume_file::ResumeFile;
use muster_proto::earlier_work::{EarlierTask, Resumed, runs_again};
use muster_transport::tasks::spawn_blocking;

use muster_frontend::records::signer::random_key;
use muster_frontend::submit::submit_ensemble::SubmittedPart;
use muster_frontend::{Client, NewTasks};
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::submit::{RowRun, SubmitKey};
use muster_proto::task::Template;
use muster_proto::task_set::TaskSet;

use super::job_log::JobLog;
use crate::args::describe_tasks;
use crate::error::SystemError;

/// The beginning of a run at a running master.
#[derive(Debug, Default)]
pub struct Resumption {
    /// The tasks that the master has already. The ensemble marks them as submitted.
    pub taken_up: Vec<SubmittedPart>,
    /// The file for the run's tasks, if the master keeps no submits.
    pub file: Option<ResumeFile>,
}

/// Gives an ensemble its submit at the master `name`, and takes up the tasks of a killed run.
/// Without `takes_up`, these are discarded.
///
/// # Errors
/// The master cannot be reached, or a file that all tasks need cannot be read.
pub async fn begin(
    client: &Client,
    name: &str,
    job_log: &JobLog,
    resumed: Resumed,
    takes_up: bool,
    mut ensemble: Ensemble,
) -> Result<(Ensemble, Resumption), CommandError> {
    let Some(key) = job_log.submit_key() else {
        // Another run with this log is under way, and its tasks are its own.
        ensemble.join_submit(random_key().map_err(SystemError)?);
        return Ok((ensemble, Resumption::default()));
    };
    ensemble.join_submit(key);
    let file = ResumeFile::open(name, job_log.path())?;
    let mut found = Vec::new();
    if resumed == Resumed::Nothing {
        file.clear();
        forget_tasks(client, key).await?;
    } else {
        found = file.find(client, &ensemble).await?;
        let in_file: BTreeSet<u64> = found.iter().map(|(_, at)| *at).collect();
        let shared = Arc::new(ensemble);
        let kept = find_unchanged(client, key, resumed, takes_up, &shared)
            .await?
            .into_iter();
        ensemble = Arc::into_inner(shared).expect("the comparison has ended");
        found.extend(kept.filter(|(_, at)| !in_file.contains(at)));
    }
    let places: Vec<u64> = found.iter().map(|(_, at)| *at).collect();
    let first = if places.is_empty() {
        0
    } else {
        ensemble.mark_submitted(&places)
    };
    let parts = found
        .into_iter()
        .zip(first..)
        .map(|((task, _), at)| SubmittedPart {
            at,
            ranges: vec![(task, task)],
            ..SubmittedPart::default()
        });
    let file = Some(file).filter(|_| !client.keeps_submits());
    Ok((
        ensemble,
        Resumption {
            taken_up: parts.collect(),
            file,
        },
    ))
}

/// Begins the submit anew at once, so that no later run takes up the tasks of an earlier one.
async fn forget_tasks(client: &Client, key: SubmitKey) -> Result<(), CommandError> {
    if client.keeps_submits() {
        let template = Template {
            submit: Some(key),
            ..Template::default()
        };
        let tasks = NewTasks {
            begins: Some(Vec::new()),
            ..NewTasks::default()
        };
        client.submit_rows(&template, tasks).await?;
    }
    Ok(())
}

/// Returns the pending tasks of a submit that equal those of the ensemble, each with its place.
/// Discards the others, whose results would replace those of their successors.
async fn find_unchanged(
    client: &Client,
    key: SubmitKey,
    resumed: Resumed,
    takes_up: bool,
    ensemble: &Arc<Ensemble>,
) -> Result<Vec<(TaskId, u64)>, CommandError> {
    let runs = client
        .submit_by_key(key)
        .await?
        .map(|it| it.runs)
        .unwrap_or_default();
    let tasks: TaskSet = runs.iter().map(RowRun::range).collect();
    let mut outdated = client.pending(&tasks).await?.unwrap_or_default();
    if outdated.is_empty() {
        return Ok(Vec::new());
    }
    client.rely_on(&outdated);
    let pending = runs
        .into_iter()
        .filter(|run| takes_up && run.digest != 0 && outdated.contains(run.first));
    let pending = pending.filter_map(|run| Some((ensemble.place_of(run.row + 1)?, run)));
    let pending: BTreeMap<u64, RowRun> = pending.collect();
    let mut files = InputFiles::with_hash_cache().with_site_data(client.data_finder());
    let ensemble = Arc::clone(ensemble);
    let compare = move || -> Result<Vec<(TaskId, u64)>, CommandError> {
        let template = ensemble.template(&mut files)?.value;
        let digests = TaskDigests::of(&template);
        let mut same = Vec::new();
        for (at, run) in pending {
            let now = ensemble.readable_tasks(&mut files, at..at + 1)?.value.tasks;
            let own = ensemble.request_of(at).map(|it| it.apply(&template));
            let own_digests = own.as_ref().map(TaskDigests::of);
            let digests = own_digests.as_ref().unwrap_or(&digests);
            let is_same = now
                .iter()
                .any(|(_, task)| digests.digest(task) == run.digest);
            let earlier = if is_same {
                EarlierTask::Open
            } else {
                EarlierTask::OpenOutdated
            };
            if !runs_again(earlier, resumed) {
                same.push((run.first, at));
            }
        }
        Ok(same)
    };
    let same = spawn_blocking(compare)
        .await
        .map_err(|error| SystemError(error.into()))??;
    for (task, _) in &same {
        outdated.remove(*task);
    }
    if !outdated.is_empty() {
        let tasks = describe_tasks(&Vec::from_iter(outdated.ranges()));
        eprintln!(
            " {tasks} of the interrupted run: cancelled, because this run has another command, or other files, options or variables"
        );
        client.discard(&outdated).await?;
    }
    Ok(same)
}
