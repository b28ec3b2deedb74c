//! Detects the batch job that this command runs in, and builds the commands that start a program on
//! each of the job's nodes.

pub mod node_plan;

use std::process::Command;
use std::{env, fs};

use muster_host::machine::host_name;
use muster_host::machine::non_empty_variable;
use muster_node::host::real_program;
use muster_pool::systems::SRUN_ON_EACH_NODE;

/// The nodes of a batch job.
#[derive(Debug, PartialEq, Eq)]
pub enum Allocation {
    Slurm {
        nodes: usize,
    },
    Pbs {
        nodes: usize,
    },
    /// A Grid Engine job. The job script runs on the first host.
    GridEngine {
        hosts: Vec<HostSlots>,
    },
}

/// A host of the job, and the number of slots (usually cores) that the job has there.
#[derive(Debug, PartialEq, Eq)]
pub struct HostSlots {
    name: String,
    slots: u32,
}

impl Allocation {
    /// Detects the Slurm, PBS or Grid Engine job in which this process runs, if any.
    pub fn of_this_job() -> Option<Allocation> {
        let read_file_from_env = |name| fs::read_to_string(env::var_os(name)?).ok();
        if non_empty_variable("SLURM_JOB_ID").is_some() {
            let nodes = non_empty_variable("SLURM_JOB_NUM_NODES")
                .or_else(|| non_empty_variable("SLURM_NNODES"));
            let nodes = nodes.and_then(|count| count.parse().ok()).unwrap_or(1);
            Some(Allocation::Slurm { nodes })
        } else if non_empty_variable("PBS_JOBID").is_some() {
            let hosts = read_hosts(&read_file_from_env("PBS_NODEFILE").unwrap_or_default());
            Some(Allocation::Pbs { nodes: hosts.len() })
        } else {
            non_empty_variable("JOB_ID")
                .and(non_empty_variable("NSLOTS").or_else(|| non_empty_variable("PE_HOSTFILE")))?;
            let hosts = read_hosts(&read_file_from_env("PE_HOSTFILE").unwrap_or_default());
            Some(Allocation::GridEngine { hosts })
        }
    }

    pub fn nodes(&self) -> usize {
        match self {
            Allocation::Slurm { nodes } | Allocation::Pbs { nodes } => (*nodes).max(1),
            Allocation::GridEngine { hosts } => hosts.len().max(1),
        }
    }

    /// Returns whether the job has a node other than this host. This can be true for a one-node
    /// job, because `salloc` starts its shell on a login node.
    pub fn has_other_hosts(&self) -> bool {
        let is_on_login_node = matches!(self, Allocation::Slurm { .. })
            && non_empty_variable("SLURMD_NODENAME").is_none();
        self.nodes() > 1 || is_on_login_node
    }

    /// Returns a warning if the command uses only one of the job's nodes. No warning is needed if
    /// `srun` has started the command on several nodes (a multi-node Slurm step).
    pub fn warn_of_idle_nodes(&self) -> Option<String> {
        let runs_on_every_node = non_empty_variable("SLURM_STEP_NUM_NODES")
            .is_some_and(|nodes| nodes != "1")
            && non_empty_variable("SLURM_STEP_ID").is_some_and(|step| step.parse::<i32>().is_ok());
        (self.nodes() > 1 && !runs_on_every_node).then(|| {
            format!(
                "this batch job has {} nodes, and tasks run only on {}; add --all-nodes to use all",
                self.nodes(),
                host_name()
            )
        })
    }

    /// Returns the commands that run `program` with `args` at least once on each node. Under Grid
    /// Engine, `program` also receives the options `--node` and `--slots`.
    pub fn launchers(&self, program: &str, args: &[&str]) -> Vec<Command> {
        match self {
            Allocation::Slurm { nodes } => {
                let mut shell = Command::new("/bin/sh");
                shell
                    .args(["-c", SRUN_ON_EACH_NODE])
                    .arg(real_program("srun", None).unwrap_or("srun".into()));
                shell.arg(nodes.to_string()).arg(program).args(args);
                vec![shell]
            }
            Allocation::Pbs { .. } => {
                let mut pbsdsh = Command::new("pbsdsh");
                pbsdsh.args(["--", program]).args(args);
                vec![pbsdsh]
            }
            Allocation::GridEngine { hosts } => {
                let launcher = |(node, host): (usize, &HostSlots)| {
                    // Start the program directly on the first host. The job script already runs
                    // there, and Grid Engine may not allow a `qrsh` task in addition.
                    let mut command = Command::new(if node == 0 { program } else { "qrsh" });
                    if node > 0 {
                        command.args(["-inherit", "-nostdin", &host.name, program]);
                    }
                    command.args(args);
                    command.args([format!("--node={node}"), format!("--slots={}", host.slots)]);
                    command
                };
                hosts.iter().enumerate().map(launcher).collect()
            }
        }
    }
}

/// Reads a file with lines of `HOST` or `HOST SLOTS ...`. A host may have several lines.
fn read_hosts(text: &str) -> Vec<HostSlots> {
    let mut hosts: Vec<HostSlots> = Vec::new();
    for line in text.lines() {
        let mut fields = line.split_whitespace();
        let Some(name) = fields.next() else { continue };
        let slots = fields.next().and_then(|count| count.parse().ok()).unwrap_or(1);
        match hosts.iter_mut().rfind(|host| host.name == name) {
            Some(host) => host.slots = host.slots.saturating_add(slots),
            None => hosts.push(HostSlots { name: name.to_owned(), slots }),
        }
    }
    hosts
}
