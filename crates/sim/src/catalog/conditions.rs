//! Network and disk conditions, and mutants.

/// A deliberate defect, to test that it is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatalogMutant {
    None,
    /// A replica that believes it is the leader answers reads without a quorum.
    LeaseRead,
    /// Snapshots contain the initial membership instead of the current one.
    ForgetMembership,
    /// Messages do not wait for the disk, and everything is reported as durable.
    AckBeforeSync,
    /// A wiped replica rejoins under its old node ID.
    VoteAfterWipe,
    /// A replica that has lost its disk founds a catalog of its own instead of joining the others.
    FoundAfterWipe,
    /// A follower redirects its clients to the leader, which they may be unable to reach.
    ReferToLeader,
}

/// The quality of the network and the disks.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// Messages lost together with their link, per thousand.
    pub loss_permille: u64,
    /// Messages delivered twice, per thousand.
    pub duplicate_permille: u64,
    /// The range of one-way latencies, in milliseconds.
    pub latency_ms: (u64, u64),
    /// The range of disk sync times, in milliseconds.
    pub sync_ms: (u64, u64),
}

/// A good network and good disks.
pub const GOOD: Conditions = Conditions {
    loss_permille: 0,
    duplicate_permille: 0,
    latency_ms: (1, 3),
    sync_ms: (1, 2),
};
