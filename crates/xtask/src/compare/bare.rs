//! The throughput baseline: a plain loop that spawns each task and waits for it, without a
//! scheduler.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Result;

use super::{Workload, in_parallel, run_program};
use crate::clock::Stopwatch;

/// Runs the tasks on one thread per worker, and returns the throughput in tasks per second.
///
/// `std::process::Command` uses `posix_spawn` here, because no code has to run between fork and
/// exec.
pub fn measure(workload: &Workload, program: &Path) -> Result<f64> {
    let stopwatch = Stopwatch::start();
    in_parallel(workload.workers as usize, workload.tasks, |_| {
        run_program(Command::new(program).stdout(Stdio::null()))
    })?;
    Ok(workload.tasks as f64 / stopwatch.elapsed().as_secs_f64())
}
