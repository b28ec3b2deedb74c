//! Tells function calls from other tasks. Only a script can read a call's result, so commands leave
//! it at the master.
//!
//! The key of a submit of calls begins with a fixed mark. A master of any release that stores
//! submits can therefore be asked for them.

use muster_proto::diagnostic::CommandError;
use muster_proto::submit::SubmitKey;
use muster_proto::task::{Command, Template};
use muster_proto::task_set::TaskSet;
use muster_proto::wire::ReleaseKeys;
use muster_study::records::submitted_tasks::SubmittedTasks;

use super::Client;

/// Returns a copy of `template` whose tasks join the submit with this key, marked if they are calls.
pub(crate) fn in_submit(template: &Template, mut key: SubmitKey) -> Template {
    if matches!(template.command, Command::Call(_)) {
        key.0[..MARK.len()].copy_from_slice(MARK);
    }
    Template { submit: Some(key), ..template.clone() }
}

impl Client {
    /// Returns those of `tasks` that are this user's function calls.
    ///
    /// # Errors
    /// Fails if the master cannot be reached, or the index of submitted tasks cannot be read.
    pub async fn find_calls(&self, tasks: &TaskSet) -> Result<TaskSet, CommandError> {
        let mut calls = TaskSet::default();
        if tasks.is_empty() {
            return Ok(calls);
        }
        // Calls belong to no run. Leaving out the runs saves a request for each of them.
        let index = SubmittedTasks::read(self.master_id())?;
        let numbering = self.known_numbering();
        let mut unknown = TaskSet::of(
            tasks.tasks().filter(|task| index.place_in_run(&numbering, *task).is_none()),
        );
        while let Some(first) = unknown.pop_first() {
            let last = unknown.ranges().next_back().unwrap_or(first).1;
            let Some(submit) = self.submit_in((first.0, last)).await? else {
                break;
            };
            let submitted = TaskSet::from_iter(submit.runs.iter().map(|run| run.range()));
            if submit.key.0.starts_with(MARK) {
                calls.extend(submitted.intersection(tasks).ranges());
            }
            // The master answers with the first submit in the range, so earlier tasks have none.
            let start = submitted.tasks().next().unwrap_or(last).max(first.0);
            unknown.insert_range(first);
            unknown =
                unknown.difference(&submitted).difference(&TaskSet::from_iter([(first.0, start)]));
        }
        Ok(calls)
    }

    /// Frees the results that the master holds for a restarted script, among the finished `tasks`.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::find_calls`].
    pub async fn release_calls(&self, tasks: &TaskSet) -> Result<(), CommandError> {
        let tasks = self.find_calls(tasks).await?.tasks().collect();
        self.release_keys(ReleaseKeys { tasks, includes_delivered: false }).await?;
        Ok(())
    }
}

const MARK: &[u8] = b"calls\0";
