//! The environment variables that make an OpenMP program bind its threads to CPUs.
//!
//! The program starts with the first CPU on which it may run, so unpinned tasks would all choose the
//! same CPU. Such a task is therefore pinned, or else its binding is switched off.

/// The variables of the OpenMP standard, of GCC and of Intel's compilers.
pub const VARIABLES: [&str; 4] = [
    "OMP_PROC_BIND",
    "OMP_PLACES",
    "GOMP_CPU_AFFINITY",
    "KMP_AFFINITY",
];

/// Returns whether an environment asks for binding, or `None` if it has none of the variables.
pub fn is_requested(environment: &[(String, String)]) -> Option<bool> {
    let settings = environment
        .iter()
        .filter(|(name, _)| VARIABLES.contains(&name.as_str()));
    settings.map(|(_, value)| !is_off(value)).max()
}

/// Keeps the binding of a task within `cpus`, or switches the binding off if `cpus` is empty.
pub fn confine(environment: &mut Vec<(String, String)>, cpus: &[u32]) {
    environment.retain_mut(|(name, value)| {
        if !VARIABLES.contains(&name.as_str()) || is_off(value) {
            return true;
        }
        if name == "OMP_PROC_BIND" {
            if cpus.is_empty() {
                "false".clone_into(value);
            }
            return true;
        }
        // A list of CPUs is the same for all tasks, so it cannot name this task's CPUs.
        let names_cpus = !value.starts_with(char::is_alphabetic)
            || value.contains("proclist")
            || value.contains("norespect");
        !cpus.is_empty() && !names_cpus
    });
}

fn is_off(value: &str) -> bool {
    value.is_empty()
        || value.split(',').any(|word| {
            ["false", "none", "disabled"]
                .iter()
                .any(|off| word.trim().eq_ignore_ascii_case(off))
        })
}
