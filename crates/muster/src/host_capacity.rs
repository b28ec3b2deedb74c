//! Plans the workers of an embedded federation by the resources of this host.

use std::path::PathBuf;

use muster_frontend::describe::ensemble::Ensemble;
use muster_frontend::local::embedded::FederationPlan;
use muster_node::host;
use muster_node::task_runner::Gpus;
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
        HostCapacity::of(host::Grant::current())
    }

    pub fn of(grant: &host::Grant) -> HostCapacity {
        HostCapacity {
            cores: grant.usable_cores(),
            gpus: Gpus::count_usable(grant),
            memory_bytes: grant.usable_memory_bytes(),
        }
    }

    /// Returns the per-resource maximum over all tasks of the ensemble.
    ///
    /// # Errors
    /// Fails if a row requests more than this host has.
    pub fn largest_request(&self, ensemble: &Ensemble) -> Result<Resources, HostTooSmall> {
        let mut largest = *ensemble.resources();
        for (at, request) in (0..).map_while(|at| Some((at, ensemble.request_of(at)?))) {
            let own = request.resources;
            self.plan(&own, 1, None).map_err(|error| HostTooSmall {
                task: format!("row {}", ensemble.number_of(at)),
                ..error
            })?;
            largest.cores_milli = largest.cores_milli.max(own.cores_milli);
            largest.memory_bytes = largest.memory_bytes.max(own.memory_bytes);
            largest.gpus = largest.gpus.max(own.gpus);
        }
        Ok(largest)
    }

    /// Gives each site one worker with an equal share of the host, but at least enough for
    /// `largest`. Tasks of different sizes can then fill the worker.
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
        HostCapacity {
            cores: self.cores.min(cores.unwrap_or(u32::MAX)),
            ..self
        }
    }

    /// Plans workers that each fit at least one task: `workers`, or as many as fit on the host.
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
        let impossible = |needs: String, has: String| {
            Err(HostTooSmall {
                task: "a task".to_owned(),
                needs,
                has,
            })
        };
        if cores > self.cores {
            return impossible(
                format!("{cores} cores"),
                counted(self.cores, "core", "cores"),
            );
        }
        if task.memory_bytes > self.memory_bytes {
            let mib = |bytes: u64| format!("{} MiB of memory", bytes >> 20);
            return impossible(mib(task.memory_bytes), mib(self.memory_bytes));
        }
        if task.gpus > self.gpus {
            return impossible(counted(task.gpus, "GPU", "GPUs"), self.gpus.to_string());
        }
        let by_memory = self
            .memory_bytes
            .checked_div(task.memory_bytes)
            .unwrap_or(u64::MAX);
        let fitting = (self.cores / cores).min(u32::try_from(by_memory).unwrap_or(u32::MAX));
        // The first worker has all GPUs, so it runs as many tasks as fit on the host.
        let (sites, workers, cores) = if task.gpus > 0 {
            (sites.min(1), 1, cores * workers.unwrap_or(fitting).max(1))
        } else {
            (sites, workers.unwrap_or(fitting.max(sites)), cores)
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
        let capacity = HostCapacity {
            cores: 8,
            gpus: 2,
            memory_bytes: 16 << 30,
        };
        let task = |cores_milli, memory_bytes| Resources {
            cores_milli,
            memory_bytes,
            ..Resources::default()
        };
        let workers = |task: &Resources, sites| {
            let plan = capacity.plan(task, sites, None).expect("room");
            assert!(task.memory_bytes <= plan.memory_per_worker.unwrap_or(0));
            (plan.workers, plan.cores_per_worker)
        };
        assert_eq!(workers(&task(1_000, 0), 1), (8, 1));
        assert_eq!(workers(&task(500, 0), 1), (8, 1));
        assert_eq!(workers(&task(3_000, 0), 1), (2, 3));
        assert_eq!(workers(&task(1_000, 5 << 30), 1), (3, 1));
        assert_eq!(
            workers(&task(8_000, 0), 3),
            (3, 8),
            "no site is without a worker"
        );
        assert_eq!(
            workers(
                &Resources {
                    gpus: 1,
                    ..task(1_000, 0)
                },
                1
            ),
            (1, 8)
        );
        for impossible in [
            task(9_000, 0),
            task(1_000, 17 << 30),
            Resources {
                gpus: 3,
                ..task(1_000, 0)
            },
        ] {
            let error = capacity.plan(&impossible, 1, None).expect_err("no room");
            assert_eq!(error.exit_code(), ExitCode::Unsatisfiable);
        }
    }
}
