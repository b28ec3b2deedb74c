//! The environment variables that make an OpenMP program bind its threads to CPUs.
//!
//! Such a program binds its threads starting from the first CPU that it may use, so unpinned tasks
//! would all pile onto the same CPUs. The worker therefore pins the task to its own CPUs, or else
//! switches the binding off.

use muster_proto::task::ExportedVariables;
use muster_proto::task::variables::BINDING;

/// Returns whether an environment asks for binding, or `None` if it has none of the variables.
pub fn is_requested(environment: &[(String, String)]) -> Option<bool> {
    let settings = environment.iter().filter(|(name, _)| BINDING.contains(&name.as_str()));
    settings.map(|(_, value)| !is_off(value)).max()
}

/// Like [`is_requested`], for the variables that a submitter has exported.
pub fn is_exported(exported: &ExportedVariables) -> Option<bool> {
    BINDING.iter().filter_map(|name| exported.get(name)).map(|value| !is_off(value)).max()
}

/// Edits a task's environment so that its binding stays within `cpus`, or switches the binding off
/// if `cpus` is empty.
pub fn confine(environment: &mut Vec<(String, String)>, cpus: &[u32]) {
    environment.retain_mut(|(name, value)| {
        if !BINDING.contains(&name.as_str()) || is_off(value) {
            return true;
        }
        if name == "OMP_PROC_BIND" {
            if cpus.is_empty() {
                "false".clone_into(value);
            }
            return true;
        }
        // Remove an explicit CPU list. It is the same for all tasks, so it cannot match this task's
        // CPUs.
        let is_explicit_list = !value.starts_with(char::is_alphabetic)
            || value.contains("proclist")
            || value.contains("norespect");
        !cpus.is_empty() && !is_explicit_list
    });
}

fn is_off(value: &str) -> bool {
    value.is_empty()
        || value.split(',').any(|item| {
            ["false", "none", "disabled"].iter().any(|off| item.trim().eq_ignore_ascii_case(off))
        })
}
