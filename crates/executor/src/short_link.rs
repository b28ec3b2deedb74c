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
            // If this fails, a later worker removes the link once its target is gone.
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

/// Returns the name prefix of this mount namespace's links. A link from another namespace may be in
/// use although its target is invisible here.
fn own_prefix() -> String {
    let namespace = fs::metadata("/proc/self/ns/mnt").map_or(0, |metadata| metadata.ino());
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

/// The name prefix of all links.
const PREFIX: &str = "muster-";
/// The longest path that needs no link. A socket's path still fits after adding `/1000/tmp` and the
/// 50 bytes that programs append.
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
        let own = base.path().join(own_prefix() + "00000000");
        let foreign = base.path().join(format!("{PREFIX}other0000000"));
        symlink("invisible", &own).unwrap();
        symlink("invisible", &foreign).unwrap();

        create_link(base.path(), base.path()).unwrap();

        assert_eq!((own.is_symlink(), foreign.is_symlink()), (false, true));
    }
}
