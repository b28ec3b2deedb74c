//! Works out how many local workers fit on this host, for commands that start their own workers.

use std::path::PathBuf;

use muster_embedded::embedded::FederationPlan;
use muster_host::machine::Grant;
use muster_node::task_runner::Gpus;
use muster_plan::ensemble::Ensemble;
use muster_proto::Resources;
use muster_proto::diagnostic::{Diagnostic, ExitCode};
use muster_report::amounts::counted;
use serde::{Deserialize, Serialize};

/// The resources that this host has for workers.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct HostCapacity {
    cores: u32,
    gpus: u32,
    memory_bytes: u64,
}

impl HostCapacity {
    pub fn of_this_host() -> HostCapacity {
        HostCapacity::of(Grant::current())
    }

    /// Returns the capacity within `grant`, the resources that a batch system has allocated.
    pub fn of(grant: &Grant) -> HostCapacity {
        HostCapacity {
            cores: grant.usable_cores(),
            gpus: Gpus::count_usable(grant),
            memory_bytes: grant.usable_memory_bytes(),
        }
    }

    /// Returns the most cores, memory and GPUs that any task requests. `ensemble` holds the
    /// command's tasks, one per row.
    ///
    /// # Errors
    /// Fails if a task requests more than this host has.
    pub fn largest_request(&self, ensemble: &Ensemble) -> Result<Resources, HostTooSmall> {
        let mut largest = *ensemble.resources();
        for (row, request) in (0..).map_while(|row| Some((row, ensemble.request_of(row)?))) {
            let resources = request.resources;
            self.plan(&resources, 1, None).map_err(|error| HostTooSmall {
                task: format!("row {}", ensemble.number_of(row)),
                ..error
            })?;
            largest.cores_milli = largest.cores_milli.max(resources.cores_milli);
            largest.memory_bytes = largest.memory_bytes.max(resources.memory_bytes);
            largest.gpus = largest.gpus.max(resources.gpus);
        }
        Ok(largest)
    }

    /// Changes `plan` to one large worker per site, so that tasks of different sizes can share a
    /// worker. Each worker gets an equal share of the host, but at least the resources in
    /// `largest`.
    pub fn share_among_sites(&self, plan: FederationPlan, largest: &Resources) -> FederationPlan {
        let sites = plan.sites.max(1);
        let memory_bytes = self.memory_bytes / u64::from(sites);
        FederationPlan {
            workers: sites,
            cores_per_worker: (self.cores / sites).max(largest.cores_milli.div_ceil(1_000)),
            memory_per_worker: Some(memory_bytes.max(largest.memory_bytes)),
            ..plan
        }
    }

    /// Caps the number of cores at `cores`, if given.
    pub fn with_cores_max(self, cores: Option<u32>) -> HostCapacity {
        HostCapacity { cores: self.cores.min(cores.unwrap_or(u32::MAX)), ..self }
    }

    /// Plans workers that are each large enough for `task`. Their number is `workers`, or by
    /// default as many as fit on the host.
    ///
    /// # Errors
    /// Fails if the host is too small for one task.
    pub fn plan(
        &self,
        task: &Resources,
        sites: u32,
        workers: Option<u32>,
    ) -> Result<FederationPlan, HostTooSmall> {
        let cores = task.cores_milli.div_ceil(1_000).max(1);
        let too_small = |needs: String, has: String| {
            Err(HostTooSmall { task: "a task".to_owned(), needs, has })
        };
        if cores > self.cores {
            return too_small(format!("{cores} cores"), counted(self.cores, "core", "cores"));
        }
        if task.memory_bytes > self.memory_bytes {
            let mib = |bytes: u64| format!("{} MiB of memory", bytes >> 20);
            return too_small(mib(task.memory_bytes), mib(self.memory_bytes));
        }
        if task.gpus > self.gpus {
            return too_small(counted(task.gpus, "GPU", "GPUs"), self.gpus.to_string());
        }
        let limit_by_memory = self.memory_bytes.checked_div(task.memory_bytes).unwrap_or(u64::MAX);
        let workers_that_fit =
            (self.cores / cores).min(u32::try_from(limit_by_memory).unwrap_or(u32::MAX));
        // For GPU tasks, plan a single large worker, because only the first worker gets the host's
        // GPUs. For example, eight workers with one core become one worker with eight cores.
        let (sites, workers, cores) = if task.gpus > 0 {
            (sites.min(1), 1, cores * workers.unwrap_or(workers_that_fit).max(1))
        } else {
            (sites, workers.unwrap_or(workers_that_fit.max(sites)), cores)
        };
        Ok(FederationPlan {
            sites,
            workers,
            cores_per_worker: cores,
            memory_per_worker: Some(
                (self.memory_bytes / u64::from(workers.max(1))).max(task.memory_bytes),
            ),
            is_pinned: false,
            has_event_log: true,
            dir: PathBuf::new(),
        })
    }
}

/// This host cannot run a task of the ensemble.
#[derive(Debug, thiserror::Error)]
#[error(
    "{task} needs {needs}, and this machine has {has}: ask for less, or use --on with larger workers"
)]
pub struct HostTooSmall {
    task: String,
    needs: String,
    has: String,
}

impl Diagnostic for HostTooSmall {
    fn code(&self) -> &'static str {
        "MU0501"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Unsatisfiable
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_count_follows_host_capacity() {
        let capacity = HostCapacity { cores: 8, gpus: 2, memory_bytes: 16 << 30 };
        let task = |cores_milli, memory_bytes| Resources {
            cores_milli,
            memory_bytes,
            ..Resources::default()
        };
        // Returns (number of workers, cores per worker) for a task and a number of sites.
        let workers = |task: &Resources, sites| {
            let plan = capacity.plan(task, sites, None).expect("the task fits on the host");
            assert!(task.memory_bytes <= plan.memory_per_worker.unwrap_or(0));
            (plan.workers, plan.cores_per_worker)
        };
        assert_eq!(workers(&task(1_000, 0), 1), (8, 1));
        assert_eq!(workers(&task(500, 0), 1), (8, 1));
        assert_eq!(workers(&task(3_000, 0), 1), (2, 3));
        assert_eq!(workers(&task(1_000, 5 << 30), 1), (3, 1));
        assert_eq!(workers(&task(8_000, 0), 3), (3, 8), "no site is without a worker");
        assert_eq!(workers(&Resources { gpus: 1, ..task(1_000, 0) }, 1), (1, 8));
        for oversized in
            [task(9_000, 0), task(1_000, 17 << 30), Resources { gpus: 3, ..task(1_000, 0) }]
        {
            let error =
                capacity.plan(&oversized, 1, None).expect_err("the oversized task is rejected");
            assert_eq!(error.exit_code(), ExitCode::Unsatisfiable);
        }
    }
}
