//! Says for tasks at a master whether they still stand for their rows.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::TaskId;
use muster_proto::task_set::TaskSet;

use super::{Row, Standing, Study};

/// The standing of each recorded task in some studies. A task that appears nowhere is the current
/// try of its row, or has no record.
#[derive(Debug, Default)]
pub struct Standings {
    /// For each earlier try and each task of a replaced row, the try that has taken over.
    successors: BTreeMap<TaskId, Successor>,
    /// The tasks that have a successor.
    pub superseded: TaskSet,
    /// The tasks of dismissed rows, and of rows that their steps no longer have.
    pub dismissed: TaskSet,
    /// The runs that have been read.
    pub runs: BTreeSet<u64>,
}

/// The try that stands for an earlier task now.
#[derive(Clone, Copy, Debug)]
pub struct Successor {
    /// `None` if the try did not run at this master.
    pub task: Option<TaskId>,
    /// Whether the try belongs to a row that has replaced the task's row.
    pub is_other_row: bool,
}

impl Standings {
    pub fn add(&mut self, study: &Study) {
        self.runs.extend(study.runs.iter().map(|run| run.number));
        study.rows.iter().for_each(|row| self.add_row(study, row));
    }

    fn add_row(&mut self, study: &Study, row: &Row) {
        let latest = study.latest_of(row);
        let current = latest.current();
        let successor = Successor {
            task: latest.task_to_retry().or(current.task),
            is_other_row: latest.identity != row.identity,
        };
        for task in row.tries.iter().filter_map(|one| one.task) {
            if Some(task) != successor.task {
                self.superseded.insert(task);
                self.successors.insert(task, successor);
            } else if row.is_dismissed() || row.standing == Standing::Gone {
                self.dismissed.insert(task);
            }
        }
    }

    pub fn successor(&self, task: TaskId) -> Option<Successor> {
        self.successors.get(&task).copied()
    }

    /// Returns the tasks that no longer count: the superseded and the dismissed ones.
    pub fn obsolete(&self) -> TaskSet {
        self.superseded.ranges().chain(self.dismissed.ranges()).collect()
    }
}
