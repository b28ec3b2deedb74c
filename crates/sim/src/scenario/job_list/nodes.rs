//! Turns recorded multi-node jobs into tasks: one for each node, or one that spans the nodes.

use super::{JobKind, JobList, ListedTask};

impl JobList {
    /// Makes each multi-node job a task with as many nodes. Each node gets the largest share of the
    /// job's resources.
    pub(in crate::scenario) fn span_nodes(&mut self) {
        let kinds = std::mem::take(&mut self.kinds);
        let tasks = std::mem::take(&mut self.jobs).into_iter().map(|job| {
            let kind = &kinds[job.kind];
            match job.nodes.min(kind.cores) {
                0 | 1 => (kind.clone(), job),
                nodes => (JobKind { nodes, ..share_of_node(kind, 0, nodes) }, job),
            }
        });
        self.fill(tasks);
    }

    /// Splits each multi-node job that is too large for a worker into one task per node. `fits`
    /// tells whether a job fits a worker. The new tasks keep the job's ID and its place in the
    /// list, and divide its resources among them.
    pub(in crate::scenario) fn split_by_node(&mut self, fits: &dyn Fn(&JobKind) -> bool) {
        let is_too_wide = |job: &ListedTask, kind: &JobKind| job.nodes > 1 && !fits(kind);
        let count = self.jobs.iter().filter(|job| is_too_wide(job, &self.kinds[job.kind])).count();
        // Leave a list with dependencies (`links`) unchanged. They refer to positions in the list,
        // which splitting would shift.
        if count == 0 || self.jobs.iter().any(|job| job.links.is_some()) {
            return;
        }
        let kinds = std::mem::take(&mut self.kinds);
        let tasks = std::mem::take(&mut self.jobs).into_iter().flat_map(|job| {
            let kind = &kinds[job.kind];
            let nodes = if is_too_wide(&job, kind) { job.nodes.min(kind.cores) } else { 1 };
            (0..nodes).map(move |node| (share_of_node(kind, node, nodes), job.clone()))
        });
        self.fill(tasks);
        self.description.push(format!(
            "jobs on several nodes that fit no worker, and run as an independent task for each node: {count}"
        ));
    }
}

/// Returns one node's share of a job's resources. The first nodes get any leftover cores and GPUs.
fn share_of_node(job: &JobKind, node: u32, nodes: u32) -> JobKind {
    let share = |total: u32| total / nodes + u32::from(node < total % nodes);
    JobKind {
        cores: share(job.cores),
        gpus: share(job.gpus),
        memory_bytes: job.memory_bytes / u64::from(nodes),
        ..job.clone()
    }
}
