//! Steers the chaos test generator towards exercising one pair of product features together.
//!
//! Two independent features, such as checkpoints and GPU sharing, rarely affect the same task by
//! chance. In the `pairs` profile, each seed therefore focuses on one pair. A random value
//! *favours* a feature if it makes that feature likely to be used.
//!
//! The generator repeats its ordinary random draws until they favour both features (rejection
//! sampling). Every generated test could thus also come from the `default` profile.

#![allow(clippy::wildcard_enum_match_arm, reason = "most features need no steering")]

use muster_proto::Span;
use muster_proto::allocation::AllocationMode;
use muster_proto::task::{Command, OutputLocation, Template};

use super::{FaultKind, FaultPlan};
use crate::checkers::{Feature, FeaturePair};
use muster_sim::scripted_task::{CARD, Quirk, SEATS, ScriptedTask};

/// The pair of features that a test should exercise. The default has no preference.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Focus(Option<FeaturePair>);

impl Focus {
    /// Returns the focus of a seed. Consecutive seeds cycle through all pairs.
    pub fn of_seed(seed: u64) -> Focus {
        let index = seed % FeaturePair::all().count() as u64;
        Focus(FeaturePair::all().nth(index as usize))
    }

    /// Returns whether any of `features` is in focus.
    pub fn has_any(self, features: &[Feature]) -> bool {
        self.features().any(|feature| features.contains(&feature))
    }

    /// Returns `favourable` if any of `features` is in focus, and `drawn` otherwise.
    pub fn prefer<T>(self, features: &[Feature], favourable: T, drawn: T) -> T {
        if self.has_any(features) { favourable } else { drawn }
    }

    /// Repeats `draw` until its value favours both features, or [`DRAWS_MAX`] times.
    pub fn redraw<T>(self, favours: fn(Feature, &T) -> bool, mut draw: impl FnMut() -> T) -> T {
        for _ in 1..DRAWS_MAX {
            let value = draw();
            if self.features().all(|feature| favours(feature, &value)) {
                return value;
            }
        }
        draw()
    }

    fn features(self) -> impl Iterator<Item = Feature> {
        self.0.into_iter().flat_map(|FeaturePair(one, other)| [one, other])
    }
}

/// The most draws that `redraw` makes. It must give up eventually, because a suitable value may not
/// exist, for example a GPU share when no worker has a GPU.
const DRAWS_MAX: usize = 1_000;

/// The features that are triggered by operator actions.
pub const OPERATOR_FEATURES: &[Feature] = &[
    Feature::SiteStop,
    Feature::SiteRules,
    Feature::LeavingWorker,
    Feature::Adoption,
    Feature::Compaction,
    Feature::Restore,
];

/// The features of tasks that wait for other tasks.
pub const DEPENDENCY_FEATURES: &[Feature] = &[
    Feature::After,
    Feature::Retry,
    Feature::InputFrom,
    Feature::CachedOutput,
    Feature::Recomputation,
    Feature::ChangedInput,
];

/// Returns whether the faults that a test injects favour a feature.
pub fn faults_favour(feature: Feature, plan: &FaultPlan) -> bool {
    let injects = |fault_kind| plan.weighted_kinds.iter().any(|(kind, _)| *kind == fault_kind);
    // Every feature needs a long period of fault injection, because the simulated operator acts
    // only during that period. The faults must be infrequent, or tasks would hardly run.
    let allows_progress = plan.duration > Span::secs(180) && plan.mean_interval > Span::secs(4);
    allows_progress
        && match feature {
            Feature::Recomputation | Feature::ChangedInput => injects(FaultKind::LostSiteFiles),
            Feature::Overtaking => injects(FaultKind::CutLongRun),
            Feature::Adoption | Feature::Compaction => injects(FaultKind::Crash),
            _ => true,
        }
}

/// Returns whether a typical run time, in microseconds, favours a feature.
pub fn run_time_favours(feature: Feature, run_time_us: &u64) -> bool {
    match feature {
        Feature::Overtaking => *run_time_us > 20_000_000,
        Feature::SiteStop
        | Feature::SiteRules
        | Feature::LeavingWorker
        | Feature::Speculation
        | Feature::FastAbort => (4_000_000..=20_000_000).contains(run_time_us),
        _ => true,
    }
}

/// Returns whether a template favours a feature.
pub fn template_favours(feature: Feature, template: &Template) -> bool {
    let mut outputs = template.outputs.iter();
    template.command != Command::Noop
        && match feature {
            Feature::Checkpoint => template.checkpoint && template.batch_job.is_none(),
            Feature::PeriodicStop => template.checkpoint_interval.is_some(),
            Feature::BackOff => template.checkpoint,
            Feature::TimeLimit => template.policy.wall_max.is_some(),
            Feature::Retries => template.policy.retries > 0,
            // A second try follows an out-of-memory failure. So request at most 1 GiB here, while
            // `program_favours` picks a program that uses more.
            Feature::SecondTry => template.resources.memory_bytes <= 1 << 30,
            Feature::Allocation => template.allocation != AllocationMode::Fixed,
            Feature::WorkerFeature => !template.features.is_empty(),
            // `CARD` and `SEATS.0` are the names of the two custom resources in chaos tests.
            Feature::WorkerResource => template.counted.get(CARD) > 0,
            Feature::ProjectResource => template.counted.get(SEATS.0) > 0,
            Feature::GpuShare => template.gpu_share_milli > 0,
            Feature::Software => template.software.is_some(),
            Feature::Server => matches!(template.command, Command::Call(_)),
            Feature::InPlace => template.in_place.is_some(),
            Feature::BatchJob => template.batch_job.is_some(),
            Feature::JobLimit => template.running_max.is_some(),
            Feature::Delay => template.start_interval.is_some(),
            Feature::Speculation => template.speculation,
            Feature::FastAbort => {
                template.policy.fast_abort_percent.is_some() && !template.speculation
            }
            Feature::SiteData | Feature::LeaseAhead => template.in_place.is_none(),
            Feature::InputFrom | Feature::CachedOutput => !template.outputs.is_empty(),
            Feature::SiteOutput | Feature::Recomputation | Feature::ChangedInput => {
                outputs.any(|output| output.location == OutputLocation::Site)
            }
            _ => true,
        }
}

/// Returns whether the behaviour of a task's program favours a feature.
pub fn program_favours(feature: Feature, task: &ScriptedTask) -> bool {
    match feature {
        Feature::Checkpoint => task.steps_per_run < task.steps,
        Feature::BackOff => task.stall_permille > 0,
        Feature::SecondTry => task.memory_bytes > 1 << 30,
        Feature::LaterProcessor => task.quirk == Quirk::NeedsLateProcessor,
        // The program must write different output each time it runs.
        Feature::ChangedInput => task.has_other_bytes,
        _ => true,
    }
}
