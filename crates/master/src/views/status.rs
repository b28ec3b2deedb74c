//! Reports the master's status, and finds the child that has the live output of a task.

use std::collections::BTreeMap;

use muster_bookkeeping::{PoolTracker, SiteReplies, UserAnswer, host_notes};
use muster_proto::logs::core_times::CoreTimes;
use muster_proto::peer::is_name;
use muster_proto::reason::{NoteKind, Sentence};
use muster_proto::served_people::OWNER;
use muster_proto::wire::{
    ActivitySummary, Frame, OutputUnavailable, PersonUsage, ReserveState, ReserveStatus,
    StatusReply, TaskCounts,
};
use muster_proto::{LinkId, Role, TaskId, Time, WallStart};

use crate::DurableState;
use crate::attempts::arrivals::Arrivals;
use crate::attempts::job_ends::JobEndTracker;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::TaskStage;
use crate::attempts::project_resources::project_resources_note;
use crate::attempts::recovery::RecoveryWait;
use crate::chains::recompute::{mixed_input_notes, recompute_note};
use crate::users::drains::drain_notes;
use crate::views::demand::{idle_pools, pool_notes};
use crate::views::phases::PhaseView;

/// The state from which the status is built.
pub(crate) struct StatusView<'a> {
    pub phases: PhaseView<'a>,
    /// Set while the restarted master waits for its children to reconnect.
    pub recovery: Option<&'a RecoveryWait>,
    /// The tasks that were interrupted by the end of a worker's batch job.
    pub job_ends: &'a JobEndTracker,
    pub pools: &'a PoolTracker,
    pub owner: Option<&'a str>,
    pub wall: WallStart,
    pub core_times: &'a CoreTimes,
    pub users: &'a crate::users::Users,
    pub calling_tasks: &'a super::calling_tasks::CallingTasks,
    pub file_names: &'a super::file_names::FileNames,
}

impl StatusView<'_> {
    /// Converts an answer to a frame. For a status query, combines the master's status with the
    /// sites' replies.
    pub fn complete_answer(&self, now: Time, answer: UserAnswer) -> Frame {
        match answer {
            UserAnswer::Status(site_replies) => self.status(now, site_replies, |_| true).into(),
            UserAnswer::Complete(frame) => frame,
        }
    }

    /// Builds the status reply. It lists only the children whose role satisfies `is_listed`.
    pub fn status(
        &self,
        now: Time,
        site_replies: SiteReplies,
        is_listed: fn(Role) -> bool,
    ) -> StatusReply {
        let PhaseView { state, leases, .. } = self.phases;
        let losses = leases.counts().losses();
        let pool_notes = pool_notes(self.pools, &leases.sched);
        let activity = self.phases.activity_summary();
        let sites = activity.iter().flat_map(|summary| &summary.sites);
        // No site is reported as lost during recovery, because the sites have yet to reconnect.
        // Nothing is known about a site behind a silent one.
        let is_silent = |name: &str| sites.clone().any(|site| site.site == name && site.is_silent);
        let lost_sites = sites.clone().filter(|site| {
            site.is_lost() && self.recovery.is_none() && !is_silent(&site.parent_site)
        });
        let notes = self
            .recovery
            .iter()
            .map(|recovery| NoteKind::Restarted(recovery.restart_status(now)))
            .chain(self.task_notes(now))
            .chain(leases.reserves.late_notes(now))
            .chain(leases.children.notes(now, &leases.sched))
            .chain(lost_sites.map(|site| NoteKind::SiteLost { site: site.site.clone() }))
            .chain(host_notes(now, &leases.sched, |_| true))
            .chain(self.phases.activity.and_then(|table| table.copies_note()))
            .chain(self.job_ends.notes(state))
            .chain(recompute_note(state))
            .chain(mixed_input_notes(state))
            .chain(drain_notes(now, state, self.wall))
            .chain(project_resources_note(&leases.sched))
            .chain(full_disk_note(&leases.arrivals))
            .map(Sentence::from)
            .chain(pool_notes)
            .chain(site_replies.notes)
            .collect();
        StatusReply {
            standby: None,
            people: self.people().into(),
            reserves: self.reserves(activity.as_deref()).into(),
            activity,
            epoch: state.epoch.0,
            rss_bytes: 0,
            tasks: Box::new(count_tasks(state, leases)),
            losses,
            links: leases.children.link_statuses(&leases.sched, is_listed).collect(),
            notes,
            idle_pools: idle_pools(self.pools).collect(),
            cache: Box::default(),
            file_names: self.file_names.of_busiest(state, &site_replies.sites).into(),
            sites: site_replies.sites,
            owner: self.owner.map(Box::from),
            certificates_left: site_replies.certificates_left,
            protection: leases.children.protection().into(),
            failed: state.count_kept_failures(),
            master: state.master,
            pools: self.pools.summaries().into(),
        }
        .cut()
    }

    /// Returns notes on problems with tasks, and with the master's own workers and pools.
    fn task_notes(&self, now: Time) -> Vec<NoteKind> {
        let mut notes = overlap_notes(self.phases.state);
        notes.extend(self.phases.activity.into_iter().flat_map(|table| table.stall_notes(now)));
        notes.extend(self.calling_tasks.deadlock_note(now, &self.users.watchers, self.phases));
        notes.extend(self.users.failure_limits.notes(self.phases.state));
        notes.extend(self.pools.pending_notes());
        notes
    }

    /// Returns the status of each site's reserve. A site that connects through another site is only
    /// listed as `Nested`.
    fn reserves(&self, activity: Option<&ActivitySummary>) -> Vec<ReserveStatus> {
        let PhaseView { state, leases, .. } = self.phases;
        let mut reserves = leases.reserves.statuses(state, &leases.sched);
        let sites = activity.into_iter().flat_map(|activity| &activity.sites);
        reserves.extend(sites.filter(|site| !site.parent_site.is_empty()).map(|site| {
            ReserveStatus {
                site: site.site.clone(),
                state: ReserveState::Nested,
                ..ReserveStatus::default()
            }
        }));
        reserves
    }

    /// Returns the usage of each past or current submitter. Those with unfinished tasks come first.
    fn people(&self) -> Vec<PersonUsage> {
        let ledger = ledger_times(self.phases.state);
        let mut people: BTreeMap<&str, PersonUsage> = BTreeMap::new();
        // Both the usage ledger and the event log (`core_times`) have a total. Take the larger one,
        // because earlier Muster releases had no ledger and only wrote the event log.
        for (name, time) in ledger.iter().chain(self.core_times.iter()) {
            let person = people.entry(name).or_default();
            person.core_time = person.core_time.max(time);
        }
        for (name, tasks) in self.phases.leases.sched.tasks_by_person() {
            let person = people.entry(if name.is_empty() { OWNER } else { name }).or_default();
            person.queued += tasks.queued;
            person.running += tasks.running;
        }
        let named =
            people.into_iter().map(|(name, usage)| PersonUsage { name: name.to_owned(), ..usage });
        let mut people = Vec::from_iter(named.filter(|person| is_name(&person.name)));
        people.sort_by_key(|person| person.queued + person.running == 0);
        people
    }
}

/// Returns each person's core time according to the ledger, the durable record of resource usage.
pub(crate) fn ledger_times(state: &DurableState) -> CoreTimes {
    let mut times = CoreTimes::default();
    for (account, usage) in state.usage.since(0).filter(|(account, _)| account.pool.is_none()) {
        times.add_time(&account.person, usage.core_time);
    }
    times
}

/// Returns the number of tasks in each state. Costs O(1).
pub(crate) fn count_tasks(state: &DurableState, leases: &Leases) -> TaskCounts {
    let leased = leases.sched.counts().leased + leases.arrivals.count_without_slot();
    TaskCounts {
        submitted: state.submitted,
        waiting: state.open.len() as u64 - leased,
        leased,
        accounted: state.accounted(),
        delivered: state.delivered,
        undelivered: state.undelivered.len() as u64,
        attempts: leases.counts().leased(),
    }
}

/// Returns the link to the child that runs `task`, or the reason why its live output is
/// unavailable.
pub(crate) fn link_to_task(
    state: &DurableState,
    leases: &Leases,
    task: TaskId,
) -> Result<LinkId, OutputUnavailable> {
    if !state.open.contains_key(&task) {
        return Err(if state.numbering.is_issued(task) {
            OutputUnavailable::Ended
        } else {
            OutputUnavailable::Unknown
        });
    }
    match leases.tasks().stage_of(task) {
        Some(TaskStage::Leased { child, .. }) => {
            let link = leases.children.link_of(*child);
            link.ok_or(OutputUnavailable::Waiting)
        }
        Some(TaskStage::Arriving { .. }) => Err(OutputUnavailable::Ended),
        Some(TaskStage::Ready | TaskStage::Ahead { .. }) | None => Err(OutputUnavailable::Waiting),
    }
}

/// Returns a note if results are waiting for disk space.
fn full_disk_note(arrivals: &Arrivals) -> Option<NoteKind> {
    arrivals.fetches.lacks_space().then_some(NoteKind::MasterDiskFull)
}

/// Returns notes that list the tasks whose files may be corrupt because two attempts ran at the
/// same time. The list is split so that each note fits on a line.
fn overlap_notes(state: &DurableState) -> Vec<NoteKind> {
    let tasks = Vec::from_iter(state.overlapped.iter().copied());
    tasks.chunks(64).map(|part| NoteKind::AttemptsOverlapped { tasks: part.to_vec() }).collect()
}
