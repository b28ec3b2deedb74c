//! Counts and selects tasks by phase, the state that users see (queued, staging, running and so
//! on). For a leased task, the phase comes from the activity reports of the master's children.

use muster_bookkeeping::ActivityTable;
use muster_proto::TaskId;
use muster_proto::phase::{Phase, PhaseCounts};
use muster_proto::task_set::{TaskRange, tasks_of};
use muster_proto::wire::{ActivitySummary, KnownState, Load, SiteActivity};

use crate::DurableState;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::TaskStage;
use crate::chains::dependents::Dependents;
use crate::users::known_sites::add_lost_sites;

/// The state from which the phases of tasks are derived.
#[derive(Clone, Copy)]
pub(crate) struct PhaseView<'a> {
    pub state: &'a DurableState,
    pub leases: &'a Leases,
    pub dependents: &'a Dependents,
    /// The children's activity reports, if they are tracked.
    pub activity: Option<&'a ActivityTable>,
}

impl PhaseView<'_> {
    /// Returns the number of running tasks, as reported by the workers. Costs O(children).
    pub fn running_count(&self) -> u64 {
        let running = Load::of_sites(&self.site_activities()).running;
        running.min(self.state.open.len() as u64)
    }

    /// Returns the task counts by phase, and the sites. Returns `None` if activity is not tracked.
    pub(crate) fn activity_summary(&self) -> Option<Box<ActivitySummary>> {
        self.activity?;
        let mut sites = self.site_activities();
        add_lost_sites(self.state, &mut sites);
        let phases = self.count_phases(&sites);
        Some(Box::new(ActivitySummary { phases, sites }))
    }

    /// Returns each site's activity, counting only this master's tasks.
    pub(crate) fn site_activities(&self) -> Vec<SiteActivity> {
        let Some(activity) = self.activity else {
            return Vec::new();
        };
        let mut sites = activity.sites(&self.leases.children, &self.leases.sched);
        for site in &mut sites {
            site.loads.retain(|(master, _)| *master == self.state.master);
        }
        // A task also counts as staging while its result is arriving.
        let has_arriving = self.leases.arrivals.count() > 0;
        for (_, live) in self.leases.tasks().iter().take_while(|_| has_arriving) {
            if let TaskStage::Arriving { result, .. } = &live.stage
                && let Some(peer) = self.leases.children.peer_of(result.child)
                && let Some(site) = sites.iter_mut().find(|site| site.site == peer.site)
            {
                let load = site.load_mut(self.state.master);
                load.staging = load.staging.saturating_add(1);
            }
        }
        sites
    }

    pub(crate) fn count_phases(&self, sites: &[SiteActivity]) -> PhaseCounts {
        // Sites may report more active tasks than the master has assigned, because of speculative
        // copies and stale reports. Cap their counts first. Otherwise, with 10 unfinished tasks of
        // which 4 are assigned, a report of 6 running would leave 4 queued instead of 6.
        let assigned_count = self.leases.sched.counts().leased
            + self.leases.arrivals.count()
            + self.leases.ahead.len() as u64;
        let active = Load::of_sites(sites).to_phases(assigned_count, 0);
        let load = Load {
            running: active.running,
            staging: active.staging,
            unreachable: active.unreachable,
            ..Load::default()
        };
        // The remaining unfinished tasks either wait for their dependencies or are queued.
        let open = load.to_phases(self.state.open.len() as u64, self.dependents.count());
        let unsuccessful = self.state.count_unsuccessful((TaskId(1), TaskId(u64::MAX)));
        PhaseCounts {
            done: self.state.accounted().saturating_sub(unsuccessful.ended()),
            failed: unsuccessful.failed,
            cancelled: unsuccessful.cancelled,
            forgotten: unsuccessful.forgotten,
            ..open
        }
    }

    /// Returns an unfinished task's phase as far as the master knows it.
    ///
    /// Only the worker knows whether a leased task has started. This function therefore returns
    /// `Queued` as a placeholder for the reported phase.
    pub(crate) fn open_phase(&self, task: TaskId) -> Phase {
        match self.leases.tasks().stage_of(task) {
            Some(TaskStage::Arriving { .. }) => Phase::Staging,
            Some(TaskStage::Leased { child, .. }) => match self.leases.children.link_of(*child) {
                None => Phase::Unreachable,
                Some(_) => Phase::Queued,
            },
            Some(TaskStage::Ready | TaskStage::Ahead { .. }) | None => {
                if self.dependents.contains(task) { Phase::Waiting } else { Phase::Queued }
            }
        }
    }

    /// Returns the unfinished tasks in `range` that may be in `phase`. For the phases that only
    /// workers know, this includes every task that a child holds.
    pub(crate) fn open_candidates(
        &self,
        range: TaskRange,
        phase: Phase,
    ) -> impl Iterator<Item = TaskId> {
        let (first, last) = range;
        let is_worker_phase = [Phase::Staging, Phase::Running, Phase::Unreachable].contains(&phase);
        let open = self.state.open.range(first..=last).map(|(task, _)| task);
        open.filter(move |task| {
            if is_worker_phase {
                self.leases.tasks().holder_of(*task).is_some()
            } else {
                self.open_phase(*task) == phase
            }
        })
    }
}

impl DurableState {
    /// Counts the tasks in `range` that failed, were cancelled, or whose final state is no longer
    /// known.
    pub(crate) fn count_unsuccessful(&self, range: TaskRange) -> PhaseCounts {
        let length = |(first, last): TaskRange| last.0 - first.0 + 1;
        let mut counts = PhaseCounts::default();
        for (part, state) in self.unsuccessful.parts_of(range) {
            match state {
                KnownState::Failed => counts.failed += length(part),
                KnownState::Cancelled => counts.cancelled += length(part),
                KnownState::Forgotten => {
                    // A forgotten range may include unused numbers and unfinished tasks. Count
                    // neither.
                    let issued = self.numbering.issued_in(part);
                    let issued: u64 = issued.map(|issued| length(issued.range())).sum();
                    let (first, last) = part;
                    let open = self.open.count(first..=last) as u64;
                    counts.forgotten += issued.saturating_sub(open);
                }
                KnownState::Open | KnownState::Done => {}
            }
        }
        counts
    }

    /// Returns the unsuccessful tasks in `range` whose final state is `state`.
    pub(crate) fn unsuccessful_in(
        &self,
        range: TaskRange,
        state: KnownState,
    ) -> impl Iterator<Item = TaskId> {
        let parts = self.unsuccessful.parts_of(range);
        parts
            .filter(move |(_, part_state)| *part_state == state)
            .flat_map(|(part, _)| tasks_of(part))
    }
}
