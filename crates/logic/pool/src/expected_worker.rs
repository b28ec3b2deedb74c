//! Predicts the resources, features and time that a batch job's worker will offer.
//!
//! A worker may get more or less than its job requested. For example, a cluster may give a whole
//! node to a job that asked for one core. The pool therefore keeps a *sample* of what each earlier
//! job requested and what its worker offered, and predicts from those samples.

use std::collections::BTreeSet;

use muster_proto::counted::Counted;
use muster_proto::features::{is_of_gpu, is_of_host};
use muster_proto::fit::{WHOLE_GPU, WorkerLimits, usable_time};
use muster_proto::limits::WORKER_DISK_BYTES;
use muster_proto::nodes::{JobLayout, has_shared_sandbox};
use muster_proto::protection::{Means, Protection};
use muster_proto::wire::WaitingTasks;
use muster_proto::{Resources, Span};
use serde::{Deserialize, Serialize};

use crate::{BatchSystem, Definition, JobRequest, Pool, WallMs};

/// What one job requested, and what its worker then offered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sample {
    job: u64,
    at_ms: WallMs,
    host: Option<String>,
    request: JobRequest,
    limits: WorkerLimits,
}

/// The predicted limits of a worker, for one kind of task.
#[derive(Debug)]
pub(crate) struct ExpectedWorker {
    pub limits: WorkerLimits,
    /// Whether the prediction assumes that an unknown limit is sufficient for the tasks.
    pub is_guess: bool,
}

impl Pool {
    /// Records what connected workers offer. `offers` pairs each job name with its worker's limits.
    pub fn record_samples(
        &mut self,
        now: WallMs,
        definition: &Definition,
        offers: &[(String, WorkerLimits)],
    ) {
        self.samples.retain(|sample| now.saturating_sub(sample.at_ms) < SAMPLE_TTL_MS);
        for (name, limits) in offers {
            let Some(number) = definition.job_number(name) else {
                continue;
            };
            if let Some(known) = self.samples.iter_mut().find(|sample| sample.job == number) {
                // Keep the list of directories that the worker cannot access up to date.
                known.limits.unseen_places.clone_from(&limits.unseen_places);
            }
            // Sample each job once. Skip a job that ran while the foreman was unreachable, because
            // its worker has less time left than a new worker would.
            let Some(job) =
                self.jobs.get_mut(&number).filter(|job| job.needs_sample && !job.was_unobserved)
            else {
                continue;
            };
            job.needs_sample = false;
            let mut sample = Sample {
                job: number,
                at_ms: now,
                host: job.host.clone(),
                request: job.request(),
                limits: limits.clone(),
            };
            if let Some(layout) = sample.request.layout() {
                sample.limits.shape = layout.each_node(&limits.shape);
            }
            // One sample is enough for a job on a named host. If the batch system chooses the node,
            // keep several samples, because its nodes may differ.
            let samples_max = if sample.host.is_some() { 1 } else { SAMPLES_MAX };
            let same_host = Vec::from_iter(
                (0..self.samples.len()).filter(|index| self.samples[*index].host == sample.host),
            );
            if definition.system.has_whole_hosts() {
                // A worker does not offer GPUs that another worker on its host has claimed. The
                // largest count seen so far is therefore the best estimate for the host.
                let earlier_gpu_counts =
                    same_host.iter().map(|index| self.samples[*index].limits.shape.gpus);
                sample.limits.shape.gpus =
                    earlier_gpu_counts.fold(sample.limits.shape.gpus, u32::max);
            }
            if same_host.len() >= samples_max {
                self.samples.remove(same_host[0]);
            }
            self.samples.push(sample);
        }
    }

    /// Returns how many of `tasks` one job can run at once. This exceeds 1 if the user's options or
    /// the batch system give a job more cores or GPUs than one task needs.
    pub(crate) fn tasks_per_job(&self, definition: &Definition, tasks: &WaitingTasks) -> u64 {
        if JobLayout::of(&tasks.counted).is_some() {
            return 1;
        }
        // The smallest amount of a resource among the workers that got more than they requested.
        let granted_beyond_request = |resource: fn(&Resources) -> u32| {
            let larger = self
                .samples
                .iter()
                .filter(|sample| resource(&sample.limits.shape) > resource(&sample.request.shape));
            larger.map(|sample| resource(&sample.limits.shape)).min()
        };
        let task = tasks.resources;
        let cores = definition
            .cores_milli
            .or_else(|| granted_beyond_request(|shape| shape.cores_milli))
            .or_else(|| Some(definition.job_shape().cores?.saturating_mul(1_000)));
        let by_cores = cores.and_then(|cores| cores.checked_div(task.cores_milli));
        if task.gpus == 0 {
            return by_cores.unwrap_or(1).max(1).into();
        }
        let gpus = definition
            .gpus
            .or_else(|| granted_beyond_request(|shape| shape.gpus))
            .or_else(|| definition.job_shape().gpus);
        let tasks_per_gpu =
            u64::from(WHOLE_GPU / tasks.request().milli_of_each_gpu()).min(tasks.count);
        let by_gpus = u64::from(gpus.unwrap_or(0) / task.gpus) * tasks_per_gpu;
        // Cores limit the number of GPU tasks only if the user fixed the job's core count.
        // Otherwise the job requests as many cores as the tasks need.
        let has_fixed_cores =
            definition.cores_milli.is_some() || definition.job_shape().fixes_cores;
        by_gpus.min(by_cores.filter(|_| has_fixed_cores).map_or(u64::MAX, u64::from)).max(1)
    }

    /// Predicts the limits of a worker on `host`, or on a node that the batch system chooses if
    /// `host` is `None`.
    pub(crate) fn predict_worker(
        &self,
        definition: &Definition,
        request: &JobRequest,
        host: Option<&str>,
        tasks: &WaitingTasks,
    ) -> ExpectedWorker {
        let samples = self.samples.iter().filter(|sample| sample.host.as_deref() == host).collect();
        let mut prediction = Prediction { definition, request, tasks, samples, is_guess: false };
        let (shape, counted) = match request.layout() {
            Some(layout) => prediction.owned_job(layout),
            None => (prediction.shape(self.worker_slots), definition.counted.clone()),
        };
        let limits = WorkerLimits {
            shape,
            counted,
            features: prediction.features(shape.gpus),
            time: prediction.time(),
            unseen_places: prediction.inaccessible_directories(),
            protection: Some(prediction.protection()),
        };
        ExpectedWorker { limits, is_guess: prediction.is_guess }
    }
}

struct Prediction<'a> {
    definition: &'a Definition,
    request: &'a JobRequest,
    tasks: &'a WaitingTasks,
    /// Oldest first.
    samples: Vec<&'a Sample>,
    is_guess: bool,
}

impl Prediction<'_> {
    /// Predicts the shape and the counted resources of a worker that owns a job of several nodes.
    fn owned_job(&self, layout: JobLayout) -> (Resources, Counted) {
        let requested = self.request.shape;
        let each_node = Resources {
            memory_bytes: self.amount(|shape| shape.memory_bytes).unwrap_or(u64::MAX),
            disk_bytes: if requested.disk_bytes == 0 {
                WORKER_DISK_BYTES
            } else {
                requested.disk_bytes
            },
            ..requested
        };
        let last_owned = self.samples.iter().rfind(|sample| sample.request.owned_nodes > 0);
        let is_shared = last_owned.is_none_or(|sample| has_shared_sandbox(&sample.limits.counted));
        (layout.total(&each_node), layout.added_to(&self.definition.counted, is_shared))
    }

    /// Predicts the worker's shape: its cores, GPUs, memory and disk space.
    fn shape(&mut self, typical_slots: u32) -> Resources {
        let task = self.tasks.resources;
        let requested = self.request.shape;
        let cores = self.amount(|shape| shape.cores_milli.into());
        let memory = self.amount(|shape| shape.memory_bytes);
        // A job without a GPU request gets none, unless the user's batch options add GPUs.
        let has_no_gpus = requested.gpus == 0
            && (self.definition.gpus.is_some() || !self.definition.job_shape().fixes_gpus);
        let gpus = if has_no_gpus { Some(0) } else { self.amount(|shape| shape.gpus.into()) };
        // An unknown amount (`None`) is assumed to be enough. The prediction is a guess if it
        // relies on that, for example if the tasks need memory and the worker's memory is unknown.
        self.is_guess |= cores.is_none()
            && (task.cores_milli > 1_000 || self.definition.nodes.is_some())
            || memory.is_none() && task.memory_bytes > 0
            || gpus.is_none() && task.gpus > 0;
        let to_u32 = |amount: u64| u32::try_from(amount).unwrap_or(u32::MAX);
        Resources {
            cores_milli: cores
                .map_or(task.cores_milli.max(typical_slots.max(1).saturating_mul(1_000)), to_u32),
            gpus: gpus.map_or(u32::MAX, to_u32),
            memory_bytes: memory.unwrap_or(u64::MAX),
            disk_bytes: if requested.disk_bytes == 0 {
                WORKER_DISK_BYTES
            } else {
                requested.disk_bytes
            },
        }
    }

    /// Predicts how much of one resource the worker gets: the most that an earlier job got for the
    /// same request, or else the requested amount.
    ///
    /// If the resource is not requested, the batch system's default applies. That default may
    /// depend on the core count, so only earlier jobs with the same core count are considered.
    fn amount(&self, resource: fn(&Resources) -> u64) -> Option<u64> {
        let requested = resource(&self.request.shape);
        let cores = self.request.shape.cores_milli;
        let is_similar = |sample: &&&Sample| {
            resource(&sample.request.shape) == requested
                && sample.request.owned_nodes == self.request.owned_nodes
                && (requested > 0 || sample.request.shape.cores_milli == cores)
        };
        let observed = self
            .samples
            .iter()
            .filter(is_similar)
            .map(|sample| resource(&sample.limits.shape))
            .max();
        observed.or((requested > 0).then_some(requested))
    }

    /// Predicts the worker's features. A hardware feature that the tasks need is included if an
    /// earlier worker had it, or as a guess if no sample can tell.
    fn features(&mut self, gpus: u32) -> BTreeSet<String> {
        let mut features: BTreeSet<String> = self.definition.features.iter().cloned().collect();
        let needed = self.tasks.features.split_ascii_whitespace();
        for feature in needed.filter(|name| is_of_host(name) && (gpus > 0 || !is_of_gpu(name))) {
            let relevant_samples = || {
                self.samples
                    .iter()
                    .filter(|sample| !is_of_gpu(feature) || sample.limits.shape.gpus > 0)
            };
            let is_unknown = relevant_samples().next().is_none();
            if is_unknown
                || relevant_samples().any(|sample| sample.limits.features.contains(feature))
            {
                self.is_guess |= features.insert(feature.to_owned()) && is_unknown;
            }
        }
        features
    }

    /// Predicts how long the worker can run tasks. Returns `None` if no limit is known.
    fn time(&mut self) -> Option<Span> {
        let limit = self.request.time_limit_ms.or(self.definition.time_limit_ms).map(Span::millis);
        // Subtract the assumed start-up time, which is at most 1/20 of the limit.
        let from_limit =
            limit.map(|limit| usable_time(limit) - STARTUP_TIME.min(Span(limit.0 / 20)));
        let same_request = self
            .samples
            .iter()
            .filter(|sample| sample.request.time_limit_ms == self.request.time_limit_ms);
        // Subtract a margin of half the assumed start-up time, because the next worker may take a
        // little longer to start.
        let time_with_margin = |sample: &&Sample| {
            sample
                .limits
                .time
                .map_or(UNLIMITED, |time| time - Span(STARTUP_TIME.0.min(time.0 / 20) / 2))
        };
        let observed = same_request.map(time_with_margin).max();
        let has_queue = !self.definition.system.has_whole_hosts();
        self.is_guess |= has_queue
            && from_limit.is_none()
            && observed.is_none()
            && self.tasks.time_limit().is_some();
        from_limit.into_iter().chain(observed).min().filter(|time| *time < UNLIMITED)
    }

    /// Predicts whom the worker trusts. It can confine tasks unless no earlier worker could.
    fn protection(&self) -> Protection {
        let options = &self.definition.protection;
        let named = options.iter().filter_map(|option| option.strip_prefix("--trust="));
        let account_people = self.definition.account_people.iter().map(String::as_str);
        let observed = self.samples.iter().filter_map(|sample| sample.limits.protection.as_ref());
        let observed = observed.map(|protection| protection.means).max();
        let is_pod = matches!(self.definition.system, BatchSystem::Kubernetes(_));
        Protection {
            trusted: account_people.chain(named).map(str::to_owned).collect(),
            confines_all: options.iter().any(|option| option == "--confine"),
            means: if is_pod { Means::Pod } else { observed.unwrap_or(Means::Landlock) },
        }
    }

    /// Returns the ID of the tasks' working directory if the worker will not be able to access it.
    /// The ID 0 means that the tasks need no particular directory.
    fn inaccessible_directories(&self) -> BTreeSet<u64> {
        let directory_id = self.tasks.place;
        let is_inaccessible = matches!(self.definition.system, BatchSystem::Ec2(_))
            || self
                .samples
                .last()
                .is_some_and(|sample| sample.limits.unseen_places.contains(&directory_id));
        BTreeSet::from_iter((directory_id != 0 && is_inaccessible).then_some(directory_id))
    }
}

/// Assumed time from a job's start to its worker's first task. For short jobs it is capped at 5 %
/// of the time limit.
const STARTUP_TIME: Span = Span::secs(10);
const UNLIMITED: Span = Span(u64::MAX);
/// Maximum number of samples for a batch system. Several are kept because its nodes may differ.
const SAMPLES_MAX: usize = 16;
/// How long a sample is kept, because the cluster may change.
const SAMPLE_TTL_MS: u64 = 6 * 3_600_000;
