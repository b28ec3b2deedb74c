//! Defaults that several commands share.

/// The port of a master, the same as Work Queue's.
pub const MASTER_PORT: u16 = 9123;

/// The port of a foreman, next to the master's.
pub const FOREMAN_PORT: u16 = 9124;

/// The default size limit of a file cache. Files that tasks need at the moment may exceed it.
const CACHE_BYTES: u64 = 50 << 30;

/// The directory for sandboxes of failed tasks, in the state directory of the user who runs the worker.
pub const KEPT_SANDBOXES: &str = "failed";

/// The default cache size limit in a network home directory, whose total quota is often 50 GB.
const HOME_CACHE_BYTES: u64 = 5 << 30;

/// Returns the size limit of a cache in `dir`, which may not exist yet.
pub fn cache_bytes(dir: &std::path::Path) -> u64 {
    use std::os::unix::fs::MetadataExt;

    let is_remote_home = || {
        let dir = dir
            .ancestors()
            .find_map(|ancestor| std::fs::File::open(ancestor).ok())?;
        let home = std::fs::metadata(std::env::var_os("HOME")?).ok()?;
        Some(
            muster_store::FileSystem::of(&dir).ok()?.is_remote()
                && dir.metadata().ok()?.dev() == home.dev(),
        )
    };
    if is_remote_home() == Some(true) {
        HOME_CACHE_BYTES
    } else {
        CACHE_BYTES
    }
}

/// Returns the name under which the host of a site joins to run a standby.
pub fn standby_name(site: &str) -> String {
    format!("{site:.55}-standby")
}
