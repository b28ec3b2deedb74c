//! The three basic workloads for validating the simulator against real runs. Each exercises a
//! different part of the model.

use muster_proto::Span;

use crate::scenario::{Dist, Duration};
use muster_proto::rng::Rng;

/// The kinds of workloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkloadKind {
    /// Tasks that sleep for random times. Exercises scheduling and the cost of starting a task.
    Sleeps,
    /// Short sleeps with inputs and outputs. Exercises transfers, caches and bandwidth.
    Files,
    /// Sleeps while workers are killed and restarted. Exercises lost attempts and retries.
    Churn,
}

impl WorkloadKind {
    /// All kinds, in the order in which they are run.
    pub const ALL: [WorkloadKind; 3] =
        [WorkloadKind::Sleeps, WorkloadKind::Files, WorkloadKind::Churn];

    /// Returns the name, as used at the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            WorkloadKind::Sleeps => "sleeps",
            WorkloadKind::Files => "files",
            WorkloadKind::Churn => "churn",
        }
    }
}

/// A workload for a federation of [`SITES`] sites with [`WORKERS`] workers in all.
#[derive(Clone, Debug)]
pub struct Workload {
    pub kind: WorkloadKind,
    /// Cores of each worker. Tasks only sleep, so there may be more than the host has.
    pub cores: u32,
    /// The time that each task sleeps.
    pub sleep_times: Vec<Span>,
    /// The files of the tasks, if they have any.
    pub files: Option<WorkloadFiles>,
    /// The index of each worker to kill and the delay after the submit, in chronological order. No
    /// worker is killed twice.
    pub kills: Vec<(usize, Span)>,
}

/// The files of each task of a workload.
#[derive(Clone, Copy, Debug)]
pub struct WorkloadFiles {
    /// Size of the input that all tasks share.
    pub shared_bytes: u64,
    /// Size of each task's own input. Its output is about the same size.
    pub own_bytes: u64,
}

impl Workload {
    /// Generates a workload of `tasks` tasks. The default count runs for a few seconds.
    pub fn new(kind: WorkloadKind, tasks: Option<u32>, seed: u64) -> Workload {
        let long_sleeps =
            Dist::Lognormal { mean: Duration(Span::millis(800)), sd: Duration(Span::millis(400)) };
        let short_sleeps =
            Dist::Uniform { low: Duration(Span::millis(300)), high: Duration(Span::millis(900)) };
        let (cores, default_count, sleep_dist) = match kind {
            // 4 workers with 16 cores, at 0.8 s per task, run 80 tasks/s. That is far below the
            // rate at which tasks can be started.
            WorkloadKind::Sleeps | WorkloadKind::Churn => (16, 600, long_sleeps),
            // 4 workers with 4 cores, at 0.6 s per task, run 27 tasks/s and move 28 MB/s in all.
            WorkloadKind::Files => (4, 200, short_sleeps),
        };
        let mut rng = Rng::new(seed).fork(kind as u64);
        let draw = |_| round_to_millis(sleep_dist.draw(&mut rng));
        Workload {
            kind,
            cores,
            sleep_times: (0..tasks.unwrap_or(default_count)).map(draw).collect(),
            files: (kind == WorkloadKind::Files)
                .then_some(WorkloadFiles { shared_bytes: 4 << 20, own_bytes: 256 << 10 }),
            kills: match kind {
                WorkloadKind::Sleeps | WorkloadKind::Files => Vec::new(),
                // Kill early, so that even the rerun of the longest task does not determine the
                // makespan.
                WorkloadKind::Churn => [(0, 1_000), (1, 2_000), (2, 3_000), (3, 4_000)]
                    .map(|(worker, ms)| (worker, Span::millis(ms)))
                    .into(),
            },
        }
    }

    /// Describes the workload in a sentence, without its full stop.
    pub fn description(&self) -> String {
        let slots = WORKERS * self.cores;
        let mut text = format!(
            "{} tasks that sleep {:.2} s on average, on {SITES} sites, {WORKERS} workers, {slots} slots",
            self.sleep_times.len(),
            self.mean_sleep_s(),
        );
        if let Some(files) = self.files {
            text += &format!(
                ", with {} MiB of shared and {} KiB of own input and output",
                files.shared_bytes >> 20,
                files.own_bytes >> 10
            );
        }
        if !self.kills.is_empty() {
            text += &format!(", while {} workers are killed", self.kills.len());
        }
        text
    }

    fn mean_sleep_s(&self) -> f64 {
        let sum: f64 = self.sleep_times.iter().map(|sleep_time| sleep_time.as_secs_f64()).sum();
        sum / self.sleep_times.len().max(1) as f64
    }
}

/// Rounds a duration down to whole milliseconds, at least one, which is the precision of the tasks'
/// `sleep` argument.
fn round_to_millis(sleep_time: Span) -> Span {
    Span::millis((sleep_time.0 / 1_000).max(1))
}

/// Number of sites that run a workload.
pub const SITES: u32 = 2;
/// Total number of workers that run a workload.
pub const WORKERS: u32 = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleep_times_are_determined_by_seed() {
        let sleep_times_for = |seed| Workload::new(WorkloadKind::Sleeps, None, seed).sleep_times;
        assert_eq!(sleep_times_for(3), sleep_times_for(3));
        assert_ne!(sleep_times_for(3), sleep_times_for(4));
        let total_s =
            sleep_times_for(0).iter().map(|sleep_time| sleep_time.as_secs_f64()).sum::<f64>();
        // 600 tasks with a mean of 0.8 s sleep for about 480 s.
        assert!((430.0..530.0).contains(&total_s), "{total_s} s in all");
    }

    #[test]
    fn each_worker_dies_at_most_once() {
        for kind in WorkloadKind::ALL {
            let workload = Workload::new(kind, Some(1), 0);
            let mut killed: Vec<usize> = workload.kills.iter().map(|(worker, _)| *worker).collect();
            killed.dedup();
            assert_eq!(killed.len(), workload.kills.len(), "{kind:?}");
            assert!(killed.iter().all(|worker| *worker < WORKERS as usize), "{kind:?}");
        }
    }
}
