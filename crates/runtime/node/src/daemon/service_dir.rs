//! Lets a daemon that runs as a background service signal that it is ready.
//!
//! Each service has a directory with a lock file. The daemon is started with that lock file as its
//! standard input, so it can find the directory through `/proc/self/fd/0`. When ready, the daemon
//! writes its process id and address, one per line, to the file `ready` in that directory.

use std::fs;
use std::path::{Path, PathBuf};

/// The file in a service's directory that defines what the service runs.
pub const DEFINITION_FILE: &str = "service.json";
const READY_FILE: &str = "ready";

/// Returns this process's service directory, if it runs as a service.
pub fn own() -> Option<PathBuf> {
    let lock = fs::read_link("/proc/self/fd/0").ok()?;
    let dir = lock.parent().filter(|dir| dir.join(DEFINITION_FILE).exists());
    dir.map(Path::to_owned)
}

/// Announces that this process is ready at `address`, if it runs as a service.
pub fn announce(address: &str) {
    if let Some(dir) = own()
        && let Err(error) =
            fs::write(dir.join(READY_FILE), format!("{}\n{address}\n", std::process::id()))
    {
        tracing::warn!(%error, "cannot record that the service is ready");
    }
}

/// Returns the process id and address that a service last announced.
pub fn last_ready(dir: &Path) -> Option<(u32, String)> {
    let text = fs::read_to_string(dir.join(READY_FILE)).ok()?;
    let (pid, address) = text.strip_suffix('\n')?.split_once('\n')?;
    Some((pid.parse().ok()?, address.to_owned()))
}
