//! The current activity that children report to their parents.
//!
//! A worker lists its tasks that are running or staging. A foreman sends only totals for each site.

use serde::{Deserialize, Serialize};

use super::bounds::is_line;
use crate::ids::{MasterId, TaskKey};
use crate::limits::{ACTIVE_TASKS_MAX, NAME_BYTES_MAX, PAUSED_POOLS_MAX, SITES_LISTED_MAX};
use crate::peer::is_name;
use crate::phase::PhaseCounts;
use crate::resources::Resources;
use crate::time::Span;

/// A child's current activity. It is sent on each new link and shortly after a change, and replaces
/// the previous report. It is used for status output and usage accounting, but not for scheduling.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Activity {
    /// A worker's report on itself.
    Worker(WorkerActivity),
    /// A foreman's report on its own site and the sites below. It counts only the tasks of masters
    /// that the receiving parent serves.
    Sites(Vec<SiteActivity>),
}

/// A worker's current activity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerActivity {
    /// The resources that running tasks occupy.
    pub used: Resources,
    /// The tasks that are running or fetching their inputs.
    pub tasks: Vec<ActiveTask>,
    /// The id of the worker's batch job; empty if it has none.
    pub batch_job: String,
    /// The total size of the copies of input files that the worker keeps for later tasks to reuse.
    pub copies_bytes: u64,
    /// The worker's release.
    pub release: String,
    /// The disks that have stopped responding.
    pub stalled_disks: Vec<crate::space::StalledDisk>,
    /// Whom to charge for each attempt, and for which resources. An attempt is listed until its
    /// result is acknowledged, because a foreman forgets these costs when it restarts.
    pub costs: Vec<(TaskKey, crate::usage::RunCost)>,
    /// The cores of the worker's batch job that the worker does not offer, for example because of
    /// `--cores`.
    pub unoffered_cores: u32,
}

/// A task that is running or staging at a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveTask {
    /// The task and its master.
    pub key: TaskKey,
    /// The time since the task started; `None` while its inputs are being staged.
    pub run_time: Option<Span>,
    /// The cores that the task occupies, in thousandths.
    pub cores_milli: u32,
}

/// The summary of a site, without the sites below it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteActivity {
    /// The site's name.
    pub site: String,
    /// The site through which this site is linked; empty if it is linked directly to the receiver.
    pub parent_site: String,
    /// The number of connected workers.
    pub workers: u64,
    /// The workers' total cores, in thousandths.
    pub cores_milli: u64,
    /// The cores in use by tasks of any project, in thousandths.
    pub used_cores_milli: u64,
    /// The workers' total GPUs, in thousandths.
    pub gpus_milli: u64,
    /// The GPUs in use by tasks of any project, in thousandths.
    pub used_gpus_milli: u64,
    /// The tasks of each master, sorted by master.
    pub loads: Vec<(MasterId, Load)>,
    /// The worker pools that an operator has paused.
    pub paused_pools: Vec<String>,
    /// Whether the site is silent because its link is down.
    pub is_silent: bool,
}

/// Counts one master's tasks at one site, excluding tasks that are only queued there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// The number of running tasks.
    pub running: u64,
    /// The cores that the running tasks occupy, in thousandths.
    pub cores_milli: u64,
    /// Tasks whose files are being transferred.
    pub staging: u64,
    /// Tasks held by a child whose link is down.
    pub unreachable: u64,
}

/// A master's or foreman's task counts by phase, and the activity at each site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivitySummary {
    /// The number of tasks in each phase.
    pub phases: PhaseCounts,
    /// The sites, by name.
    pub sites: Vec<SiteActivity>,
}

impl Load {
    /// Adds another load.
    pub fn add(&mut self, other: &Load) {
        self.running = self.running.saturating_add(other.running);
        self.cores_milli = self.cores_milli.saturating_add(other.cores_milli);
        self.staging = self.staging.saturating_add(other.staging);
        self.unreachable = self.unreachable.saturating_add(other.unreachable);
    }

    /// Returns the total load across `sites`.
    pub fn of_sites(sites: &[SiteActivity]) -> Load {
        let mut sum = Load::default();
        sites.iter().for_each(|site| sum.add(&site.load()));
        sum
    }

    /// Splits a total of `open` unfinished tasks into phases. `dependent` is the number of tasks
    /// that wait for other tasks, and the remainder counts as queued. This load may be slightly out
    /// of date, so each count is clamped to keep the total at `open`.
    pub fn to_phases(self, mut open: u64, dependent: u64) -> PhaseCounts {
        let mut take = |count: u64| {
            let taken = count.min(open);
            open -= taken;
            taken
        };
        PhaseCounts {
            running: take(self.running),
            staging: take(self.staging),
            unreachable: take(self.unreachable),
            waiting: take(dependent),
            queued: take(u64::MAX),
            ..PhaseCounts::default()
        }
    }
}

impl SiteActivity {
    /// Whether the site is disconnected and its tasks have been reassigned.
    pub fn is_lost(&self) -> bool {
        self.is_silent && self.workers == 0 && self.load().unreachable == 0
    }

    /// Returns the sum of the loads of all masters.
    pub fn load(&self) -> Load {
        let mut sum = Load::default();
        self.loads.iter().for_each(|(_, load)| sum.add(load));
        sum
    }

    /// Returns the load of a master, inserting an empty load if necessary.
    pub fn load_mut(&mut self, master: MasterId) -> &mut Load {
        let index = self.loads.partition_point(|(id, _)| *id < master);
        if self.loads.get(index).is_none_or(|(id, _)| *id != master) {
            self.loads.insert(index, (master, Load::default()));
        }
        &mut self.loads[index].1
    }
}

impl Activity {
    /// Whether a received report is within the protocol's limits.
    pub(super) fn is_within_limits(&self) -> bool {
        match self {
            Activity::Worker(worker) => {
                worker.tasks.len().max(worker.costs.len()) <= ACTIVE_TASKS_MAX
                    && worker.costs.iter().all(|(_, cost)| is_line(&cost.person, NAME_BYTES_MAX))
                    && is_line(&worker.batch_job, NAME_BYTES_MAX)
                    && is_line(&worker.release, NAME_BYTES_MAX)
                    && worker.stalled_disks.len() <= crate::limits::STALLED_DISKS_MAX
                    && worker
                        .stalled_disks
                        .iter()
                        .all(|disk| is_line(&disk.dir, crate::space::StalledDisk::DIR_BYTES_MAX))
            }
            Activity::Sites(sites) => sites_are_within_limits(sites),
        }
    }
}

/// Returns whether a received list of sites is within the protocol's limits.
pub(super) fn sites_are_within_limits(sites: &[SiteActivity]) -> bool {
    let is_within = |site: &SiteActivity| {
        is_name(&site.site)
            && (site.parent_site.is_empty() || is_name(&site.parent_site))
            && site.loads.is_sorted_by_key(|(master, _)| *master)
            && site.paused_pools.len() <= PAUSED_POOLS_MAX
            && site.paused_pools.iter().all(|pool| is_name(pool))
    };
    sites.len() <= SITES_LISTED_MAX && sites.iter().all(is_within)
}
