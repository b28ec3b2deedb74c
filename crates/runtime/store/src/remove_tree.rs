//! Removes directory trees that tasks leave behind. The trees are untrusted, so the code works
//! through directory descriptors and never follows symbolic links.

use std::ffi::{CStr, CString};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{
    AtFlags, CWD, FileType, IFlags, Mode, OFlags, RawDir, ResolveFlags, SeekFrom, Stat,
};
use rustix::io::Errno;
use rustix::mount::UnmountFlags;

use crate::open_within::open_within;

/// Removes the directory `path` recursively. A missing directory is not an error. Symbolic links in
/// `path` are followed, except in the last component.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidFilename)?;
    let name = CString::new(name.as_encoded_bytes())?;
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    };
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    match rustix::fs::openat(CWD, parent, flags, Mode::empty()) {
        Ok(parent) => remove_at(parent.as_fd(), &name),
        Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Removes `name` from `parent`, recursively if it is a directory. A missing entry is not an error.
///
/// # Errors
/// See [`remove_contents`].
pub fn remove_at(parent: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
    match unlink(parent, name) {
        // These errors can mean that the entry is a directory.
        Err(Errno::ISDIR | Errno::PERM) => {}
        result => return Ok(result?),
    }
    let Some(tree_root) = open_for_removal(parent, name)? else {
        return Ok(());
    };
    remove_contents(tree_root.as_fd())?;
    remove_directory(parent, name)
}

/// Recursively empties the directory `tree_root`, keeping at most `DEPTH_MAX` descriptors open.
///
/// Mounts are detached rather than emptied, because their contents are not part of the tree.
///
/// # Errors
/// Fails if an entry cannot be listed or removed.
pub fn remove_contents(tree_root: BorrowedFd<'_>) -> io::Result<()> {
    let mut dir_stack =
        vec![OpenDirectory::new(tree_root.try_clone_to_owned()?, CString::default())];
    loop {
        let depth = dir_stack.len();
        let Some(directory) = dir_stack.last_mut() else {
            return Ok(());
        };
        let current_dir = &directory.fd;
        if directory.subdirectories.is_empty() {
            directory.subdirectories = remove_files(current_dir.as_fd())?;
        }
        let Some(name) = directory.subdirectories.pop() else {
            let emptied_name = dir_stack.pop().map(|directory| directory.name).unwrap_or_default();
            if let Some(parent) = dir_stack.last() {
                remove_directory(parent.fd.as_fd(), &emptied_name)?;
            }
            continue;
        };
        // Open the directory even if it is only going to be moved, because `open_for_removal`
        // grants the write permission that a move requires.
        let Some(fd) = open_for_removal(current_dir.as_fd(), &name)? else {
            continue;
        };
        if depth == DEPTH_MAX {
            // Move the subtree up to `tree_root` and remove it later, to limit the number of open
            // descriptors.
            // The name is random, so that a task cannot have created a conflicting entry.
            let hoisted = format!(".hoisted-{:016x}", getrandom::u64()?);
            rustix::fs::renameat(current_dir, &name, tree_root, hoisted)?;
        } else {
            dir_stack.push(OpenDirectory::new(fd, name));
        }
    }
}

/// Calls `visit` with the name and type of every entry until it returns false. The caller can reuse the buffer.
pub fn read_entries(
    dir: BorrowedFd<'_>,
    buffer: &mut [MaybeUninit<u8>],
    mut visit: impl FnMut(&CStr, FileType) -> bool,
) -> io::Result<()> {
    rustix::fs::seek(dir, SeekFrom::Start(0))?;
    let mut entries = RawDir::new(dir, buffer);
    while let Some(entry) = entries.next() {
        let entry = entry?;
        let name = entry.file_name();
        if name != c"." && name != c".." && !visit(name, entry.file_type()) {
            break;
        }
    }
    Ok(())
}

/// Buffer size for [`read_entries`], enough for a few hundred names per system call.
pub const BUFFER_BYTES: usize = 16 << 10;

/// A directory that is being emptied.
struct OpenDirectory {
    fd: OwnedFd,
    /// The directory's name within its parent.
    name: CString,
    /// Subdirectories that are yet to be removed.
    subdirectories: Vec<CString>,
}

impl OpenDirectory {
    fn new(fd: OwnedFd, name: CString) -> Self {
        Self { fd, name, subdirectories: Vec::new() }
    }
}

/// Removes all files and empty subdirectories. Returns the remaining subdirectories.
fn remove_files(dir: BorrowedFd<'_>) -> io::Result<Vec<CString>> {
    let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
    let mut names = Vec::new();
    read_entries(dir, &mut buffer, |name, kind| {
        names.push((name.to_owned(), kind));
        true
    })?;
    let mut subdirectories = Vec::new();
    for (name, kind) in names {
        let flags = if kind == FileType::Directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        let result = match flags {
            AtFlags::REMOVEDIR => rustix::fs::unlinkat(dir, &name, flags),
            _ => unlink(dir, &name),
        };
        match result {
            Ok(()) | Err(Errno::NOENT) => {}
            // Leave non-empty directories to the caller. Some file systems list them with the type
            // `Unknown`.
            Err(_) if kind == FileType::Directory => subdirectories.push(name),
            Err(Errno::ISDIR | Errno::PERM) if kind == FileType::Unknown => {
                subdirectories.push(name)
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(subdirectories)
}

fn remove_directory(parent: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
    let remove = || rustix::fs::unlinkat(parent, name, AtFlags::REMOVEDIR);
    let result = match remove() {
        Err(Errno::PERM) if clear_immutable(parent) => remove(),
        result => result,
    };
    match result {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Removes an entry that is not a directory. A missing entry is not an error.
fn unlink(parent: BorrowedFd<'_>, name: &CStr) -> Result<(), Errno> {
    loop {
        match rustix::fs::unlinkat(parent, name, AtFlags::empty()) {
            Err(Errno::NOENT) => return Ok(()),
            Err(Errno::BUSY) => unmount(parent, name)?,
            // Retry if an immutable flag was cleared. `|` makes sure that both calls run.
            Err(Errno::PERM) if clear_immutable(parent) | clear_immutable_entry(parent, name) => {}
            result => return result,
        }
    }
}

/// Opens a directory and gives its owner the permissions needed to empty it. Returns `None` if
/// `name` is missing. If `name` is not a directory, unlinks it and returns `None`.
fn open_for_removal(parent: BorrowedFd<'_>, name: &CStr) -> io::Result<Option<OwnedFd>> {
    let fd = loop {
        match open(parent, name, OFlags::RDONLY) {
            Ok(fd) => break fd,
            Err(Errno::XDEV) => unmount(parent, name)?,
            Err(Errno::ACCESS) => {
                let path = open(parent, name, OFlags::PATH)?;
                rustix::fs::chmod(format!("/proc/self/fd/{}", path.as_raw_fd()), Mode::RWXU)?;
            }
            Err(Errno::NOENT) => return Ok(None),
            Err(Errno::NOTDIR | Errno::LOOP) => {
                unlink(parent, name)?;
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        }
    };
    clear_immutable(fd.as_fd());
    if Mode::from_raw_mode(rustix::fs::fstat(&fd)?.st_mode) & Mode::RWXU != Mode::RWXU {
        rustix::fs::fchmod(&fd, Mode::RWXU)?;
    }
    Ok(Some(fd))
}

/// Opens a directory that is neither a symbolic link nor a mount point.
fn open(parent: BorrowedFd<'_>, name: &CStr, access: OFlags) -> Result<OwnedFd, Errno> {
    let flags = access | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    open_within(parent, name, flags, ResolveFlags::NO_XDEV)
}

/// Returns the attributes of `name` in `parent`. Fails with `XDEV` if it is a mount point.
pub fn stat_entry(parent: BorrowedFd<'_>, name: &CStr) -> Result<Stat, Errno> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let resolve_flags = ResolveFlags::NO_XDEV;
    let fd = open_within(parent, name, flags, resolve_flags)?;
    rustix::fs::fstat(fd)
}

/// Clears the immutable and append-only flags of a file or directory. Returns whether one was set.
pub fn clear_immutable(fd: BorrowedFd<'_>) -> bool {
    let immutable = IFlags::IMMUTABLE | IFlags::APPEND;
    // Treat an error as no flags, because many file systems do not support them.
    let flags = rustix::fs::ioctl_getflags(fd).unwrap_or(IFlags::empty());
    flags.intersects(immutable) && rustix::fs::ioctl_setflags(fd, flags - immutable).is_ok()
}

/// Clears the immutable and append-only flags of the entry `name`, if it is a regular file or a
/// directory.
fn clear_immutable_entry(parent: BorrowedFd<'_>, name: &CStr) -> bool {
    let stat = rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW);
    let is_file_or_directory = stat.is_ok_and(|stat| {
        let kind = FileType::from_raw_mode(stat.st_mode);
        kind == FileType::RegularFile || kind == FileType::Directory
    });
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let open = || open_within(parent, name, flags, ResolveFlags::NO_XDEV);
    is_file_or_directory && open().is_ok_and(|fd| clear_immutable(fd.as_fd()))
}

/// Detaches a mount that a task has made on `name`, without touching the mounted files.
fn unmount(parent: BorrowedFd<'_>, name: &CStr) -> Result<(), Errno> {
    let mut path = format!("/proc/self/fd/{}/", parent.as_raw_fd()).into_bytes();
    path.extend_from_slice(name.to_bytes());
    rustix::mount::unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)
}

/// The maximum number of directories that are open at a time.
const DEPTH_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_deep_tree_is_removed_without_following_links() {
        let base = std::env::temp_dir().join(format!("muster-sweep-{}", std::process::id()));
        let tree_root = base.join("top");
        fs::create_dir_all(&tree_root).expect("the directory is created");
        fs::write(base.join("kept"), "kept").expect("the file is written");
        let mut dir =
            rustix::fs::openat(CWD, &tree_root, OFlags::RDONLY, Mode::empty()).expect("open");
        for depth in 0..3 * DEPTH_MAX {
            rustix::fs::symlinkat("../kept", &dir, "link").expect("the symbolic link is created");
            rustix::fs::symlinkat(&base, &dir, "way out").expect("the symbolic link is created");
            rustix::fs::mkdirat(&dir, "empty", Mode::RWXU).expect("mkdir");
            rustix::fs::mkdirat(&dir, "down", Mode::RWXU).expect("mkdir");
            let next =
                rustix::fs::openat(&dir, "down", OFlags::RDONLY, Mode::empty()).expect("open");
            if depth % 5 == 0 {
                rustix::fs::fchmod(&dir, Mode::empty()).expect("chmod");
            }
            dir = next;
        }
        remove_tree(&tree_root).expect("removed");
        assert!(!tree_root.exists());
        assert_eq!(
            fs::read_to_string(base.join("kept"))
                .expect("the link target outside the tree survives"),
            "kept"
        );
        remove_tree(&tree_root).expect("removing a missing tree succeeds");
        remove_tree(&base).expect("removed");
    }
}
