//! A mount namespace whose root has only the allowed paths, each at its usual place.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::CWD;
use rustix::io::{DupFlags, Errno};
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount,
    mount_bind, mount_change, move_mount, open_tree, unmount,
};
use rustix::process::Pid;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::{Access, AllowedPaths, DEVICES, PROCESSES, TERMINALS, is_privileged};
use crate::sys::{self, Reaped, WaitMode};

/// A prepared mount namespace, and the user namespace that owns it.
#[derive(Debug)]
pub(super) struct Namespace {
    user: OwnedFd,
    mounts: OwnedFd,
    /// The namespace's own [`SCRATCH_DIRS`].
    pub scratch_dirs: Vec<OwnedFd>,
}

/// The directories that programs write to without being told. The namespace has its own, in memory.
const SCRATCH_DIRS: [&str; 3] = ["/dev/shm", "/tmp", "/var/tmp"];
/// An unreadable file in the new root, which exists while files are being covered.
const DENIED_FILE: &str = "/denied";

/// What is mounted at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Mount {
    /// A directory that cannot be listed, or a file that cannot be read.
    Cover,
    /// The host's tree.
    Tree(Access),
    Scratch,
    Terminals,
}

impl Namespace {
    /// Builds the namespace in a child process. This process must be single-threaded.
    pub fn create(paths: &AllowedPaths) -> io::Result<Namespace> {
        // The child shares the descriptor table, and replaces these placeholders.
        let placeholder = || File::open("/").map(OwnedFd::from);
        let mounts = plan_mounts(paths);
        let scratch_paths = mounts.iter().filter(|(_, kind)| *kind == Mount::Scratch);
        let mut namespace = Namespace {
            user: placeholder()?,
            mounts: placeholder()?,
            scratch_dirs: scratch_paths
                .clone()
                .map(|_| placeholder())
                .collect::<io::Result<_>>()?,
        };
        let flags = libc::c_long::from(libc::CLONE_FILES | libc::SIGCHLD);
        // SAFETY: without `CLONE_VM`, `clone` copies the memory like `fork`. No other thread can
        // hold a lock, and the child exits without dropping the parent's values.
        match unsafe { libc::syscall(libc::SYS_clone, flags, 0_usize, 0_usize, 0_usize, 0_usize) } {
            -1 => Err(io::Error::last_os_error()),
            0 => {
                let result = namespace.unshare().and_then(|()| {
                    build_root(paths, &mounts)?;
                    let mut kept_dirs = scratch_paths.zip(&mut namespace.scratch_dirs);
                    kept_dirs.try_for_each(|((path, _), kept)| open_as(path, kept))
                });
                sys::exit_immediately(result.is_err().into())
            }
            pid => match sys::reap(Pid::from_raw(pid as i32), WaitMode::Block)? {
                Reaped::Child(child) if child.code == Ok(0) => Ok(namespace),
                Reaped::Child(_) | Reaped::AllAlive | Reaped::NoChildren => Err(Errno::PERM.into()),
            },
        }
    }

    /// Moves this process into the namespace.
    pub fn enter(&self) -> io::Result<()> {
        match move_into_link_name_space(self.user.as_fd(), Some(LinkNameSpaceType::User)) {
            // A privileged process has needed no new user namespace, and is in this one already.
            Ok(()) | Err(Errno::INVAL) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(move_into_link_name_space(self.mounts.as_fd(), Some(LinkNameSpaceType::Mount))?)
    }

    /// Enters a new mount namespace, and a new user namespace if that is necessary.
    fn unshare(&mut self) -> io::Result<()> {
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
        for (name, kept) in [("user", &mut self.user), ("mnt", &mut self.mounts)] {
            open_as(&Path::new("/proc/self/ns").join(name), kept)?;
        }
        // File systems that the host mounts on demand still appear.
        Ok(mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?)
    }
}

/// Opens `path` under the descriptor number of `kept`.
fn open_as(path: &Path, kept: &mut OwnedFd) -> io::Result<()> {
    Ok(rustix::io::dup3(File::open(path)?, kept, DupFlags::CLOEXEC)?)
}

/// Replaces this process's root with one that has only `paths`.
fn build_root(paths: &AllowedPaths, plan: &[(&Path, Mount)]) -> io::Result<()> {
    let mut links = BTreeMap::new();
    paths.given.iter().for_each(|path| find_links(path, &mut links));
    let is_privileged = is_privileged();
    let mut sources = Vec::new();
    for (path, kind) in plan {
        let tree = matches!(kind, Mount::Tree(_)).then(|| clone_tree(path)).transpose()?;
        sources.push((path.is_dir(), tree));
    }
    enter_empty_root()?;
    File::options().write(true).create_new(true).mode(0o000).open(DENIED_FILE)?;
    for (&(path, kind), (is_dir, tree)) in plan.iter().zip(sources) {
        create_mount_point(path, is_dir)?;
        let flags = MountFlags::NOSUID;
        match tree {
            Some(tree) => move_mount(tree, "", CWD, path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?,
            None if !is_dir => mount_bind(DENIED_FILE, path)?,
            None if kind == Mount::Terminals => {
                mount("devpts", path, "devpts", flags, c"ptmxmode=666")?
            }
            // The slot's directory may be below a cover, which must therefore be searchable.
            None if kind == Mount::Cover => mount("tmpfs", path, "tmpfs", flags, c"mode=100")?,
            None => mount("tmpfs", path, "tmpfs", flags, c"mode=700")?,
        }
        if kind == Mount::Tree(Access::Read) && path != Path::new(PROCESSES) {
            make_read_only(path, libc::AT_RECURSIVE)?;
        }
    }
    fs::remove_file(DENIED_FILE)?;
    for (link, target) in links {
        // This fails for a link that is part of a mounted tree, and so exists already.
        let _ =
            create_mount_point(link.parent().unwrap_or(&link), true).and(symlink(target, &link));
    }
    if is_privileged {
        protect_kernel_settings()?;
    }
    let mut covers = plan.iter().filter(|(_, kind)| *kind == Mount::Cover);
    covers.try_for_each(|(path, _)| make_read_only(path, 0))
}

/// Returns the mounts, with each directory before the paths below it.
fn plan_mounts(paths: &AllowedPaths) -> Vec<(&Path, Mount)> {
    let trees = paths.shared.iter().chain(&paths.own);
    let trees = trees.map(|(path, access)| (path.as_path(), Mount::Tree(*access)));
    let covers = paths.hidden.iter().map(|path| (path.as_path(), Mount::Cover));
    // An explicitly allowed scratch directory is the host's.
    let is_allowed = |dir: &Path| {
        paths.shared.iter().any(|(tree, _)| dir.starts_with(tree) && tree != Path::new(DEVICES))
    };
    let scratch = SCRATCH_DIRS.into_iter().map(Path::new).filter(|dir| !is_allowed(dir));
    let private =
        scratch.map(|dir| (dir, Mount::Scratch)).chain([(Path::new(TERMINALS), Mount::Terminals)]);
    let private = private.filter(|(dir, _)| dir.is_dir() && !dir.is_symlink());
    let mut wanted = Vec::from_iter(trees.chain(covers).chain(private));
    wanted.sort();
    let mut mounts: Vec<(&Path, Mount)> = Vec::new();
    for (path, kind) in wanted {
        let enclosing = mounts.iter().rfind(|(other, _)| path.starts_with(other));
        let is_needed = match (kind, enclosing) {
            (Mount::Tree(access), Some((_, Mount::Tree(outer)))) => access > *outer,
            (Mount::Cover, enclosing) => matches!(enclosing, Some((_, Mount::Tree(_)))),
            _ => true,
        };
        if is_needed {
            mounts.push((path, kind));
        }
    }
    mounts
}

/// Adds the symbolic links that are followed on the way to `path`, each with its target.
fn find_links(path: &Path, links: &mut BTreeMap<PathBuf, PathBuf>) {
    for ancestor in path.ancestors() {
        if let (Ok(target), Some(name)) = (ancestor.read_link(), ancestor.file_name())
            && let Some(Ok(dir)) = ancestor.parent().map(Path::canonicalize)
            && links.insert(dir.join(name), target.clone()).is_none()
        {
            find_links(&dir.join(target), links);
        }
    }
}

fn clone_tree(path: &Path) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::AT_RECURSIVE;
    Ok(open_tree(CWD, path, flags | OpenTreeFlags::OPEN_TREE_CLOEXEC)?)
}

fn enter_empty_root() -> io::Result<()> {
    // Any existing directory can hold the new root for a moment.
    mount("tmpfs", "/etc", "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=755")?;
    std::env::set_current_dir("/etc")?;
    rustix::process::pivot_root(".", ".")?;
    unmount(".", UnmountFlags::DETACH)?;
    std::env::set_current_dir("/")
}

fn create_mount_point(path: &Path, is_dir: bool) -> io::Result<()> {
    if is_dir || path.exists() {
        return if path.exists() { Ok(()) } else { fs::create_dir_all(path) };
    }
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    File::create(path).map(drop)
}

/// Makes all `/proc` entries except the per-process directories read-only.
fn protect_kernel_settings() -> io::Result<()> {
    for entry in fs::read_dir(PROCESSES)? {
        let entry = entry?;
        if entry.file_name().as_encoded_bytes()[0].is_ascii_digit() {
            continue;
        }
        let metadata = entry.metadata()?;
        if metadata.is_dir() || metadata.is_file() && !metadata.permissions().readonly() {
            let path = entry.path();
            // Bind non-recursively, so that no writable mount remains visible below the path.
            mount_bind(&path, &path)?;
            make_read_only(&path, 0)?;
        }
    }
    Ok(())
}

/// `flags` is 0 for one mount, or `AT_RECURSIVE` for the mounts below it too.
fn make_read_only(path: &Path, flags: libc::c_int) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_RDONLY,
        attr_clr: 0,
        propagation: 0,
        userns_fd: 0,
    };
    let length = size_of_val(&attributes);
    // SAFETY: `path` is NUL-terminated, and `attributes` is valid for reads of `length` bytes.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            libc::AT_FDCWD,
            path.as_ptr(),
            flags,
            &raw const attributes,
            length,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
