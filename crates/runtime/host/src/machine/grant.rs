//! Asks the batch system for the cores, memory and GPUs that this process may use on its node.
//!
//! These resources are called the grant. Every worker in a batch job gets its size from the grant,
//! whether it was started by a pool, by `--all-nodes` or by a user's job script.
//!
//! A launcher such as `srun` may start several processes on one node, which then split the grant
//! evenly. Slurm and PBS call these processes "tasks", which are unrelated to Muster's tasks.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use muster_pool::systems::pbs_record::HostAllocation;
use muster_proto::{Resources, Span};

use super::{first_number, host_name, memory_limit_bytes, online_count, read_output, variable};

/// The resources that a batch job gives to this process. Outside a job, all are unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// The job's resources on this node. An unknown amount is 0.
    size: Resources,
    /// The cores that Muster requested when it submitted the job. The worker may offer this many
    /// cores even if fewer CPUs are visible.
    requested_cores: u32,
    /// Set if a launcher such as `srun` has started several processes on this node.
    rank: Option<LocalRank>,
    /// Whether the launcher has already given each of these processes its own GPUs.
    has_bound_gpus: bool,
    /// The node's name. It is set only for batch systems that may grant a number of GPUs without
    /// saying which devices to use.
    pub gpu_host: Option<String>,
    /// A PBS job's remaining wall time when the grant was read.
    pub time_left: Option<Span>,
}

/// This process's rank among the job's processes on the same node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LocalRank {
    index: u32,
    count: u32,
}

/// Looks up an environment variable.
type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

impl Grant {
    /// Returns the grant for a process started by the user. The batch system is queried only once.
    pub fn current() -> &'static Grant {
        static GRANT: LazyLock<Grant> = LazyLock::new(|| Grant::read(&variable, None));
        &GRANT
    }

    /// Returns the grant for a worker that Muster started as the job's only worker on this node.
    /// `requested` fills in any amounts that the batch system does not report.
    pub fn of_only_worker(requested: Resources) -> Grant {
        Grant::read(&variable, Some(requested))
    }

    fn read(variable: Variables<'_>, requested: Option<Resources>) -> Grant {
        let mut grant = read_slurm(variable)
            .or_else(|| read_grid_engine(variable))
            .or_else(|| read_pbs(variable, requested))
            .or_else(|| read_htcondor(variable))
            .unwrap_or_default();
        if let Some(requested) = requested {
            let size = &mut grant.size;
            if size.cores_milli == 0 {
                size.cores_milli = requested.cores_milli;
            }
            if size.memory_bytes == 0 {
                size.memory_bytes = requested.memory_bytes;
            }
            if size.gpus == 0 {
                size.gpus = requested.gpus;
            }
            (grant.rank, grant.requested_cores) = (None, requested.cores_milli / 1_000);
        }
        grant
    }

    /// Returns the cores that the job has on this node, or 0 if that is unknown.
    pub fn cores_on_node(&self) -> u32 {
        self.size.cores_milli / 1_000
    }

    /// Returns how many cores this process may use, taking its CPU affinity and cgroup into
    /// account.
    pub fn usable_cores(&self) -> u32 {
        let visible_cpus =
            std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
        let granted = self.share_of(self.cores_on_node()).len().max(1) as u32;
        if self.cores_on_node() == 0 {
            visible_cpus
        } else if visible_cpus < online_count() {
            // The process is confined to some of the node's CPUs. With 8 cores granted and 4 CPUs
            // visible, use 4, unless Muster itself requested more than 4 for the job.
            granted.min(visible_cpus.max(self.requested_cores))
        } else {
            // The process may use all CPUs of the node, so trust the batch system's number. A site
            // may declare more cores than a node really has.
            granted
        }
    }

    /// Returns how much memory this process may use, within its cgroup and resource limits.
    pub fn usable_memory_bytes(&self) -> u64 {
        let processes = self.rank.map_or(1, |rank| u64::from(rank.count));
        match self.size.memory_bytes {
            0 => memory_limit_bytes() / processes,
            granted => (granted / processes).min(memory_limit_bytes()),
        }
    }

    /// Returns the GPUs that the job has on this node.
    pub fn gpus_on_node(&self) -> u32 {
        self.size.gpus
    }

    /// Returns the indices of this process's GPUs among the `visible` GPUs.
    pub fn gpu_range(&self, visible: u32) -> std::ops::Range<u32> {
        if self.has_bound_gpus { 0..visible } else { self.share_of(visible) }
    }

    /// Returns this process's part of `0..total`, divided evenly among the processes on the node.
    fn share_of(&self, total: u32) -> std::ops::Range<u32> {
        self.rank.map_or(0..total, |LocalRank { index, count }| {
            total.saturating_mul(index).div_ceil(count)
                ..total.saturating_mul(index + 1).div_ceil(count)
        })
    }
}

impl LocalRank {
    fn new(index: u32, count: u32) -> Option<LocalRank> {
        (count > 1).then(|| LocalRank { index: index % count, count })
    }
}

fn read_slurm(variable: Variables<'_>) -> Option<Grant> {
    let number = |name| parse_count(&variable(name)?);
    let cores = number("SLURM_CPUS_ON_NODE")?;
    let memory_mib = number("SLURM_MEM_PER_NODE")
        .or_else(|| Some(number("SLURM_MEM_PER_CPU")?.saturating_mul(cores)))
        .or_else(|| {
            Some(number("SLURM_MEM_PER_GPU")?.saturating_mul(number("SLURM_GPUS_ON_NODE")?))
        });
    // For example, `2(x3),1` means two tasks on each of three nodes, and one on the fourth.
    let layout = variable("SLURM_STEP_TASKS_PER_NODE").unwrap_or_default();
    let mut tasks = layout.split(',').flat_map(|entry| {
        let nodes = entry.split_once("(x").and_then(|(_, nodes)| parse_count(nodes));
        std::iter::repeat_n(parse_count(entry).unwrap_or(1), nodes.unwrap_or(1) as usize)
    });
    let tasks = tasks.nth(number("SLURM_NODEID").unwrap_or(0) as usize).unwrap_or(1);
    let bindings =
        ["SLURM_GPU_BIND", "SLURM_TRES_BIND", "SLURM_GPUS_PER_TASK", "SLURM_NTASKS_PER_GPU"];
    Some(Grant {
        size: resources(cores, memory_mib, number("SLURM_GPUS_ON_NODE")),
        rank: LocalRank::new(number("SLURM_LOCALID").unwrap_or(0), tasks),
        has_bound_gpus: bindings
            .into_iter()
            .find_map(variable)
            .is_some_and(|binding| !binding.ends_with("none")),
        ..Grant::default()
    })
}

fn read_grid_engine(variable: Variables<'_>) -> Option<Grant> {
    let slots = parse_count(&variable("JOB_ID").and(variable("NSLOTS"))?)?;
    // `NSLOTS` counts the slots on all hosts, so read this host's share from the host file, whose
    // lines are `HOST SLOTS QUEUE`.
    let hosts = read_named_file(variable, "PE_HOSTFILE");
    let this_host = variable("HOSTNAME").unwrap_or_default();
    let lines = hosts.lines().filter_map(|line| line.split_once(' '));
    let lines = lines.filter(|(host, _)| host.split('.').next() == this_host.split('.').next());
    let local_slots = lines.filter_map(|(_, rest)| parse_count(rest)).reduce(u32::saturating_add);
    Some(Grant {
        size: resources(slots.min(local_slots.unwrap_or(slots)), None, None),
        gpu_host: Some(this_host),
        ..Grant::default()
    })
}

fn read_pbs(variable: Variables<'_>, requested: Option<Resources>) -> Option<Grant> {
    let job = variable("PBS_JOBID")?;
    let number = |name| parse_count(&variable(name)?);
    let host_index = number("PBS_NODENUM").unwrap_or(0) as usize;
    // Do not query the PBS server from inside a Muster task. Thousands of tasks may each run a
    // Muster command, and would flood the server.
    let is_muster_task = requested.is_none() && variable("MUSTER_CORES").is_some();
    if !is_muster_task && let Some(allocation) = query_pbs(variable, &job, host_index) {
        // PBS numbers a job's processes in hexadecimal. Number 1 is the job script, which gets the
        // whole grant. The later ones come from PBS's launcher `pbsdsh`, and split the grant.
        let task = variable("PBS_TASKNUM").and_then(|task| u32::from_str_radix(&task, 16).ok());
        return Some(Grant {
            size: allocation.size,
            time_left: allocation.time_left,
            rank: task
                .filter(|task| *task > 1)
                .and_then(|task| LocalRank::new(task, allocation.ranks)),
            gpu_host: Some(allocation.host),
            ..Grant::default()
        });
    }
    // Without an answer from the PBS server, only a lower bound on the cores is known. `NCPUS`
    // counts the threads of one MPI rank, and the node file has a line for each rank.
    let hosts = read_named_file(variable, "PBS_NODEFILE");
    let mut seen = BTreeSet::new();
    // This host is entry `host_index` among the distinct hosts in the node file.
    let this_host = hosts.lines().filter(|host| seen.insert(*host)).nth(host_index);
    let ranks = hosts.lines().filter(|host| Some(*host) == this_host).count() as u32;
    let cores =
        number("NCPUS").or_else(|| number("PBS_NUM_PPN")).map_or(0, |threads| threads.max(ranks));
    let host = this_host.map_or_else(host_name, str::to_owned);
    Some(Grant {
        size: resources(cores.max(requested.unwrap_or_default().cores_milli / 1_000), None, None),
        gpu_host: host.split('.').next().map(str::to_owned),
        ..Grant::default()
    })
}

fn query_pbs(variable: Variables<'_>, job: &str, host_index: usize) -> Option<HostAllocation> {
    // Also search `PBS_O_PATH`, because a process started by `pbsdsh` has only system directories
    // in `PATH`.
    let search_path =
        Vec::from_iter(["PATH", "PBS_O_PATH"].into_iter().filter_map(variable)).join(":");
    // Slurm and Grid Engine also install a `qstat`, so prefer the directory that has PBS's launcher.
    let dir = std::env::split_paths(&search_path)
        .find(|dir| ["pbsdsh", "qstat"].iter().all(|name| dir.join(name).exists()))
        .unwrap_or_default();
    let run = |program: &str, option: &str, names: &BTreeSet<String>| {
        let mut command = Command::new(dir.join(program));
        command.env("PATH", &search_path).arg(option).args(names);
        read_output(command, PBS_TIMEOUT).unwrap_or_default()
    };
    let Some(mut allocation) =
        HostAllocation::parse(&run("qstat", "-f", &[job.to_owned()].into()), job, host_index)
    else {
        tracing::info!(
            job,
            "qstat does not describe this job, so its size comes from its request and variables"
        );
        return None;
    };
    if allocation.vnodes.is_empty() {
        // Torque, a variant of PBS, reports no vnodes (the parts into which PBS divides a host). It
        // may list a whole range of cores as one entry, so prefer `PBS_NUM_PPN`, the cores per
        // node.
        let per_node = variable("PBS_NUM_PPN").and_then(|cores| parse_count(&cores));
        allocation.size = per_node.map_or(allocation.size, |cores| resources(cores, None, None));
        return Some(allocation);
    }
    let nodes = run("pbsnodes", "-v", &allocation.vnodes);
    allocation.add_exclusive_nodes(&nodes);
    // The job has the whole node but `pbsnodes` gave no answer, so count the CPUs locally.
    if allocation.is_exclusive && nodes.is_empty() {
        allocation.size.cores_milli = allocation.size.cores_milli.max(online_count() * 1_000);
    }
    Some(allocation)
}

fn read_htcondor(variable: Variables<'_>) -> Option<Grant> {
    // The machine ad describes the job's slot with lines such as `Cpus = 4`.
    let slot = read_named_file(variable, "_CONDOR_MACHINE_AD");
    let number = |name: &str| {
        let mut lines = slot.lines().filter_map(|line| line.split_once('='));
        parse_count(lines.find(|(key, _)| key.trim().eq_ignore_ascii_case(name))?.1.trim())
    };
    Some(Grant {
        size: resources(number("Cpus")?, number("Memory"), number("GPUs")),
        ..Grant::default()
    })
}

fn resources(cores: u32, memory_mib: Option<u32>, gpus: Option<u32>) -> Resources {
    Resources {
        cores_milli: cores.saturating_mul(1_000),
        memory_bytes: u64::from(memory_mib.unwrap_or(0)) << 20,
        gpus: gpus.unwrap_or(0),
        disk_bytes: 0,
    }
}

fn parse_count(text: &str) -> Option<u32> {
    first_number(text)?.try_into().ok()
}

/// Returns the contents of the file whose path is in the variable `name`, or an empty string.
fn read_named_file(variable: Variables<'_>, name: &str) -> String {
    variable(name).and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default()
}

/// Time limit for each PBS query, so that a busy server cannot delay a worker's start for long.
const PBS_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(variables: &str, requested: Option<Resources>) -> Grant {
        let variables =
            Vec::from_iter(variables.split(' ').filter_map(|entry| entry.split_once('=')));
        let find = |name: &str| variables.iter().find(|(key, _)| *key == name);
        Grant::read(&|name| find(name).map(|(_, value)| (*value).to_owned()), requested)
    }

    #[test]
    fn each_batch_system_reports_the_size() {
        let file = tempfile::NamedTempFile::new().unwrap();
        // `@` stands for the path of a file that holds `contents`.
        for (variables, contents, cores, memory_mib) in [
            ("SLURM_CPUS_ON_NODE=4 SLURM_MEM_PER_NODE=512", "", 4, 512),
            ("SLURM_CPUS_ON_NODE=4 SLURM_MEM_PER_CPU=100", "", 4, 400),
            ("SLURM_CPUS_ON_NODE=4 SLURM_MEM_PER_NODE=0", "", 4, 0),
            ("JOB_ID=7 NSLOTS=2", "", 2, 0),
            ("JOB_ID=7 NSLOTS=9 HOSTNAME=b PE_HOSTFILE=@", "a.org 6 q\nb.org 3 q\n", 3, 0),
            // This host is `a`, which the node file lists twice.
            ("PBS_JOBID=7.head NCPUS=1 PBS_NODEFILE=@", "a\na\nb\n", 2, 0),
            ("_CONDOR_MACHINE_AD=@", "TotalCpus = 16\nCpus = 3\nMemory = 2048\n", 3, 2_048),
            // Without `JOB_ID`, this is not a Grid Engine job.
            ("NSLOTS=2", "", 0, 0),
        ] {
            fs::write(&file, contents).unwrap();
            let actual = grant(&variables.replace('@', file.path().to_str().unwrap()), None);
            assert_eq!(actual.size, resources(cores, Some(memory_mib), None), "{variables}");
        }
    }

    #[test]
    fn requested_size_is_used_when_pbs_cannot_be_queried() {
        let requested = resources(8, Some(500), Some(2));
        assert_eq!(grant("PBS_JOBID=7.head NCPUS=1", Some(requested)).size, requested);
    }

    #[test]
    fn slurm_step_tasks_split_the_node() {
        let step = "SLURM_CPUS_ON_NODE=2 SLURM_MEM_PER_NODE=600 SLURM_STEP_TASKS_PER_NODE=4(x2),2 SLURM_NODEID=2";
        let shares = [0, 1].map(|rank| {
            let rank_grant = grant(&format!("{step} SLURM_LOCALID={rank}"), None);
            (
                rank_grant.usable_cores(),
                rank_grant.usable_memory_bytes() >> 20,
                rank_grant.gpu_range(3),
            )
        });
        // Node 2 runs two processes. Each gets (cores, memory in MiB, indices among 3 GPUs).
        assert_eq!(shares, [(1, 300, 0..2), (1, 300, 2..3)]);
    }
}
