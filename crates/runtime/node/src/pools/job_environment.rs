//! Passes the foreman's environment to jobs on batch systems that do not export it.
//!
//! The variables are passed in a private file, because other users can read a job's attributes.

use std::collections::BTreeMap;
use std::env;

use muster_pool::Definition;
use muster_proto::text::secrets::{is_proxy, is_secret};
use muster_proto::text::shell::quote;
use procfs::process::Process;

use super::is_job_variable;
use crate::host::is_in_batch_job;

/// Returns a shell script that gives a job the environment variables and umask of this process.
/// Returns `None` if the batch system already passes the environment on.
pub(super) fn export_script(definition: &Definition) -> Option<String> {
    let exported_by_user = definition.system.exported_names(definition)?;
    let inherited = env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut variables = BTreeMap::from_iter(inherited);
    variables.extend(definition.environment.clone());
    // If the foreman itself runs in a batch job, drop the variables that describe that job.
    if is_in_batch_job() {
        variables.retain(|name, _| !is_job_variable(name));
    }
    variables.retain(|name, value| {
        is_shell_name(name)
            && (is_proxy(name) || !is_secret(name, value))
            && !is_host_specific(name)
    });
    let mut script = String::new();
    for (name, value) in variables {
        // If the user's submit options export the variable, or the batch system may set it, keep
        // the job's own value: `[ "${X+set}" ] || export X=...` only sets `X` if it is unset.
        if exported_by_user.contains(&name.as_str()) || may_be_set_by_batch_system(&name) {
            script += &format!("[ \"${{{name}+set}}\" ] || ");
        }
        script += &format!("export {name}={}\n", quote(&value));
    }
    if !definition.options.iter().any(|option| option.contains("umask="))
        && let Ok(status) = Process::myself().and_then(|process| process.status())
        && let Some(mask) = status.umask
    {
        script += &format!("umask {mask:04o}\n");
    }
    Some(script)
}

fn is_shell_name(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
}

/// Returns whether a variable is only valid on the foreman's host, or is maintained by the shell.
fn is_host_specific(name: &str) -> bool {
    const NAMES: &str = "_ PWD OLDPWD SHLVL IFS OPTIND UID EUID PPID SHELLOPTS BASHOPTS BASH_VERSINFO \
        HOSTNAME TMPDIR NCPUS XDG_RUNTIME_DIR DBUS_SESSION_BUS_ADDRESS DISPLAY SSH_AUTH_SOCK \
        GPU_DEVICE_ORDINAL ZE_AFFINITY_MASK";
    NAMES.split(' ').any(|known| name == known) || name.ends_with("_VISIBLE_DEVICES")
}

/// Returns whether the batch system may set this variable, in which case the job's value takes
/// precedence.
fn may_be_set_by_batch_system(name: &str) -> bool {
    const PREFIXES: &str = "PBS_ SGE_ CONDOR_ _CONDOR_ KRB5CCNAME X509_USER_PROXY";
    is_job_variable(name) || PREFIXES.split(' ').any(|prefix| name.starts_with(prefix))
}
