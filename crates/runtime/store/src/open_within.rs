//! Opens files without escaping from the sandbox. Uses `openat2`, with a fallback for kernels
//! before 5.6 and for containers that forbid the call.

use std::fs;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;

use rustix::fs::{Mode, OFlags, ResolveFlags, openat, openat2};
use rustix::io::Errno;
use rustix::path::Arg;

/// Opens `path` from the directory `dir`, as `openat2` does.
///
/// # Errors
/// Returns the same errors as `openat2`.
pub fn open_within(
    dir: BorrowedFd<'_>,
    path: impl Arg,
    flags: OFlags,
    resolve_flags: ResolveFlags,
) -> Result<OwnedFd, Errno> {
    let path = path.into_c_str()?;
    match openat2(dir, &*path, flags, Mode::empty(), resolve_flags) {
        // Also fall back on EPERM, which a container's seccomp filter may return for unknown system
        // calls. `openat2` itself never returns it for these flags.
        Err(Errno::NOSYS | Errno::PERM) => open_and_check(dir, &*path, flags, resolve_flags),
        result => result,
    }
}

/// Emulates `openat2` by opening the path and then checking where the file is. This is not atomic,
/// so concurrent changes to the path must be impossible or harmless.
fn open_and_check(
    dir: BorrowedFd<'_>,
    path: impl Arg,
    flags: OFlags,
    resolve_flags: ResolveFlags,
) -> Result<OwnedFd, Errno> {
    let path = path.into_c_str()?;
    let fd = if resolve_flags.contains(ResolveFlags::NO_SYMLINKS) {
        open_without_symlinks(dir, path.to_bytes(), flags)?
    } else {
        openat(dir, &*path, flags, Mode::empty())?
    };
    if resolve_flags.contains(ResolveFlags::NO_XDEV) && mount_id(fd.as_fd())? != mount_id(dir)? {
        return Err(Errno::XDEV);
    }
    if resolve_flags.contains(ResolveFlags::BENEATH)
        && !path_of(fd.as_fd())?.starts_with(path_of(dir)?)
    {
        return Err(Errno::XDEV);
    }
    Ok(fd)
}

/// Opens a path one component at a time, failing on any symbolic link.
fn open_without_symlinks(
    dir: BorrowedFd<'_>,
    path: &[u8],
    flags: OFlags,
) -> Result<OwnedFd, Errno> {
    let mut parts = path.split(|byte| *byte == b'/').peekable();
    let mut current: Option<OwnedFd> = None;
    while let Some(part) = parts.next() {
        let parent = current.as_ref().map_or(dir, OwnedFd::as_fd);
        let flags = match parts.peek() {
            Some(_) => OFlags::PATH | OFlags::CLOEXEC,
            None => flags,
        };
        let fd = openat(parent, part, flags | OFlags::NOFOLLOW, Mode::empty())?;
        let kind = rustix::fs::FileType::from_raw_mode(rustix::fs::fstat(&fd)?.st_mode);
        if kind == rustix::fs::FileType::Symlink {
            return Err(Errno::LOOP);
        }
        current = Some(fd);
    }
    current.ok_or(Errno::NOENT)
}

/// Returns the ID of the mount that contains `fd`.
fn mount_id(fd: BorrowedFd<'_>) -> Result<u64, Errno> {
    let text = fs::read_to_string(format!("/proc/self/fdinfo/{}", fd.as_raw_fd()));
    let text = text.map_err(|_| Errno::NOSYS)?;
    let id = text.lines().find_map(|line| line.strip_prefix("mnt_id:"));
    id.and_then(|id| id.trim().parse().ok()).ok_or(Errno::NOSYS)
}

fn path_of(fd: BorrowedFd<'_>) -> Result<PathBuf, Errno> {
    let path = fs::read_link(format!("/proc/self/fd/{}", fd.as_raw_fd()));
    path.map_err(|_| Errno::NOSYS)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn fallback_behaves_like_openat2() {
        let outside = tempfile::tempdir().expect("a temporary directory is created");
        let root = outside.path().join("box");
        fs::create_dir_all(root.join("a/b")).expect("the directories are created");
        fs::write(root.join("a/b/file"), "x").expect("the file is written");
        fs::write(outside.path().join("secret"), "x").expect("the file is written");
        symlink("a/b/file", root.join("inner")).expect("the symbolic link is created");
        symlink("../secret", root.join("outer")).expect("the symbolic link is created");
        symlink("a", root.join("dir")).expect("the symbolic link is created");
        let dir = fs::File::open(&root).expect("the sandbox directory opens");
        let no_links = ResolveFlags::NO_SYMLINKS;
        let no_mounts = ResolveFlags::NO_XDEV;
        let beneath = ResolveFlags::BENEATH;
        for path in [".", "a/b/file", "inner", "outer", "dir/b/file", "missing", "a/missing"] {
            for resolve_flags in [no_mounts, beneath | no_mounts, beneath | no_mounts | no_links] {
                let flags = OFlags::RDONLY | OFlags::CLOEXEC;
                let kernel_result =
                    openat2(&dir, path, flags, Mode::empty(), resolve_flags).map(|_| ());
                let fallback_result =
                    open_and_check(dir.as_fd(), path, flags, resolve_flags).map(|_| ());
                assert_eq!(fallback_result, kernel_result, "{path} {resolve_flags:?}");
            }
        }
        // The fallback also refuses to cross a mount point.
        let root = fs::File::open("/").expect("the root directory opens");
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let result = open_and_check(root.as_fd(), "proc", flags, no_mounts);
        assert_eq!(result.map(|_| ()), Err(Errno::XDEV));
    }
}
