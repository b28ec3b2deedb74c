//! The environment variables through which a task can read its settings. Changing a variable does
//! not change the setting.

use super::Template;
use crate::allocation::AllocationMode;

/// The person who submitted the task, unless that is the project's owner.
pub const SUBMITTER: &str = "MUSTER_SUBMITTER";
/// The seconds for which the sandbox is kept if the task fails.
pub const KEEP_FAILED: &str = "MUSTER_KEEP_FAILED";
/// The task's required features, separated by spaces.
pub const FEATURES: &str = "MUSTER_FEATURES";
/// The mode that chooses the resources of the task's first attempt; unset for `fixed`.
pub const ALLOCATION: &str = "MUSTER_ALLOCATION";
/// `1` if speculative execution is enabled.
pub const SPECULATION: &str = "MUSTER_SECOND_RUNS";
/// The fraction of a shared GPU that the task may use, such as `0.25`.
pub const GPU_SHARE: &str = "MUSTER_GPU_SHARE";
/// The job description, if the task was submitted through Muster's `sbatch` emulation.
pub const BATCH_JOB: &str = "MUSTER_BATCH_JOB";
/// The file in which a worker keeps the current time limit of such a job. Set by the worker.
pub const TIME_LIMIT_FILE: &str = "MUSTER_TIME_LIMIT_FILE";
/// The names of the variables that a pool's prolog has set, separated by spaces. The job script
/// passes them to the worker.
pub const PROLOG_VARIABLES: &str = "MUSTER_PROLOG_VARIABLES";
/// The search paths as they were before the prolog, joined by colons. Passed in the same way.
pub const PATHS_BEFORE_PROLOG: &str = "MUSTER_PATHS_BEFORE_PROLOG";
/// The variables that ask an OpenMP program to bind its threads, from the standard, GCC and Intel.
pub const BINDING: [&str; 4] = ["OMP_PROC_BIND", "OMP_PLACES", "GOMP_CPU_AFFINITY", "KMP_AFFINITY"];
/// The variables that list directories with software, separated by colons.
pub const SEARCH_PATHS: [&str; 19] = [
    "PATH",
    "LD_LIBRARY_PATH",
    "LIBRARY_PATH",
    "CPATH",
    "C_INCLUDE_PATH",
    "CPLUS_INCLUDE_PATH",
    "PKG_CONFIG_PATH",
    "CMAKE_PREFIX_PATH",
    "MANPATH",
    "INFOPATH",
    "PYTHONPATH",
    "PERL5LIB",
    "R_LIBS",
    "R_LIBS_USER",
    "R_LIBS_SITE",
    "CLASSPATH",
    "JULIA_LOAD_PATH",
    "MATLABPATH",
    "NODE_PATH",
];
/// The variables that describe one task, so that a task that it submits must not inherit them.
pub const SETTINGS: [&str; 8] = [
    SUBMITTER,
    KEEP_FAILED,
    FEATURES,
    ALLOCATION,
    SPECULATION,
    GPU_SHARE,
    BATCH_JOB,
    TIME_LIMIT_FILE,
];

impl Template {
    /// Returns the user's environment variables plus the settings variables above, which the user
    /// cannot override.
    pub fn variables(&self) -> Vec<(String, String)> {
        let is_fixed = self.allocation == AllocationMode::Fixed;
        let settings = [
            (KEEP_FAILED, self.keep_failed.map(|time| time.0.div_ceil(1_000_000).to_string())),
            (SPECULATION, self.speculation.then(|| "1".to_owned())),
            (ALLOCATION, (!is_fixed).then(|| self.allocation.name().to_owned())),
            (FEATURES, (!self.features.is_empty()).then(|| self.features.join(" "))),
            (
                GPU_SHARE,
                (self.gpu_share_milli > 0)
                    .then(|| (f64::from(self.gpu_share_milli) / 1e3).to_string()),
            ),
            (BATCH_JOB, self.batch_job.clone()),
            (SUBMITTER, self.submitter.clone()),
        ];
        let mut variables = self.environment.clone();
        variables.retain(|(name, _)| settings.iter().all(|(setting, _)| setting != name));
        let entries = settings.into_iter();
        variables.extend(entries.filter_map(|(name, value)| Some((name.to_owned(), value?))));
        variables
    }
}
