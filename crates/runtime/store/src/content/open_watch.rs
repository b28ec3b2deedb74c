//! Detects whether anyone else opens a file while this process is writing it.
//!
//! Timestamps cannot reveal another process's write if it coincides with one of our own writes.
//! However, the other process has to open the file first, and inotify reports that.

use std::fs::File;
use std::os::fd::{AsRawFd as _, OwnedFd};

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

/// An inotify watch on one open file.
#[derive(Debug)]
pub(super) struct OpenWatch(OwnedFd);

impl OpenWatch {
    /// Starts watching. Returns `None` if inotify is unavailable or its limits are reached.
    pub fn start(file: &File) -> Option<OpenWatch> {
        let events = inotify::init(CreateFlags::CLOEXEC).ok()?;
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        inotify::add_watch(&events, path, WatchFlags::OPEN).ok()?;
        Some(OpenWatch(events))
    }

    /// Returns whether no process has opened the file since the watch started.
    pub fn has_seen_no_opens(&self) -> bool {
        rustix::io::ioctl_fionread(&self.0) == Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn another_writer_is_noticed_but_own_writes_are_not() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let watch = OpenWatch::start(file.as_file()).unwrap();

        file.write_all(b"own").unwrap();
        assert!(watch.has_seen_no_opens());

        std::fs::write(file.path(), "bad").unwrap();
        file.write_all(b"own").unwrap();
        assert!(!watch.has_seen_no_opens());
    }
}
