//! Lets root run a command as the user `nobody`, with a temporary home directory.
//!
//! The workspace and toolchains may be inside a private directory such as root's home. The command
//! then runs in its own mount namespace, in which `mounts` makes them reachable.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::{env, thread};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;

use super::mounts;
use crate::cargo;

/// The user and group ID of `nobody`.
pub const NOBODY: u32 = 65_534;

const DIRECTORIES_VARIABLE: &str = "XTASK_DIRECTORIES";
const SEARCH_PATH_VARIABLE: &str = "XTASK_SEARCH_PATH";

/// The directories that tests need to access, as colon-separated lists.
pub struct Toolchains {
    /// The workspace, the target directory, and the installations of Rust and Python.
    pub(super) directories: OsString,
    /// The directories that contain the real `rustc` and `python3`. They go into `PATH`, because
    /// the rustup and pyenv shims do not work without root's home directory.
    pub(super) search_path: OsString,
}

impl Toolchains {
    /// Queries `rustc` and `python3` for their installation directories.
    pub fn find() -> Result<Self> {
        let rust = query_path("rustc", ["--print", "sysroot"])?;
        let python =
            |value| query_path("python3", ["-c", &format!("import os, sys; print({value})")]);
        let bin_dirs = [rust.join("bin"), python("os.path.dirname(sys.executable)")?];
        let directories = [
            cargo::root(),
            cargo::target()?,
            rust,
            python("sys.prefix")?,
            python("sys.base_prefix")?,
        ];
        Ok(Self {
            directories: env::join_paths(directories.iter().chain(&bin_dirs))?,
            search_path: env::join_paths(bin_dirs)?,
        })
    }

    /// Passes both lists to `command` in environment variables, which [`Self::inherited`] reads.
    pub fn pass_to(&self, command: &mut Command) {
        command.env(DIRECTORIES_VARIABLE, &self.directories);
        command.env(SEARCH_PATH_VARIABLE, &self.search_path);
    }

    /// Reads the lists from the environment.
    pub fn inherited() -> Option<Self> {
        Some(Self {
            directories: env::var_os(DIRECTORIES_VARIABLE)?,
            search_path: env::var_os(SEARCH_PATH_VARIABLE)?,
        })
    }
}

/// A temporary home and other files for the user `nobody`, removed on drop.
pub struct Account {
    /// Owned by root, so that `nobody` cannot replace its entries.
    directory: TempDir,
}

impl Account {
    /// Creates the home directory.
    pub fn create() -> Result<Self> {
        let directory = TempDir::with_prefix_in("muster-user-", shared_temp_dir())?;
        fs::set_permissions(&directory, Permissions::from_mode(0o755))?;
        let account = Self { directory };
        fs::create_dir(account.home())?;
        chown(account.home(), Some(NOBODY), Some(NOBODY))
            .context("the user nobody cannot own a directory")?;
        Ok(account)
    }

    /// Creates an empty file that `nobody` can write.
    pub fn create_file(&self, name: &str) -> Result<PathBuf> {
        let path = self.directory.path().join(name);
        fs::write(&path, "")?;
        chown(&path, Some(NOBODY), Some(NOBODY))?;
        Ok(path)
    }

    /// Starts a command as `nobody`, without capabilities or supplementary groups.
    pub fn spawn(&self, command: &mut Command, toolchains: &Toolchains) -> Result<Child> {
        for (name, _) in env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"XDG_") {
                command.env_remove(name);
            }
        }
        if command.get_current_dir().is_none() {
            // Re-enter the working directory by its path, because a mount may cover its ancestors.
            command.current_dir(env::current_dir()?);
        }
        command
            .env("HOME", self.home())
            .env("TMPDIR", shared_temp_dir())
            .envs([("USER", "nobody"), ("LOGNAME", "nobody")])
            .uid(NOBODY)
            .gid(NOBODY);
        let directories: Vec<PathBuf> = env::split_paths(&toolchains.directories).collect();
        let run = || {
            mounts::make_reachable(&directories)?;
            command.env("PATH", search_path(toolchains)?);
            let child = command.spawn();
            child.with_context(|| {
                format!("the user nobody cannot start {}", command.get_program().display())
            })
        };
        // Use a separate thread, so that the caller's thread stays in the original mount namespace.
        thread::scope(|scope| scope.spawn(run).join().expect("the thread does not panic"))
    }

    fn home(&self) -> PathBuf {
        self.directory.path().join("home")
    }
}

/// Checks that `nobody` can run the toolchains and read the workspace.
pub fn probe(toolchains: &Toolchains) -> Result<()> {
    let script = r#"python3 -c '' && rustc -V > /dev/null && test -r "$0" && test -x "$1""#;
    let mut command = Command::new("sh");
    command
        .args(["-c", script, "Cargo.toml"])
        .current_dir(cargo::root())
        .arg(cargo::target()?.join("debug"));
    let account = Account::create()?;
    let status = account.spawn(&mut command, toolchains)?.wait()?;
    ensure!(
        status.success(),
        "the files of the workspace, of Rust or of Python are not readable by other users"
    );
    Ok(())
}

/// Builds `PATH` for `nobody`: the active virtual environment, the toolchains, then the inherited
/// entries.
///
/// Unreachable directories are left out, because they would turn "not found" errors into
/// "permission denied".
fn search_path(toolchains: &Toolchains) -> Result<OsString> {
    let venv = env::var_os("VIRTUAL_ENV").map(|venv| PathBuf::from(venv).join("bin"));
    let inherited = env::var_os("PATH").unwrap_or_default();
    let directories = venv
        .into_iter()
        .chain(env::split_paths(&toolchains.search_path))
        .chain(env::split_paths(&inherited));
    Ok(env::join_paths(directories.filter(|directory| mounts::is_reachable(directory)))?)
}

/// Returns the temporary directory, or `/tmp` if other users cannot write there.
pub(super) fn shared_temp_dir() -> PathBuf {
    let default_dir = env::temp_dir();
    let is_writable =
        fs::metadata(&default_dir).is_ok_and(|metadata| metadata.mode() & 0o007 == 0o007);
    if is_writable && mounts::is_reachable(&default_dir) { default_dir } else { "/tmp".into() }
}

fn query_path(program: &str, arguments: [&str; 2]) -> Result<PathBuf> {
    let output = Command::new(program).args(arguments).current_dir(cargo::root()).output();
    let output = output.with_context(|| format!("{program} cannot be started"))?;
    ensure!(
        output.status.success(),
        "{program} failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?.trim_end().into())
}
