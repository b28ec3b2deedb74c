//! Short aliases for long paths. They are needed because programs create sockets in TMPDIR, and a
//! socket's path is limited to 107 bytes.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

/// A directory by a short path. It is a symbolic link, removed when this is dropped, unless its own path is short.
#[derive(Debug)]
pub(super) struct ShortLink {
    path: PathBuf,
    is_link: bool,
}

impl ShortLink {
    /// Finds a short path for `target`; its own if no link can be made.
    pub fn create(target: &Path) -> Self {
        let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
        // The runtime directory comes last, because systemd removes it at the last logout.
        let bases = [PathBuf::from("/tmp")].into_iter().chain(runtime);
        let mut bases = bases.filter(|base| base.is_absolute() && length(base) <= BASE_BYTES_MAX);
        let link = if length(target) > TARGET_BYTES_MAX {
            bases.find_map(|base| create_link(&base, target).ok())
        } else {
            None
        };
        Self {
            is_link: link.is_some(),
            path: link.unwrap_or_else(|| target.to_owned()),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the path leads to a directory. Links in temporary directories may be removed by others.
    pub fn is_valid(&self) -> bool {
        self.path.is_dir()
    }
}

impl Drop for ShortLink {
    fn drop(&mut self) {
        if self.is_link {
            // One that stays is removed by a later worker, when its target is gone.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn create_link(base: &Path, target: &Path) -> io::Result<PathBuf> {
    let prefix = own_prefix();
    remove_dangling(base, &prefix)?;
    let hash = blake3::hash(target.as_os_str().as_encoded_bytes());
    let link = base.join(format!("{prefix}{}", &hash.to_hex()[..8]));
    if is_own_link(&link) {
        // Left by a worker that was killed.
        fs::remove_file(&link)?;
    }
    symlink(target, &link)?;
    Ok(link)
}

/// Returns the start of the names of links from this mount namespace. The target of a link from
/// another one may be invisible here, and yet in use.
fn own_prefix() -> String {
    let namespace = fs::metadata("/proc/self/ns/mnt").map_or(0, |it| it.ino());
    format!("{PREFIX}{:04x}", namespace & 0xffff)
}

/// Removes this user's links whose workers were killed and whose directories are gone.
fn remove_dangling(base: &Path, prefix: &str) -> io::Result<()> {
    for entry in fs::read_dir(base)?.take(ENTRIES_MAX).flatten() {
        let is_ours = entry.file_name().to_string_lossy().starts_with(prefix);
        if is_ours && is_own_link(&entry.path()) && fs::metadata(entry.path()).is_err() {
            // Another worker may remove it at the same time.
            let _ = fs::remove_file(entry.path());
        }
    }
    Ok(())
}

fn is_own_link(path: &Path) -> bool {
    let owner = rustix::process::geteuid().as_raw();
    fs::symlink_metadata(path).is_ok_and(|found| found.is_symlink() && found.uid() == owner)
}

fn length(path: &Path) -> usize {
    path.as_os_str().len()
}

/// Begins the names of links.
const PREFIX: &str = "muster-";
/// Length of a path that needs no link: with `/1000/tmp` and the 50 bytes that programs add, a socket's path fits.
const TARGET_BYTES_MAX: usize = 48;
/// Length of a directory in which links are made.
const BASE_BYTES_MAX: usize = 28;
/// Entries that are looked at to find links without a target.
const ENTRIES_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dangling_links_from_this_mount_namespace_are_removed() {
        let base = tempfile::tempdir().unwrap();
        let own = base.path().join(own_prefix() + "00000000");
        let foreign = base.path().join(format!("{PREFIX}other0000000"));
        symlink("invisible", &own).unwrap();
        symlink("invisible", &foreign).unwrap();

        create_link(base.path(), base.path()).unwrap();

        assert_eq!((own.is_symlink(), foreign.is_symlink()), (false, true));
    }
}
