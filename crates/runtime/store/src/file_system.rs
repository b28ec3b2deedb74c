//! Detects the type and the free space of a directory's file system.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::LazyLock;

use muster_proto::space::DiskSpace;
use procfs::process::{MountInfos, Process};
use rustix::fs::{AtFlags, Mode, OFlags, openat, unlinkat};

use crate::disk;
use crate::publish::{Durability, flush};

/// A file system's static properties.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSystem {
    pub kind: FileSystemKind,
    /// Whether the file system may have a quota that the free space from `statvfs` does not show.
    may_hide_quota: bool,
}

/// Where a file system stores its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystemKind {
    /// A local disk.
    Disk,
    /// tmpfs or ramfs.
    Memory,
    /// A network file system, with its name.
    Network(&'static str),
    /// A FUSE file system, which may use the network.
    Fuse,
}

impl FileSystem {
    /// Identifies the file system that contains an open file or directory.
    ///
    /// # Errors
    /// Fails if the file system cannot be queried.
    pub fn of(file: impl AsFd) -> io::Result<FileSystem> {
        let magic = rustix::fs::fstatfs(&file)?.f_type as u32;
        let known = KINDS.iter().find(|(known, _)| *known == magic);
        let fallback_kind = if LOCAL_DISKS.contains(&magic) {
            FileSystemKind::Disk
        } else {
            FileSystemKind::Network("an unknown file system")
        };
        let mut file_system = FileSystem {
            kind: known.map_or(fallback_kind, |(_, kind)| *kind),
            may_hide_quota: true,
        };
        // Assume a quota unless the mount options can rule it out.
        if !file_system.is_remote() && !WITHOUT_QUOTA_OPTIONS.contains(&magic) {
            let device = rustix::fs::fstat(&file)?.st_dev;
            let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
            file_system.may_hide_quota =
                MOUNTS.as_ref().is_none_or(|mounts| has_quota_option(mounts, &device));
        }
        Ok(file_system)
    }

    /// Returns whether the files may be on another host. If so, a write error may surface only
    /// after the write call has returned.
    pub fn is_remote(self) -> bool {
        matches!(self.kind, FileSystemKind::Network(_) | FileSystemKind::Fuse)
    }

    /// Returns the "disk full" or "quota exceeded" error that a write in `dir` would get now, if
    /// any. Attempts a real write if free space is low or a hidden quota may apply.
    pub fn find_lack_of_space(self, dir: impl AsFd) -> Option<io::Error> {
        let has_plenty = || {
            rustix::fs::fstatvfs(&dir).is_ok_and(|disk| {
                // A file system without an inode limit reports zero inodes.
                disk.f_bavail.saturating_mul(disk.f_frsize) >= PLENTY_BYTES
                    && (disk.f_files == 0 || disk.f_favail >= PLENTY_INODES)
            })
        };
        if !self.may_hide_quota && has_plenty() {
            return None;
        }
        create_probe_file(dir)
            .and_then(|file| write_incompressible(&file, PROBE_BYTES))
            .err()
            .filter(disk::is_full)
    }
}

/// Returns the total and free space on the file system that contains `file`.
///
/// # Errors
/// Fails if the file system cannot be queried.
pub fn measure_space(file: impl AsFd) -> io::Result<DiskSpace> {
    let disk = rustix::fs::fstatvfs(file)?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    Ok(if disk.f_blocks == 0 {
        DiskSpace::UNKNOWN
    } else {
        DiskSpace::new(bytes(disk.f_blocks), bytes(disk.f_bavail))
    })
}

/// Returns a file name that identifies a device of this host. Other hosts give other devices the
/// same number.
pub fn local_device_name(device: u64) -> String {
    let boot = String::from_utf8_lossy(crate::content::BOOT_ID.as_deref().unwrap_or_default());
    format!("device-{device}-{}", boot.trim())
}

/// Creates an anonymous file in `dir`. Without `O_TMPFILE`, as on NFS, a named file is created and
/// unlinked at once.
///
/// # Errors
/// Fails if no file can be created there.
pub fn create_probe_file(dir: impl AsFd) -> io::Result<File> {
    let open = |name: &str, flags| {
        openat(&dir, name, flags | OFlags::WRONLY | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)
    };
    if let Ok(file) = open(".", OFlags::TMPFILE) {
        return Ok(file.into());
    }
    let name = format!(".muster-{:08x}.probe", getrandom::u32()?);
    let file = open(&name, OFlags::CREATE | OFlags::EXCL)?;
    unlinkat(&dir, &name, AtFlags::empty())?;
    Ok(file.into())
}

/// Writes incompressible bytes, and flushes them to detect a delayed write error.
pub(crate) fn write_incompressible(mut file: &File, bytes: usize) -> io::Result<()> {
    let mut contents = vec![0; bytes];
    blake3::Hasher::new().finalize_xof().fill(&mut contents);
    file.write_all(&contents)?;
    flush(file, Durability::Unsynced)
}

fn has_quota_option(mounts: &MountInfos, device: &str) -> bool {
    let mounts = mounts.0.iter().filter(|mount| mount.majmin == device);
    let mut options = mounts.flat_map(|mount| mount.super_options.keys());
    options.any(|option| option.contains("quota") && option != "noquota")
}

/// This process's mount table, read on first use.
static MOUNTS: LazyLock<Option<MountInfos>> =
    LazyLock::new(|| Process::myself().and_then(|process| process.mountinfo()).ok());

/// The `statfs` magic numbers, from the headers of the kernel and of each file system.
const KINDS: [(u32, FileSystemKind); 12] = [
    (0x6969, FileSystemKind::Network("NFS")),
    (0x517b, FileSystemKind::Network("SMB")),
    (0xff53_4d42, FileSystemKind::Network("CIFS")),
    (0xfe53_4d42, FileSystemKind::Network("SMB2")),
    (0x0bd0_0bd0, FileSystemKind::Network("Lustre")),
    (0x4750_4653, FileSystemKind::Network("GPFS")),
    (0x1983_0326, FileSystemKind::Network("BeeGFS")),
    (0x00c3_6400, FileSystemKind::Network("Ceph")),
    (0x5346_414f, FileSystemKind::Network("AFS")),
    (0x0102_1994, FileSystemKind::Memory),
    (0x8584_58f6, FileSystemKind::Memory),
    (0x6573_5546, FileSystemKind::Fuse),
];

/// The magic numbers of local file systems: ext2 to ext4, XFS, Btrfs, ZFS, overlayfs, F2FS,
/// bcachefs and JFS. Any unknown type is treated as a network file system, because clusters keep
/// adopting new ones.
const LOCAL_DISKS: [u32; 8] = [
    0xef53,
    0x5846_5342,
    0x9123_683e,
    0x2fc1_2fc1,
    0x794c_7630,
    0xf2f5_2010,
    0xca45_1a4e,
    0x3153_464a,
];

/// ZFS and Btrfs, whose quotas do not appear in the mount options.
const WITHOUT_QUOTA_OPTIONS: [u32; 2] = [0x2fc1_2fc1, 0x9123_683e];

/// With this many free bytes and inodes, no probe write is needed.
const PLENTY_BYTES: u64 = 16 << 20;
const PLENTY_INODES: u64 = 64;

/// The length of a probe write. After a program has filled a disk, less than this remains free.
const PROBE_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_is_detected_from_mount_options() {
        let mounts = "1 0 8:1 / /quota rw - xfs /dev/a rw,noquota\n2 1 8:2 / /b rw - ext4 /dev/b rw,usrquota\n";
        let mounts = &procfs::FromRead::from_read(mounts.as_bytes()).unwrap();
        assert!(!has_quota_option(mounts, "8:1"));
        assert!(has_quota_option(mounts, "8:2"));
    }
}
