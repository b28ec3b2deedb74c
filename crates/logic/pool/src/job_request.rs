//! Computes the resources and time limit that a pool requests for a batch job that runs a worker.
//!
//! Values that the user has set in the pool's `Definition` take precedence. The other values are
//! derived from the waiting tasks.

use muster_proto::Resources;
use muster_proto::fit::WHOLE_GPU;
use muster_proto::nodes::JobLayout;
use muster_proto::wire::WaitingTasks;
use serde::{Deserialize, Serialize};

use crate::Definition;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRequest {
    /// The resources of each node. A value of 0 leaves the choice to the batch system.
    pub shape: Resources,
    /// The number of nodes if one worker owns them all, and otherwise 0.
    #[serde(default)]
    pub owned_nodes: u32,
    /// The time limit to request, if the pool defines none and the batch system's default is too
    /// short.
    pub time_limit_ms: Option<u64>,
}

impl JobRequest {
    /// Returns the request for a job that runs single-core tasks.
    pub fn smallest(definition: &Definition) -> JobRequest {
        let one_core = WaitingTasks { resources: Resources::cores(1), ..WaitingTasks::default() };
        JobRequest::for_tasks(definition, &one_core, 1)
    }

    /// Returns the request for a job that is expected to run `concurrency` of `tasks` at once.
    /// Rounds up to whole cores and MiB, so that the worker offers exactly what its job was
    /// granted.
    pub(crate) fn for_tasks(
        definition: &Definition,
        tasks: &WaitingTasks,
        concurrency: u64,
    ) -> JobRequest {
        if let Some(layout) = JobLayout::of(&tasks.counted) {
            let mut shape = layout.each_node(&tasks.resources);
            let memory =
                if definition.job_shape_for(layout).fixes_memory { 0 } else { shape.memory_bytes };
            shape.memory_bytes = round_up_to_mib(definition.memory_bytes.unwrap_or(memory));
            shape.disk_bytes = round_up_to_mib(definition.disk_bytes.unwrap_or(0));
            return JobRequest { shape, owned_nodes: layout.nodes, time_limit_ms: None };
        }
        // `user_options.fixes_*` means that the user's own batch options already set that resource.
        // The request then leaves the resource at 0.
        let task = &tasks.resources;
        let user_options = definition.job_shape();
        // Tasks that share a GPU run in one job, for example four tasks that each need a quarter of
        // a GPU. For all other tasks, this is 1.
        let tasks_per_gpu =
            u64::from(WHOLE_GPU / tasks.request().milli_of_each_gpu()).min(tasks.count).max(1);
        // A GPU job requests cores for all its concurrent tasks. Any other job requests cores for
        // only one task, so it reaches `concurrency` only if it is given extra cores anyway.
        let tasks_needing_cores =
            if task.gpus > 0 { tasks_per_gpu.max(concurrency) } else { tasks_per_gpu };
        let needed_cores_milli =
            (u64::from(task.cores_milli) * tasks_needing_cores).div_ceil(1_000).max(1) * 1_000;
        let needed_cores_milli = u32::try_from(needed_cores_milli).unwrap_or(u32::MAX);
        let cores_milli = definition.cores_milli.unwrap_or(if user_options.fixes_cores {
            0
        } else {
            needed_cores_milli
        });
        // The number of tasks that need memory and disk at the same time. It can exceed
        // `concurrency`: for example, a job with 8 cores runs four 2-core tasks.
        let parallel_tasks =
            u64::from(cores_milli.checked_div(task.cores_milli).unwrap_or(1).max(1))
                .max(concurrency);
        let memory = if user_options.fixes_memory {
            0
        } else {
            task.memory_bytes.saturating_mul(parallel_tasks)
        };
        let default = definition.system.default_size(u64::from(cores_milli / 1_000).max(1));
        let memory = match default {
            Some(default) if memory == 0 && !user_options.fixes_memory => default.memory_bytes,
            Some(_) | None => memory,
        };
        let disk = default.map_or(0, |default| {
            task.disk_bytes.saturating_mul(parallel_tasks).max(default.disk_bytes)
        });
        // Round the cores up to a multiple of the number of ranks (Slurm's `--ntasks` per node),
        // because Slurm gives each rank the same number of cores.
        let cores_granularity = user_options.ranks.unwrap_or(1).saturating_mul(1_000);
        let shape = Resources {
            cores_milli: cores_milli.div_ceil(cores_granularity).saturating_mul(cores_granularity),
            gpus: definition.gpus.unwrap_or(if user_options.fixes_gpus { 0 } else { task.gpus }),
            memory_bytes: round_up_to_mib(definition.memory_bytes.unwrap_or(memory)),
            disk_bytes: round_up_to_mib(definition.disk_bytes.unwrap_or(disk)),
        };
        JobRequest { shape, owned_nodes: 0, time_limit_ms: None }
    }

    /// Returns the job's layout, if one worker owns several nodes.
    pub fn layout(&self) -> Option<JobLayout> {
        JobLayout::new(self.owned_nodes, &self.shape)
    }

    /// Returns whether both requests are equal apart from their time limits.
    pub(crate) fn has_size_of(&self, other: &JobRequest) -> bool {
        (self.shape, self.owned_nodes) == (other.shape, other.owned_nodes)
    }

    /// Returns this request with a time limit that covers startup, a task of `task_ms`, and
    /// shutdown.
    pub(crate) fn with_time_for(self, task_ms: u64) -> JobRequest {
        let time_limit_ms = Some((task_ms.div_ceil(60_000) + MARGIN_MINUTES) * 60_000);
        JobRequest { time_limit_ms, ..self }
    }

    /// Returns three variants of this request, with time for 4, 2 and 1 times `needed_ms`. They are
    /// meant for a task that is only known to run longer than `needed_ms`. The pool uses the
    /// longest variant that the batch system has not refused.
    pub(crate) fn with_longer_times(self, needed_ms: u64) -> [JobRequest; 3] {
        [4, 2, 1].map(|factor: u64| {
            let minutes = (needed_ms.saturating_mul(factor) + START_AND_EXIT_MS).div_ceil(60_000);
            JobRequest { time_limit_ms: Some(minutes * 60_000), ..self }
        })
    }
}

fn round_up_to_mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20).saturating_mul(1 << 20)
}

/// Extra time that a job requests beyond its task's time limit.
const MARGIN_MINUTES: u64 = 5;
/// A generous allowance for a worker's start-up and shutdown.
const START_AND_EXIT_MS: u64 = 40_000;
