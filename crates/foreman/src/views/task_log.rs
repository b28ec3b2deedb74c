//! Adds finished tasks and their submitters to the site's task log.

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
    /// Look for data that the site offers.
    Data(DataRequest),
    /// Look for these inputs in the site's own data before a parent is asked.
    DataPaths(Vec<(muster_proto::Digest, muster_proto::RelPath)>),
    /// Write a file to the site's storage.
    Write(Box<crate::WriteRequest>),
    /// Give up the write with this number, unless it is done.
    AbortWrite(u64),
    /// Add a task to the site's log. The driver sets the time and the site.
    Log(Box<SiteTask>),
    /// Answer the pools in this process.
    AnswerPools(Box<crate::SiteAnswer>),
    /// Tell the foreman's own pools that they may have something to do.
    WakePools,
}

/// Adds a leased task that has run to the site's log.
pub(crate) fn log_task(
    by_task: &LeaseMap,
    spool: &Spool,
    attempt: AttemptId,
    ran: &RunResult,
    out: &mut Vec<Effect>,
) {
    let lease = by_task.get(&attempt.key).and_then(Lease::assigned);
    let Some(task) = lease else {
        return;
    };
    let argv = task.template.command.listed(&task.body.argv);
    out.push(Output::Local(LocalRequest::Log(Box::new(SiteTask {
        ended_ms: 0,
        site: String::new(),
        person: task
            .template
            .submitter
            .as_deref()
            .unwrap_or(OWNER)
            .to_owned(),
        project: projects::charged_project(spool, attempt.key.master).to_owned(),
        task: attempt.key.task,
        host: ran.worker.clone(),
        command: begin_of(attempt.key.task, &argv),
        is_done: ran.result.is_ok(),
        is_interrupted: task.template.checkpoint && ran.is_interrupted(),
        wall: ran.measured.wall,
        cpu: ran.measured.cpu,
        cores_milli: task.template.resources.cores_milli,
        memory_bytes: ran.measured.rss_bytes_max,
        master: Some(attempt.key.master),
        gpus_milli: RunCost::of(&task.template).gpus_milli,
        is_cancelled: ran.result == Err(Failure::Cancelled),
        paid: None,
    }))));
}

/// Returns the beginning of a command line, as in the records of masters.
pub(crate) fn begin_of(task: TaskId, argv: &Argv) -> Vec<String> {
    TaskRecord::waiting(task, argv).command
}
