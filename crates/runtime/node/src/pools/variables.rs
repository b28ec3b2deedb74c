//! Selects which of the user's environment variables are saved with a worker pool, for use by the
//! pool's batch system commands.

use std::collections::BTreeMap;
use std::env;

use muster_pool::BatchSystem;

/// Variables needed to find the batch system's commands and to let them reach their servers.
const COMMON_VARIABLES: [&str; 17] = [
    "PATH",
    "LD_LIBRARY_PATH",
    "SSH_AUTH_SOCK",
    "KRB5CCNAME",
    "X509_USER_PROXY",
    "MODULEPATH",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "CURL_CA_BUNDLE",
    "http_proxy",
    "https_proxy",
    "all_proxy",
    "no_proxy",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
];
/// Prefixes of batch system variables.
const BATCH_PREFIXES: [&str; 9] =
    ["SLURM_", "SBATCH_", "SGE_", "CONDOR_", "_CONDOR_", "PBS_", "LSF_", "LSB_DEFAULT", "MUNGE_"];
/// Prefixes of variables that describe the batch job in which the user's shell may be running. They
/// are not saved, because they do not apply to the pool's jobs.
const JOB_PREFIXES: [&str; 9] = [
    "SLURM_JOB",
    "SLURM_STEP",
    "SLURM_NODE",
    "SLURM_MEM_PER_",
    "SLURM_CPU",
    "PBS_JOB",
    "PBS_NODE",
    "_CONDOR_MACHINE_AD",
    "_CONDOR_SCRATCH_DIR",
];

/// Returns the variables that a pool's commands need. AWS credentials are saved only for systems
/// that use them, because the pool's jobs inherit the variables and could read the credentials.
pub fn pool_variables(system: &BatchSystem) -> BTreeMap<String, String> {
    if let BatchSystem::Kubernetes(_) = system {
        return kubectl_variables();
    }
    let uses_aws = if let BatchSystem::Command(commands) = system {
        commands.submit.contains("aws")
    } else {
        matches!(system, BatchSystem::Ec2(_))
    };
    select(|name| uses_aws && name.starts_with("AWS_"))
}

/// Returns the variables of `kubectl` and of the programs that it runs to log in. Pods inherit none.
fn kubectl_variables() -> BTreeMap<String, String> {
    let prefixes = ["KUBE", "AWS_", "AZURE_", "CLOUDSDK_", "GOOGLE_"];
    let mut variables = select(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)));
    // The foreman has another working directory.
    if let Some(list) = variables.get_mut("KUBECONFIG") {
        let paths = env::split_paths(list).filter_map(|path| std::path::absolute(path).ok());
        *list = Vec::from_iter(paths.map(|path| path.display().to_string())).join(":");
    }
    variables
}

fn select(is_extra: impl Fn(&str) -> bool) -> BTreeMap<String, String> {
    let is_in_job = crate::host::is_in_batch_job();
    let is_needed = |name: &str| {
        if is_in_job && super::is_job_variable(name) {
            return false;
        }
        let begins_with =
            |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
        COMMON_VARIABLES.contains(&name)
            || is_extra(name)
            || begins_with(&BATCH_PREFIXES) && !begins_with(&JOB_PREFIXES)
    };
    let variables = env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    variables.filter(|(name, _)| is_needed(name)).collect()
}
