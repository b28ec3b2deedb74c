//! The settings with which a worker confines tasks.

use std::collections::BTreeSet;
use std::env;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_executor::file_access::FileAccess;
use muster_proto::protection::Protection;
use muster_proto::task::variables::{PATHS_BEFORE_PROLOG, PROLOG_VARIABLES, SEARCH_PATHS};
use muster_transport::host::variable;

/// Whose tasks a worker confines, and to which files.
#[derive(Clone, Debug)]
pub struct TaskProtection {
    pub protection: Protection,
    /// `None` if the kernel has no Landlock. Guests' tasks then run only in a pod.
    pub access: Option<Arc<FileAccess>>,
}

/// Returns the names of the variables that the pool's prolog has set or changed.
pub(super) fn prolog_variables() -> BTreeSet<String> {
    let names = variable(PROLOG_VARIABLES).unwrap_or_default();
    names.split_whitespace().map(str::to_owned).collect()
}

/// Returns the software that the variables of this worker's prolog name.
pub fn prolog_software() -> Vec<PathBuf> {
    let variables = prolog_variables().into_iter();
    let variables = Vec::from_iter(variables.filter_map(|name| Some((variable(&name)?, name))));
    let earlier_paths = variable(PATHS_BEFORE_PROLOG).unwrap_or_default();
    let home = env::home_dir().and_then(|home| home.canonicalize().ok()).unwrap_or_default();
    let mut software = Vec::new();
    for (value, name) in &variables {
        let is_root =
            ROOT_SUFFIXES.iter().any(|suffix| name.ends_with(suffix)) || name.starts_with("EBROOT");
        if is_root && ["bin", "lib", "lib64"].iter().any(|dir| Path::new(value).join(dir).is_dir())
        {
            add_installation(Path::new(value), &home, &mut software);
            software.push(value.into());
        } else if SEARCH_PATHS.contains(&name.as_str()) {
            let count = |list: &str, entry| list.split(':').filter(|other| *other == entry).count();
            for entry in value.split(':') {
                // The account's own directories count only if the prolog has added them.
                if count(value, entry) > count(&earlier_paths, entry) || !is_own(Path::new(entry)) {
                    add_search_directory(Path::new(entry), &home, &mut software);
                }
            }
        }
    }
    software.retain(|path| path.is_absolute() && !is_personal(path, &home));
    software.sort();
    software.dedup();
    software
}

/// Adds an entry of a search path and, for a directory such as `PREFIX/bin`, its installation.
fn add_search_directory(dir: &Path, home: &Path, software: &mut Vec<PathBuf>) {
    software.push(dir.to_owned());
    if ["bin", "sbin", "lib", "lib64"].iter().any(|name| dir.ends_with(name))
        && let Some(prefix) = dir.parent()
    {
        add_installation(prefix, home, software);
    }
}

/// Adds the software below `prefix`. In a directory of the account, that is only the usual parts of
/// an installation, because the directory may also hold private files.
fn add_installation(prefix: &Path, home: &Path, software: &mut Vec<PathBuf>) {
    if is_personal(prefix, home) {
        software.extend(["lib", "lib64"].map(|part| prefix.join(part)));
    } else {
        software.extend(INSTALLATION_PARTS.map(|part| prefix.join(part)));
        if !is_own(prefix) && !is_shared_with_group(prefix) {
            software.push(prefix.to_owned());
        }
    }
    // A virtual environment runs the interpreter of another installation.
    if prefix.join("pyvenv.cfg").exists()
        && let Ok(python) = prefix.join("bin/python").canonicalize()
        && let Some(dir) = python.parent().filter(|dir| !software.iter().any(|known| known == dir))
    {
        add_search_directory(dir, home, software);
    }
}

/// Returns whether `path` is the home directory, above it, or `~/.local`.
fn is_personal(path: &Path, home: &Path) -> bool {
    path.canonicalize().map_or(true, |path| home.starts_with(&path) || path == home.join(".local"))
}

fn is_own(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.uid() == rustix::process::geteuid().as_raw())
}

/// Returns whether the account reaches `path` only as a member of a group, as in a lab's directory.
fn is_shared_with_group(path: &Path) -> bool {
    path.ancestors().any(|dir| dir.metadata().is_ok_and(|metadata| metadata.mode() & 0o001 == 0))
}

/// The endings of variables that name a whole installation, such as `CONDA_PREFIX`.
const ROOT_SUFFIXES: [&str; 4] = ["_HOME", "_ROOT", "_PREFIX", "VIRTUAL_ENV"];
const INSTALLATION_PARTS: [&str; 10] =
    ["bin", "etc", "include", "lib", "lib32", "lib64", "libexec", "pyvenv.cfg", "sbin", "share"];
