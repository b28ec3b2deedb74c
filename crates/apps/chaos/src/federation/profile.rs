//! Named chaos test profiles. A profile bounds the size of the world and selects the faults that a
//! seed may inject.

use std::fmt;

use crate::federation::fault_plan::{AllowedFaults, FaultKind, Quality};
use muster_sim::world::Mutant;

/// The size of generated worlds and the faults injected into them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    /// The name used on the command line.
    pub name: &'static str,
    pub topology: Topology,
    /// The maximum number of masters; at least one.
    pub masters_max: u64,
    pub foremen_min: u64,
    pub foremen_max: u64,
    /// The maximum number of extra workers. Every master and foreman also gets one worker.
    pub workers_max: u64,
    /// The maximum number of submits per user.
    pub submits_max: u64,
    /// The maximum number of tasks per submit.
    pub tasks_max: u64,
    /// The faults that may be injected.
    pub allowed_faults: AllowedFaults,
    /// Whether each seed biases the generator towards exercising one pair of features.
    pub is_steered: bool,
    /// Whether users update and hold tasks, and operators set budgets.
    pub has_updates: bool,
    /// Whether some tasks span nodes, and some workers own jobs for them.
    pub spans_nodes: bool,
    /// A deliberately injected bug, to verify that a checker detects it.
    pub mutant: Option<Mutant>,
}

/// The arrangement of actors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    /// A random hierarchy of masters, foremen and workers.
    Random,
    /// All masters share one foreman, and each has more work than its workers can run at once.
    SharedForeman,
    /// Masters share several sites, tasks are long, and some hosts lack a required program.
    Sites,
    /// Catalog replicas with clients and an operator. Ignores the profile's size limits.
    Catalog,
    /// A primary master, its standbys and the catalog. Ignores the profile's size limits.
    Standby,
}

/// No profile has this name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownProfile(pub String);

impl fmt::Display for UnknownProfile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Profile::names();
        write!(f, "there is no profile {:?}: choose one of {names}", self.0)
    }
}

impl std::error::Error for UnknownProfile {}

impl Profile {
    /// Returns every profile.
    pub fn all() -> [Profile; 14] {
        let base = Profile::default;
        [
            base(),
            Profile::feature_pairs(),
            Profile {
                name: "crashes",
                allowed_faults: AllowedFaults {
                    kinds: &[FaultKind::Crash, FaultKind::Pause, FaultKind::StaleFrame],
                    ..AllowedFaults::NONE
                },
                ..base()
            },
            Profile {
                name: "network",
                allowed_faults: AllowedFaults {
                    kinds: &[
                        FaultKind::Partition,
                        FaultKind::CutLongRun,
                        FaultKind::FlappingLink,
                        FaultKind::LongAbsence,
                        FaultKind::Pause,
                        FaultKind::StaleFrame,
                    ],
                    links: Quality::Degraded,
                    clocks: Quality::Degraded,
                    ..AllowedFaults::NONE
                },
                ..base()
            },
            Profile {
                name: "disks",
                allowed_faults: AllowedFaults {
                    kinds: &[
                        FaultKind::Crash,
                        FaultKind::DiskLoss,
                        FaultKind::CorruptContent,
                        FaultKind::LostSiteFiles,
                    ],
                    disks: Quality::Degraded,
                    ..AllowedFaults::NONE
                },
                ..base()
            },
            Profile {
                name: "files",
                allowed_faults: AllowedFaults {
                    kinds: &[
                        FaultKind::Crash,
                        FaultKind::Partition,
                        FaultKind::ReadErrors,
                        FaultKind::LostResults,
                        FaultKind::CorruptContent,
                        FaultKind::LostSiteFiles,
                    ],
                    ..AllowedFaults::NONE
                },
                ..base()
            },
            Profile {
                name: "large",
                masters_max: 6,
                foremen_min: 1,
                foremen_max: 8,
                workers_max: 500,
                tasks_max: 200,
                ..base()
            },
            Profile {
                name: "fair",
                topology: Topology::SharedForeman,
                masters_max: 4,
                foremen_min: 1,
                foremen_max: 1,
                workers_max: 6,
                allowed_faults: AllowedFaults::NONE,
                ..base()
            },
            Profile::shared_sites(),
            Profile::absent_masters(),
            Profile::task_updates(),
            Profile { name: "nodes", spans_nodes: true, workers_max: 4, ..base() },
            Profile::with_topology("catalog", Topology::Catalog),
            Profile::with_topology("standby", Topology::Standby),
        ]
    }

    fn feature_pairs() -> Profile {
        Profile { name: "pairs", is_steered: true, foremen_min: 2, ..Profile::default() }
    }

    /// Returns a profile in which masters are often unreachable and many tasks wait for few
    /// workers. This exercises reserves.
    fn absent_masters() -> Profile {
        use FaultKind::{Crash, CutLongRun, LongAbsence, Partition};
        Profile {
            name: "away",
            masters_max: 2,
            foremen_min: 2,
            workers_max: 3,
            tasks_max: 80,
            allowed_faults: AllowedFaults {
                // Listing a kind twice makes it more likely.
                kinds: &[LongAbsence, LongAbsence, Crash, Crash, Partition, CutLongRun],
                ..AllowedFaults::ALL
            },
            ..Profile::default()
        }
    }

    fn task_updates() -> Profile {
        Profile {
            name: "updates",
            has_updates: true,
            workers_max: 5,
            tasks_max: 40,
            ..Profile::default()
        }
    }

    fn shared_sites() -> Profile {
        Profile {
            foremen_min: 1,
            foremen_max: 5,
            workers_max: 3,
            submits_max: 3,
            tasks_max: 40,
            allowed_faults: AllowedFaults::NONE,
            ..Profile::with_topology("sites", Topology::Sites)
        }
    }

    fn with_topology(name: &'static str, topology: Topology) -> Profile {
        Profile { name, topology, ..Profile::default() }
    }

    /// Looks up a profile by name.
    ///
    /// # Errors
    /// Fails if the name is unknown. The error lists the known names.
    pub fn named(name: &str) -> Result<Profile, UnknownProfile> {
        let mut all = Self::all().into_iter();
        all.find(|profile| profile.name == name).ok_or_else(|| UnknownProfile(name.to_owned()))
    }

    /// Lists the names of all profiles.
    pub fn names() -> String {
        Self::all().map(|profile| profile.name).join(", ")
    }
}

impl Default for Profile {
    fn default() -> Self {
        Self {
            name: "default",
            topology: Topology::Random,
            masters_max: 3,
            foremen_min: 0,
            foremen_max: 4,
            workers_max: 12,
            submits_max: 4,
            tasks_max: 24,
            allowed_faults: AllowedFaults::ALL,
            is_steered: false,
            has_updates: false,
            spans_nodes: false,
            mutant: None,
        }
    }
}
