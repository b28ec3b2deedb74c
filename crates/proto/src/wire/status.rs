//! The status reply of a master, foreman or worker.
//!
//! The process's IO-free state machine builds the reply, and its IO driver then fills in
//! measurements such as memory use and traffic.

use serde::{Deserialize, Serialize};
use thin_vec::ThinVec;

use crate::RelPath;
use crate::digest::Digest;
use crate::ids::MasterId;
use crate::limits::{BODY_BYTES_MAX, PEOPLE_LISTED_MAX};
use crate::peer::Peer;
use crate::phase::PhaseCounts;
use crate::protection::Protection;
use crate::reason::{Note, NoteKind, OmittedItems, Sentence};
use crate::text::quantity::counted;
use crate::time::Span;
use crate::wire::activity::ActivitySummary;
use crate::wire::pools::PoolSummary;

/// Requests the status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {}

/// The status of a master, foreman or worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusReply {
    /// A master's epoch; 0 at a foreman.
    pub epoch: u32,
    /// Resident memory of the process, filled in by its driver.
    pub rss_bytes: u64,
    /// The number of tasks in each state.
    pub tasks: Box<TaskCounts>,
    /// The attempts lost since the process started, as pairs of a cause's name and a count.
    pub losses: Vec<(String, u64)>,
    /// The open links.
    pub links: Vec<LinkStatus>,
    /// Warnings, and notes on what is delaying tasks.
    pub notes: Vec<Sentence<Note>>,
    /// The process's file cache; a master has none.
    pub cache: Box<CacheStatus>,
    /// The foremen below this process, at any depth, that answered in time.
    pub sites: Vec<SiteStatus>,
    /// Failed tasks that can be submitted again.
    pub failed: u64,
    /// A master's id, which its tasks see as `MUSTER_MASTER`.
    pub master: MasterId,
    /// The workers by site and pool, including the workers of foremen.
    pub pools: ThinVec<PoolSummary>,
    /// The owner of a master's project.
    pub owner: Option<Box<str>>,
    /// The time until the earliest certificate expiry among this process, its host and the sites
    /// below.
    pub certificates_left: Option<Span>,
    /// The number of workers, at any depth, that use each mechanism to protect keys from tasks.
    pub protection: ThinVec<(Protection, u32)>,
    /// The standby, if this master has had one since it started. Filled in by the driver.
    pub standby: Option<Box<StandbyStatus>>,
    /// Task counts by phase and site. `None` at a worker, and where activity is not tracked.
    pub activity: Option<Box<ActivitySummary>>,
    /// The people who have tasks in a master's project; at most [`PEOPLE_LISTED_MAX`].
    pub people: ThinVec<PersonUsage>,
    /// The pools that start no workers for any task, each with its site.
    pub idle_pools: ThinVec<(String, crate::reason::IdlePool)>,
    /// How long each site could continue without the master, using its reserve of waiting tasks. A
    /// foreman lists its own reserves.
    pub reserves: ThinVec<super::ReserveStatus>,
    /// The names that tasks have given to the sites' busiest files, as far as the master knows.
    pub file_names: ThinVec<(Digest, RelPath)>,
}

/// The tasks of one person in a project, at all sites.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersonUsage {
    /// The person's name, or `owner`.
    pub name: String,
    /// The tasks that wait for a slot.
    pub queued: u64,
    /// The tasks that have a slot.
    pub running: u64,
    /// Run time multiplied by requested cores, summed over all finished attempts.
    pub core_time: Span,
}

impl StatusReply {
    /// Returns the number of tasks in each phase.
    pub fn phases(&self) -> PhaseCounts {
        self.activity.as_ref().map(|activity| activity.phases).unwrap_or_default()
    }

    /// Returns the master's own notes about problems that may block tasks for ever.
    pub fn obstacles(&self) -> impl Iterator<Item = &Sentence<Note>> {
        let is_own_obstacle = |note: &Note| note.origin.is_none() && note.kind.is_obstacle();
        self.notes.iter().filter(move |note| note.typed().is_some_and(is_own_obstacle))
    }

    /// Returns the name of a file in the sites' caches, if it is known.
    pub fn name_of(&self, digest: Digest) -> Option<&str> {
        self.file_names.iter().find(|(named, _)| *named == digest).map(|(_, name)| name.as_str())
    }

    /// Summarises this reply, which the foreman `peer` sent, as a `SiteStatus`.
    #[must_use]
    pub fn site(&self, peer: Peer) -> SiteStatus {
        let sum = |field: fn(&LinkStatus) -> u64| {
            let child_links = self.links.iter().filter(|link| link.is_below);
            child_links.map(field).fold(0, u64::saturating_add)
        };
        SiteStatus {
            peer,
            below: sum(|_| 1),
            slots: sum(|link| link.slots.into()),
            leased: sum(|link| link.leased.into()),
            results: self.tasks.undelivered,
            sent_bytes: sum(|link| link.sent_bytes),
            received_bytes: sum(|link| link.received_bytes),
            rss_bytes: self.rss_bytes,
            cache: CacheStatus::clone(&self.cache),
        }
    }

    /// Truncates the lists of sites and links to fit in one frame, and notes any omission.
    ///
    /// The size is an estimate: the length of the strings, plus a constant per entry for its other
    /// fields. Sites are added until the frame is half full, and links may use the rest.
    #[must_use]
    pub fn cut(mut self) -> StatusReply {
        let pools = self.pools.iter();
        let mut bytes: usize = pools.map(|pool| pool.site.len() + pool.name.len() + 64).sum();
        self.people.truncate(PEOPLE_LISTED_MAX);
        bytes += self.people.iter().map(|person| person.name.len() + 32).sum::<usize>();
        bytes += self
            .idle_pools
            .iter()
            .map(|(site, pool)| site.len() + pool.name.len() + pool.reason.len() + 8)
            .sum::<usize>();
        self.reserves.truncate(crate::limits::SITES_LISTED_MAX);
        bytes += self.reserves.iter().map(|reserve| reserve.site.len() + 40).sum::<usize>();
        self.file_names.truncate(FILE_NAMES_MAX);
        bytes += self.file_names.iter().map(|(_, name)| name.as_str().len() + 40).sum::<usize>();
        bytes += self.notes.iter().map(Sentence::weight).sum::<usize>();
        let sites = self.activity.iter().flat_map(|summary| &summary.sites);
        bytes += sites
            // A pool name takes at most 64 bytes, plus 2 for its length.
            .map(|site| 256 + 66 * site.paused_pools.len())
            .sum::<usize>();
        let mut add_and_check_size = |site: &SiteStatus| {
            bytes += site.peer.site.len() + site.peer.name.len() + 192;
            bytes += 64 * site.cache.busiest.len();
            bytes <= BODY_BYTES_MAX / 2
        };
        let kept_count = self.sites.iter().take_while(|site| add_and_check_size(site)).count();
        let omitted = NoteKind::omitted(self.sites.len() - kept_count, OmittedItems::Sites);
        self.notes.extend(omitted.map(Sentence::from));
        self.sites.truncate(kept_count);
        let mut add_and_check_size = |link: &LinkStatus| {
            bytes += link.weight();
            bytes <= BODY_BYTES_MAX
        };
        let kept_count = self.links.iter().take_while(|link| add_and_check_size(link)).count();
        let omitted = NoteKind::omitted(self.links.len() - kept_count, OmittedItems::Links);
        self.notes.extend(omitted.map(Sentence::from));
        self.links.truncate(kept_count);
        self
    }
}

/// The maximum number of file names in a reply.
const FILE_NAMES_MAX: usize = 64;

/// The number of tasks in each state.
///
/// `submitted = waiting + leased + accounted`, and `accounted = delivered + undelivered`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskCounts {
    /// Tasks accepted since the journal began.
    pub submitted: u64,
    /// Unfinished tasks without a leased attempt.
    pub waiting: u64,
    /// Tasks with a leased attempt.
    pub leased: u64,
    /// Tasks that are accounted for: they have ended and have an outcome.
    pub accounted: u64,
    /// Outcomes that the user has collected.
    pub delivered: u64,
    /// Outcomes that the user has not collected yet.
    pub undelivered: u64,
    /// Attempts begun since the process started.
    pub attempts: u64,
}

/// The standby of a master.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyStatus {
    /// The standby's host name.
    pub host: String,
    /// Whether the standby could take over.
    pub state: StandbyState,
    /// The number of records that the standby has not confirmed.
    pub lag_records: u64,
    /// The age of the oldest unconfirmed record that the primary still buffers.
    pub lag: Span,
}

/// The state of a standby, as its primary sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyState {
    /// The standby is receiving a snapshot or the records after it, and would not take over.
    CatchingUp,
    /// The standby has every acknowledged record, and the catalog lists it as in sync.
    InSync,
    /// The standby does not answer, and the catalog has not recorded its loss. The primary
    /// acknowledges nothing meanwhile.
    Blocking,
    /// The standby is gone, and the primary continues alone.
    Lost,
}

impl StandbyState {
    /// Returns the state's name in JSON and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            StandbyState::CatchingUp => "catching_up",
            StandbyState::InSync => "in_sync",
            StandbyState::Blocking => "blocking",
            StandbyState::Lost => "lost",
        }
    }
}

impl StandbyStatus {
    /// Returns a human-readable description of the state.
    pub fn describe(&self) -> String {
        let lag =
            format!("{} and {} ms behind", counted(self.lag_records, "record"), self.lag.0 / 1_000);
        let state = match self.state {
            StandbyState::CatchingUp => format!("catching up, {lag}"),
            StandbyState::InSync => format!("in sync, {lag}"),
            StandbyState::Blocking => format!(
                "no answer, {lag}; nothing is acknowledged until the standby or the catalog answers"
            ),
            StandbyState::Lost => "lost; the primary continues without a standby".to_owned(),
        };
        format!("{}: {state}", self.host)
    }
}

/// One link of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkStatus {
    /// The process at the other end of the link.
    pub peer: Peer,
    /// Whether the peer is a child.
    pub is_below: bool,
    /// The number of single-core tasks that the peer can run concurrently.
    pub slots: u32,
    /// The number of attempts leased to the peer.
    pub leased: u32,
    /// Bytes sent on all connections to the peer, filled in by the driver.
    pub sent_bytes: u64,
    /// Bytes received on all connections from the peer, filled in by the driver.
    pub received_bytes: u64,
    /// Round trip in microseconds, filled in by the driver.
    pub rtt_us: u64,
}

impl LinkStatus {
    /// Returns an upper bound on the encoded size. The 64 bytes cover the role, the string lengths
    /// and the largest encoding of each number, because the driver fills some numbers in later.
    fn weight(&self) -> usize {
        self.peer.site.len() + self.peer.name.len() + 64
    }
}

/// The contents and the statistics of a file cache since its process started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheStatus {
    /// The number of cached files.
    pub files: u64,
    /// The total size of the cached files.
    pub bytes: u64,
    /// The bytes that the cache may hold beyond the files that are currently needed.
    pub bytes_max: u64,
    /// The number of lookups: how often a task wanted a file.
    pub wanted: u64,
    /// The lookups that found the file in the cache.
    pub hits: u64,
    /// The lookups that joined a download already in progress for another task.
    pub joined: u64,
    /// The number of downloads started, including retries.
    pub fetches: u64,
    /// The total size of the downloaded files.
    pub fetched_bytes: u64,
    /// The number of files evicted to stay within the limit.
    pub evicted: u64,
    /// The total size of the evicted files.
    pub evicted_bytes: u64,
    /// The number of cached files that had spoiled: they were missing or corrupt.
    pub spoiled: u64,
    /// The [`BUSIEST_MAX`](crate::limits::BUSIEST_MAX) cached or downloading files with the highest
    /// `wanted_bytes`, in descending order.
    pub busiest: Vec<FileStatistics>,
}

/// The statistics of one file since it entered a cache's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileStatistics {
    /// The digest that identifies the file.
    pub digest: Digest,
    /// The file's size.
    pub bytes: u64,
    /// The number of times that a task needed the file.
    pub wanted: u32,
    /// The number of downloads of the file, including failed ones.
    pub fetches: u32,
}

impl FileStatistics {
    /// Returns the bytes that would have been transferred without a cache.
    pub fn wanted_bytes(&self) -> u64 {
        self.bytes.saturating_mul(self.wanted.into())
    }
}

/// The status of a foreman.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteStatus {
    /// The foreman's identity.
    pub peer: Peer,
    /// The number of children.
    pub below: u64,
    /// The number of single-core tasks that the children can run concurrently.
    pub slots: u64,
    /// The number of attempts leased to the children.
    pub leased: u64,
    /// Results that no parent has acknowledged.
    pub results: u64,
    /// Bytes sent to the children on the currently open connections.
    pub sent_bytes: u64,
    /// Bytes received from the children on the currently open connections.
    pub received_bytes: u64,
    /// The resident memory of the foreman's process.
    pub rss_bytes: u64,
    /// The foreman's file cache.
    pub cache: CacheStatus,
}
