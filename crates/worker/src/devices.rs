//! Allocates a worker's CPUs, GPUs and counted resources to executions.

use std::collections::BTreeMap;

use muster_proto::counted::Counted;
use muster_proto::fit::{Request, WHOLE_GPU};
use muster_proto::task::Template;

use crate::ExecutionId;
use crate::{Pinning, Topology, binding};

/// The worker's devices and their current use.
#[derive(Debug, Default)]
pub(crate) struct Devices {
    gpus: u32,
    /// For each busy GPU, the share in use, in thousandths.
    gpu_use: BTreeMap<u32, u32>,
    topology: Topology,
    /// For each busy CPU, the number of executions pinned to it: one running, and any queued behind
    /// it.
    cpu_use: BTreeMap<u32, u32>,
    /// The worker's total amount of each counted resource.
    pub counted: Counted,
    counted_use: Counted,
    grants: BTreeMap<ExecutionId, DeviceGrant>,
}

/// The devices allocated to one execution.
#[derive(Debug, Default)]
pub(crate) struct DeviceGrant {
    cpus: Vec<u32>,
    gpus: Vec<u32>,
    /// The share of each GPU in `gpus`, in thousandths.
    gpu_share: u32,
    counted: Counted,
}

impl Devices {
    pub fn new(gpus: u32) -> Devices {
        Devices { gpus, ..Devices::default() }
    }

    pub fn set_topology(&mut self, mut topology: Topology) {
        topology.cpus.sort_unstable();
        self.topology = topology;
    }

    /// Returns the number of CPUs to which a task is pinned, which is 0 for an unpinned task.
    pub fn wanted_cpus(&self, template: &Template, request: &Request) -> usize {
        let Topology { cpus, pinning, inherits_binding, .. } = &self.topology;
        // Pin if the worker always pins, or if the task's OpenMP variables ask for thread binding.
        // A task that sets none of them inherits the worker's setting.
        let is_pinned = !cpus.is_empty()
            && (*pinning == Pinning::Always
                || binding::is_requested(&template.environment)
                    .or_else(|| binding::is_exported(&template.exported))
                    .unwrap_or(*inherits_binding));
        if is_pinned { request.resources.cores_milli.div_ceil(1_000) as usize } else { 0 }
    }

    /// Allocates the devices for a request, if they are free. A fractional request goes to the
    /// fullest GPU on which it fits, so that whole GPUs stay free.
    ///
    /// A request never waits for its `cpu_count` CPUs. If too few are free, the task runs unpinned.
    pub fn allocate(&mut self, request: &Request, cpu_count: usize) -> Option<DeviceGrant> {
        if !needs_devices(request) && cpu_count == 0 {
            return Some(DeviceGrant::default());
        }
        let gpu_count = request.resources.gpus as usize;
        let gpu_share = request.milli_of_each_gpu();
        let shareable = self.gpu_use.iter().filter(|(_, used)| **used + gpu_share <= WHOLE_GPU);
        let fullest = shareable.max_by_key(|(_, used)| **used).map(|(gpu, _)| *gpu);
        let idle_gpus = (0..self.gpus).filter(|gpu| !self.gpu_use.contains_key(gpu));
        // Among idle GPUs, prefer those whose NUMA node has enough free CPUs for the task.
        let (near, far): (Vec<u32>, Vec<u32>) =
            idle_gpus.partition(|gpu| cpu_count == 0 || self.free_cpus_near(*gpu) >= cpu_count);
        let gpus: Vec<u32> = fullest.into_iter().chain(near).chain(far).take(gpu_count).collect();
        if gpus.len() < gpu_count
            || request.counted.times_in_remaining(&self.counted_use, &self.counted) == 0
        {
            return None;
        }
        for gpu in &gpus {
            *self.gpu_use.entry(*gpu).or_default() += gpu_share;
        }
        self.counted_use.add(&request.counted, 1);
        let cpus =
            self.topology.choose_cpus(cpu_count, &gpus, |cpu| !self.cpu_use.contains_key(&cpu));
        self.cpu_use.extend(cpus.iter().map(|cpu| (*cpu, 1)));
        Some(DeviceGrant { cpus, gpus, gpu_share, counted: request.counted.clone() })
    }

    fn free_cpus_near(&self, gpu: u32) -> usize {
        let near = self
            .topology
            .cpus
            .iter()
            .filter(|cpu| Some(cpu.node) == self.topology.node_of_gpu(gpu));
        near.filter(|cpu| !self.cpu_use.contains_key(&cpu.number)).count()
    }

    /// Pins `queued` to the same CPUs as `running`, behind which it waits in the same slot.
    pub fn share_cpus(&mut self, running: ExecutionId, queued: ExecutionId) {
        let cpus = self.cpus_of(running).to_vec();
        for cpu in &cpus {
            *self.cpu_use.entry(*cpu).or_default() += 1;
        }
        self.assign(queued, DeviceGrant { cpus, ..DeviceGrant::default() });
    }

    /// Returns the CPUs of an execution, or an empty list if the execution is not pinned.
    pub fn cpus_of(&self, execution: ExecutionId) -> &[u32] {
        self.grants.get(&execution).map_or(&[], |grant| &grant.cpus)
    }

    /// Associates a grant from `allocate` with its execution.
    pub fn assign(&mut self, execution: ExecutionId, grant: DeviceGrant) {
        if !grant.cpus.is_empty() || !grant.gpus.is_empty() || !grant.counted.is_empty() {
            self.grants.insert(execution, grant);
        }
    }

    /// Returns the number of GPUs that are at least partly in use.
    pub fn used_gpus(&self) -> u32 {
        self.gpu_use.len() as u32
    }

    /// Returns whether an execution occupies a GPU or a counted resource.
    pub fn holds_gpu_or_counted(&self, execution: ExecutionId) -> bool {
        self.grants
            .get(&execution)
            .is_some_and(|grant| !grant.gpus.is_empty() || !grant.counted.is_empty())
    }

    /// Returns the numbers of an execution's GPUs, counted from 0.
    pub fn gpus_of(&self, execution: ExecutionId) -> Vec<u32> {
        self.grants.get(&execution).map(|grant| grant.gpus.clone()).unwrap_or_default()
    }

    /// Frees an execution's devices.
    pub fn release(&mut self, execution: ExecutionId) {
        let Some(grant) = self.grants.remove(&execution) else {
            return;
        };
        self.counted_use.subtract(&grant.counted, 1);
        for gpu in &grant.gpus {
            self.gpu_use.entry(*gpu).and_modify(|used| *used -= grant.gpu_share);
        }
        self.gpu_use.retain(|_, used| *used > 0);
        for cpu in grant.cpus {
            self.cpu_use.entry(cpu).and_modify(|executions| *executions -= 1);
        }
        self.cpu_use.retain(|_, executions| *executions > 0);
    }
}

/// Returns whether a request needs a GPU or a counted resource.
#[inline]
pub(crate) fn needs_devices(request: &Request) -> bool {
    request.resources.gpus > 0 || !request.counted.is_empty()
}

#[cfg(test)]
mod tests {
    use muster_proto::Resources;
    use muster_proto::rng::Rng;

    use super::*;
    use crate::Cpu;

    fn request(gpus: u32, gpu_share_milli: u32) -> Request {
        Request {
            resources: Resources { gpus, ..Resources::cores(1) },
            gpu_share_milli,
            counted: Counted::NONE,
        }
    }

    /// Starts an execution and returns its GPUs, or `None` if it must wait. A share of 0 means
    /// whole GPUs.
    fn start(
        devices: &mut Devices,
        execution: u64,
        gpus: u32,
        gpu_share_milli: u32,
    ) -> Option<Vec<u32>> {
        let grant = devices.allocate(&request(gpus, gpu_share_milli), 0)?;
        devices.assign(ExecutionId(execution), grant);
        Some(devices.gpus_of(ExecutionId(execution)))
    }

    /// Returns a random host with one GPU per NUMA node, and its number of threads per core.
    fn random_topology(rng: &mut Rng) -> (Topology, usize) {
        let nodes = *rng.pick(&[1, 2, 4]);
        let threads = *rng.pick(&[1, 2, 4]);
        let cores = nodes * rng.pick(&[1, 3, 8]);
        let [has_adjacent_threads, is_interleaved, is_reversed] =
            [(); 3].map(|()| rng.permille(500));
        let cpus = (0..cores * threads).map(|number| {
            let core = if has_adjacent_threads { number / threads } else { number % cores };
            Cpu {
                node: if is_interleaved { core % nodes } else { core * nodes / cores },
                core,
                number,
            }
        });
        let gpu_nodes = (0..nodes).map(|gpu| Some(if is_reversed { nodes - 1 - gpu } else { gpu }));
        (
            Topology {
                cpus: cpus.collect(),
                gpu_nodes: gpu_nodes.collect(),
                ..Topology::default()
            },
            threads as usize,
        )
    }

    #[test]
    fn cpu_choice_prefers_whole_cores_near_the_gpu() {
        for seed in 0..300 {
            let rng = &mut Rng::new(seed);
            let (host, threads) = random_topology(rng);
            let nodes = host.gpu_nodes.len() as u32;
            let mut devices = Devices::new(nodes);
            devices.set_topology(host.clone());
            // Each execution with its CPUs and its GPUs.
            let mut running: Vec<(ExecutionId, Vec<u32>, Vec<u32>)> = Vec::new();
            for execution in (0..60).map(ExecutionId) {
                if !running.is_empty() && rng.permille(600) {
                    let (finished, ..) =
                        running.swap_remove(rng.below(running.len() as u64) as usize);
                    devices.release(finished);
                }
                let free_cpus =
                    Vec::from_iter(host.cpus.iter().filter(|cpu| {
                        running.iter().all(|(_, cpus, _)| !cpus.contains(&cpu.number))
                    }));
                let idle_gpus = Vec::from_iter(
                    (0..nodes).filter(|gpu| running.iter().all(|(.., gpus)| !gpus.contains(gpu))),
                );
                let count = *rng.pick(&[1, 2, 3, 4, 8]);
                let gpus = u32::from(!idle_gpus.is_empty() && rng.permille(400));

                let grant = devices
                    .allocate(&request(gpus, 0), count)
                    .expect("a task never waits for CPUs");

                let granted_cpus = Vec::from_iter(
                    free_cpus.iter().copied().filter(|cpu| grant.cpus.contains(&cpu.number)),
                );
                let expected = if free_cpus.len() < count { 0 } else { count };
                assert_eq!(
                    (granted_cpus.len(), grant.cpus.len()),
                    (expected, expected),
                    "seed {seed}"
                );
                let fits =
                    |node: u32| free_cpus.iter().filter(|cpu| cpu.node == node).count() >= count;
                // If one NUMA node can hold the task, the task gets a single node and as many whole
                // cores as possible.
                if (0..nodes).any(fits) {
                    let node = granted_cpus[0].node;
                    assert!(granted_cpus.iter().all(|cpu| cpu.node == node), "seed {seed}");
                    let possible = whole_cores(&free_cpus, node, threads).min(count / threads);
                    assert_eq!(whole_cores(&granted_cpus, node, threads), possible, "seed {seed}");
                }
                // If the task fits on an idle GPU's node, its CPUs and GPU share a node.
                if gpus > 0
                    && idle_gpus.iter().any(|gpu| fits(host.gpu_nodes[*gpu as usize].unwrap()))
                {
                    assert_eq!(
                        host.gpu_nodes[grant.gpus[0] as usize],
                        Some(granted_cpus[0].node),
                        "seed {seed}"
                    );
                }
                running.push((execution, grant.cpus.clone(), grant.gpus.clone()));
                devices.assign(execution, grant);
            }
        }
    }

    /// Counts the cores of `node` that have all their `threads` hardware threads in `cpus`.
    fn whole_cores(cpus: &[&Cpu], node: u32, threads: usize) -> usize {
        let is_whole = |core| cpus.iter().filter(|cpu| cpu.core == core).count() == threads;
        cpus.iter().filter(|cpu| cpu.node == node && is_whole(cpu.core)).count() / threads
    }

    #[test]
    fn shares_fill_one_gpu_and_leave_the_others_whole() {
        let mut devices = Devices::new(3);
        // The arguments are the execution's id, its number of GPUs, and its share of each GPU in
        // thousandths (0 for whole GPUs).
        assert_eq!(start(&mut devices, 1, 1, 500), Some(vec![0]));
        assert_eq!(start(&mut devices, 2, 1, 250), Some(vec![0]));
        assert_eq!(start(&mut devices, 3, 2, 0), Some(vec![1, 2]));
        assert_eq!(start(&mut devices, 4, 1, 500), None);
        devices.release(ExecutionId(1));
        assert_eq!(start(&mut devices, 4, 1, 0), None, "execution 2 still uses a part of GPU 0");
        devices.release(ExecutionId(2));
        assert_eq!(start(&mut devices, 4, 1, 0), Some(vec![0]));
    }
}
