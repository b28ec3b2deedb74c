//! Selects the environment variables that tasks get from this process.

use std::env;

use muster_proto::os_text;

/// Which variables tasks inherit without an explicit `--env`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InheritedVariables {
    None,
    /// All variables except those that describe this process's location and resources, such as
    /// `PWD` and `CUDA_VISIBLE_DEVICES`. A task gets its own values for these.
    AllButOwn,
    /// Like `AllButOwn`, but a container image also keeps its own search paths and home directory.
    ForImage,
    /// All variables, as if the task were started from this shell.
    All,
}

/// Returns the inherited variables, followed by the variables that the `--env` values in `options`
/// name (`NAME=VALUE`, `NAME`, `PREFIX*`). Later entries override earlier entries.
pub fn select_variables(
    options: &[String],
    inherited: InheritedVariables,
) -> Vec<(String, String)> {
    let environment = env::vars_os().map(|(name, value)| {
        let text = |text: &std::ffi::OsStr| os_text::encode(text.as_encoded_bytes()).into_owned();
        (text(&name), text(&value))
    });
    select(options, inherited, &environment.collect::<Vec<_>>())
}

fn select(
    options: &[String],
    inherited: InheritedVariables,
    environment: &[(String, String)],
) -> Vec<(String, String)> {
    let is_inherited = |name: &str| match inherited {
        InheritedVariables::None => false,
        InheritedVariables::AllButOwn => !is_process_specific(name),
        InheritedVariables::ForImage => {
            !is_process_specific(name) && !["PATH", "LD_LIBRARY_PATH", "HOME"].contains(&name)
        }
        InheritedVariables::All => true,
    };
    let mut selected: Vec<(String, String)> =
        environment.iter().filter(|(name, _)| is_inherited(name)).cloned().collect();
    let mut set = |name: &str, value: &str| {
        selected.retain(|(existing, _)| existing != name);
        selected.push((name.to_owned(), value.to_owned()));
    };
    if inherited == InheritedVariables::ForImage
        && let Some((_, path)) = environment.iter().find(|(name, _)| name == "PATH")
    {
        // The worker also looks for Apptainer there.
        set("MUSTER_USER_PATH", path);
    }
    for option in options {
        match option.split_once('=') {
            Some((name, value)) => set(name, value),
            None => environment
                .iter()
                .filter(|(name, _)| matches(option, name))
                .for_each(|(name, value)| set(name, value)),
        }
    }
    selected
}

/// Returns whether a variable describes this process's location or resources.
fn is_process_specific(name: &str) -> bool {
    const NAMES: [&str; 12] = [
        "PWD",
        "OLDPWD",
        "SHLVL",
        "_",
        "TMPDIR",
        "XDG_RUNTIME_DIR",
        "HOSTNAME",
        "CORES",
        "MEMORY",
        "DISK",
        "GPUS",
        "WORK_QUEUE_SANDBOX",
    ];
    const SUFFIXES: [&str; 3] = ["_NUM_THREADS", "_VISIBLE_DEVICES", "GPU_DEVICE_ORDINAL"];
    NAMES.contains(&name)
        || name.starts_with("MUSTER_")
        || SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

/// Returns whether `name` matches a pattern in which `*` stands for any characters.
fn matches(pattern: &str, name: &str) -> bool {
    let mut parts = pattern.split('*');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = name.strip_prefix(first) else {
        return false;
    };
    let Some(last) = parts.next_back() else {
        return rest.is_empty();
    };
    for part in parts {
        match rest.find(part) {
            Some(offset) => rest = &rest[offset + part.len()..],
            None => return false,
        }
    }
    rest.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_selected_by_assignment_name_or_pattern() {
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let environment = [
            pair("PYTHONPATH", "lib"),
            pair("PYTHONHASHSEED", "0"),
            pair("TMPDIR", "/scratch"),
            pair("CUDA_VISIBLE_DEVICES", "0"),
            pair("MKL_NUM_THREADS", "64"),
            pair("LANG", "C"),
        ];
        let names = |options: &[&str], inherited| {
            let options: Vec<String> = options.iter().map(|text| (*text).to_owned()).collect();
            let selected = select(&options, inherited, &environment);
            selected
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect::<Vec<_>>()
                .join(" ")
        };
        let none = InheritedVariables::None;
        assert_eq!(names(&["A=b=c", "LANG", "NONE"], none), "A=b=c LANG=C");
        assert_eq!(names(&["PYTHON*"], none), "PYTHONPATH=lib PYTHONHASHSEED=0");
        assert_eq!(names(&["*PATH", "PYTHONPATH=x"], none), "PYTHONPATH=x");
        assert_eq!(
            names(&["LANG=de"], InheritedVariables::AllButOwn),
            "PYTHONPATH=lib PYTHONHASHSEED=0 LANG=de"
        );
        assert_eq!(names(&[], InheritedVariables::All).split(' ').count(), 6);
    }
}
