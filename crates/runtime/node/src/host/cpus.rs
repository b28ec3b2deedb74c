//! Finds the CPUs to which a worker may pin tasks, with their cores and NUMA nodes.

use std::fs;

use muster_host::machine::{first_number, variable};
use muster_worker::{Cpu, Pinning, Topology, binding};
use rustix::thread::{CpuSet, sched_getaffinity};

use super::claim_name;
use crate::task_runner::Gpus;

/// Returns the CPUs that a worker with `cores` cores may pin tasks to, and the NUMA nodes of its
/// GPUs.
///
/// Two workers on one host must not pin tasks to the same CPU, so each worker takes a host-wide
/// lock on its CPUs.
///
/// With `Pinning::OnRequest` (pin only the tasks that ask for it), the worker must have all CPUs of
/// its affinity mask to itself. Otherwise the returned topology is empty, and no task is pinned.
pub fn detect_topology(cores: u32, gpus: &Gpus, pinning: Pinning) -> Topology {
    let allowed = sched_getaffinity(None).unwrap_or_else(|_| CpuSet::new());
    let allowed_cpus =
        Vec::from_iter((0..CpuSet::MAX_CPU as u32).filter(|cpu| allowed.is_set(*cpu as usize)));
    let try_lock_cpu = |cpu: &u32| claim_name(&format!("muster-cpu-{cpu}"));
    // To claim a whole affinity mask, such as CPUs 8 to 15, take one lock that is named after its
    // first CPU. That is enough, because the cpusets of different batch jobs do not overlap.
    let try_lock_whole_mask = || {
        allowed_cpus.len() == cores as usize
            && allowed_cpus
                .first()
                .is_some_and(|cpu| claim_name(&format!("muster-cpus-from-{cpu}")))
    };
    if pinning == Pinning::OnRequest && !try_lock_whole_mask() {
        return Topology::default();
    }
    let mut cpus = Vec::from_iter(allowed_cpus.into_iter().map(read_cpu_topology));
    let has_one_numa_node = cpus.windows(2).all(|pair| pair[0].node == pair[1].node);
    let gpu_nodes = if has_one_numa_node { Vec::new() } else { gpus.numa_nodes() };
    if cpus.len() > cores as usize {
        // Prefer CPUs on the GPUs' NUMA nodes, and take the first CPUs that are not locked.
        cpus.sort_unstable_by_key(|cpu| (!gpu_nodes.contains(&Some(cpu.node)), *cpu));
        cpus =
            cpus.into_iter().filter(|cpu| try_lock_cpu(&cpu.number)).take(cores as usize).collect();
    }
    let binding_variables = Vec::from_iter(
        muster_proto::task::variables::BINDING
            .into_iter()
            .filter_map(|name| Some((name.to_owned(), variable(name)?))),
    );
    Topology {
        cpus,
        gpu_nodes,
        pinning,
        inherits_binding: binding::is_requested(&binding_variables) == Some(true),
    }
}

fn read_cpu_topology(number: u32) -> Cpu {
    let dir = format!("/sys/devices/system/cpu/cpu{number}");
    let siblings =
        fs::read_to_string(format!("{dir}/topology/thread_siblings_list")).unwrap_or_default();
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let node =
        entries.find_map(|entry| entry.file_name().to_str()?.strip_prefix("node")?.parse().ok());
    Cpu {
        node: node.unwrap_or(0),
        core: first_number(&siblings).map_or(number, |first| first as u32),
        number,
    }
}
