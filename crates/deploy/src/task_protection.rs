//! Configures how a worker stops tasks from reading Muster's keys and state directories, using a
//! mount namespace or Landlock (guarantee P8 in `docs/reference/guarantees.md`).
//!
//! Also keeps a per-user registry of keys and state in non-default locations, so that every worker
//! of the user can hide those paths too.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, ValueEnum};
use muster_frontend::connect::joined;
use muster_history::dirs;
use muster_node::daemon::DaemonOptions;
use muster_node::task_runner::TaskProtection;
use muster_node::task_runner::file_access::{FileAccess, is_available};
use muster_proto::certificates::person_of;
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_proto::protection::Protection;

/// Options that limit the files which tasks can reach.
#[derive(Args, Clone, Debug)]
pub struct ProtectionArgs {
    /// How to hide Muster's keys and state from tasks submitted by invited people
    #[arg(long, value_enum, value_name = "HOW", default_value_t = HideKeys::Auto)]
    hide_keys: HideKeys,
    /// Hide this file or directory in the same way as the keys, for example a key backup; may be
    /// repeated
    #[arg(long, value_name = "PATH")]
    hide: Vec<PathBuf>,
    /// Restrict all tasks to their sandbox, system directories and the paths given to --allow-read
    /// and --allow-write. The worker refuses to start if the kernel lacks Landlock
    #[arg(long, conflicts_with = "hide_keys")]
    confine: bool,
    /// Let confined tasks read this file or directory, and run programs there; may be repeated
    #[arg(long, value_name = "PATH", requires = "confine", value_parser = parse_path)]
    allow_read: Vec<PathBuf>,
    /// Like --allow-read, but also allow writing; may be repeated
    #[arg(long, value_name = "PATH", requires = "confine", value_parser = parse_path)]
    allow_write: Vec<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum HideKeys {
    /// Use a mount namespace if possible, otherwise Landlock; hide nothing if neither is available
    Auto,
    /// Use a mount namespace
    Namespace,
    /// Use Landlock
    Landlock,
    /// Do not hide them
    Never,
}

/// The kernel does not support the requested protection mechanism.
#[derive(Debug, thiserror::Error)]
#[error(
    "this worker cannot start: {option} needs {means}, which this kernel does not offer to you"
)]
struct Unavailable {
    option: &'static str,
    means: &'static str,
}

impl Diagnostic for Unavailable {
    fn code(&self) -> &'static str {
        "MU0207"
    }
}

impl ProtectionArgs {
    /// Returns the file access restrictions for a worker's tasks. `identity` is the worker's
    /// certificate file, if one was given.
    ///
    /// # Errors
    /// Fails if the kernel lacks the requested mechanism.
    pub fn protection(
        &self,
        worker: &DaemonOptions,
        identity: Option<&Path>,
    ) -> Result<TaskProtection, CommandError> {
        let keys = [Some(worker.keys_dir.clone()), dirs::keys().ok(), dirs::default_keys().ok()];
        let keys: Vec<PathBuf> =
            keys.into_iter().flatten().filter(|dir| !dir.as_os_str().is_empty()).collect();
        let state = [
            Some(worker.state_dir.clone()),
            dirs::default_state().ok(),
            dirs::state().ok(),
            identity.map(Path::to_owned),
            ssh_pools_dir(),
            dirs::scratch_from_env().map(|base| dirs::user_subdirectory(&base)),
            // Also hide the state of the workers that other batch jobs run on this node.
            worker
                .state_dir
                .ancestors()
                .find(|dir| dir.parent().is_some_and(|base| batch_job_state_dir(base) == *dir))
                .map(Path::to_owned),
        ];
        let hidden = keys
            .iter()
            .flat_map(|dir| with_former_keys(dir))
            .chain(state.into_iter().flatten())
            .chain(self.hide.iter().flat_map(|path| with_former_keys(path)));
        let convert_paths = |paths: &[PathBuf]| paths.iter().map(Into::into).collect();
        let access = FileAccess {
            protection: self.choose_mechanism()?,
            hidden: hidden
                .filter_map(|path| std::path::absolute(path).ok())
                .map(Into::into)
                .collect(),
            state_links: registry_dir().map(Into::into),
            readable: convert_paths(&self.allow_read),
            writable: convert_paths(&self.allow_write),
        };
        let host = joined::host(Some(&worker.keys_dir));
        // The person whose account runs the worker. Only `--confine` restricts that person's tasks.
        let own_person =
            host.and_then(|host| person_of(host.credentials.peer()).map(str::to_owned));
        Ok(TaskProtection { access: Arc::new(access), own_person })
    }

    /// Converts these options back into command-line arguments for a worker.
    pub fn to_options(&self) -> Vec<String> {
        let mechanism =
            self.hide_keys.to_possible_value().filter(|_| self.hide_keys != HideKeys::Auto);
        let mut options =
            Vec::from_iter(mechanism.map(|choice| format!("--hide-keys={}", choice.get_name())));
        let hidden = self.hide.iter().filter_map(|path| std::path::absolute(path).ok());
        options.extend(hidden.map(|path| format!("--hide={}", path.display())));
        options.extend(self.confine.then(|| "--confine".to_owned()));
        for (option, paths) in [("read", &self.allow_read), ("write", &self.allow_write)] {
            options.extend(paths.iter().map(|path| format!("--allow-{option}={}", path.display())));
        }
        options
    }

    fn choose_mechanism(&self) -> Result<Protection, Unavailable> {
        let require = |protection, option, mechanism| {
            is_available(protection)
                .then_some(protection)
                .ok_or(Unavailable { option, means: mechanism })
        };
        match self.hide_keys {
            _ if self.confine => require(Protection::Confined, "--confine", "Landlock"),
            HideKeys::Namespace => {
                require(Protection::Namespace, "--hide-keys", "mount namespaces")
            }
            HideKeys::Landlock => require(Protection::Landlock, "--hide-keys", "Landlock"),
            HideKeys::Never => Ok(Protection::None),
            HideKeys::Auto => Ok([Protection::Namespace, Protection::Landlock]
                .into_iter()
                .find(|protection| is_available(*protection))
                .unwrap_or(Protection::None)),
        }
    }
}

/// Returns a key directory, and the former key directories that `muster join` moved aside.
fn with_former_keys(dir: &Path) -> Vec<PathBuf> {
    let siblings =
        dir.parent().and_then(|parent| fs::read_dir(parent).ok()).into_iter().flatten().flatten();
    let is_former = |path: &PathBuf| {
        path.file_stem() == dir.file_stem()
            && path
                .extension()
                .is_some_and(|extension| extension.as_encoded_bytes().starts_with(b"until-"))
    };
    siblings.map(|entry| entry.path()).filter(is_former).chain([dir.to_owned()]).collect()
}

/// Creates a custom state or key directory, and registers it so that all of this user's workers
/// hide it from tasks. Registration needs a usable home directory. If registration fails, only the
/// worker that uses `dir` hides it.
pub fn register_hidden_dir(dir: &Path) {
    if dirs::create_private(dir).is_ok() {
        register_hidden(dir);
    }
}

/// Registers a credentials file or an existing directory, so that this user's workers hide it from
/// tasks. The registry is a directory of symbolic links.
pub fn register_hidden(path: &Path) {
    let (Some(links), Ok(target)) = (registry_dir(), std::path::absolute(path)) else {
        return;
    };
    if dirs::create_private(&links).is_err() {
        return;
    }
    // Prefix links with the host name, and prune only this host's dangling links. Hosts may share a
    // home directory, and a valid link to another host's local disk looks dangling from here.
    let host_prefix = format!("{}-", muster_transport::host::host_name());
    for link in fs::read_dir(&links).into_iter().flatten().flatten() {
        if link.file_name().as_encoded_bytes().starts_with(host_prefix.as_bytes())
            && !link.path().exists()
        {
            fs::remove_file(link.path()).ok();
        }
    }
    let hash = blake3::hash(target.as_os_str().as_encoded_bytes()).to_hex();
    symlink(&target, links.join(format!("{host_prefix}{}", &hash[..16]))).ok();
}

/// Returns the directory in which workers started over ssh keep their keys. Several hosts may share
/// it.
fn ssh_pools_dir() -> Option<PathBuf> {
    let env_path = |name| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    let cache = env_path("XDG_CACHE_HOME").or_else(|| Some(env_path("HOME")?.join(".cache")));
    Some(cache?.join("muster/pools"))
}

/// Returns the state directory under `base` for workers that run in batch jobs. Each user and host
/// gets a separate directory.
pub fn batch_job_state_dir(base: &Path) -> PathBuf {
    dirs::user_subdirectory(base)
        .with_extension(format!("jobs-{}", muster_transport::host::host_name()))
}

fn registry_dir() -> Option<PathBuf> {
    Some(dirs::state().ok()?.join("state-dirs"))
}

fn parse_path(text: &str) -> Result<PathBuf, String> {
    fs::canonicalize(text).map_err(|error| error.to_string())
}
