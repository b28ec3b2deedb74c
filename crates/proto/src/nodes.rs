//! Tasks that span several nodes.
//!
//! Such a task runs in a batch job of exactly its *layout*: its nodes, and the cores and GPUs of
//! each node. One worker owns the job, and offers the sum of its nodes. The schedulers see the job
//! as a counted resource, of which the worker has one unit and each task needs one. Only this module
//! knows the names of these resources.

use std::fmt;
use std::str::FromStr;

use crate::counted::Counted;
use crate::fit::Request;
use crate::task::Template;
use crate::{Resources, Span};

/// Maximum number of nodes of a task or a batch job.
pub const NODES_MAX: u32 = 16_384;

/// How long a worker keeps a job of several nodes after its last task.
pub const OWNED_JOB_IDLE_MAX: Span = Span::secs(10);

/// Tells a user how a task gets several nodes.
pub const WAYS_TO_SPAN_NODES: &str = "a Slurm or PBS pool submits such jobs (`muster up`, then `muster run --on \
    PROJECT --nodes N`); inside a job of your own, use `muster run --in-place 'srun -N2 PROGRAM'` without --nodes";

const PREFIX: &str = "muster.nodes.";
/// The resource of a worker whose sandboxes are visible on all nodes of its job.
const SHARED_SANDBOX: &str = "muster.nodes.sandbox";

/// The size of a job of at least two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobLayout {
    pub nodes: u32,
    /// The cores of each node.
    pub cores: u32,
    /// The GPUs of each node.
    pub gpus: u32,
}

impl JobLayout {
    /// Returns the layout with `each_node` on `nodes` nodes, or `None` for a single node. Cores and
    /// GPUs are rounded up to whole ones.
    pub fn new(nodes: u32, each_node: &Resources) -> Option<JobLayout> {
        let cores = each_node.cores_milli.div_ceil(1_000).max(1);
        (nodes > 1).then_some(JobLayout { nodes, cores, gpus: each_node.gpus })
    }

    /// Returns the layout that a worker offers or a request needs.
    pub fn of(counted: &Counted) -> Option<JobLayout> {
        counted.iter().find_map(|(name, _)| name.strip_prefix(PREFIX)?.parse().ok())
    }

    /// Returns the resources of the whole job, with the memory and the disk of `each_node`. Disk
    /// space is not multiplied, because the nodes share one sandbox.
    pub fn total(&self, each_node: &Resources) -> Resources {
        Resources {
            cores_milli: self.cores.saturating_mul(self.nodes).saturating_mul(1_000),
            gpus: self.gpus.saturating_mul(self.nodes),
            memory_bytes: each_node.memory_bytes.saturating_mul(self.nodes.into()),
            disk_bytes: each_node.disk_bytes,
        }
    }

    /// The inverse of [`JobLayout::total`].
    pub fn each_node(&self, total: &Resources) -> Resources {
        Resources {
            gpus: self.gpus,
            memory_bytes: total.memory_bytes / u64::from(self.nodes),
            disk_bytes: total.disk_bytes,
            ..Resources::cores(self.cores)
        }
    }

    /// Returns `counted` with the resources that stand for a job of this layout.
    pub fn added_to(&self, counted: &Counted, with_shared_sandbox: bool) -> Counted {
        let mut counted = counted.clone();
        counted.set(&format!("{PREFIX}{self}"), 1);
        counted.set(SHARED_SANDBOX, with_shared_sandbox.into());
        counted
    }
}

/// Returns whether a worker offers, or a request needs, a sandbox that all nodes of the job see.
pub fn has_shared_sandbox(counted: &Counted) -> bool {
    counted.get(SHARED_SANDBOX) > 0
}

/// Returns whether users may not give this name to a counted resource.
pub fn is_reserved_name(name: &str) -> bool {
    name.starts_with(PREFIX)
}

impl Template {
    /// Returns the job that each task needs, if the tasks span several nodes.
    pub fn layout(&self) -> Option<JobLayout> {
        JobLayout::new(self.nodes, &self.resources)
    }

    pub(crate) fn request_of_job(&self, layout: JobLayout) -> Request {
        Request {
            resources: layout.total(&self.resources),
            gpu_share_milli: 0,
            counted: layout.added_to(&self.counted, self.in_place.is_none()),
        }
    }
}

/// Writes `NODESxCORESxGPUS`.
impl fmt::Display for JobLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}x{}x{}", self.nodes, self.cores, self.gpus)
    }
}

impl FromStr for JobLayout {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<JobLayout, Self::Err> {
        match Vec::from_iter(text.split('x').map(str::parse))[..] {
            [Ok(nodes @ 2..=NODES_MAX), Ok(cores @ 1..), Ok(gpus)] => {
                Ok(JobLayout { nodes, cores, gpus })
            }
            _ => Err("expected NODESxCORESxGPUS"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_fits_only_a_job_of_its_own_layout() {
        let sizes = [(1, 1, 0), (1, 4, 0), (2, 1, 0), (2, 2, 0), (2, 2, 1), (4, 1, 0)];
        let request = |(nodes, cores, gpus)| {
            let resources = Resources { gpus, ..Resources::cores(cores) };
            Template { nodes, resources, ..Template::default() }.request()
        };
        for job in sizes.into_iter().filter(|(nodes, ..)| *nodes > 1) {
            let worker = request(job);
            for task in sizes {
                let times = request(task).times_in(&worker.resources, &worker.counted);
                assert_eq!(times, u32::from(task == job), "{task:?} in {job:?}");
            }
            assert_eq!(worker.times_in(&Resources::cores(64), &Counted::NONE), 0);
        }
    }
}
