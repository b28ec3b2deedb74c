//! Watches the reused entries of a sandbox with inotify, so that finding a task's changes costs
//! nothing for the files that the task has left alone.
//!
//! Each file has a watch of its own, because the watch of its directory would miss a write through
//! a hard link in another directory.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::LazyLock;

use procfs::{CurrentSI, KernelStats};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;

use super::reused_entries::join;
use super::sandbox::path_below;

/// An inotify watch descriptor.
pub(super) type WatchId = i32;

/// The watches of one slot.
#[derive(Debug)]
pub(super) struct ChangeWatch {
    inotify: OwnedFd,
    /// The mount table. It is polled because inotify does not report a mount on a watched entry.
    mount_table: File,
    paths: HashMap<WatchId, Vec<u8>>,
    /// The events after which an entry counts as written, whatever its attributes are.
    write_events: ReadFlags,
}

/// An event for the entry at `path`, which is relative to the sandbox root.
pub(super) struct Event {
    pub path: Vec<u8>,
    pub is_write: bool,
}

impl ChangeWatch {
    /// Fails if the user has no inotify instance left.
    pub fn new(root: BorrowedFd<'_>) -> io::Result<Self> {
        let mut write_events = ReadFlags::MODIFY | ReadFlags::IGNORED;
        write_events.set(ReadFlags::CLOSE_WRITE, hides_mapped_writes(root));
        Ok(Self {
            inotify: inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?,
            mount_table: File::open("/proc/self/mounts")?,
            paths: HashMap::new(),
            write_events,
        })
    }

    /// Watches an entry. Returns `None` if the slot has used its share of the user's watches, or if
    /// the entry is unreadable or already watched under another name.
    pub fn add(&mut self, root: BorrowedFd<'_>, path: &[u8], is_dir: bool) -> Option<WatchId> {
        if self.paths.len() >= *WATCHES_MAX {
            return None;
        }
        let events = if is_dir {
            // `chattr` causes no other event than `OPEN`.
            WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE | WatchFlags::OPEN
        } else {
            WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE
        };
        let flags = events | WatchFlags::ATTRIB | WatchFlags::DONT_FOLLOW;
        let id = inotify::add_watch(&self.inotify, path_below(root, path), flags).ok()?;
        self.paths.insert(id, path.to_vec()).is_none().then_some(id)
    }

    pub fn remove(&mut self, id: WatchId) {
        if self.paths.remove(&id).is_some() {
            // The kernel has already removed the watch of a deleted entry.
            inotify::remove_watch(&self.inotify, id).ok();
        }
    }

    /// Removes all watches. This is much faster than closing the inotify instance.
    pub fn clear(&mut self) {
        if !self.paths.is_empty() {
            Vec::from_iter(self.paths.keys().copied()).into_iter().for_each(|id| self.remove(id));
            self.read_events(drop);
        }
    }

    /// Passes the events since the last call to `visit`. Returns false if changes may be missing.
    pub fn read_events(&self, mut visit: impl FnMut(Event)) -> bool {
        let mut buffer = [MaybeUninit::uninit(); 16 << 10];
        let mut reader = inotify::Reader::new(&self.inotify, &mut buffer);
        let mut is_complete = !self.take_mount_change();
        loop {
            let event = match reader.next() {
                Ok(event) => event,
                Err(errno) => return is_complete && errno == Errno::AGAIN,
            };
            is_complete &= !event.events().contains(ReadFlags::QUEUE_OVERFLOW);
            if let Some(watched) = self.paths.get(&event.wd()) {
                let name = event.file_name();
                visit(Event {
                    path: name
                        .map_or_else(|| watched.clone(), |name| join(watched, name.to_bytes())),
                    is_write: event.events().intersects(self.write_events),
                });
            }
        }
    }

    /// Returns whether anything was mounted or unmounted since the last call.
    pub fn take_mount_change(&self) -> bool {
        let mut table = [PollFd::new(&self.mount_table, PollFlags::PRI)];
        poll(&mut table, Some(&Timespec::default())) != Ok(0)
    }
}

/// Returns whether a write through `mmap` can leave a file's times unchanged, as it does on tmpfs.
pub(super) fn hides_mapped_writes(dir: BorrowedFd<'_>) -> bool {
    rustix::fs::fstatfs(dir).is_ok_and(|disk| disk.f_type as u32 == libc::TMPFS_MAGIC as u32)
}

/// A slot's share of the user's watches. With one slot for each CPU, half of the watches remain for
/// the user's other programs.
static WATCHES_MAX: LazyLock<usize> = LazyLock::new(|| {
    let limit = fs::read_to_string("/proc/sys/fs/inotify/max_user_watches").unwrap_or_default();
    limit.trim().parse().unwrap_or(0) / (2 * *CPU_COUNT)
});

/// The number of the host's CPUs, including those on which this process may not run.
pub(super) static CPU_COUNT: LazyLock<usize> = LazyLock::new(|| {
    KernelStats::current().map_or(1, |statistics| statistics.cpu_time.len().max(1))
});
