//! The settings with which a worker confines tasks.

use std::collections::BTreeSet;
use std::env;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_executor::file_access::FileAccess;
use muster_host::machine::variable;
use muster_proto::protection::Protection;
use muster_proto::task::variables::{PATHS_BEFORE_PROLOG, PROLOG_VARIABLES, SEARCH_PATHS};
use muster_store::entries;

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

/// Lets tasks read the software that the variables of this worker's prolog name.
pub fn allow_prolog_software(access: &mut FileAccess) {
    let earlier_paths = variable(PATHS_BEFORE_PROLOG).unwrap_or_default();
    let home = env::home_dir().and_then(|home| home.canonicalize().ok()).unwrap_or_default();
    let mut software = Software { home, paths: BTreeSet::new() };
    for name in prolog_variables() {
        let value = variable(&name).unwrap_or_default();
        let is_root =
            ROOT_SUFFIXES.iter().any(|suffix| name.ends_with(suffix)) || name.starts_with("EBROOT");
        if is_root && ["bin", "lib", "lib64"].iter().any(|dir| Path::new(&value).join(dir).is_dir())
        {
            software.add(Path::new(&value));
            software.add_installation(Path::new(&value));
        } else if SEARCH_PATHS.contains(&name.as_str()) {
            let count = |list: &str, entry| list.split(':').filter(|other| *other == entry).count();
            for entry in value.split(':') {
                let dir = Path::new(entry);
                if count(&value, entry) > count(&earlier_paths, entry) {
                    software.add_search_directory(dir);
                    software.add_link_targets(dir);
                } else if dir.parent().is_some_and(is_public_package) {
                    // Loading a module does not change the path if the module was loaded already.
                    software.add_search_directory(dir);
                }
            }
        }
    }
    for path in &software.paths {
        // A directory of the user's code often has `.env` or `.git`.
        if is_own(path) {
            let is_hidden = |entry: &PathBuf| {
                entry.file_name().is_some_and(|name| name.as_bytes().starts_with(b"."))
                    && !software.paths.iter().any(|other| other.starts_with(entry))
            };
            access.hidden.extend(entries(path).filter(is_hidden).map(Into::into));
        }
        access.readable.push(path.into());
    }
}

/// The paths of software that have been found so far.
struct Software {
    home: PathBuf,
    paths: BTreeSet<PathBuf>,
}

impl Software {
    /// Returns whether `path` is new, and has been added.
    fn add(&mut self, path: &Path) -> bool {
        path.is_absolute() && !is_personal(path, &self.home) && self.paths.insert(path.to_owned())
    }

    /// Adds an entry of a search path and, for a directory such as `PREFIX/bin`, its installation.
    fn add_search_directory(&mut self, dir: &Path) {
        if self.add(dir)
            && ["bin", "sbin", "lib", "lib64"].iter().any(|name| dir.ends_with(name))
            && let Some(prefix) = dir.parent()
        {
            self.add_installation(prefix);
        }
    }

    /// Adds the programs to which the links in `dir` lead, as in the directories of pipx and Spack.
    fn add_link_targets(&mut self, dir: &Path) {
        let links = entries(dir).filter(|entry| dir.ends_with("bin") && entry.is_symlink());
        for target in
            links.filter_map(|link| link.canonicalize().ok()).filter(|target| target.is_file())
        {
            match target.parent().filter(|parent| parent.ends_with("bin")) {
                Some(parent) => self.add_search_directory(parent),
                None => drop(self.add(&target)),
            }
        }
    }

    /// Adds the software below `prefix`. Unless that is a public package, it may also hold private
    /// files, so only the usual parts of an installation count.
    fn add_installation(&mut self, prefix: &Path) {
        let parts: &[&str] = if is_public_package(prefix) {
            &[""]
        } else if is_personal(prefix, &self.home) {
            &["lib", "lib64"]
        } else {
            &INSTALLATION_PARTS
        };
        for part in parts {
            self.add(&prefix.join(part));
        }
        // A virtual environment runs the interpreter of another installation.
        if prefix.join("pyvenv.cfg").exists()
            && let Ok(python) = prefix.join("bin/python").canonicalize()
            && let Some(dir) = python.parent()
        {
            self.add_search_directory(dir);
        }
    }
}

/// Returns whether `path` is missing, the home directory, above it, or `~/.local`.
fn is_personal(path: &Path, home: &Path) -> bool {
    path.canonicalize().map_or(true, |path| home.starts_with(&path) || path == home.join(".local"))
}

fn is_own(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.uid() == rustix::process::geteuid().as_raw())
}

/// Returns whether `prefix` looks like `/apps/gcc/12.2`: its name has a version number, it belongs to
/// another account, and every user of the host can reach it.
fn is_public_package(prefix: &Path) -> bool {
    let is_version =
        |part: &[u8]| part[0].is_ascii_digit() && part[1] == b'.' && part[2].is_ascii_digit();
    let has_version = prefix.file_name().is_some_and(|name| {
        name.as_bytes().windows(3).any(is_version)
            || name.as_bytes().first().is_some_and(u8::is_ascii_digit)
    });
    let is_searchable =
        |dir: &Path| dir.metadata().is_ok_and(|metadata| metadata.mode() & 0o001 != 0);
    has_version && !is_own(prefix) && prefix.ancestors().all(is_searchable)
}

/// The endings of variables that name a whole installation, such as `CONDA_PREFIX`.
const ROOT_SUFFIXES: [&str; 4] = ["_HOME", "_ROOT", "_PREFIX", "VIRTUAL_ENV"];
const INSTALLATION_PARTS: [&str; 10] =
    ["bin", "etc", "include", "lib", "lib32", "lib64", "libexec", "pyvenv.cfg", "sbin", "share"];
