//! Decides for each variable whether a task at a site gets the submitter's value or the worker's.

use std::collections::BTreeSet;

use muster_host::machine::variable;
use muster_proto::task::variables::SEARCH_PATHS;
use muster_proto::task::{ExportedVariables, Template};

use crate::host::is_batch_job;
use crate::pools::is_job_variable;

/// Which value of a variable a task gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Submitter,
    /// The worker's value if it has one, and otherwise the submitter's.
    WorkerIfSet,
    /// The worker's value or none, because the submitter's value is wrong on this host.
    Worker,
}

/// The facts about a worker that decide the owners.
#[derive(Clone, Debug)]
pub(super) struct WorkerFacts {
    /// The variables that the pool's prolog has set or changed.
    pub prolog_variables: BTreeSet<String>,
    is_in_job: bool,
}

impl WorkerFacts {
    pub fn of_this_process() -> Self {
        Self {
            prolog_variables: super::protected_tasks::prolog_variables(),
            is_in_job: is_batch_job(&variable),
        }
    }

    /// Returns a function that gives the owner of a variable for the tasks of `template`.
    pub fn owners(&self, template: &Template) -> impl Fn(&str) -> Owner {
        let is_in_place = template.in_place.is_some();
        let is_from_job = is_from_job(&template.exported);
        move |name| {
            // An in-place task runs the user's own programs, in the user's own home.
            if describes_host(name) {
                if is_in_place { Owner::Submitter } else { Owner::Worker }
            } else if locates_software(name) {
                if is_in_place { Owner::Submitter } else { Owner::WorkerIfSet }
            } else if name.ends_with("_VISIBLE_DEVICES") {
                Owner::Worker
            } else if self.prolog_variables.contains(name) {
                Owner::WorkerIfSet
            } else if name == "OMP_NUM_THREADS" || !is_job_variable(name) {
                Owner::Submitter
            } else if is_from_job {
                Owner::Worker
            } else if self.is_in_job {
                Owner::WorkerIfSet
            } else {
                // Outside batch jobs, names such as `TEMP` and `QUEUE` are the user's.
                Owner::Submitter
            }
        }
    }
}

fn is_from_job(exported: &ExportedVariables) -> bool {
    is_batch_job(&|name: &str| exported.get(name).map(str::to_owned))
}

/// Returns whether a variable describes a host, an account, a login or its activated software.
fn describes_host(name: &str) -> bool {
    const NAMES: &str = "HOME USER LOGNAME SHELL MAIL HOSTNAME TMPDIR PWD OLDPWD SHLVL _ DISPLAY \
        WAYLAND_DISPLAY XAUTHORITY KRB5CCNAME X509_USER_PROXY SSL_CERT_FILE SSL_CERT_DIR BASH_ENV \
        GPU_DEVICE_ORDINAL ZE_AFFINITY_MASK WORK_QUEUE_SANDBOX VIRTUAL_ENV PYTHONHOME \
        LOADEDMODULES _LMFILES_ MODULEPATH MODULESHOME";
    const PREFIXES: &str = "MUSTER_ XDG_ SSH_ DBUS_ CONDA_ LMOD_ __LMOD_ _ModuleTable MODULES_ \
        __MODULES_ APPTAINER_ SINGULARITY_";
    NAMES.split(' ').any(|known| name == known)
        || PREFIXES.split(' ').any(|prefix| name.starts_with(prefix))
}

/// Returns whether a variable is a search path, or says where a host has software or services.
fn locates_software(name: &str) -> bool {
    const NAMES: &str = "LD_PRELOAD JULIA_DEPOT_PATH JAVA_HOME CUDA_HOME SCRATCH LM_LICENSE_FILE \
        http_proxy https_proxy all_proxy \
        no_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY NO_PROXY BASH_FUNC_module%% BASH_FUNC_ml%% \
        BASH_FUNC__module_raw%%";
    SEARCH_PATHS.contains(&name) || NAMES.split(' ').any(|known| name == known)
}
