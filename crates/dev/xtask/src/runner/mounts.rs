//! Lets the unprivileged test user reach selected directories inside a private directory, such as a
//! toolchain in root's home.
//!
//! In a new mount namespace, an empty tmpfs is mounted over each private ancestor, and the selected
//! directories are bind-mounted back at their original paths. No permissions are changed, the
//! ancestor's other contents stay hidden, and other processes see no difference.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_bind_recursive, mount_change};
use rustix::thread::{UnshareFlags, unshare_unsafe};

/// Makes the directories reachable for the processes that the calling thread starts.
pub fn make_reachable(directories: &[PathBuf]) -> Result<()> {
    let paths = unreachable_paths(directories)?;
    let Some(first) = paths.first() else {
        return Ok(());
    };
    // SAFETY: `unshare` is unsafe only with `UnshareFlags::FILES`, which is not used here.
    unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.with_context(|| {
        format!(
            "{} is below a private directory, and mount namespaces are refused",
            first.display()
        )
    })?;
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
    // Open all paths first, because the mounts hide them.
    let sources = paths.iter().map(File::open).collect::<Result<Vec<_>, _>>()?;
    for (path, source) in paths.iter().zip(&sources) {
        bind(source, path).with_context(|| format!("{} cannot be mounted", path.display()))?;
    }
    Ok(())
}

/// Returns whether a directory exists and every user can enter it.
pub fn is_reachable(directory: &Path) -> bool {
    directory
        .canonicalize()
        .is_ok_and(|resolved| !directory.ancestors().chain(resolved.ancestors()).any(is_private))
}

/// Returns whether other users lack the permission to enter a directory.
fn is_private(directory: &Path) -> bool {
    fs::metadata(directory).is_ok_and(|metadata| metadata.mode() & 0o001 == 0)
}

/// Returns the paths to bind-mount, with parents before their children and link targets before the
/// symbolic links to them.
fn unreachable_paths(directories: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let mut paths = BTreeSet::new();
    for directory in directories.iter().filter(|path| !is_reachable(path)) {
        // Bind a private directory's entries one by one, because the directory itself will be
        // covered by a tmpfs.
        if is_private(directory) {
            let entries = fs::read_dir(directory)?.flatten().map(|entry| entry.path());
            paths.extend(entries.filter(|path| path.is_dir() || path.is_file()));
        } else {
            paths.insert(directory.clone());
        }
    }
    let resolved = paths.iter().map(fs::canonicalize).collect::<Result<BTreeSet<_>, _>>()?;
    Ok(resolved.iter().chain(paths.difference(&resolved)).cloned().collect())
}

/// Mounts a tmpfs over each private ancestor of `path`. If that hides `path`, bind-mounts `source`
/// there.
fn bind(source: &File, path: &Path) -> Result<()> {
    let ancestors: Vec<&Path> = path.ancestors().skip(1).collect();
    for ancestor in ancestors.into_iter().rev() {
        if is_private(ancestor) {
            mount("tmpfs", ancestor, "tmpfs", MountFlags::empty(), c"mode=755")?;
        } else if !ancestor.exists() {
            fs::create_dir(ancestor)?;
            fs::set_permissions(ancestor, Permissions::from_mode(0o755))?;
        }
    }
    if !path.exists() {
        if source.metadata()?.is_dir() {
            fs::create_dir(path)?;
        } else {
            File::create_new(path)?;
        }
        mount_bind_recursive(format!("/proc/self/fd/{}", source.as_raw_fd()), path)?;
    }
    Ok(())
}
