//! Tracks which product features the chaos tests have exercised, alone and in pairs. For example,
//! `Checkpoint+Cancel` is covered once a task has both resumed from a checkpoint and been
//! cancelled.

use std::fmt;

/// Defines the `Feature` enum and `Feature::ALL` from one list.
macro_rules! features {
($($(#[$doc:meta])* $name:ident,)*) => {
/// Something that can happen to a task or to a run. A feature is "reached" once it has taken effect
/// in a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature { $($(#[$doc])* $name,)* }

impl Feature {
/// Every feature.
pub const ALL: &'static [Feature] = &[$(Feature::$name,)*];
}
};
}

features! {
    /// A run continues from a checkpoint.
    Checkpoint,
    /// A run is stopped at its checkpoint interval and saves a checkpoint.
    PeriodicStop,
    /// A run requests a restart (exit status 85) without saving anything.
    BackOff,
    /// A run reaches its time limit.
    TimeLimit,
    /// A failed attempt uses up one of the task's automatic retries.
    Retries,
    /// A run gets more memory after an earlier attempt ran out of memory.
    SecondTry,
    /// An attempt runs on a newer CPU after an earlier attempt got SIGILL.
    LaterProcessor,
    /// A first attempt's resource request is derived from the measured usage of similar tasks.
    Allocation,
    /// A run requires a feature (here, a label on workers) that not all workers have.
    WorkerFeature,
    /// A run uses units of a custom resource that its worker provides.
    WorkerResource,
    /// A run uses units of a custom resource that its whole project shares.
    ProjectResource,
    /// A run uses a fraction of a GPU.
    GpuShare,
    /// A run uses a software environment.
    Software,
    /// A run is a call to a long-running server process.
    Server,
    /// A run executes in the user's directory.
    InPlace,
    /// The task was submitted through Muster's `sbatch` emulation.
    BatchJob,
    /// A run belongs to an invited submitter.
    Invited,
    /// A run has waited for the end of other tasks.
    After,
    /// A run reads an output of another task.
    InputFrom,
    /// The task reads an output that was already delivered to the user.
    CachedOutput,
    /// An output of the task stays at a foreman's site.
    SiteOutput,
    /// A run reads a file from a site's data directories.
    SiteData,
    /// The task runs again, because its output was lost.
    Recomputation,
    /// A run reads an output that was recomputed with different contents.
    ChangedInput,
    /// A run takes the last slot that the user's concurrency limit (`-j`) allows.
    JobLimit,
    /// A run has `--delay`, and starts less than twice that delay after the previous run.
    Delay,
    /// An attempt runs twice at once.
    Speculation,
    /// A run is aborted as a straggler.
    FastAbort,
    /// A run starts before an earlier task of a lower priority.
    Priority,
    /// The task is cancelled.
    Cancel,
    /// The user reruns the task with `muster retry`.
    Retry,
    /// The task is leased while another site or worker is being drained.
    Drain,
    /// A run is ended by `site stop --now`.
    SiteStop,
    /// A site's rules make it return the task to the master. `SiteStop` does not count here.
    SiteRules,
    /// The worker of a run gets SIGTERM.
    LeavingWorker,
    /// Two foremen lie between a run and its master.
    NestedForeman,
    /// A restarted master accepts the result of an attempt from before the restart.
    Adoption,
    /// A master recovers the task from a compacted journal.
    Compaction,
    /// The task's master is restored from a backup in which the task is unfinished.
    Restore,
    /// A run that was given up as lost continues, and its replacement is cancelled.
    Overtaking,
    /// A run starts before its master has recorded the outcomes of its predecessors.
    LeaseAhead,
}

/// A set of features, with one bit per feature.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FeatureSet(u64);

impl FeatureSet {
    pub fn insert(&mut self, feature: Feature) {
        self.0 |= 1 << feature as u32;
    }

    /// Returns whether the set contains `feature`.
    pub fn contains(self, feature: Feature) -> bool {
        self.0 >> feature as u32 & 1 == 1
    }
}

/// The pairs of features that were reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage {
    /// For each feature, the features that took effect on the same task.
    on_same_task: [FeatureSet; Feature::ALL.len()],
    /// For each feature, the features that took effect in the same world.
    in_same_world: [FeatureSet; Feature::ALL.len()],
}

/// Where two features must occur together for their pair to count as reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// In the same world.
    World,
    /// On one task, its retries and its recomputations.
    Task,
}

/// A pair of features. A feature paired with itself represents that feature alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeaturePair(pub Feature, pub Feature);

impl Default for Coverage {
    fn default() -> Self {
        let empty = [FeatureSet::default(); Feature::ALL.len()];
        Coverage { on_same_task: empty, in_same_world: empty }
    }
}

impl Coverage {
    /// Returns the coverage of a world whose tasks had these features.
    pub fn of_world(tasks: impl Iterator<Item = FeatureSet>) -> Coverage {
        let mut coverage = Coverage::default();
        let mut world = FeatureSet::default();
        for task in tasks {
            add_pairs(&mut coverage.on_same_task, task);
            world.0 |= task.0;
        }
        add_pairs(&mut coverage.in_same_world, world);
        coverage
    }

    /// Adds the coverage of other worlds.
    pub fn merge(&mut self, other: &Coverage) {
        let sets = self.on_same_task.iter_mut().chain(&mut self.in_same_world);
        for (sets, other) in sets.zip(other.on_same_task.iter().chain(&other.in_same_world)) {
            sets.0 |= other.0;
        }
    }

    /// Returns the features and the possible pairs that were not reached.
    pub fn missing(&self, scope: Scope) -> Vec<FeaturePair> {
        let is_possible =
            |pair: &FeaturePair| scope == Scope::World || pair.exclusion_reason().is_none();
        FeaturePair::all().filter(is_possible).filter(|pair| !self.contains(scope, *pair)).collect()
    }

    /// Returns whether a pair was reached.
    pub fn contains(&self, scope: Scope, FeaturePair(one, other): FeaturePair) -> bool {
        let reached = match scope {
            Scope::World => &self.in_same_world,
            Scope::Task => &self.on_same_task,
        };
        reached[one as usize].contains(other)
    }
}

fn add_pairs(reached: &mut [FeatureSet], set: FeatureSet) {
    for feature in Feature::ALL.iter().filter(|feature| set.contains(**feature)) {
        reached[*feature as usize].0 |= set.0;
    }
}

impl FeaturePair {
    /// Returns every feature and every pair.
    pub fn all() -> impl Iterator<Item = FeaturePair> {
        Feature::ALL.iter().flat_map(|one| {
            Feature::ALL[*one as usize..].iter().map(|other| FeaturePair(*one, *other))
        })
    }

    /// Returns why no task can have both features, or `None` if the pair is possible.
    pub fn exclusion_reason(self) -> Option<&'static str> {
        let excludes = |exclusion: &&Exclusion, one, other| {
            exclusion.left.contains(&one) && exclusion.right.contains(&other)
        };
        let Self(first, second) = self;
        EXCLUSIONS
            .iter()
            .find(|exclusion| {
                excludes(exclusion, first, second) || excludes(exclusion, second, first)
            })
            .map(|exclusion| exclusion.reason)
    }
}

impl fmt::Display for FeaturePair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FeaturePair(one, other) = self;
        if one == other { write!(f, "{one:?}") } else { write!(f, "{one:?}+{other:?}") }
    }
}

/// No task can have both a feature from `left` and a feature from `right`.
struct Exclusion {
    left: &'static [Feature],
    right: &'static [Feature],
    reason: &'static str,
}

const EXCLUSIONS: &[Exclusion] = &[
    Exclusion {
        left: &[Feature::InPlace, Feature::BatchJob],
        right: &[Feature::Allocation, Feature::Speculation, Feature::Software, Feature::Server],
        reason: "clients refuse these for a run in place",
    },
    Exclusion {
        left: &[Feature::InPlace, Feature::BatchJob],
        right: &[
            Feature::InputFrom,
            Feature::CachedOutput,
            Feature::ChangedInput,
            Feature::SiteOutput,
            Feature::SiteData,
            Feature::Recomputation,
        ],
        reason: "a run in place has no files that travel",
    },
    Exclusion {
        left: &[Feature::BatchJob],
        right: &[Feature::Checkpoint, Feature::PeriodicStop],
        reason: "a batch job saves nothing, and begins anew",
    },
    Exclusion {
        left: &[Feature::Speculation],
        right: &[Feature::FastAbort],
        reason: "a straggler is either aborted or run twice",
    },
    Exclusion {
        left: &[Feature::Speculation],
        right: &[Feature::WorkerResource, Feature::ProjectResource],
        reason: "clients refuse --speculate with --resource",
    },
    Exclusion {
        left: &[Feature::LeaseAhead],
        right: &[
            Feature::InPlace,
            Feature::BatchJob,
            Feature::JobLimit,
            Feature::Delay,
            Feature::ProjectResource,
            Feature::Allocation,
        ],
        reason: "tasks with side effects, or with settings that only the master applies, wait for it",
    },
];
