//! The file in which earlier releases have listed the tasks of a `muster run --on`.

use std::collections::BTreeMap;
use std::fs::{self};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use muster_proto::diagnostic::CommandError;
use muster_proto::numbering::{Numbering, TaskIdentity};

use muster_proto::{Incarnation, TaskId};
use serde::Deserialize;

use crate::Client;
use crate::describe::ensemble::Ensemble;
use crate::records::dirs;

/// The file with the tasks of one job log at one master.
#[derive(Debug)]
pub struct ResumeFile {
    path: PathBuf,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    /// The incarnation of the tasks in the lines below. Earlier releases write none.
    Incarnation(Incarnation),
    /// Tasks with the numbers that they have in the ensemble.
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

    /// Finds the tasks of the ensemble that the master still has, by their command lines. Returns
    /// each with its place.
    ///
    /// # Errors
    /// Fails if the master cannot be reached.
    pub async fn find(
        &self,
        client: &Client,
        ensemble: &Ensemble,
    ) -> Result<Vec<(TaskId, u64)>, CommandError> {
        let left = self.read(&client.numbering().await?);
        let mut found: Vec<(TaskId, u64)> = Vec::new();
        let Some((first, last)) = left.keys().next().zip(left.keys().last()) else {
            return Ok(Vec::new());
        };
        let mut next = Some(*first);
        while let Some(from) = next.filter(|from| from <= last) {
            // A master of wire version 1 lists no tasks, so all are submitted.
            let page = client.list_tasks(from, *last).await?.unwrap_or_default();
            next = page.last().map(|record| TaskId(record.task.0 + 1));
            found.extend(page.iter().filter_map(|record| {
                let at = ensemble.place_of(*left.get(&record.task)?)?;
                // The command line may have been edited.
                record
                    .has_command(&ensemble.command_of(at))
                    .then_some((record.task, at))
            }));
        }
        // The commands that wrote this file created no submits, so a task in a submit is a
        // different task with the same number.
        let mut from = *first;
        while from <= *last
            && client.stores_submits()
            && let Some(submit) = client.submit_in((from, *last)).await?
        {
            found.retain(|(task, _)| submit.runs.iter().all(|run| run.row_of(*task).is_none()));
            from = TaskId(submit.runs.first().map_or(*last, |run| run.range().1).0 + 1);
        }
        // A task whose result another command has taken runs again.
        let tasks = found.iter().map(|(task, _)| (*task, *task)).collect();
        if let Some(pending) = client.pending(&tasks).await? {
            found.retain(|(task, _)| pending.contains(*task));
        }
        Ok(found)
    }

    /// Returns the master's tasks without a delivered outcome, and their numbers in the ensemble.
    fn read(&self, numbering: &Numbering) -> BTreeMap<TaskId, u64> {
        let mut incarnation = None;
        let file = fs::File::open(&self.path).into_iter();
        let lines = file.flat_map(|file| BufReader::new(file).lines());
        let (mut numbers, mut tasks_by_number) = (BTreeMap::new(), BTreeMap::new());
        // The last line may be cut.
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
                            && numbers.get(&earlier) == Some(&number)
                        {
                            numbers.remove(&earlier);
                        }
                        numbers.insert(task, number);
                    }
                }
                Line::Delivered(tasks) => {
                    for number in tasks.iter().filter_map(|task| numbers.remove(task)) {
                        tasks_by_number.remove(&number);
                    }
                }
            }
        }
        numbers
    }
}
