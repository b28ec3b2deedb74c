//! Tells the parent which tasks run and which are staged.

use std::collections::BTreeMap;

use muster_proto::AttemptId;
use muster_proto::limits::{ACTIVE_TASKS_MAX, NAME_BYTES_MAX};
use muster_proto::space::StalledDisk;
use muster_proto::usage::RunCost;
use muster_proto::wire::{ActiveTask, Activity, WorkerActivity};
use muster_proto::{LinkId, Resources, TaskKey, Time};
use muster_sched::{Debounce, send_now};

use crate::attempts::AttemptStage;
use crate::{Effect, Worker};

/// What the parent has been told.
#[derive(Debug, Default)]
pub(crate) struct ActivityReports {
    batch_job: String,
    unoffered_cores: u32,
    pub debounce: Debounce,
    /// The link of the last report, and its tasks.
    sent: Option<(LinkId, Vec<ReportedTask>)>,
    copies_bytes: u64,
    stalled_disks: Vec<StalledDisk>,
    stalls_noted_at: Time,
    /// The costs of recent results, which are reported until the parent has acknowledged the results.
    pub result_costs: BTreeMap<AttemptId, RunCost>,
}

impl ActivityReports {
    pub fn set_stalled_disks(&mut self, now: Time, disks: Vec<StalledDisk>) {
        (self.stalled_disks, self.stalls_noted_at, self.sent) = (disks, now, None);
    }
}

/// A task and its start time, which is `None` while the task is staging.
type ReportedTask = (TaskKey, Option<Time>);

impl Worker {
    /// Enables activity reports, which include the id of the worker's batch job, if any.
    #[must_use]
    pub fn with_activity(mut self, batch_job: Option<&str>) -> Self {
        let letters = batch_job.unwrap_or_default().chars();
        self.activity = Some(Box::new(ActivityReports {
            batch_job: letters
                .filter(char::is_ascii_graphic)
                .take(NAME_BYTES_MAX)
                .collect(),
            ..ActivityReports::default()
        }));
        self
    }

    /// Reports cores that the job pays for but the worker does not offer, so that they count as idle.
    #[must_use]
    pub fn with_unoffered_cores(mut self, cores: u32) -> Self {
        if let Some(activity) = &mut self.activity {
            activity.unoffered_cores = cores;
        }
        self
    }

    /// Ends a turn: reports the activity if that is due.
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
        activity
            .result_costs
            .retain(|attempt, _| self.results.contains_key(attempt));
        let running = self
            .slots
            .running()
            .map(|(key, since, used)| (key, Some(since), used));
        let staged = self.attempts.iter().filter(|(_, attempt)| {
            matches!(
                attempt.stage,
                AttemptStage::Parked | AttemptStage::Staging { .. }
            )
        });
        let staged = staged.map(|(key, _)| (*key, None, Resources::default()));
        let tasks: Vec<_> = running.chain(staged).take(ACTIVE_TASKS_MAX).collect();
        let sent = Some((
            link,
            tasks.iter().map(|(key, since, _)| (*key, *since)).collect(),
        ));
        if activity.sent == sent && activity.copies_bytes == copies_bytes {
            return;
        }
        (activity.sent, activity.copies_bytes) = (sent, copies_bytes);
        let tasks = tasks.into_iter().map(|(key, since, used)| ActiveTask {
            key,
            run_time: since.map(|since| now.since(since)),
            cores_milli: used.cores_milli,
        });
        let running_costs = self
            .slots
            .running()
            .filter_map(|(key, ..)| Some((key, RunCost::of(&self.attempts.get(&key)?.template))));
        let result_costs = activity
            .result_costs
            .iter()
            .map(|(attempt, cost)| (attempt.key, cost.clone()));
        let report = WorkerActivity {
            costs: running_costs
                .chain(result_costs)
                .take(ACTIVE_TASKS_MAX)
                .collect(),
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
