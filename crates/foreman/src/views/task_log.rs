//! Builds entries for the site's task log, which records who ran what. Also defines `LocalRequest`,
//! through which the foreman's state machine asks its driver for local I/O, such as a log write.

use muster_proto::logs::site_task::SiteTask;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::machine::Output;
use muster_proto::outcome::Failure;
use muster_proto::outcome::RunResult;
use muster_proto::served_people::OWNER;
use muster_proto::task::Argv;
use muster_proto::usage::RunCost;
use muster_proto::{AttemptId, TaskId};

use crate::attempts::leases::{Lease, LeaseMap};
use crate::links::projects;
use crate::{DataRequest, Effect, Spool};

/// A request that only a foreman's driver handles.
#[derive(Debug)]
pub enum LocalRequest {
    /// Look up a file in the directories that the site exports.
    Data(DataRequest),
    /// Look for these inputs in the site's exported directories before fetching them from a parent.
    DataPaths(Vec<(muster_proto::Digest, muster_proto::RelPath)>),
    /// Write a file to the site's storage.
    Write(Box<crate::WriteRequest>),
    /// Abort the write with this request number, unless it has finished.
    AbortWrite(u64),
    /// Add a task to the site's log. The driver sets the time and the site.
    Log(Box<SiteTask>),
    /// Report the waiting tasks and connected workers to the pools in this process.
    AnswerPools(Box<crate::SiteAnswer>),
    /// Wake the pools in this process, because demand for workers may have changed.
    WakePools,
}

/// Adds a leased task that has run to the site's log.
pub(crate) fn log_task(
    by_task: &LeaseMap,
    spool: &Spool,
    attempt: AttemptId,
    run_result: &RunResult,
    out: &mut Vec<Effect>,
) {
    let Some(task) = by_task.get(&attempt.key).and_then(Lease::assigned) else {
        return;
    };
    let argv = task.template.command.listed(&task.body.argv);
    out.push(Output::Local(LocalRequest::Log(Box::new(SiteTask {
        ended_ms: 0,
        site: String::new(),
        person: task.template.submitter.as_deref().unwrap_or(OWNER).to_owned(),
        project: projects::charged_project(spool, attempt.key.master).to_owned(),
        task: attempt.key.task,
        host: run_result.worker.clone(),
        command: truncated_command(attempt.key.task, &argv),
        is_done: run_result.result.is_ok(),
        is_interrupted: task.template.checkpoint && run_result.is_interrupted(),
        wall: run_result.measured.wall,
        cpu: run_result.measured.cpu,
        cores_milli: RunCost::of(&task.template).cores_milli,
        memory_bytes: run_result.measured.rss_bytes_max,
        master: Some(attempt.key.master),
        gpus_milli: RunCost::of(&task.template).gpus_milli,
        is_cancelled: run_result.result == Err(Failure::Cancelled),
        paid: None,
    }))));
}

/// Returns a command line, truncated in the same way as in a master's task records.
pub(crate) fn truncated_command(task: TaskId, argv: &Argv) -> Vec<String> {
    TaskRecord::waiting(task, argv).command
}
