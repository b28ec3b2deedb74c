//! Tells the site's log who ran what.

use muster_proto::AttemptId;
use muster_proto::TaskId;
use muster_proto::logs::site_task::SiteTask;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::machine::Output;
use muster_proto::outcome::RunResult;
use muster_proto::served_people::OWNER;
use muster_proto::task::Argv;

use crate::attempts::leases::Lease;
use crate::{DataRequest, Effect, Foreman};

/// What only a foreman's driver does.
#[derive(Debug)]
pub enum LocalRequest {
    /// Look for data that the site offers.
    Data(DataRequest),
    /// Add a task to the site's log. The driver sets the time and the site.
    Log(Box<SiteTask>),
}

impl Foreman {
    /// Adds a leased task that has run to the site's log, if there is one.
    pub(crate) fn log_task(&self, attempt: AttemptId, ran: &RunResult, out: &mut Vec<Effect>) {
        let lease = self.leases.get(&attempt.key).and_then(Lease::assigned);
        let Some(task) = lease.filter(|_| self.config.has_task_log) else {
            return;
        };
        let argv = task.template.command.listed(&task.body.argv);
        let parent = self.spool.masters.get(&attempt.key.master);
        let project = self
            .project_of(attempt.key.master)
            .or(parent.map(|peer| &*peer.name));
        out.push(Output::Local(LocalRequest::Log(Box::new(SiteTask {
            ended_ms: 0,
            site: String::new(),
            person: task
                .template
                .submitter
                .as_deref()
                .unwrap_or(OWNER)
                .to_owned(),
            project: project.unwrap_or_default().to_owned(),
            task: attempt.key.task,
            host: ran.worker.clone(),
            command: begin_of(attempt.key.task, &argv),
            is_done: ran.result.is_ok(),
            is_interrupted: task.template.checkpoint && ran.is_interrupted(),
            wall: ran.measured.wall,
            cpu: ran.measured.cpu,
            cores_milli: task.template.resources.cores_milli,
            memory_bytes: ran.measured.rss_bytes_max,
        }))));
    }
}

/// Returns the beginning of a command line, as in the records of masters.
fn begin_of(task: TaskId, argv: &Argv) -> Vec<String> {
    TaskRecord::waiting(task, argv).command
}
