//! The options that say whose tasks a worker confines, and to which files (guarantee P8).

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use muster_node::daemon::DaemonOptions;
use muster_node::task_runner::file_access::{FileAccess, can_confine_guests, has_landlock};
use muster_node::task_runner::{TaskProtection, allow_prolog_software};
use muster_plan::task_options::values::parse_name;
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_proto::protection::{Means, Protection, TRUSTED_MAX};
use muster_study::dirs;
use muster_transport::keys::account_people;

/// Options that limit what tasks can reach.
#[derive(Args, Clone, Debug)]
pub struct ProtectionArgs {
    /// Run this person's tasks like your own, with your files and variables; may be repeated. Other
    /// people's tasks are confined. `owner` means the holder of the federation's key
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    trust: Vec<String>,
    /// Also confine your own and trusted people's tasks. The worker refuses to start if the kernel
    /// lacks Landlock
    #[arg(long)]
    confine: bool,
    /// Let confined tasks read this file or directory, and run programs there; may be repeated
    #[arg(long, value_name = "PATH", value_parser = parse_path)]
    allow_read: Vec<PathBuf>,
    /// Like --allow-read, but also allow writing; may be repeated
    #[arg(long, value_name = "PATH", value_parser = parse_path)]
    allow_write: Vec<PathBuf>,
    /// Deny this file or directory to confined tasks, even below an allowed path; may be repeated
    #[arg(long, value_name = "PATH")]
    hide: Vec<PathBuf>,
    /// No effect, because confinement always hides the keys
    #[arg(long = "hide-keys", id = "hide_keys", hide = true, value_parser = ["auto", "namespace", "landlock", "never"])]
    _hide_keys: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum ProtectionError {
    #[error(
        "this worker cannot start: --confine needs Landlock, which this kernel does not offer to you"
    )]
    NoLandlock,
    #[error("this worker cannot start: it can trust at most {TRUSTED_MAX} people")]
    TooManyTrusted,
}

impl Diagnostic for ProtectionError {
    fn code(&self) -> &'static str {
        "MU0207"
    }
}

/// Where a worker runs, and how it got its certificate.
#[derive(Clone, Copy, Debug)]
pub struct WorkerSetting<'a> {
    pub daemon: &'a DaemonOptions,
    /// The certificate file that a pool has issued. The pool then names the account's people.
    pub identity: Option<&'a Path>,
    pub is_in_pod: bool,
}

impl ProtectionArgs {
    /// Returns the protection of a worker.
    ///
    /// # Errors
    /// Fails if the kernel cannot do what `--confine` asks for, or too many people are trusted.
    pub fn protection(&self, worker: WorkerSetting<'_>) -> Result<TaskProtection, CommandError> {
        let mut trusted = self.trust.clone();
        if worker.identity.is_none() {
            trusted.extend(account_people(&worker.daemon.keys_dir));
        }
        trusted.sort();
        trusted.dedup();
        if trusted.len() > TRUSTED_MAX {
            return Err(ProtectionError::TooManyTrusted.into());
        }
        if self.confine && !has_landlock() {
            return Err(ProtectionError::NoLandlock.into());
        }
        let mut readable = self.allow_read.clone();
        let mut writable = self.allow_write.clone();
        // A task may run `muster` itself.
        readable.extend(std::env::current_exe());
        let means = if worker.is_in_pod {
            // The pod's image may have its software anywhere.
            readable.extend(
                fs::read_dir("/").into_iter().flatten().flatten().map(|entry| entry.path()),
            );
            writable.push("/tmp".into());
            Means::Pod
        } else if can_confine_guests() {
            Means::Landlock
        } else {
            Means::None
        };
        let mut access = FileAccess {
            readable: readable.into_iter().map(Into::into).collect(),
            writable: writable.into_iter().map(Into::into).collect(),
            hidden: self.hidden_paths(worker).into_iter().map(Into::into).collect(),
        };
        allow_prolog_software(&mut access);
        Ok(TaskProtection {
            protection: Protection { trusted, confines_all: self.confine, means },
            access: has_landlock().then(|| Arc::new(access)),
        })
    }

    /// Converts these options back into command-line arguments for a worker.
    pub fn to_options(&self) -> Vec<String> {
        let mut options = Vec::from_iter(self.trust.iter().map(|name| format!("--trust={name}")));
        let hidden = self.hide.iter().filter_map(|path| std::path::absolute(path).ok());
        options.extend(hidden.map(|path| format!("--hide={}", path.display())));
        options.extend(self.confine.then(|| "--confine".to_owned()));
        for (option, paths) in [("read", &self.allow_read), ("write", &self.allow_write)] {
            options.extend(paths.iter().map(|path| format!("--allow-{option}={}", path.display())));
        }
        options
    }

    /// Returns the keys and state that an allowed path, such as the home directory, may contain.
    fn hidden_paths(&self, worker: WorkerSetting<'_>) -> Vec<PathBuf> {
        let DaemonOptions { keys_dir, state_dir, .. } = worker.daemon;
        let keys = [Some(keys_dir.clone()), dirs::keys().ok(), dirs::default_keys().ok()];
        let keys = keys.into_iter().flatten().filter(|dir| !dir.as_os_str().is_empty());
        let state = [
            Some(state_dir.clone()),
            dirs::default_state().ok(),
            dirs::state().ok(),
            worker.identity.map(Path::to_owned),
            ssh_pools_dir(),
            dirs::scratch_from_env().map(|base| dirs::user_subdirectory(&base)),
            // Also hide the state of the workers that other batch jobs run on this node.
            state_dir
                .ancestors()
                .find(|dir| dir.parent().is_some_and(|base| batch_job_state_dir(base) == *dir))
                .map(Path::to_owned),
        ];
        let hidden = keys.chain(self.hide.clone()).flat_map(|dir| with_former_keys(&dir));
        let hidden = hidden.chain(state.into_iter().flatten());
        hidden.filter_map(|path| std::path::absolute(path).ok()).collect()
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
        .with_extension(format!("jobs-{}", muster_host::machine::host_name()))
}

fn parse_path(text: &str) -> Result<PathBuf, String> {
    // Keep symbolic links, because tasks use the path as it was given.
    fs::metadata(text).and_then(|_| std::path::absolute(text)).map_err(|error| error.to_string())
}
