//! Network and disk conditions for the catalog simulation, and the bugs that it can inject.

/// A bug that is injected deliberately, to verify that the chaos tests detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatalogMutant {
    None,
    /// A replica that believes it is the leader answers reads without a quorum.
    LeaseRead,
    /// Snapshots contain the initial membership instead of the current one.
    ForgetMembership,
    /// Messages are sent before their records are synced, and all records are reported as durable
    /// at once.
    AckBeforeSync,
    /// A wiped replica rejoins, and so can vote, under its old node ID.
    VoteAfterWipe,
    /// A replica that has lost its disk founds a new catalog instead of joining the existing one.
    FoundAfterWipe,
    /// A follower refers its clients to the leader, which they may be unable to reach.
    ReferToLeader,
}

/// The quality of the network and the disks.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// Messages dropped, per thousand.
    pub loss_permille: u64,
    /// Messages delivered twice, per thousand.
    pub duplicate_permille: u64,
    /// The range of one-way latencies, in milliseconds.
    pub latency_ms: (u64, u64),
    /// The range of disk sync times, in milliseconds.
    pub sync_ms: (u64, u64),
}

/// Fault-free conditions with low latencies.
pub const GOOD: Conditions =
    Conditions { loss_permille: 0, duplicate_permille: 0, latency_ms: (1, 3), sync_ms: (1, 2) };
