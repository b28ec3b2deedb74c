//! Remembers the state and scratch directories that the user has chosen, so that `muster disk` finds
//! them. The list is a directory of symbolic links.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use muster_study::dirs;

/// The name of the list in the state directory.
pub const LINKS_DIR: &str = "state-dirs";

/// Adds `dir` to the list. Does nothing without a usable home directory.
pub fn register(dir: &Path) {
    let (Ok(state), Ok(target)) = (dirs::state(), std::path::absolute(dir)) else {
        return;
    };
    let links = state.join(LINKS_DIR);
    if dirs::create_private(&links).is_err() {
        return;
    }
    // Prefix links with the host name, and prune only this host's dangling links. Hosts may share a
    // home directory, and a valid link to another host's local disk looks dangling from here.
    let host_prefix = format!("{}-", muster_host::machine::host_name());
    for link in fs::read_dir(&links).into_iter().flatten().flatten() {
        if link.file_name().as_encoded_bytes().starts_with(host_prefix.as_bytes())
            && !link.path().exists()
        {
            fs::remove_file(link.path()).ok();
        }
    }
    let hash = blake3::hash(target.as_os_str().as_encoded_bytes()).to_hex();
    symlink(&target, links.join(format!("{host_prefix}{}", &hash[..16]))).ok();
}
