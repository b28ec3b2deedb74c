//! Chaos tests for master failover. The primary replicates its journal and files to a standby. The
//! catalog service records which master is the primary, and whether its standby is in sync.
//!
//! The tests check guarantee M15: while a standby is in sync, every acknowledged record survives
//! the loss of one master's disk.
//!
//! Three simulated hosts run the real replication state machines from `muster-standby`, which
//! decide when a record may be acknowledged. The catalog also runs real code. The rest is
//! simplified: the master only appends journal records that reference or release a file, and the
//! `host` and `mirror` modules imitate the daemon's IO.

mod disk;
mod faults;
mod history;
mod host;
mod mirror;
mod network;
mod world;

use muster_proto::Time;

use crate::federation::{ChaosReport, FailedSeed};
use faults::FaultPlan;
use world::World;

/// A bug that is deliberately injected into a simulated host, to verify that a checker detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StandbyMutant {
    /// The primary acknowledges records that are only on its own disk.
    AcknowledgeBeforeMirror,
    /// A standby takes over although the catalog does not list its mirror as in sync.
    PromoteStaleStandby,
    /// The primary continues alone while the catalog still lists its standby as in sync.
    AloneWithoutCatalog,
    /// A record is sent before its file.
    RecordBeforeFile,
    /// A primary with a standby restarts without asking the catalog whether the standby has taken
    /// over.
    RestartWithoutCatalog,
}

/// Event counts from one test.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StandbyCounts {
    pub events: u64,
    /// Acknowledged records.
    pub acknowledged: u64,
    /// Standbys that became the primary.
    pub take_overs: u64,
    /// Takeovers in which the primary had lost its disk.
    pub recovered_disks: u64,
    /// Mirrors that resumed after the loss of a link.
    pub resumed: u64,
    /// Primaries that were fenced: they stepped down after learning of a successor.
    pub fenced: u64,
    /// 1 if the test destroyed the only complete copy of the journal.
    pub unrecoverable: u64,
}

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokenGuarantee {
    /// The checker that found the violation.
    pub checker: &'static str,
    /// The virtual time.
    pub at: Time,
    pub description: String,
}

/// Runs one seed.
///
/// # Errors
/// Fails if a guarantee is broken.
pub fn run_seed(
    seed: u64,
    mutant: Option<StandbyMutant>,
) -> Result<StandbyCounts, BrokenGuarantee> {
    World::new(seed, FaultPlan::draw(seed), mutant).run()
}

/// Returns a human-readable description of a seed's faults.
pub fn describe_seed(seed: u64) -> String {
    FaultPlan::draw(seed).to_string()
}

/// Runs one seed and converts the result to the report type that all chaos tests share.
pub fn report_seed(seed: u64, profile: &'static str) -> ChaosReport {
    let report = ChaosReport { seeds: 1, ..ChaosReport::default() };
    match run_seed(seed, None) {
        Ok(counts) => ChaosReport { events: counts.events, tasks: counts.acknowledged, ..report },
        Err(BrokenGuarantee { checker, at, description }) => {
            let world = describe_seed(seed);
            let failure = FailedSeed {
                seed,
                profile,
                checker: checker.to_owned(),
                at: at.0 as f64 / 1e6,
                description,
                world,
                transcript: Vec::new(),
            };
            ChaosReport { failures: vec![failure], ..report }
        }
    }
}
