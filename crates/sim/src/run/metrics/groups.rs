//! Aggregates a simulation's results, losses and waiting times by master, category, pool and site.

use std::collections::BTreeMap;

use muster_proto::{Span, TaskKey, Time};

use crate::run::quantiles::Quantiles;
use crate::run::report::GroupReport;
use crate::scenario::Scenario;

/// The property by which tasks are grouped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::run) enum GroupKind {
    Master,
    Category,
    Pool,
    Site,
}

impl GroupKind {
    fn name(self) -> &'static str {
        match self {
            GroupKind::Master => "master",
            GroupKind::Category => "category",
            GroupKind::Pool => "pool",
            GroupKind::Site => "site",
        }
    }
}

/// The indices of the four groups that a run belongs to: master, category, pool and site.
pub(super) type RunGroups = [u16; 4];

/// All groups of a scenario.
#[derive(Debug)]
pub(super) struct Groups {
    groups: Vec<Group>,
    index_by_name: BTreeMap<(GroupKind, String), u16>,
    /// For each pool of the scenario, two indices into `groups`: `[the pool, its site]`.
    pool_groups: Vec<[u16; 2]>,
}

#[derive(Debug)]
struct Group {
    kind: GroupKind,
    name: String,
    runs: u64,
    /// The number of successful results.
    succeeded: u64,
    failed: u64,
    /// The core time of the runs that produced successful results.
    success_core_us: u128,
    /// The core time of all runs, including lost runs, but not those that are open at the end.
    run_core_us: u128,
    success_wall_us: u128,
    /// The times from a task's submit to its first start.
    waits: Quantiles,
}

impl Groups {
    pub fn new(scenario: &Scenario) -> Self {
        let mut groups =
            Self { groups: Vec::new(), index_by_name: BTreeMap::new(), pool_groups: Vec::new() };
        for pool in &scenario.pools {
            let site = pool.site.as_ref().unwrap_or(&pool.name);
            let pool_and_site = [
                groups.index_or_insert(GroupKind::Pool, &pool.name),
                groups.index_or_insert(GroupKind::Site, site),
            ];
            groups.pool_groups.push(pool_and_site);
        }
        groups
    }

    /// Returns the index of a group, adding the group if it is new. Beyond [`GROUPS_MAX`], all new
    /// groups of a kind are merged into one named `others`.
    pub fn index_or_insert(&mut self, kind: GroupKind, name: &str) -> u16 {
        let key = (kind, name.to_owned());
        if let Some(index) = self.index_by_name.get(&key) {
            return *index;
        }
        let is_full = self.groups.len() >= GROUPS_MAX;
        let name = if is_full { "others" } else { name };
        if is_full && let Some(index) = self.index_by_name.get(&(kind, name.to_owned())) {
            return *index;
        }
        let index = self.groups.len() as u16;
        self.groups.push(Group {
            kind,
            name: name.to_owned(),
            runs: 0,
            succeeded: 0,
            failed: 0,
            success_core_us: 0,
            run_core_us: 0,
            success_wall_us: 0,
            waits: Quantiles::new(),
        });
        self.index_by_name.insert((kind, name.to_owned()), index);
        index
    }

    /// Returns the groups of a run, given its master group, category group and pool index.
    pub fn of_run(&self, master: u16, category: u16, pool: usize) -> RunGroups {
        let [pool, site] = self.pool_groups[pool];
        [master, category, pool, site]
    }

    pub fn name(&self, index: u16) -> &str {
        &self.groups[usize::from(index)].name
    }

    fn update_groups(&mut self, groups: RunGroups, mut update: impl FnMut(&mut Group)) {
        for index in groups {
            update(&mut self.groups[usize::from(index)]);
        }
    }

    /// Counts the start of a run. For a task's first run, `waited` is the time since its submit.
    pub fn add_start(&mut self, groups: RunGroups, waited: Option<Span>) {
        self.update_groups(groups, |group| {
            group.runs += 1;
            if let Some(waited) = waited {
                group.waits.add(waited);
            }
        });
    }

    /// Counts the core time of a run, regardless of its result.
    pub fn add_core_time(&mut self, groups: RunGroups, core_us: u128) {
        self.update_groups(groups, |group| group.run_core_us += core_us);
    }

    /// Takes back the core time of a run that is neither accepted nor lost at the end.
    pub fn add_open(&mut self, groups: RunGroups, core_us: u128) {
        self.update_groups(groups, |group| {
            group.runs = group.runs.saturating_sub(1);
            group.run_core_us = group.run_core_us.saturating_sub(core_us);
        });
    }

    /// Counts a successful result.
    pub fn add_success(&mut self, groups: RunGroups, wall: Span, core_us: u128) {
        self.update_groups(groups, |group| {
            group.succeeded += 1;
            group.success_core_us += core_us;
            group.success_wall_us += u128::from(wall.0);
        });
    }

    /// Counts a task without a successful result.
    pub fn add_failure(&mut self, groups: RunGroups) {
        self.update_groups(groups, |group| group.failed += 1);
    }

    /// Returns the mean run time of a category's successful runs in seconds, if it has any.
    pub fn mean_run_time_s(&self, category: &str) -> Option<f64> {
        let index = self.index_by_name.get(&(GroupKind::Category, category.to_owned()))?;
        let group = &self.groups[usize::from(*index)];
        (group.succeeded > 0).then(|| group.success_wall_us as f64 / 1e6 / group.succeeded as f64)
    }

    /// Returns a report for each group that had runs, sorted by kind.
    pub fn reports(&self) -> Vec<GroupReport> {
        let mut groups: Vec<&Group> = self.groups.iter().filter(|group| group.runs > 0).collect();
        groups.sort_by_key(|group| group.kind);
        let report = |group: &Group| {
            let days = |core_us: u128| core_us as f64 / 86_400e6;
            let useful_fraction = group.success_core_us as f64 / group.run_core_us as f64;
            GroupReport {
                by: group.kind.name().to_owned(),
                name: group.name.clone(),
                received: group.succeeded,
                failed: group.failed,
                lost: group.runs.saturating_sub(group.succeeded + group.failed),
                busy_core_days: days(group.success_core_us),
                lost_core_days: days(group.run_core_us.saturating_sub(group.success_core_us)),
                goodput: if useful_fraction.is_finite() { useful_fraction } else { 0.0 },
                wait_p50_s: group.waits.permille(500),
                wait_p95_s: group.waits.permille(950),
            }
        };
        groups.into_iter().map(report).collect()
    }
}

/// The time of each submit, keyed by its first task. A submit adds consecutive tasks, so with the
/// keys 1 and 50, task 30 has the time that is stored under 1.
#[derive(Debug, Default)]
pub(super) struct SubmitTimes(BTreeMap<TaskKey, Time>);

impl SubmitTimes {
    pub fn add(&mut self, first: TaskKey, at: Time) {
        self.0.insert(first, at);
    }

    /// Returns when a task was submitted.
    pub fn of(&self, task: TaskKey) -> Option<Time> {
        let (first, at) = self.0.range(..=task).next_back()?;
        (first.master == task.master).then_some(*at)
    }
}

/// The maximum number of named groups. Further groups are merged into one per kind.
const GROUPS_MAX: usize = 1_000;
