//! Selects the environment variables that tasks get from this process.

use std::cell::RefCell;
use std::env;
use std::ffi::{CStr, c_char};

use muster_proto::os_text;
use muster_proto::task::ExportedVariables;
use muster_proto::text::secrets::is_secret;
use muster_study::startup_variables;

/// Returns this process's variables, except secrets.
///
/// A library calls this for every task, so the result is reused until the environment changes.
pub fn exported_variables() -> ExportedVariables {
    thread_local! {
        static LAST: RefCell<(Vec<u8>, ExportedVariables)> = RefCell::default();
    }
    LAST.with_borrow_mut(|(last_bytes, exported)| {
        let bytes = environment_bytes(last_bytes.len());
        if bytes != *last_bytes || exported.is_absent() {
            let variables = all_variables();
            let mut unset_names = startup_variables::read();
            unset_names.retain(|name| variables.iter().all(|variable| variable.0 != *name));
            let public = variables.iter().filter(|(name, value)| !is_secret(name, value));
            *exported = public
                .map(|(name, value)| (name.as_str(), Some(value.as_str())))
                .chain(unset_names.iter().map(|name| (name.as_str(), None)))
                .collect();
            *last_bytes = bytes;
        }
        exported.clone()
    })
}

/// Copies the environment with one allocation, where `env::vars_os` needs two for each variable.
fn environment_bytes(capacity: usize) -> Vec<u8> {
    unsafe extern "C" {
        static mut environ: *const *const c_char;
    }
    let mut bytes = Vec::with_capacity(capacity);
    // SAFETY: `environ` is null or a null-terminated array of C strings. As with `getenv`, no other
    // thread may change the environment meanwhile.
    unsafe {
        let mut entry = environ;
        while !entry.is_null() && !(*entry).is_null() {
            bytes.extend_from_slice(CStr::from_ptr(*entry).to_bytes_with_nul());
            entry = entry.add(1);
        }
    }
    bytes
}

/// Which variables count as declared without an explicit `--env`, secrets included.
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
    if options.is_empty() && inherited == InheritedVariables::None {
        return Vec::new();
    }
    select(options, inherited, &all_variables())
}

/// Returns the variables among `environment` that the `--env` options declare.
pub fn select_declared(
    options: &[String],
    environment: &[(String, String)],
) -> Vec<(String, String)> {
    select(options, InheritedVariables::None, environment)
}

fn all_variables() -> Vec<(String, String)> {
    let text = |text: &std::ffi::OsStr| os_text::encode(text.as_encoded_bytes()).into_owned();
    env::vars_os().map(|(name, value)| (text(&name), text(&value))).collect()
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
