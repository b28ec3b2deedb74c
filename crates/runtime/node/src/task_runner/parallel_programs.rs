//! Environment variables that confine threads, `mpirun` and `srun` to their task's cores and node.
//!
//! A worker often runs many tasks inside one batch job. Left alone, a parallel program in any of
//! these tasks would assume that it owns all of the job's cores and nodes. Variables are not enough
//! for Slurm's `srun`, so tasks also get a wrapper script for it in their `PATH`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use muster_host::machine::variable;
use muster_proto::text::shell::quote;
use tempfile::TempDir;

use crate::host::{is_batch_job, real_program};

/// Thread-count variables that override or replace `OMP_NUM_THREADS`. HTCondor and Slurm set most
/// of them to the cores of the whole job.
pub(super) const THREAD_COUNTS: [&str; 17] = [
    "OMP_THREAD_LIMIT",
    "OPENBLAS_NUM_THREADS",
    "GOTO_NUM_THREADS",
    "MKL_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "NUMBA_NUM_THREADS",
    "JULIA_NUM_THREADS",
    "RAYON_NUM_THREADS",
    "GOMAXPROCS",
    "PYTHON_CPU_COUNT",
    "ROOT_MAX_THREADS",
    "TF_NUM_THREADS",
    "TF_LOOP_PARALLEL_ITERATIONS",
    "CUBACORES",
    "SLURM_CPUS_PER_TASK",
    "SLURM_CPUS_ON_NODE",
];

/// Turns off CPU binding, because Open MPI 4 and 5 and Intel MPI bind ranks starting at the first
/// core, regardless of other tasks. Also allows oversubscription, because Open MPI otherwise
/// refuses more ranks than it has slots.
const NO_BINDING: [(&str, &str); 5] = [
    ("OMPI_MCA_hwloc_base_binding_policy", "none"),
    ("OMPI_MCA_rmaps_base_oversubscribe", "1"),
    ("PRTE_MCA_hwloc_default_binding_policy", "none"),
    ("PRTE_MCA_rmaps_default_mapping_policy", ":oversubscribe"),
    ("I_MPI_PIN", "0"),
];
/// Variables that set how many ranks Open MPI starts without `-n`.
const DEFAULT_RANKS: [&str; 2] =
    ["OMPI_MCA_orte_set_default_slots", "PRTE_MCA_prte_set_default_slots"];
/// Makes MPI launchers ignore the batch job. Otherwise they would assume that the task owns the
/// job's whole allocation.
const IGNORE_JOB: [(&str, &str); 5] = [
    ("OMPI_MCA_ras", "^slurm,tm,gridengine,lsf"),
    ("PRTE_MCA_ras", "^slurm,pbs,gridengine,lsf"),
    ("HYDRA_RMK", "user"),
    ("HYDRA_BOOTSTRAP", "fork"),
    ("I_MPI_HYDRA_BOOTSTRAP", "fork"),
];

/// Settings for `mpirun` and `srun` that depend on the worker's batch job.
#[derive(Debug, Default)]
pub(super) struct Launchers {
    pub is_in_job: bool,
    /// A directory with a wrapper for `srun`. Each `srun` call starts a Slurm job step, and the
    /// wrapper keeps that step on this node, alongside the steps of other tasks.
    srun_dir: Option<TempDir>,
}

impl Launchers {
    /// Detects this process's batch job.
    ///
    /// `srun` is confined to this node only if `serves_site` is true. Otherwise the worker was
    /// started by `muster run` inside the user's own job, and its tasks need `srun` to reach that
    /// job's other nodes.
    pub fn detect(serves_site: bool) -> Launchers {
        let job_and_node =
            variable("SLURM_JOB_ID").zip(variable("SLURMD_NODENAME")).filter(|_| serves_site);
        Launchers {
            is_in_job: is_batch_job(&variable),
            srun_dir: job_and_node.and_then(|(job, node)| write_srun(&job, &node)),
        }
    }

    /// Returns the default variables for a task with `cores` cores. Variables set by the user take
    /// precedence.
    pub fn defaults(&self, cores: &str) -> impl Iterator<Item = (&'static str, String)> {
        let job_settings = IGNORE_JOB.into_iter().filter(|_| self.is_in_job);
        let overlap = self.srun_dir.as_ref().map(|_| ("SLURM_OVERLAP", "1"));
        let fixed = NO_BINDING
            .into_iter()
            .chain(job_settings)
            .chain(overlap)
            .map(|(name, value)| (name, value.to_owned()));
        fixed.chain(DEFAULT_RANKS.map(|name| (name, cores.to_owned())))
    }

    /// Returns whether tasks get the `srun` wrapper.
    pub fn has_srun(&self) -> bool {
        self.srun_dir.is_some()
    }

    /// Prepends the directory of the `srun` wrapper to `PATH` in `variables`.
    pub fn extend_path(&self, variables: &mut [(String, String)]) {
        let path = variables.iter_mut().rfind(|(name, _)| name == "PATH");
        if let (Some((_, path)), Some(dir)) = (path, &self.srun_dir) {
            *path = format!("{}:{path}", dir.path().display());
        }
    }
}

/// Rewrites a worker's variables to describe a job with one process on one node.
///
/// Keeps the variables that describe the job. Removes the rank and step variables set by the `srun`
/// or `mpirun` that started the worker. Otherwise a task that uses MPI or `PyTorch` Lightning would
/// take the worker's rank for its own.
pub(super) fn remove_launcher(variables: &mut Vec<(String, String)>) {
    const PREFIXES: &str = "PMI_ PMIX_ OMPI_COMM_WORLD_ OMPI_UNIVERSE_ MV2_COMM_WORLD_ MPI_LOCAL PALS_ ALPS_APP_ \
        JSM_NAMESPACE_ FLUX_TASK_ SLURM_STEP SLURM_SRUN_COMM_ SLURM_PMI SLURM_CPU_BIND SLURM_LAUNCH_NODE_ \
        SLURM_PROCID SLURM_LOCALID SLURM_NODEID SLURM_GTIDS SLURM_TASK_PID SLURM_NTASKS SLURM_NPROCS \
        PBS_NODENUM PBS_TASKNUM PBS_VNODENUM";
    variables.retain(|(name, _)| !PREFIXES.split(' ').any(|prefix| name.starts_with(prefix)));
    // A login shell may reset `PATH`, so that a task gets the real `srun` instead of the wrapper.
    // Set the node count to 1, or the real `srun` would run the program on every node.
    for (name, count) in variables {
        if matches!(name.as_str(), "SLURM_NNODES" | "SLURM_JOB_NUM_NODES") {
            "1".clone_into(count);
        }
    }
}

/// Writes a wrapper around the real `srun`.
///
/// Environment variables alone cannot select the node of a Slurm job step. Also, a new step would
/// inherit the size of the whole job from the worker's variables.
///
/// The wrapper passes the task's options last, so they take precedence, but other nodes stay
/// excluded. If a task submits a new job, that job inherits the wrapper through `PATH`. The wrapper
/// then sees a different job id and calls the real `srun` unchanged.
fn write_srun(job: &str, node: &str) -> Option<TempDir> {
    let real_srun = real_program("srun", None).ok()?;
    let script = format!(
        "#!/bin/sh\n\
         [ \"${{SLURM_JOB_ID-}}\" = {job} ] || exec {real_srun} \"$@\"\n\
         unset SLURM_CPUS_PER_TASK SLURM_TRES_PER_TASK SLURM_NTASKS_PER_NODE SLURM_DISTRIBUTION SLURM_NPROCS\n\
         unset SLURM_CPU_BIND SLURM_CPU_BIND_TYPE SLURM_CPU_BIND_LIST SLURM_CPU_BIND_VERBOSE {binding}\n\
         export SLURM_NNODES=1 SLURM_NTASKS=1 SLURM_EXPORT_ENV=ALL\n\
         for word; do case $word in --ntasks-per-n* | --tasks-per-n*) unset SLURM_NTASKS ;; esac; done\n\
         others=$({scontrol} show hostnames 2> /dev/null | grep -Fvx {node} | paste -sd, -)\n\
         exec {real_srun} --nodes=1 --nodelist={node} ${{others:+\"--exclude=$others\"}} --cpu-bind=quiet,none \"$@\"\n",
        scontrol = quote(real_srun.with_file_name("scontrol").to_str()?),
        // Unset the thread binding variables, because a step does not run on the CPUs that its task
        // is pinned to.
        binding = muster_proto::task::variables::BINDING.join(" "),
        job = quote(job),
        real_srun = quote(real_srun.to_str()?),
        node = quote(node)
    );
    let result = tempfile::Builder::new().prefix("muster-srun-").tempdir().and_then(|dir| {
        let path = dir.path().join("srun");
        fs::write(&path, script)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).map(|()| dir)
    });
    result
        .inspect_err(
            |error| tracing::warn!(%error, "srun in a task may start its step on another node"),
        )
        .ok()
}
