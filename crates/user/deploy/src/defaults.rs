//! Defaults that several commands share.

/// Default port of a master. Work Queue uses the same port.
pub const MASTER_PORT: u16 = 9123;

/// Default port of a foreman.
pub const FOREMAN_PORT: u16 = 9124;

/// Default size limit of a file cache. The cache may exceed it to hold files that tasks currently
/// need.
const CACHE_BYTES: u64 = 50 << 30;

/// Name of the directory that keeps the sandboxes of failed tasks. It is inside the state directory
/// of the user who runs the worker.
pub const KEPT_SANDBOXES: &str = "failed";

/// The default cache size limit in a network home directory, whose total quota is often 50 GB.
const HOME_CACHE_BYTES: u64 = 5 << 30;

/// Returns the default size limit for a cache in `dir`. The directory need not exist yet.
pub fn cache_bytes(dir: &std::path::Path) -> u64 {
    use std::os::unix::fs::MetadataExt;

    let is_remote_home = || {
        let dir = dir.ancestors().find_map(|ancestor| std::fs::File::open(ancestor).ok())?;
        let home = std::fs::metadata(std::env::var_os("HOME")?).ok()?;
        Some(
            muster_store::FileSystem::of(&dir).ok()?.is_remote()
                && dir.metadata().ok()?.dev() == home.dev(),
        )
    };
    if is_remote_home() == Some(true) { HOME_CACHE_BYTES } else { CACHE_BYTES }
}

/// Returns the member name that a site's host uses when it joins to run a standby master.
pub fn standby_name(site: &str) -> String {
    // Truncate the site's name, so that the result has at most 63 characters.
    format!("{site:.55}-standby")
}
