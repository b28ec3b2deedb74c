//! Gives a task a private mount namespace, in which directories are hidden by mounting empty file
//! systems over them and kernel settings are read-only.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, StatVfsMountFlags};
use rustix::mount::{
    MountFlags, MountPropagationFlags, mount, mount_bind, mount_bind_recursive, mount_change,
    mount_remount,
};
use rustix::process::Pid;

use super::Access;
use crate::sys::{self, Reaped, WaitMode};

/// Returns whether directories can be hidden, by trying it in a forked child.
pub(super) fn is_available() -> bool {
    // SAFETY: the C library keeps its allocator usable in the forked child, which takes no other
    // lock before it exits.
    match unsafe { libc::fork() } {
        0 => sys::exit_immediately(hide(&[PathBuf::from("/etc")], &[]).is_err().into()),
        -1 => false,
        pid => {
            matches!(sys::reap(Pid::from_raw(pid), WaitMode::Block), Ok(Reaped::Child(dead)) if dead.code == Ok(0))
        }
    }
}

/// Hides the `hidden` paths from this process, except for the paths in `exceptions`.
pub(super) fn hide(hidden: &[PathBuf], exceptions: &[(PathBuf, Access)]) -> io::Result<()> {
    enter_namespace()?;
    // Open the exceptions now, because the mounts below make their paths unreachable.
    let mut exposed_paths: Vec<(&Path, Access, OwnedFd)> = Vec::new();
    for (path, access) in exceptions
        .iter()
        .filter(|(path, _)| hidden.iter().any(|hidden_path| path.starts_with(hidden_path)))
    {
        exposed_paths.push((
            path,
            *access,
            rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?,
        ));
    }
    let (directories, files): (Vec<&PathBuf>, Vec<&PathBuf>) =
        hidden.iter().partition(|path| path.is_dir());
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    for directory in &directories {
        mount("tmpfs", *directory, "tmpfs", flags, c"mode=700")?;
    }
    for file in files {
        mount_bind("/dev/null", file)?;
    }
    for (path, access, source) in exposed_paths {
        expose_path(path, access, &source)?;
    }
    for directory in directories {
        mount_remount(directory, flags | MountFlags::BIND | MountFlags::RDONLY, "")?;
    }
    Ok(())
}

/// Enters a new mount namespace. An unprivileged process also enters a user namespace.
fn enter_namespace() -> io::Result<()> {
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    // SAFETY: the calls change nothing that Rust relies on.
    if unsafe { libc::unshare(libc::CLONE_NEWNS) } == -1 {
        // SAFETY: as above.
        if unsafe { libc::unshare(libc::CLONE_NEWUSER | libc::CLONE_NEWNS) } == -1 {
            return Err(io::Error::last_os_error());
        }
        sys::map_user(uid, gid)?;
    }
    Ok(mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?)
}

/// Bind-mounts `source` at `path`, which is inside a hidden directory.
fn expose_path(path: &Path, access: Access, source: &OwnedFd) -> io::Result<()> {
    let source = PathBuf::from(format!("/proc/self/fd/{}", source.as_raw_fd()));
    if source.is_dir() {
        fs::create_dir_all(path)?;
    } else {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        File::create(path)?;
    }
    mount_bind_recursive(&source, path)?;
    if access == Access::Read {
        remount_read_only(path)?;
    }
    Ok(())
}

/// Makes all `/proc` entries except the per-process directories read-only for this process.
pub(super) fn protect_kernel_settings() -> io::Result<()> {
    enter_namespace()?;
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        if entry.file_name().as_encoded_bytes()[0].is_ascii_digit() {
            continue;
        }
        let metadata = entry.metadata()?;
        if metadata.is_dir() || metadata.is_file() && !metadata.permissions().readonly() {
            let path = entry.path();
            // Bind non-recursively, so that no writable mount remains visible below the path.
            mount_bind(&path, &path)?;
            remount_read_only(&path)?;
        }
    }
    Ok(())
}

fn remount_read_only(path: &Path) -> io::Result<()> {
    // Preserve these flags, because a remount in a user namespace is not allowed to clear them.
    let current_flags = rustix::fs::statvfs(path)?.f_flag;
    let locked_flags = [
        (StatVfsMountFlags::NOSUID, MountFlags::NOSUID),
        (StatVfsMountFlags::NODEV, MountFlags::NODEV),
        (StatVfsMountFlags::NOEXEC, MountFlags::NOEXEC),
    ];
    let flags: MountFlags = locked_flags
        .into_iter()
        .filter(|(flag, _)| current_flags.contains(*flag))
        .map(|(_, flag)| flag)
        .collect();
    Ok(mount_remount(path, flags | MountFlags::BIND | MountFlags::RDONLY, "")?)
}
