//! Makes `srun --exclusive` steps wait for free cores within their job. Each core is represented by
//! a lock file.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::time::sleep;

/// Locks `needed` of the job's `cores`, waiting until enough are free. Dropping the returned files
/// releases the cores.
pub async fn take_cores(dir: &Path, cores: u32, needed: u32) -> io::Result<Vec<File>> {
    let open = |name: &str| File::options().create(true).append(true).open(dir.join(name));
    // Only one step acquires cores at a time, so that partial allocations cannot deadlock.
    let acquisition_lock = open("cores")?;
    acquisition_lock.lock()?;
    let mut locks = Vec::new();
    loop {
        for core in 0..cores {
            let file = open(&format!("core-{core}"))?;
            locks.extend(file.try_lock().is_ok().then_some(file));
            if locks.len() >= needed as usize {
                return Ok(locks);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(50);
