//! Lets exclusive steps of a job wait for free cores. Each core is a file that a step locks.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::time::sleep;

/// Waits until `wanted` of the job's `cores` are free. They are taken until the files are closed.
pub async fn take_cores(dir: &Path, cores: u32, wanted: u32) -> io::Result<Vec<File>> {
    let open = |name: &str| {
        File::options()
            .create(true)
            .append(true)
            .open(dir.join(name))
    };
    // Only one step acquires cores at a time, so that partial allocations cannot deadlock.
    let turn = open("cores")?;
    turn.lock()?;
    let mut taken = Vec::new();
    loop {
        for core in 0..cores {
            let file = open(&format!("core-{core}"))?;
            taken.extend(file.try_lock().is_ok().then_some(file));
            if taken.len() >= wanted as usize {
                return Ok(taken);
            }
        }
        sleep(INTERVAL).await;
    }
}

const INTERVAL: Duration = Duration::from_millis(50);
