//! What happened during the demo. The checks and the report use nothing else.

use std::ops::Range;

use muster_proto::wire::{FileStatistics, TaskCounts};
use muster_report::charts::EventMark;

use super::SITES;

#[derive(Clone, Debug, Default)]
pub struct Evidence {
    pub end: f64,
    pub events: Vec<EventMark>,
    /// Each change in the numbers of connected workers: its time, and the new number at each site.
    pub workers: Vec<(f64, [u64; SITES.len()])>,
    pub exchange: Project,
    pub scan: Project,
    /// The energy that each task of the exchange returned, by round and temperature.
    pub energies: Vec<f64>,
    /// The same energies from a run of the program without Muster.
    pub undisturbed_energies: Vec<f64>,
    /// What each site's foreman reports about the scan's input at the end.
    pub input: [Option<FileStatistics>; SITES.len()],
    /// The time during which the scan's master was dead or not yet linked to all sites.
    pub outage: Range<f64>,
    pub lookups: Option<Lookups>,
    pub straggler: Option<Straggler>,
}

/// The tasks of one project.
#[derive(Clone, Debug, Default)]
pub struct Project {
    /// The number of tasks that the demo submitted.
    pub submitted: u64,
    /// The tasks that succeeded.
    pub tasks: Vec<FinishedTask>,
    /// A sentence for each task that failed or gave a wrong answer.
    pub failures: Vec<String>,
    /// The master's own counts at the end.
    pub counts: TaskCounts,
}

#[derive(Clone, Debug)]
pub struct FinishedTask {
    pub site: String,
    pub submitted: f64,
    /// The time during which the accepted attempt ran.
    pub running: Range<f64>,
}

/// The lookups of projects in the catalog after its leader was killed.
#[derive(Clone, Debug)]
pub struct Lookups {
    pub killed_leader: String,
    pub new_leader: Option<String>,
    /// The seconds from the kill to the first answer.
    pub delay: f64,
    pub count: u32,
    /// The number of lookups that returned the address of the project's master.
    pub correct_count: u32,
}

/// The task that was made to hang on its first attempt.
#[derive(Clone, Debug)]
pub struct Straggler {
    /// The seconds from the start of the hang to the start of the work.
    pub delay: f64,
    /// Whether the result came from another attempt than the one that hung.
    pub was_aborted: bool,
}

impl Evidence {
    /// Returns the latest number of connected workers at each site.
    pub fn connected_workers(&self) -> [u64; SITES.len()] {
        self.workers.last().map(|(_, counts)| *counts).unwrap_or_default()
    }
}

impl Project {
    /// Returns how many tasks ran at `site` at `time`, or `None` if no further task was waiting to
    /// run there.
    pub fn running_while_waiting(&self, site: &str, time: f64) -> Option<usize> {
        let tasks = || self.tasks.iter().filter(|task| task.site == site);
        let is_waiting = tasks().any(|task| (task.submitted..task.running.start).contains(&time));
        is_waiting.then(|| tasks().filter(|task| task.running.contains(&time)).count())
    }

    /// Returns when the first task started at a site, or infinity if none did.
    pub fn first_start_at(&self, site: &str) -> f64 {
        let tasks = self.tasks.iter().filter(|task| task.site == site);
        tasks.map(|task| task.running.start).fold(f64::INFINITY, f64::min)
    }

    /// Returns the number of tasks that succeeded at a site.
    pub fn count_at(&self, site: &str) -> usize {
        self.tasks.iter().filter(|task| task.site == site).count()
    }
}
