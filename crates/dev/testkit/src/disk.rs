//! A small tmpfs for testing full disks. Mounting it requires root.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use crate::{require_root, skip};

/// A small file system, which is mounted until it is dropped.
#[derive(Debug)]
pub struct SmallDisk {
    mount_point: PathBuf,
}

impl SmallDisk {
    /// Mounts a file system of `mebibytes`, or records a skip and returns `None` if it cannot.
    ///
    /// # Panics
    /// Panics if `mount_point` cannot be created.
    pub fn mount_or_skip(mount_point: PathBuf, mebibytes: u32) -> Option<SmallDisk> {
        if !require_root("mounting a disk") {
            return None;
        }
        fs::create_dir_all(&mount_point).expect("a directory");
        let size = format!("mode=700,size={mebibytes}m");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "none"])
            .arg(&mount_point)
            .status();
        if mounted.is_ok_and(|status| status.success()) {
            return Some(SmallDisk { mount_point });
        }
        skip("mounting a disk", "mounts are refused");
        None
    }

    /// Fills the file system.
    ///
    /// # Panics
    /// Panics if the filler file cannot be created.
    pub fn fill(&self) {
        let mut file = File::create(self.mount_point.join("filler")).expect("a file");
        let chunk = vec![1; 64 << 10];
        while file.write_all(&chunk).is_ok() {}
        while file.write_all(&[1]).is_ok() {}
    }

    /// Frees the space that [`fill`](Self::fill) used.
    ///
    /// # Panics
    /// Panics if the disk was not filled.
    pub fn free(&self) {
        fs::remove_file(self.mount_point.join("filler")).expect("the filler file exists");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, so that processes can keep their open files until they exit.
        let _unmounted = Command::new("umount").arg("-l").arg(&self.mount_point).status();
    }
}
