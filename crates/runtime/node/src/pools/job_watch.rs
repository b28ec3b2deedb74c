//! Diagnoses batch jobs that have no connected worker. Their output and accounting data show why
//! the worker cannot reach its foreman, or why the batch system terminated the job.

use std::collections::BTreeMap;

use muster_host::clock::wall_ms;
use muster_pool::{BatchSystem, Definition, Job, JobChange, JobEvent, Pool, WallMs};

use super::job_output::{
    connect_error, job_output, local_output, local_output_after, output_bytes,
};
use super::{PoolDir, run_command};

/// Per-pool state that is kept between checks. Both maps are keyed by job number.
#[derive(Debug, Default)]
pub(super) struct JobWatch {
    /// The size of each job's output when its worker connected. Earlier output is ignored, because
    /// a requeued job appends to the same file.
    output_offsets: BTreeMap<u64, u64>,
    unconnected: BTreeMap<u64, UnconnectedJob>,
}

#[derive(Clone, Copy, Debug, Default)]
struct UnconnectedJob {
    next_check_ms: WallMs,
    /// The number of checks so far, if the job is *remote*: its output is on another host.
    remote_checks: u64,
    /// When a connection error first appeared in the output. The error is not shown at once,
    /// because the worker may still connect to another address of the foreman.
    failing_since_ms: Option<WallMs>,
}

impl JobWatch {
    /// Records in `pool` why jobs have ended or cannot connect. A diagnosis may run a batch system
    /// command, and no new command starts after [`TIME_BUDGET_MS`].
    pub fn check_jobs(
        &mut self,
        dir: &PoolDir,
        definition: &Definition,
        pool: &mut Pool,
        events: &[JobEvent],
    ) {
        for event in events.iter().filter(|event| event.change == JobChange::Connected) {
            let bytes = output_bytes(dir, definition, event.job);
            self.output_offsets.insert(event.job, bytes);
        }
        let deadline = wall_ms() + TIME_BUDGET_MS;
        self.diagnose_ended_jobs(dir, definition, pool, deadline);
        self.diagnose_unconnected_jobs(dir, definition, pool, deadline);
        (self.output_offsets).retain(|number, _| {
            pool.jobs.contains_key(number) || pool.ended.iter().any(|ended| ended.number == *number)
        });
    }

    fn diagnose_ended_jobs(
        &self,
        dir: &PoolDir,
        definition: &Definition,
        pool: &mut Pool,
        deadline: WallMs,
    ) {
        let system = &definition.system;
        for suspect in pool.jobs_to_investigate(wall_ms()) {
            let output = self.output_since_connected(dir, definition, suspect.number);
            let query_accounting = || {
                let command = system.accounting(definition, &suspect.job);
                let command = command.filter(|_| suspect.has_stopped)?;
                let command_result = run_command(&command, &definition.environment);
                system.accounted_end_cause(command_result.result().ok()?)
            };
            let cause = BatchSystem::output_end_cause(&output).or_else(query_accounting);
            pool.record_end_finding(wall_ms(), definition, suspect.number, cause);
            if wall_ms() >= deadline {
                return;
            }
        }
    }

    fn diagnose_unconnected_jobs(
        &mut self,
        dir: &PoolDir,
        definition: &Definition,
        pool: &mut Pool,
        deadline: WallMs,
    ) {
        let is_unconnected = |job: &Job| {
            job.id.is_some()
                && job.connected_ms.is_none()
                && job.cancelled_ms.is_none()
                && !job.has_connected
        };
        (self.unconnected).retain(|number, _| pool.jobs.get(number).is_some_and(is_unconnected));
        for (number, job) in pool.jobs.iter_mut().filter(|(_, job)| is_unconnected(job)) {
            let now = wall_ms();
            let check_state = self.unconnected.entry(*number).or_default();
            let name = definition.job_name(*number);
            let is_remote = definition.system.output(definition, &name, job).is_some();
            // Skip a remote job while it is queued, or if this round's time budget is used up.
            if now < check_state.next_check_ms || is_remote && (job.is_queued() || now >= deadline)
            {
                continue;
            }
            // Reading a remote job's output takes a command. Skip it at the first check, because
            // most workers connect before the second check.
            check_state.remote_checks += u64::from(is_remote);
            let output = match (is_remote, check_state.remote_checks) {
                (true, 1) => String::new(),
                (true, _) => job_output(dir, definition, *number, job),
                (false, _) => local_output(dir, definition, *number),
            };
            // Check again in 3 seconds. From its sixth check on, a remote job waits longer each
            // time: 6 seconds, then 9, and so on up to 90.
            check_state.next_check_ms =
                now + CHECK_INTERVAL_MS * check_state.remote_checks.saturating_sub(4).clamp(1, 30);
            if let Some(error) = connect_error(&output) {
                let since = *check_state.failing_since_ms.get_or_insert(now);
                if since + CONNECT_GRACE_MS <= now {
                    job.connect_error = error;
                }
            }
        }
    }

    fn output_since_connected(
        &self,
        dir: &PoolDir,
        definition: &Definition,
        number: u64,
    ) -> String {
        let start = self.output_offsets.get(&number).copied().unwrap_or_default();
        local_output_after(dir, definition, number, start)
    }
}

/// Time budget for one round of checks, so that diagnosis does not hold up job submission.
const TIME_BUDGET_MS: u64 = 2_000;
/// Base interval between checks of a job. It grows for remote jobs, where each check runs a
/// command.
const CHECK_INTERVAL_MS: u64 = 3_000;
/// How long a worker must fail to connect before the error is shown.
const CONNECT_GRACE_MS: u64 = 5_000;
