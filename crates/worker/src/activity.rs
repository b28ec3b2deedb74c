//! Reports to the parent which tasks are running and which are staging.

use std::collections::BTreeMap;

use muster_bookkeeping::{Debounce, send_now};
use muster_proto::AttemptId;
use muster_proto::limits::{ACTIVE_TASKS_MAX, NAME_BYTES_MAX};
use muster_proto::space::StalledDisk;
use muster_proto::usage::RunCost;
use muster_proto::wire::{ActiveTask, Activity, WorkerActivity};
use muster_proto::{LinkId, Resources, TaskKey, Time};

use crate::attempts::AttemptStage;
use crate::{Effect, Worker};

/// The state of activity reporting, including what was last sent.
#[derive(Debug, Default)]
pub(crate) struct ActivityReports {
    batch_job: String,
    /// The cores of the batch job that the worker does not offer to tasks.
    unoffered_cores: u32,
    pub debounce: Debounce,
    /// The link that the last report went to, and the tasks that it listed.
    last_sent: Option<(LinkId, Vec<ReportedTask>)>,
    /// The last reported size of the input file copies that slots keep for their later tasks.
    copies_bytes: u64,
    /// The disks that were not responding at `stalls_noted_at`.
    stalled_disks: Vec<StalledDisk>,
    stalls_noted_at: Time,
    /// Whom to charge for each finished attempt, and for which resources. Reports repeat a cost
    /// until the result is acknowledged, because a foreman forgets the costs when it restarts.
    pub result_costs: BTreeMap<AttemptId, RunCost>,
}

impl ActivityReports {
    /// Stores the disks that are not responding, and forces the next report to be sent.
    pub fn set_stalled_disks(&mut self, now: Time, disks: Vec<StalledDisk>) {
        (self.stalled_disks, self.stalls_noted_at, self.last_sent) = (disks, now, None);
    }
}

/// A task and its start time, which is `None` while the task is staging.
type ReportedTask = (TaskKey, Option<Time>);

impl Worker {
    /// Enables activity reports, which include the id of the worker's batch job, if any.
    #[must_use]
    pub fn with_activity(mut self, batch_job: Option<&str>) -> Self {
        let chars = batch_job.unwrap_or_default().chars();
        self.activity = Some(Box::new(ActivityReports {
            batch_job: chars.filter(char::is_ascii_graphic).take(NAME_BYTES_MAX).collect(),
            ..ActivityReports::default()
        }));
        self
    }

    /// Sets the number of cores that the batch job pays for but the worker does not offer, so that
    /// they are reported as idle.
    #[must_use]
    pub fn with_unoffered_cores(mut self, cores: u32) -> Self {
        if let Some(activity) = &mut self.activity {
            activity.unoffered_cores = cores;
        }
        self
    }

    /// Reports the activity if the debounce timer has expired, and otherwise starts the timer.
    pub(crate) fn report_activity_if_due(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Some(activity) = &mut self.activity else {
            return;
        };
        if activity.debounce.take_due(now) {
            self.report_activity(now, out);
        } else {
            activity.debounce.note_change(now);
        }
    }

    /// Reports the activity if it has changed since the last report.
    pub(crate) fn report_activity(&mut self, now: Time, out: &mut Vec<Effect>) {
        let copies_bytes = self.copies_bytes();
        let (Some(link), Some(activity)) = (self.link(), &mut self.activity) else {
            return;
        };
        let is_held = |key| self.attempts.get(&key).is_some_and(|attempt| attempt.is_held());
        activity.result_costs.retain(|id, _| self.results.contains_key(id) || is_held(id.key));
        let running = self
            .slots
            .running()
            .map(|execution| (execution.key, Some(execution.started_at), execution.resources));
        // A `Parked` attempt is waiting to fetch its inputs, and is reported as staging too.
        let staging = self.attempts.iter().filter(|(_, attempt)| {
            matches!(attempt.stage, AttemptStage::Parked | AttemptStage::Staging { .. })
        });
        let staging = staging.map(|(key, _)| (*key, None, Resources::default()));
        let tasks: Vec<_> = running.chain(staging).take(ACTIVE_TASKS_MAX).collect();
        let snapshot =
            Some((link, tasks.iter().map(|(key, started_at, _)| (*key, *started_at)).collect()));
        if activity.last_sent == snapshot && activity.copies_bytes == copies_bytes {
            return;
        }
        (activity.last_sent, activity.copies_bytes) = (snapshot, copies_bytes);
        let tasks = tasks.into_iter().map(|(key, started_at, used)| ActiveTask {
            key,
            run_time: started_at.map(|started_at| now.since(started_at)),
            cores_milli: used.cores_milli,
        });
        let running_costs = self.slots.running().filter_map(|execution| {
            Some((execution.key, RunCost::of(&self.attempts.get(&execution.key)?.template)))
        });
        let result_costs =
            activity.result_costs.iter().map(|(attempt, cost)| (attempt.key, cost.clone()));
        let report = WorkerActivity {
            costs: running_costs.chain(result_costs).take(ACTIVE_TASKS_MAX).collect(),
            used: Resources {
                gpus: self.devices.used_gpus(),
                ..self.config.shape.minus(&self.slots.free())
            },
            tasks: tasks.collect(),
            batch_job: activity.batch_job.clone(),
            unoffered_cores: activity.unoffered_cores,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            copies_bytes,
            stalled_disks: activity
                .stalled_disks
                .iter()
                .map(|disk| disk.after(now.since(activity.stalls_noted_at)))
                .collect(),
        };
        out.push(send_now(link, Activity::Worker(report)));
    }
}
