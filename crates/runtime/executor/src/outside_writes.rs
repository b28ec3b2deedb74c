//! Finds a file that a task has written above its working directory, such as `../data/a.gz`.
//!
//! Results are only delivered below the user's directory. A task that is to return everything it
//! writes would silently lose such a file, so it fails instead.

use std::ffi::CStr;
use std::mem::MaybeUninit;
use std::os::fd::AsFd;

use muster_proto::os_text;
use muster_store::{glob, remove_tree};
use rustix::fs::{AtFlags, FileType};

use super::sandbox::{Sandbox, WORK_DIR, open_directory};

impl Sandbox {
    /// Returns the path, from the working directory, of the first such file.
    pub(super) fn find_outside_write(&mut self) -> Option<String> {
        let depth = self.work_depth();
        let in_sandbox = (1..=depth).find_map(|levels| self.find_written_at(levels));
        let path = in_sandbox.or_else(|| {
            let stray = self.list_stray_entries().ok()?.into_iter().find(|name| !is_own(name))?;
            Some([&b"../".repeat(depth + 1), stray.to_bytes()].concat())
        })?;
        Some(os_text::encode_except(&path, char::is_control).into_owned())
    }

    /// Searches the directory `levels` above the working directory, without the way back down.
    fn find_written_at(&self, levels: usize) -> Option<Vec<u8>> {
        let top = vec![&b".."[..]; levels].join(&b'/');
        let way_down = [&top, &b"/"[..], WORK_DIR.to_bytes()].concat();
        let mut pending_paths = vec![top];
        while let Some(path) = pending_paths.pop() {
            let Ok(stat) = rustix::fs::statat(self.dir(), &path[..], AtFlags::SYMLINK_NOFOLLOW)
            else {
                continue;
            };
            if !FileType::from_raw_mode(stat.st_mode).is_dir() {
                if self.staged.is_unchanged(&path, &stat) {
                    continue;
                }
                return Some(path);
            }
            let names = self.staged.touched_names(&path, &stat).unwrap_or_else(|| self.list(&path));
            let names =
                names.iter().filter(|name| !glob::is_tool_directory(&os_text::encode(name)));
            let paths = names.map(|name| [&path[..], b"/", name].concat());
            pending_paths.extend(paths.filter(|path| *path != way_down));
        }
        None
    }

    /// Returns the readable entries of the directory `path`.
    fn list(&self, path: &[u8]) -> Vec<Vec<u8>> {
        let mut buffer = [MaybeUninit::uninit(); remove_tree::BUFFER_BYTES];
        let mut names = Vec::new();
        if let Ok(dir) = open_directory(self.dir(), path) {
            // The names that were read before an error are all that can be searched.
            let _ = remove_tree::read_entries(dir.as_fd(), &mut buffer, |name, _| {
                names.push(name.to_bytes().to_vec());
                true
            });
        }
        names
    }
}

/// Returns whether the supervisor has made the entry `name` in the slot's directory for this task.
fn is_own(name: &CStr) -> bool {
    [super::layer::LAYER_DIR, super::layer::LAYER_WORK_DIR].contains(&name)
        || name.to_bytes() == super::start_program::LIMIT_FILE_NAME.as_bytes()
        || muster_store::publish::is_temporary_name(name.to_bytes())
}
