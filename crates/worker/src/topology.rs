//! Chooses the CPUs for a pinned task, based on the host's cores, NUMA nodes and GPUs.

use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The CPUs to which a worker may pin tasks, and where its GPUs are attached.
#[derive(Clone, Debug, Default)]
pub struct Topology {
    /// The CPUs reserved for this worker. Empty if it has none to itself.
    pub cpus: Vec<Cpu>,
    /// The NUMA node of each of the worker's GPUs, where it is known.
    pub gpu_nodes: Vec<Option<u32>>,
    pub pinning: Pinning,
    /// Whether the worker's environment, which tasks inherit, asks for OpenMP binding.
    pub inherits_binding: bool,
}

/// A hardware thread. Sorting puts the threads of a core, and the cores of a node, together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cpu {
    /// The NUMA node.
    pub node: u32,
    /// Identifies the physical core, which sibling threads share.
    pub core: u32,
    /// The kernel's CPU number.
    pub number: u32,
}

/// Which tasks are pinned to dedicated CPUs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pinning {
    /// Only tasks whose environment asks for OpenMP binding.
    #[default]
    OnRequest,
    Always,
}

/// The free threads of one core.
struct FreeCore {
    threads: Vec<u32>,
    /// Whether all threads of the core are free.
    is_whole: bool,
}

impl Topology {
    pub(crate) fn node_of_gpu(&self, gpu: u32) -> Option<u32> {
        *self.gpu_nodes.get(gpu as usize)?
    }

    /// Returns `count` free CPUs, or no CPUs if too few are free. `self.cpus` must be sorted.
    ///
    /// The preferences are, in this order: a single NUMA node, the nodes of `gpus`, and whole cores.
    pub(crate) fn choose_cpus(
        &self,
        count: usize,
        gpus: &[u32],
        is_free: impl Fn(u32) -> bool,
    ) -> Vec<u32> {
        let mut nodes: BTreeMap<u32, Vec<FreeCore>> = BTreeMap::new();
        for core in self.cpus.chunk_by(|first, second| first.core == second.core) {
            let threads =
                Vec::from_iter(core.iter().map(|cpu| cpu.number).filter(|cpu| is_free(*cpu)));
            if !threads.is_empty() {
                nodes
                    .entry(core[0].node)
                    .or_default()
                    .push(FreeCore { is_whole: threads.len() == core.len(), threads });
            }
        }
        let mut chosen = Vec::new();
        while chosen.len() < count {
            let missing = count - chosen.len();
            let best = nodes.iter().min_by_key(|(node, cores)| {
                let free: usize = cores.iter().map(|core| core.threads.len()).sum();
                let whole_core_threads: usize =
                    cores.iter().filter(|core| core.is_whole).map(|core| core.threads.len()).sum();
                let is_far_from_gpus =
                    gpus.iter().all(|gpu| self.node_of_gpu(*gpu) != Some(**node));
                // The lowest key wins, and `false` sorts first. Ties go to the emptiest node, which
                // has the most memory bandwidth left. Spreading tasks in this way also leaves some
                // CPUs free on every node, for tasks that use that node's GPUs.
                (free < missing, is_far_from_gpus, whole_core_threads < missing, Reverse(free))
            });
            let Some(cores) = best.map(|(node, _)| *node).and_then(|node| nodes.remove(&node))
            else {
                return Vec::new();
            };
            chosen.extend(choose_in_node(cores, missing));
        }
        chosen.sort_unstable();
        chosen
    }
}

/// Picks up to `count` threads: entirely free cores first, and the remainder preferably from cores
/// that are already partly used.
fn choose_in_node(mut cores: Vec<FreeCore>, count: usize) -> Vec<u32> {
    let mut chosen = Vec::new();
    cores.retain(|core| {
        let fits = core.is_whole && chosen.len() + core.threads.len() <= count;
        if fits {
            chosen.extend(&core.threads);
        }
        !fits
    });
    let (whole, partly_used): (Vec<_>, Vec<_>) = cores.into_iter().partition(|core| core.is_whole);
    chosen.extend(partly_used.into_iter().chain(whole).flat_map(|core| core.threads));
    chosen.truncate(count);
    chosen
}
