//! The report of a chaos test. For each seed, the test generates a simulated world, injects random
//! faults, and checks Muster's guarantees.

use std::fmt;

use serde::Serialize;

use crate::checkers::{Coverage, SmallestShare};

/// The combined results of a range of seeds. Serializes to the JSON schema `muster.sim.storm/1`,
/// except for the wall time, which the caller adds.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ChaosReport {
    /// The number of seeds that ran.
    pub seeds: u64,
    /// The seeds that broke a guarantee.
    pub failures: Vec<FailedSeed>,
    /// The worst fairness measured while several masters competed for one foreman's workers.
    #[serde(skip)]
    pub share: Option<SmallestShare>,
    /// Total number of simulated events.
    #[serde(skip)]
    pub events: u64,
    /// Total number of tasks that masters accepted.
    #[serde(skip)]
    pub tasks: u64,
    /// Total number of attempts that workers started.
    #[serde(skip)]
    pub runs: u64,
    /// Tasks that masters ran again because a site had lost their outputs.
    #[serde(skip)]
    pub recomputed: u64,
    /// Which features and feature pairs the seeds exercised.
    #[serde(skip)]
    pub coverage: Coverage,
}

impl ChaosReport {
    /// The name of the JSON schema.
    pub const SCHEMA: &'static str = "muster.sim.storm/1";

    /// Adds the results of other seeds.
    pub fn merge(&mut self, report: ChaosReport) {
        self.seeds += report.seeds;
        self.failures.extend(report.failures);
        self.events += report.events;
        self.tasks += report.tasks;
        self.runs += report.runs;
        self.recomputed += report.recomputed;
        self.coverage.merge(&report.coverage);
        self.share = match (self.share, report.share) {
            (Some(one), Some(other)) => Some(one.worst_of(other)),
            (one, other) => one.or(other),
        };
    }
}

/// A seed that broke a guarantee.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct FailedSeed {
    pub seed: u64,
    /// The `--profile` with which the seed ran.
    #[serde(skip)]
    pub profile: &'static str,
    /// The checker that found the violation.
    pub checker: String,
    /// The virtual time of the violation, in seconds.
    pub at: f64,
    /// A description of the violation.
    #[serde(skip)]
    pub description: String,
    /// A description of the generated world.
    #[serde(skip)]
    pub world: String,
    /// The events that involve the affected tasks, oldest first.
    #[serde(skip)]
    pub transcript: Vec<String>,
}

impl fmt::Display for FailedSeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FailedSeed { seed, profile, checker, at, description, world: generated, transcript } =
            self;
        writeln!(f, "seed {seed}: {generated}")?;
        for line in transcript {
            writeln!(f, "{line}")?;
        }
        writeln!(f, "seed {seed} broke {checker} at {at:.6} s: {description}")?;
        writeln!(f, "again: muster sim chaos --profile {profile} --first {seed} --seeds 1")
    }
}
