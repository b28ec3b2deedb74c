//! Short aliases for long paths. They are needed because programs create sockets in TMPDIR, and a
//! socket's path is limited to 107 bytes.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

/// A short path to a directory. If the real path is too long, this is a symbolic link that is
/// removed on drop.
#[derive(Debug)]
pub(super) struct ShortLink {
    path: PathBuf,
    is_link: bool,
}

impl ShortLink {
    /// Finds a short path for `target`. Falls back to `target` if no link can be created.
    pub fn create(target: &Path) -> Self {
        let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
        // Prefer `/tmp`, because systemd removes the runtime directory when the user logs out.
        let bases = [PathBuf::from("/tmp")].into_iter().chain(runtime);
        let mut bases = bases.filter(|base| base.is_absolute() && length(base) <= BASE_BYTES_MAX);
        let link = if length(target) > TARGET_BYTES_MAX {
            bases.find_map(|base| create_link(&base, target).ok())
        } else {
            None
        };
        Self { is_link: link.is_some(), path: link.unwrap_or_else(|| target.to_owned()) }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the path still leads to a directory. Other programs may delete links in
    /// temporary directories.
    pub fn is_valid(&self) -> bool {
        self.path.is_dir()
    }
}

impl Drop for ShortLink {
    fn drop(&mut self) {
        if self.is_link {
            // If this fails, a later worker removes the link once its target is gone.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn create_link(base: &Path, target: &Path) -> io::Result<PathBuf> {
    let prefix = namespace_prefix();
    remove_dangling(base, &prefix)?;
    let hash = blake3::hash(target.as_os_str().as_encoded_bytes());
    let link = base.join(format!("{prefix}{}", &hash.to_hex()[..8]));
    if is_link_owned_by_user(&link) {
        // Replace a link left behind by a killed worker.
        fs::remove_file(&link)?;
    }
    symlink(target, &link)?;
    Ok(link)
}

/// Returns a link name prefix that is specific to this mount namespace. Only links with this prefix
/// are cleaned up, because a link from another namespace can look dangling while it is in use.
fn namespace_prefix() -> String {
    let namespace = fs::metadata("/proc/self/ns/mnt").map_or(0, |metadata| metadata.ino());
    format!("{PREFIX}{:04x}", namespace & 0xffff)
}

/// Removes this user's dangling links, which killed workers leave behind.
fn remove_dangling(base: &Path, prefix: &str) -> io::Result<()> {
    for entry in fs::read_dir(base)?.take(ENTRIES_MAX).flatten() {
        let has_prefix = entry.file_name().to_string_lossy().starts_with(prefix);
        if has_prefix && is_link_owned_by_user(&entry.path()) && fs::metadata(entry.path()).is_err()
        {
            // Ignore errors, because another worker may be removing the same link.
            let _ = fs::remove_file(entry.path());
        }
    }
    Ok(())
}

fn is_link_owned_by_user(path: &Path) -> bool {
    let owner = rustix::process::geteuid().as_raw();
    fs::symlink_metadata(path)
        .is_ok_and(|metadata| metadata.is_symlink() && metadata.uid() == owner)
}

fn length(path: &Path) -> usize {
    path.as_os_str().len()
}

/// The name prefix of all links.
const PREFIX: &str = "muster-";
/// The longest path that needs no link. It leaves enough space in a socket path for a slot's
/// suffix, such as `/1000/tmp`, and for 50 bytes that programs append.
const TARGET_BYTES_MAX: usize = 48;
/// The longest path of a directory in which links are created.
const BASE_BYTES_MAX: usize = 28;
/// The maximum number of entries to inspect when looking for dangling links.
const ENTRIES_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dangling_links_from_this_mount_namespace_are_removed() {
        let base = tempfile::tempdir().unwrap();
        let local_link = base.path().join(namespace_prefix() + "00000000");
        let foreign_link = base.path().join(format!("{PREFIX}other0000000"));
        symlink("invisible", &local_link).unwrap();
        symlink("invisible", &foreign_link).unwrap();

        create_link(base.path(), base.path()).unwrap();

        assert_eq!((local_link.is_symlink(), foreign_link.is_symlink()), (false, true));
    }
}
