//! What a job asks its batch system for.

use muster_proto::Resources;
use muster_proto::fit::WHOLE_GPU;
use muster_proto::wire::WaitingTasks;
use serde::{Deserialize, Serialize};

use crate::{BatchSystem, Definition};

/// The resources and the time that a job asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRequest {
    /// The resources of each worker. A value of 0 leaves the choice to the batch system.
    pub shape: Resources,
    /// The time limit, if the pool has none and the default of the batch system is too short.
    pub time_limit_ms: Option<u64>,
}

impl JobRequest {
    /// Returns the request of a job for tasks of one core.
    pub fn smallest(definition: &Definition) -> JobRequest {
        let one_core = WaitingTasks {
            resources: Resources::cores(1),
            ..WaitingTasks::default()
        };
        JobRequest::for_tasks(definition, &one_core, 1)
    }

    /// Returns the request of a job in which `at_once` of these tasks run, or more if they share a
    /// GPU. Cores and memory are whole cores and MiB, so that the worker offers just what its job has.
    pub(crate) fn for_tasks(
        definition: &Definition,
        tasks: &WaitingTasks,
        at_once: u64,
    ) -> JobRequest {
        let (task, fixed) = (&tasks.resources, definition.job_shape());
        // Tasks that share a GPU run in one job.
        let sharing = u64::from(WHOLE_GPU / tasks.request().milli_of_each_gpu())
            .min(tasks.count)
            .max(1);
        // Without GPUs, the job gets extra cores only if the batch system adds them by default.
        let with_cores = if task.gpus > 0 {
            sharing.max(at_once)
        } else {
            sharing
        };
        let needed = (u64::from(task.cores_milli) * with_cores)
            .div_ceil(1_000)
            .max(1)
            * 1_000;
        let needed = u32::try_from(needed).unwrap_or(u32::MAX);
        let cores_milli =
            definition
                .cores_milli
                .unwrap_or(if fixed.fixes_cores { 0 } else { needed });
        let side_by_side = u64::from(
            cores_milli
                .checked_div(task.cores_milli)
                .unwrap_or(1)
                .max(1),
        )
        .max(at_once);
        let memory = if fixed.fixes_memory {
            0
        } else {
            task.memory_bytes.saturating_mul(side_by_side)
        };
        // HTCondor's defaults are too small for a worker, and are enforced.
        let is_condor = definition.system == BatchSystem::HtCondor;
        let memory = if is_condor && memory == 0 && !fixed.fixes_memory {
            CONDOR_BYTES_PER_CORE * u64::from(cores_milli / 1_000).max(1)
        } else {
            memory
        };
        let disk = if is_condor {
            task.disk_bytes
                .saturating_mul(side_by_side)
                .max(CONDOR_BYTES_PER_CORE)
        } else {
            0
        };
        // Slurm gives each of the user's tasks the same number of cores.
        let step = fixed.ranks.unwrap_or(1).saturating_mul(1_000);
        let shape = Resources {
            cores_milli: cores_milli.div_ceil(step).saturating_mul(step),
            gpus: definition
                .gpus
                .unwrap_or(if fixed.fixes_gpus { 0 } else { task.gpus }),
            memory_bytes: whole_mib(definition.memory_bytes.unwrap_or(memory)),
            disk_bytes: whole_mib(definition.disk_bytes.unwrap_or(disk)),
        };
        JobRequest {
            shape,
            time_limit_ms: None,
        }
    }

    /// Returns this request with a time limit that covers startup, a task of `task_ms`, and
    /// shutdown.
    pub(crate) fn with_time_for(self, task_ms: u64) -> JobRequest {
        let time_limit_ms = Some((task_ms.div_ceil(60_000) + MARGIN_MINUTES) * 60_000);
        JobRequest {
            time_limit_ms,
            ..self
        }
    }

    /// Returns variants of this request for a task that needs an unknown time above `needed_ms`,
    /// longest time limit first.
    pub(crate) fn with_longer_times(self, needed_ms: u64) -> [JobRequest; 3] {
        [4, 2, 1].map(|factor: u64| {
            let minutes = (needed_ms.saturating_mul(factor) + START_AND_EXIT_MS).div_ceil(60_000);
            JobRequest {
                time_limit_ms: Some(minutes * 60_000),
                ..self
            }
        })
    }
}

fn whole_mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20).saturating_mul(1 << 20)
}

/// The memory for each core, and the disk, of a job of HTCondor whose tasks state none.
const CONDOR_BYTES_PER_CORE: u64 = 2 << 30;
/// The time that a job has beyond the time limit of its task.
const MARGIN_MINUTES: u64 = 5;
/// The part of a job in which its worker runs no tasks, with some to spare.
const START_AND_EXIT_MS: u64 = 40_000;
