//! Decides whether a task fits a worker. Both the schedulers and the pools use these functions. A
//! pool therefore never starts a worker that the scheduler would leave idle.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::counted::Counted;
use crate::nodes::JobLayout;
use crate::protection::{Protection, Unconfinable};
use crate::task::Template;
use crate::wire::WaitingTasks;
use crate::{Resources, Span};

/// A whole GPU, in thousandths.
pub const WHOLE_GPU: u32 = 1_000;

/// The time that a worker with a time limit reserves for shutting down, capped at a tenth of the
/// limit. A shutdown takes up to ten seconds.
const SHUTDOWN_MARGIN: Span = Span::secs(20);

/// The resources that a task occupies on a worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Request {
    pub resources: Resources,
    /// The share of a single GPU that the task uses, in thousandths; 0 for exclusive GPUs.
    pub gpu_share_milli: u32,
    /// Counted resources, which are named quantities such as licences.
    pub counted: Counted,
}

/// The properties of a worker that determine which tasks it accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerLimits {
    /// The worker's cores, memory, disk and GPUs.
    pub shape: Resources,
    pub counted: Counted,
    pub features: BTreeSet<String>,
    /// The time that the worker had left for tasks when it connected; `None` without a time limit.
    pub time: Option<Span>,
    /// The directories that the worker cannot access, identified by [`place_id`]. They matter to
    /// in-place tasks, which run in the submitter's directory instead of a sandbox.
    pub unseen_places: BTreeSet<u64>,
    /// `None` for a worker that trusts everybody.
    #[serde(default)]
    pub protection: Option<Protection>,
}

/// How much remaining time a task needs on a worker, inferred from batch jobs that ended before the
/// task finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TimeNeed {
    /// The task should go to a worker with more than this time left. For example, with 30 minutes,
    /// a one-hour worker takes the task only in its first half hour. A 20-minute worker could never
    /// meet the preference, so it may try the task anyway.
    Preferred(Span),
    /// The worker must have more than this time left, because the task has already used up an
    /// entire batch job.
    Required(Span),
}

impl TimeNeed {
    /// Returns whether a worker with `time_left` remaining out of `total_time` would stop too soon for the
    /// task.
    pub fn exceeds(self, time_left: Span, total_time: Span) -> bool {
        match self {
            TimeNeed::Preferred(span) => outlasts(None, Some(span), time_left, total_time),
            TimeNeed::Required(span) => outlasts(Some(span), None, time_left, total_time),
        }
    }
}

/// Whether `name`, as users give it to `--exclude`, matches a host. The domain may be left out.
pub fn names_host(name: &str, host: &str) -> bool {
    let has_domain = |long: &str, short: &str| {
        (long.strip_prefix(short)).is_some_and(|rest| rest.starts_with('.') && !short.contains('.'))
    };
    name == host || has_domain(host, name) || has_domain(name, host)
}

/// The requirement of a task that a worker fails to meet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Misfit {
    Cores,
    Gpus,
    Memory,
    Disk,
    /// The worker has too little of a counted resource.
    Counted,
    /// The worker lacks this feature.
    Feature(String),
    /// The worker has too little time left.
    Time,
    /// The worker cannot access the directory in which the task runs.
    Directory,
    Confinement(Unconfinable),
}

impl Request {
    /// Returns the total GPU usage, in thousandths of a GPU.
    #[inline]
    pub fn gpu_milli(&self) -> u64 {
        u64::from(self.resources.gpus) * u64::from(self.milli_of_each_gpu())
    }

    /// Returns the share of each GPU that the request uses, in thousandths.
    #[inline]
    pub fn milli_of_each_gpu(&self) -> u32 {
        if self.gpu_share_milli == 0 { WHOLE_GPU } else { self.gpu_share_milli }
    }

    /// Returns how many tasks with this request a worker can run concurrently. A share of a GPU
    /// must come from a single GPU.
    pub fn times_in(&self, shape: &Resources, counted: &Counted) -> u32 {
        self.times_in_shape(shape).min(self.times_in_counted(counted))
    }

    /// Returns how many tasks with this request a worker's counted resources allow. A worker that
    /// owns a job of several nodes runs only tasks of that layout.
    pub fn times_in_counted(&self, counted: &Counted) -> u32 {
        let is_same_layout = JobLayout::of(&self.counted) == JobLayout::of(counted);
        if is_same_layout { self.counted.times_in(counted) } else { 0 }
    }

    /// Returns how many tasks with this request fit `shape`, ignoring counted resources.
    pub fn times_in_shape(&self, shape: &Resources) -> u32 {
        let gpus = shape.gpus.saturating_mul(WHOLE_GPU / self.milli_of_each_gpu());
        self.resources.times_in(&Resources { gpus, ..*shape })
    }
}

impl From<Resources> for Request {
    fn from(resources: Resources) -> Request {
        Request { resources, ..Request::default() }
    }
}

impl Template {
    /// Returns the resources that each task of this template occupies, on all its nodes together.
    pub fn request(&self) -> Request {
        if let Some(layout) = self.layout() {
            return self.request_of_job(layout);
        }
        Request {
            resources: self.resources,
            gpu_share_milli: self.gpu_share_milli,
            counted: self.counted.clone(),
        }
    }
}

impl WaitingTasks {
    /// Returns the resources that each of these tasks occupies.
    pub fn request(&self) -> Request {
        Request {
            resources: self.resources,
            gpu_share_milli: self.gpu_share_milli,
            counted: self.counted.clone(),
        }
    }

    /// Returns the time limit of these tasks, if any. `span` is a time limit unless `is_estimate`
    /// marks it as a typical run time.
    pub fn time_limit(&self) -> Option<Span> {
        (!self.is_estimate && self.span > Span::ZERO).then_some(self.span)
    }

    /// Returns why an idle worker that has been connected for `age` cannot run these tasks, or
    /// `None` if it can.
    pub fn misfit(&self, worker: &WorkerLimits, age: Span) -> Option<Misfit> {
        if let Some(protection) = &worker.protection
            && let Err(refusal) = protection.treat(self.submitter.as_deref(), &self.trust)
        {
            return Some(Misfit::Confinement(refusal));
        }
        if self.request().times_in(&worker.shape, &worker.counted) == 0 {
            let shortfall = self.resources.minus(&worker.shape);
            let checks = [
                (shortfall.cores_milli > 0, Misfit::Cores),
                (shortfall.gpus > 0, Misfit::Gpus),
                (shortfall.memory_bytes > 0, Misfit::Memory),
                (shortfall.disk_bytes > 0, Misfit::Disk),
            ];
            let first = checks.into_iter().find(|(is_lacking, _)| *is_lacking);
            return Some(first.map_or(Misfit::Counted, |(_, misfit)| misfit));
        }
        let mut features = self.features.split_ascii_whitespace();
        if let Some(feature) = features.find(|feature| !worker.features.contains(*feature)) {
            return Some(Misfit::Feature(feature.to_owned()));
        }
        let typical_run_time = self.is_estimate.then_some(self.span);
        let is_too_short = |total_time: Span| {
            outlasts(self.time_limit(), typical_run_time, total_time - age, total_time)
                || (self.time_need).is_some_and(|need| need.exceeds(total_time - age, total_time))
        };
        if worker.time.is_some_and(is_too_short) {
            return Some(Misfit::Time);
        }
        worker.unseen_places.contains(&self.place).then_some(Misfit::Directory)
    }
}

/// Returns whether a task would outlast a worker with `time_left` remaining out of `total_time`.
///
/// Uses the task's time limit if it has one, and otherwise the typical run time. If the typical run
/// time is too long even for a fresh worker, returns `false`: this particular task may be shorter,
/// so it gets a chance.
pub fn outlasts(
    limit: Option<Span>,
    typical_run_time: Option<Span>,
    time_left: Span,
    total_time: Span,
) -> bool {
    match limit {
        Some(limit) => limit >= time_left,
        None => typical_run_time.is_some_and(|typical_run_time| {
            typical_run_time < total_time && typical_run_time >= time_left
        }),
    }
}

/// Returns a worker's time limit minus the margin for shutting down.
pub fn usable_time(limit: Span) -> Span {
    Span(limit.0 - SHUTDOWN_MARGIN.0.min(limit.0 / 10))
}

/// Returns an id for an in-place task's directory. `marker` is the text by which workers recognise
/// that directory, and the id is its FNV-1a hash. A sandboxed task has an empty marker and gets 0.
pub fn place_id(marker: &str) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    if marker.is_empty() { 0 } else { marker.bytes().fold(0xcbf2_9ce4_8422_2325, step) }
}
