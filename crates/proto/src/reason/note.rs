//! The notes and warnings in status replies, worker lists and pool reports.

use std::mem::discriminant;

use serde::{Deserialize, Serialize};

use super::Sentence;
use crate::counted::Counted;
use crate::outcome::{Failure, Loss, MixedInput};
use crate::peer::{Peer, Role};
use crate::wire::JobEnd;
use crate::{Span, TaskId};

/// Something that delays tasks, or that an operator should know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// The foreman that created the note; `None` if the sender did.
    pub origin: Option<Peer>,
    pub kind: NoteKind,
}

/// What a [`Note`] says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NoteKind {
    /// The process has restarted, and waits for its children to report which tasks they hold.
    Restarted(Restart),
    /// The link to `child` is lost. Its `tasks` are reassigned after `wait`.
    ChildSilent { child: Peer, tasks: u32, wait: Span },
    /// `child` is quarantined, and receives no tasks until `wait` has passed.
    Quarantined { child: Peer, wait: Span, cause: QuarantineCause },
    /// A list was truncated by `count` items.
    Omitted { count: u64, items: OmittedItems },
    /// `foreman` has not answered the request in time.
    NoAnswer { foreman: Peer },
    /// `foreman` was not asked, because its link is lost.
    LinkLost { foreman: Peer },
    /// The link to `peer` is connected, but nothing has arrived for `time`.
    LinkSilent { peer: Peer, time: Span },
    /// The link to `peer` goes through TCP.
    LinkByTcp { peer: Peer },
    /// The link to `peer` loses many packets.
    LinkLossy { peer: Peer, lost_per_mille: u32 },
    /// `tasks` run again, because a site has lost their outputs.
    Recomputing { tasks: u64 },
    /// Tasks have read two different versions of an output.
    MixedInput(MixedInput),
    /// A user has drained the host, worker or site `name`, so it gets no new tasks.
    Drained { name: String },
    /// The usage of project-wide counted resources, such as licences.
    ProjectResources { used: Counted, total: Counted },
    /// Tasks need more of a counted resource than the project has.
    ProjectHasTooFew { needed: Counted, total: Counted },
    /// These `pools` at `site` are not starting workers.
    PoolsIdle { site: String, pools: Vec<IdlePool> },
    /// Tasks wait because the site of `foreman` does not accept tasks from their submitter.
    SubmitterExcluded { foreman: String },
    /// Results wait for space on the master's disk.
    MasterDiskFull,
    /// Files wait for space on a foreman's disk.
    ForemanDiskFull,
    /// The disk of the store in `dir` is nearly full.
    DiskShort { dir: String, free_bytes: u64, total_bytes: u64 },
    /// A write to the store in `dir` has exceeded a quota.
    QuotaExceeded { dir: String },
    /// The journal cannot be written; `error` is the system's text.
    JournalFailed { error: String },
    /// The operator has stopped the site, and given this `reason`.
    SiteStopped { reason: String, contact: Option<String> },
    /// The site is outside its opening hours.
    SiteClosed { contact: Option<String> },
    /// The share of a site that `project` uses, and the share that is due to it. `project` is
    /// `None` if the site does not know the name.
    Share { project: Option<String>, used_percent: u64, due_percent: u64 },
    /// `host` asked to become the standby master, but its `key` has not been allowed.
    StandbyRefused { host: String, key: String },
    /// A certificate expires soon. `failure` says why it is not renewed.
    CertificateExpires { left: Span, failure: Option<String> },
    /// A certificate is far from expiry, but its renewal fails.
    RenewalWaits { left: Span, failure: String },
    /// A certificate request from `peer` was refused.
    CertificateRefused { peer: Peer, reason: String },
    /// Tasks of one kind fail immediately at a host or site, and are no longer sent there.
    HostFails(HostFailure),
    /// `task` ran for an entire batch `job` without saving a new checkpoint. If that happens again,
    /// the task fails. In-place tasks are exempt from this rule.
    OutlastsJob { task: TaskId, job: JobEnd, is_in_place: bool },
    /// The number of workers whose slots keep copies of input files, and the size of those copies.
    SlotCopies { workers: u64, bytes: u64 },
    /// Registered `sites` have not connected to the master at `addresses`. If the master is behind
    /// NAT, `translated` is the address that the catalog sees.
    NotReached { sites: Vec<String>, addresses: Vec<String>, translated: Option<String> },
    /// A site has lost its link to the master.
    SiteLost { site: String },
    /// The rules at these `sites` exclude the project. `has_other_sites` says whether the master
    /// has any other child.
    ExcludedBySites { sites: Vec<String>, has_other_sites: bool },
    /// The primary cannot reach its standby on `host` at these `addresses`.
    StandbyUnreachable { host: String, addresses: Vec<String> },
    /// The ssh tunnel to `site` is down, and `reason` is ssh's message. The client creates this
    /// note.
    TunnelDown { site: String, reason: String, needs_login: bool },
    /// A `disk` is not responding. It belongs to `worker`, or to the sender if `worker` is `None`.
    DiskStalled { worker: Option<Peer>, disk: crate::space::StalledDisk },
    /// These in-place `tasks` succeeded while an earlier attempt was still running in the same
    /// directory, so their files may be corrupt.
    AttemptsOverlapped { tasks: Vec<TaskId> },
    /// Batch jobs have been pending for a while.
    JobsPending(crate::wire::PendingJobs),
    /// The master cannot renew its registration, because too few replicas of the catalog answer.
    QuorumLost,
    /// The master's standby does not answer.
    StandbySilent(crate::wire::StandbyStatus),
    /// Tasks have `used` at least 90 % of one of the site's budgets.
    BudgetLow { budget: crate::usage::Budget, used: Span, contact: Option<String> },
    /// A deadlock: every slot is held by a task that waits for its own subtasks, so the subtasks
    /// cannot start. `tasks` is the number of waiting parent tasks, and `first` is one of them.
    SubtasksStarved { tasks: u64, first: TaskId },
    /// The master has cancelled `task` and the other tasks of its command, because more tasks have
    /// failed than `--max-fails` tolerates.
    TooManyFailures { tolerated: u64, task: TaskId },
    /// The site's rules file has an error, so the foreman keeps its previous rules.
    RulesInvalid,
    /// A file or directory of the store cannot be read, like `others` more that have no note.
    StoreUnreadable { path: String, error: String, others: u64 },
    /// The directory of the master's store does not exist.
    StoreAbsent { dir: String },
    /// The master has been away, and keeps this site's tasks for it during `wait`.
    SiteLate { site: String, wait: Span },
    /// Like `BudgetLow`, for a budget that counts the time of batch jobs.
    PaidBudgetLow { budget: crate::usage::Budget, used: Span, contact: Option<String> },
    /// A peer of another wire version was refused a short time ago.
    ReleaseMismatch(super::ReleaseMismatch),
}

/// The failures of one program at a host or site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostFailure {
    pub site: String,
    /// `None` if the whole site is affected.
    pub host: Option<String>,
    pub program: String,
    /// The last failure.
    pub failure: Failure,
    /// The last line of the program's standard error.
    pub message: String,
}

/// The children that have not yet reported to a restarted process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restart {
    /// The first missing child; `None` if all have reported.
    pub first: Option<Peer>,
    /// The number of further missing children.
    pub others: u64,
    /// The time until the process stops waiting.
    pub wait: Span,
}

/// The reason why a child is in quarantine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QuarantineCause {
    /// An attempt was lost to a fault of the host.
    Loss(Loss),
    /// This many consecutive tasks failed at the child, but not elsewhere.
    Failures(u64),
}

/// The kind of items that a truncated list omits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OmittedItems {
    /// Children whose links are lost.
    SilentChildren,
    /// Children in quarantine.
    QuarantinedChildren,
    /// Foremen that have not answered.
    SilentForemen,
    /// Notes from foremen.
    SiteNotes,
    /// Notes about links.
    LinkNotes,
    /// Sites in a status reply.
    Sites,
    /// Links in a status reply.
    Links,
}

/// A pool that starts no workers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdlePool {
    pub name: String,
    /// The reason, which often quotes the batch system.
    pub reason: String,
}

impl From<NoteKind> for Sentence<Note> {
    fn from(kind: NoteKind) -> Sentence<Note> {
        Sentence::from(Note { origin: None, kind })
    }
}

impl Sentence<Note> {
    /// Attributes this note to `foreman`, so that the foreman's parent can forward it.
    #[must_use]
    pub fn relayed_from(self, foreman: &Peer) -> Sentence<Note> {
        match self {
            Sentence::Typed(mut note) => {
                note.origin.get_or_insert_with(|| foreman.clone());
                Sentence::Typed(note)
            }
            Sentence::Text(text) => Sentence::cut_text(&format!("{foreman}: {text}")),
        }
    }

    /// Returns the site that this note comes from or is about.
    pub fn site(&self) -> Option<&str> {
        let note = self.typed()?;
        // A refused worker or replica says nothing about the site that has refused it.
        if matches!(note.kind, NoteKind::ReleaseMismatch(_)) {
            return note.kind.site();
        }
        note.kind.site().or_else(|| {
            let peer = note.origin.as_ref().or(note.kind.peer())?;
            Some(&peer.site)
        })
    }

    /// Whether this note states a project's share of a site, which is not a warning.
    pub fn is_share(&self) -> bool {
        self.typed().is_some_and(|note| matches!(note.kind, NoteKind::Share { .. }))
    }

    /// Whether this note is about a silent link to a master.
    pub fn is_silent_master(&self) -> bool {
        let peer = self.typed().and_then(|note| note.kind.peer());
        self.is_silent_link() && peer.is_some_and(|peer| peer.role == Role::Master)
    }

    /// Whether this note says that a link is connected but unresponsive.
    pub fn is_silent_link(&self) -> bool {
        self.typed().is_some_and(|note| matches!(note.kind, NoteKind::LinkSilent { .. }))
    }

    /// Whether this note says that the given pool starts no workers.
    pub fn is_about_pool(&self, site: &str, pool: &str) -> bool {
        self.typed().is_some_and(|note| {
            matches!( &note.kind,
                NoteKind::PoolsIdle { site: own, pools }
                    if own == site && pools.iter().any(|idle| idle.name == pool)
            )
        })
    }

    /// Whether two notes make the same statement about the same subject, apart from numbers that
    /// change over time.
    pub fn is_like(&self, other: &Sentence<Note>) -> bool {
        match (self.typed(), other.typed()) {
            (Some(this), Some(other)) => {
                this.origin == other.origin && this.kind.is_like(&other.kind)
            }
            _ => self == other,
        }
    }
}

#[allow(clippy::wildcard_enum_match_arm, reason = "each method picks a few of many kinds")]
impl NoteKind {
    /// Returns an `Omitted` note, or `None` if `count` is 0.
    pub fn omitted(count: usize, items: OmittedItems) -> Option<NoteKind> {
        let count = count as u64;
        (count > 0).then_some(NoteKind::Omitted { count, items })
    }

    /// Whether this note describes a problem that may block tasks for ever. Commands print these
    /// notes while they wait.
    pub fn is_obstacle(&self) -> bool {
        if let NoteKind::DiskStalled { disk, .. } = self {
            return disk.time >= Span::secs(30);
        }
        matches!(
            self,
            NoteKind::PoolsIdle { .. }
                | NoteKind::SubmitterExcluded { .. }
                | NoteKind::ProjectHasTooFew { .. }
                | NoteKind::MasterDiskFull
                | NoteKind::StoreUnreadable { .. }
                | NoteKind::StoreAbsent { .. }
                | NoteKind::SiteLate { .. }
                | NoteKind::ExcludedBySites { has_other_sites: false, .. }
                | NoteKind::OutlastsJob { .. }
        )
    }

    /// Returns the site that the note is about, if it names one site or its foreman.
    pub fn site(&self) -> Option<&str> {
        match self {
            NoteKind::HostFails(HostFailure { site, .. })
            | NoteKind::PoolsIdle { site, .. }
            | NoteKind::SiteLost { site }
            | NoteKind::SiteLate { site, .. }
            | NoteKind::TunnelDown { site, .. } => Some(site),
            NoteKind::NotReached { sites, .. } if sites.len() == 1 => Some(&sites[0]),
            _ => self.peer().filter(|peer| peer.role == Role::Foreman).map(|peer| &*peer.site),
        }
    }

    /// Returns the process that the note is about.
    fn peer(&self) -> Option<&Peer> {
        match self {
            NoteKind::ChildSilent { child: peer, .. }
            | NoteKind::Quarantined { child: peer, .. }
            | NoteKind::NoAnswer { foreman: peer }
            | NoteKind::LinkLost { foreman: peer }
            | NoteKind::LinkSilent { peer, .. }
            | NoteKind::LinkByTcp { peer }
            | NoteKind::LinkLossy { peer, .. }
            | NoteKind::ReleaseMismatch(super::ReleaseMismatch { peer, .. })
            | NoteKind::CertificateRefused { peer, .. } => Some(peer),
            NoteKind::DiskStalled { worker, .. } => worker.as_ref(),
            _ => None,
        }
    }

    fn is_like(&self, other: &NoteKind) -> bool {
        match (self, other) {
            (NoteKind::Share { project, .. }, NoteKind::Share { project: other, .. }) => {
                project == other
            }
            (NoteKind::Omitted { items, .. }, NoteKind::Omitted { items: other, .. }) => {
                items == other
            }
            (
                NoteKind::DiskStalled { disk, .. },
                NoteKind::DiskStalled { disk: other_disk, .. },
            ) => disk.dir == other_disk.dir && self.peer() == other.peer(),
            (
                NoteKind::StoreUnreadable { path, .. },
                NoteKind::StoreUnreadable { path: other, .. },
            ) => path == other,
            (NoteKind::TunnelDown { .. }, NoteKind::TunnelDown { .. }) => {
                self.site() == other.site() && self.problem() == other.problem()
            }
            (NoteKind::SiteLate { site, .. }, NoteKind::SiteLate { site: other, .. }) => {
                site == other
            }
            (NoteKind::JobsPending(this), NoteKind::JobsPending(other)) => this.pool == other.pool,
            (
                NoteKind::BudgetLow { budget, .. },
                NoteKind::BudgetLow { budget: other_budget, .. },
            )
            | (
                NoteKind::PaidBudgetLow { budget, .. },
                NoteKind::PaidBudgetLow { budget: other_budget, .. },
            ) => budget == other_budget && self.problem() == other.problem(),
            // One process can report several notes of these kinds, for example one per lost site.
            // Only their fields tell these notes apart.
            (
                NoteKind::MixedInput(_)
                | NoteKind::AttemptsOverlapped { .. }
                | NoteKind::HostFails(_)
                | NoteKind::ProjectHasTooFew { .. }
                | NoteKind::OutlastsJob { .. }
                | NoteKind::SiteLost { .. }
                | NoteKind::TooManyFailures { .. }
                | NoteKind::Drained { .. }
                | NoteKind::PoolsIdle { .. }
                | NoteKind::SubmitterExcluded { .. },
                _,
            ) => self == other,
            _ => discriminant(self) == discriminant(other) && self.peer() == other.peer(),
        }
    }
}
