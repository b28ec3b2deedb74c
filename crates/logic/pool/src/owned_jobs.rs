//! Jobs for tasks that span several nodes. One worker owns such a job (see [`muster_proto::nodes`]),
//! and each of its nodes counts towards the pool's maximum.

use std::borrow::Cow;

use muster_proto::nodes::{JobLayout, WAYS_TO_SPAN_NODES};

use crate::systems::JobShape;
use crate::{BatchSystem, Definition, Job, JobRequest, Pool, WallMs};

impl Definition {
    /// Returns the number of nodes of a job.
    pub(crate) fn nodes_of(&self, request: &JobRequest) -> u32 {
        request.layout().map_or(self.workers_per_job(), |layout| layout.nodes)
    }

    /// Returns the number of workers of a job.
    pub fn workers_of(&self, job: &Job) -> u32 {
        if job.owned_nodes > 0 { 1 } else { self.workers_per_job() }
    }

    /// Returns whether a job starts its workers with `srun` or `pbsdsh`, and not in its script.
    pub(crate) fn launches_workers(&self, job: &Job) -> bool {
        self.nodes.is_some() && job.owned_nodes == 0
    }

    /// Returns the settings with which `job` is submitted. The pool's own number of nodes does not
    /// apply to an owned job.
    pub fn for_job(&self, job: &Job) -> Cow<'_, Definition> {
        let layout = job.request().layout();
        layout.map_or(Cow::Borrowed(self), |layout| Cow::Owned(self.for_layout(layout)))
    }

    fn for_layout(&self, layout: JobLayout) -> Definition {
        Definition {
            nodes: None,
            has_nodes_of_options: false,
            node_size: None,
            options: self.options_for_nodes(layout.nodes),
            ..self.clone()
        }
    }

    /// Returns what the submit options fix on each node of an owned job.
    pub(crate) fn job_shape_for(&self, layout: JobLayout) -> JobShape {
        let nodes = Some(layout.nodes);
        Definition { nodes, has_nodes_of_options: true, ..self.for_layout(layout) }.job_shape()
    }

    /// Checks that the pool may submit a job of this layout, and explains why not.
    pub(crate) fn check_layout(&self, layout: JobLayout) -> Result<(), String> {
        let JobLayout { nodes, cores, gpus } = layout;
        let too_many = |option: &str, most: u32| {
            Err(format!("tasks need {nodes} nodes, and its {option} is {most}"))
        };
        if !matches!(self.system, BatchSystem::Slurm | BatchSystem::Pbs) {
            return Err(format!("it runs no task of {nodes} nodes: {WAYS_TO_SPAN_NODES}"));
        } else if let Some(most) = self.max_task_nodes.filter(|most| nodes > *most) {
            return too_many("--max-task-nodes", most);
        } else if nodes > self.max_workers {
            return too_many("--max-workers", self.max_workers);
        }
        self.check_options_for_nodes()?;
        let fixed = self.job_shape_for(layout);
        let fixed_cores = fixed.cores.filter(|_| self.fixes_all_cores(&fixed));
        let most_cores = fixed_cores.or(self.cores_milli.map(|milli| milli / 1_000));
        let most_gpus = fixed.gpus.or(self.gpus).or(fixed.fixes_gpus.then_some(0));
        for (name, needed, most) in [("cores", cores, most_cores), ("GPUs", gpus, most_gpus)] {
            if let Some(most) = most.filter(|most| needed > *most) {
                return Err(format!(
                    "tasks need {needed} {name} on each node, and it asks for {most}"
                ));
            }
        }
        Ok(())
    }

    /// Returns whether the options fix both the ranks of a node and the cores of a rank.
    fn fixes_all_cores(&self, fixed: &JobShape) -> bool {
        let is_exclusive = self.options.iter().any(|option| option == "--exclusive");
        fixed.fixes_cores
            && (self.system == BatchSystem::Pbs || fixed.ranks.is_some() && !is_exclusive)
    }
}

impl Pool {
    /// Returns how many more jobs like `request` the pool could have, if the jobs for which
    /// `is_leaving` holds were gone. A pool above its limits counts as full.
    pub(crate) fn places_for(
        &self,
        now: WallMs,
        definition: &Definition,
        request: &JobRequest,
        is_leaving: impl Fn(u64, &Job) -> bool,
    ) -> usize {
        let nodes_of = |job: &Job| definition.nodes_of(&job.request());
        let used_nodes: u32 = self.jobs.values().map(nodes_of).sum();
        let mut free_nodes = definition.max_workers.saturating_sub(used_nodes);
        let mut free_jobs = self.jobs_max(now, definition).saturating_sub(self.jobs.len());
        for (_, job) in self.jobs.iter().filter(|(number, job)| is_leaving(**number, job)) {
            (free_nodes, free_jobs) = (free_nodes + nodes_of(job), free_jobs + 1);
        }
        free_jobs.min((free_nodes / definition.nodes_of(request)) as usize)
    }

    /// Returns whether the pool's limits allow a further job like `request`.
    pub(crate) fn has_room(
        &self,
        now: WallMs,
        definition: &Definition,
        request: &JobRequest,
    ) -> bool {
        self.places_for(now, definition, request, |_, _| false) > 0
    }
}
