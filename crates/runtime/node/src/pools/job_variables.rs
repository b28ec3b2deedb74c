//! Environment variables that describe this process's batch job, and must not be passed to other
//! jobs or nodes.
//!
//! This matters when the foreman itself runs in a batch job, because `sbatch` passes on its whole
//! environment. A job that inherits `SLURM_MEM_PER_CPU` cannot use `srun`, and a job that
//! inherits `TMPDIR` writes to a directory that its node lacks.

use std::collections::BTreeMap;
use std::env;
use std::process::Command;

use muster_pool::systems::CommandLine;

use crate::host::is_in_batch_job;

/// Returns whether a variable describes the current batch job or its node, as opposed to
/// configuring the batch system's commands.
pub fn is_job_variable(name: &str) -> bool {
    let begins_with = |prefixes: &str| prefixes.split(' ').any(|prefix| name.starts_with(prefix));
    let is_one_of = |names: &str| names.split(' ').any(|known| name == known);
    let is_setting =
        is_one_of(SETTINGS) || name.starts_with("LSB_DEFAULT") || name.ends_with("_SERVICE_PORT");
    (begins_with(JOB_PREFIXES) || is_one_of(JOB_NAMES)) && !is_setting
}

/// Removes the current batch job's variables from a pool command's environment.
///
/// This covers both inherited variables and `pool_variables`, which were saved with the pool.
/// Nothing is removed for `sh -s`, the command that starts a local worker inside the current job.
pub(super) fn remove_job_variables(
    command: &mut Command,
    line: &CommandLine,
    pool_variables: &BTreeMap<String, String>,
) {
    if !is_in_batch_job() || line.words == ["sh", "-s"] {
        return;
    }
    let inherited = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in inherited.chain(pool_variables.keys().cloned()) {
        if is_job_variable(&name) {
            command.env_remove(name);
        }
    }
}

/// Prefixes of job variables. Prefixes are used because each batch system release adds variables;
/// `SETTINGS` lists the exceptions.
const JOB_PREFIXES: &str = "SLURM_ SLURMD_ SRUN_ PBS_O_ PBS_JOB PBS_NODE PBS_NUM_ PBS_ARRAY SGE_ \
    LSB_ PMI_ PMIX_ _CONDOR_JOB_ _CONDOR_ANCESTOR_ _CONDOR_CHIRP_ _CONDOR_Assigned";
const JOB_NAMES: &str = "TMPDIR TMP TEMP HOSTNAME ENVIRONMENT BATCH_SYSTEM NCPUS OMP_NUM_THREADS \
    CUDA_VISIBLE_DEVICES ROCR_VISIBLE_DEVICES HIP_VISIBLE_DEVICES GPU_DEVICE_ORDINAL \
    ZE_AFFINITY_MASK JOB_ID JOB_NAME JOB_SCRIPT NSLOTS NHOSTS NQUEUES PE PE_HOSTFILE QUEUE REQUEST \
    RESTARTED PBS_ENVIRONMENT PBS_QUEUE PBS_TASKNUM PBS_VNODENUM PBS_MOMPORT PBS_NP PBS_GPUFILE \
    PBS_WALLTIME _CONDOR_MACHINE_AD _CONDOR_SCRATCH_DIR _CONDOR_SLOT _CONDOR_WRAPPER_ERROR_FILE";
/// Variables that match `JOB_PREFIXES` but are site or user settings for all jobs.
const SETTINGS: &str = "SLURM_CONF SLURM_CONF_SERVER SLURM_CLUSTERS SLURM_JWT SLURM_ACCOUNT \
    SLURM_PARTITION SLURM_QOS SLURM_MPI_TYPE SLURM_TIME_FORMAT SLURM_ROOT SLURM_HOME SGE_ROOT \
    SGE_CELL SGE_CLUSTER_NAME SGE_QMASTER_PORT SGE_EXECD_PORT SGE_ARCH SGE_CERTFILE SGE_KEYFILE";
