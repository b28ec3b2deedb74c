//! Reads the file in which earlier releases listed the tasks of a `muster run --on`, so that the
//! run can still be resumed.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use muster_plan::ensemble::Ensemble;
use muster_proto::diagnostic::CommandError;
use muster_proto::numbering::{Numbering, TaskIdentity};
use muster_proto::{Incarnation, TaskId};
use muster_study::dirs;
use serde::Deserialize;

use crate::Client;

/// The task list for one job log and one master.
#[derive(Debug)]
pub struct ResumeFile {
    path: PathBuf,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    /// The incarnation that assigned the following task ids. The oldest releases omit this line.
    Incarnation(Incarnation),
    /// Submitted tasks, each with its row number in the run.
    Submitted(Vec<(TaskId, u64)>),
    /// Tasks whose outcomes are in the job log.
    Delivered(Vec<TaskId>),
}

impl ResumeFile {
    /// Opens the file for the master `name` and the job log at `job_log`.
    ///
    /// # Errors
    /// Fails if there is no state directory.
    pub fn open(name: &str, job_log: &Path) -> Result<ResumeFile, CommandError> {
        let job_log = std::path::absolute(job_log).unwrap_or_else(|_| job_log.to_owned());
        let mut hasher = blake3::Hasher::new();
        hasher.update(name.as_bytes()).update(b"\0");
        hasher.update(job_log.as_os_str().as_encoded_bytes());
        let dir = dirs::state()?.join("job-logs");
        let path = dir.join(format!("{}.tasks", &hasher.finalize().to_hex()[..16]));
        Ok(ResumeFile { path })
    }

    /// Finds the tasks of `ensemble` that the master still has. Returns each task's id and its
    /// position in the ensemble.
    pub async fn find(
        &self,
        client: &Client,
        ensemble: &Ensemble,
    ) -> Result<Vec<(TaskId, u64)>, CommandError> {
        let undelivered = self.read(&client.numbering().await?);
        let mut matches: Vec<(TaskId, u64)> = Vec::new();
        let Some((first, last)) = undelivered.keys().next().zip(undelivered.keys().last()) else {
            return Ok(Vec::new());
        };
        let mut next = Some(*first);
        while let Some(from) = next.filter(|from| from <= last) {
            // A master with wire version 1 cannot list tasks, so none are found and all are
            // submitted again.
            let page = client.list_tasks(from, *last).await?.unwrap_or_default();
            next = page.last().map(|record| TaskId(record.task.0 + 1));
            matches.extend(page.iter().filter_map(|record| {
                let position = ensemble.position_of(*undelivered.get(&record.task)?)?;
                // Compare the command lines, because the user may have edited the command since.
                record
                    .has_command(&ensemble.command_of(position))
                    .then_some((record.task, position))
            }));
        }
        // Drop newer tasks that merely reuse an id from this file. They are recognised by their
        // submit record at the master, which the releases with resume files never stored.
        let mut from = *first;
        while from <= *last
            && let Some(submit) = client.submit_in((from, *last)).await?
        {
            matches.retain(|(task, _)| submit.runs.iter().all(|run| run.row_of(*task).is_none()));
            from = TaskId(submit.runs.first().map_or(*last, |run| run.range().1).0 + 1);
        }
        // Drop tasks whose results another command has collected, so that they run again.
        let tasks = matches.iter().map(|(task, _)| (*task, *task)).collect();
        let pending = client.pending(&tasks).await?;
        matches.retain(|(task, _)| pending.contains(*task));
        Ok(matches)
    }

    /// Returns the tasks without a delivered outcome, each with its row number.
    fn read(&self, numbering: &Numbering) -> BTreeMap<TaskId, u64> {
        let mut incarnation = None;
        let file = fs::File::open(&self.path).into_iter();
        let lines = file.flat_map(|file| BufReader::new(file).lines());
        let mut numbers_by_task = BTreeMap::new();
        let mut tasks_by_number = BTreeMap::new();
        // Stop at the first invalid line, because the last line may be truncated.
        for line in lines.map_while(|line| serde_json::from_str(&line.ok()?).ok()) {
            match line {
                Line::Incarnation(next) => incarnation = Some(next),
                Line::Submitted(mut tasks) => {
                    tasks.retain(|&(task, _)| match incarnation {
                        Some(incarnation) => numbering.contains(TaskIdentity { task, incarnation }),
                        None => numbering.is_issued(task),
                    });
                    for (task, number) in tasks {
                        // If a row was resubmitted, use its last task.
                        if let Some(earlier) = tasks_by_number.insert(number, task)
                            && numbers_by_task.get(&earlier) == Some(&number)
                        {
                            numbers_by_task.remove(&earlier);
                        }
                        numbers_by_task.insert(task, number);
                    }
                }
                Line::Delivered(tasks) => {
                    for number in tasks.iter().filter_map(|task| numbers_by_task.remove(task)) {
                        tasks_by_number.remove(&number);
                    }
                }
            }
        }
        numbers_by_task
    }
}
