//! Summaries of waiting tasks. Pools use them to decide which workers to start.

use serde::{Deserialize, Serialize};

use super::bounds::is_gpu_share;
use crate::counted::Counted;
use crate::fit::{TimeNeed, WorkerLimits};
use crate::limits::{
    DRAINS_MAX, FEATURES_BYTES_MAX, HOST_BYTES_MAX, SHAPES_MAX, WORKER_SAMPLES_MAX,
};
use crate::peer::is_name;
use crate::protection::TrustFacts;
use crate::resources::Resources;
use crate::time::Span;
use crate::{MasterId, TaskId};

/// The number of workers that the sender's pools can still start. The reply is [`Demand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolCapacity {
    /// The number of workers, including workers that are already starting.
    pub workers: u32,
}

/// The tasks for which the receiver may start workers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demand {
    /// The waiting tasks, grouped by their requirements.
    pub tasks: Vec<WaitingTasks>,
    /// The hosts on which users have forbidden new tasks (`muster drain`).
    pub drained: Vec<String>,
    /// A sample of recent workers, from which pools learn what their batch jobs really provide.
    /// Each entry is a job's name, and the resources and limits of the worker in that job.
    pub samples: Vec<(String, WorkerLimits)>,
}

/// Tasks with equal requirements that wait for a worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingTasks {
    /// The resources that each task occupies.
    pub resources: Resources,
    /// The time limit or estimated run time of each task, if known. See `is_estimate`.
    pub span: Span,
    /// The number of tasks.
    pub count: u64,
    /// The required features, separated by spaces.
    pub features: String,
    /// The counted resources, such as licences, that each task occupies on its worker.
    pub counted: Counted,
    /// The share of a single GPU that each task uses, in thousandths; 0 for exclusive GPUs.
    pub gpu_share_milli: u32,
    /// Whether `span` is an estimated run time instead of a time limit.
    pub is_estimate: bool,
    /// The person who submitted the tasks, or `None` for the project's owner.
    pub submitter: Option<String>,
    /// What else decides whether a worker confines the tasks.
    pub trust: TrustFacts,
    /// The directory in which the tasks run, identified by [`crate::fit::place_id`]; 0 if they run
    /// in sandboxes.
    pub place: u64,
    /// The hosts and sites to avoid, because of `--exclude` or because the tasks fail there.
    pub excluded: Vec<String>,
    /// How much time a worker needs to have left before its batch job ends.
    pub time_need: Option<TimeNeed>,
    /// The master that owns the tasks. Together with `priority`, `submitter` and `first`, it
    /// determines the scheduling order.
    pub master: MasterId,
    /// The tasks' priority; greater numbers run first.
    pub priority: i32,
    /// The first of these tasks in the queue.
    pub first: TaskId,
}

impl WaitingTasks {
    /// Returns whether both groups have the same requirements for a worker.
    pub fn is_like(&self, other: &WaitingTasks) -> bool {
        self.resources == other.resources
            && self.time_limit() == other.time_limit()
            && self.features == other.features
            && self.counted == other.counted
            && self.gpu_share_milli == other.gpu_share_milli
            && self.submitter == other.submitter
            && self.trust == other.trust
            && self.place == other.place
            && self.excluded == other.excluded
            && self.time_need == other.time_need
    }

    /// Returns a copy with only the fields that [`WaitingTasks::is_like`] compares. These fields do
    /// not change while the tasks wait.
    #[must_use]
    pub fn kind(&self) -> WaitingTasks {
        WaitingTasks {
            span: self.time_limit().unwrap_or_default(),
            count: 0,
            is_estimate: false,
            master: MasterId::default(),
            priority: 0,
            first: TaskId::default(),
            ..self.clone()
        }
    }

    pub(super) fn is_within_limits(&self) -> bool {
        self.features.len() <= FEATURES_BYTES_MAX
            && self.counted.is_within()
            && super::bounds::are_excluded_names(&self.excluded)
            && is_gpu_share(self.gpu_share_milli, &self.resources)
            && self.submitter.as_deref().is_none_or(is_name)
            && self.trust.master_operator.as_deref().is_none_or(is_name)
    }
}

impl Demand {
    pub(super) fn is_within_limits(&self) -> bool {
        let is_valid_host =
            |name: &String| name.len() <= HOST_BYTES_MAX && !name.contains(char::is_control);
        self.tasks.len() <= SHAPES_MAX
            && self.drained.len() <= DRAINS_MAX
            && self.drained.iter().all(is_valid_host)
            && self.tasks.iter().all(WaitingTasks::is_within_limits)
            && self.samples.len() <= WORKER_SAMPLES_MAX
            && self.samples.iter().all(|(_, worker)| worker.counted.is_within())
    }
}
