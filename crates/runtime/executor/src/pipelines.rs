//! Finds the filter processes in a task's shell pipelines, such as `tee` in `simulate | tee log`,
//! so that they can be spared when the task is sent SIGTERM.
//!
//! On SIGTERM, `simulate` may keep running for a while to save a checkpoint. `tee` would die at
//! once, so `log` would lack the last output of `simulate`. A filter needs no signal, because it
//! exits at the end of its input.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};

use procfs::process::Process;
use rustix::process::Pid;

/// Returns the filters among `processes`. In `simulate | grep x | tee log`, `simulate` handles
/// SIGTERM, so it is assumed to save a checkpoint. `grep` and `tee` are filters, because they read
/// its output, directly or indirectly, and save no checkpoint themselves.
pub(super) fn find_filters(processes: &[Pid]) -> Vec<Pid> {
    if processes.len() < 2 {
        return Vec::new();
    }
    let stages = processes.iter().map(|pid| Stage::read(*pid));
    let (checkpointing_stages, mut others): (Vec<Stage>, Vec<Stage>) =
        stages.partition(|stage| stage.may_save_checkpoint);
    let mut upstream_pipes: BTreeSet<Pipe> = checkpointing_stages
        .into_iter()
        .flat_map(|checkpointing_stage| checkpointing_stage.outputs)
        .collect();
    let mut filters = Vec::new();
    loop {
        let reads_known_pipe =
            |stage: &mut Stage| stage.inputs.iter().any(|pipe| upstream_pipes.contains(pipe));
        let downstream_stages: Vec<Stage> = others.extract_if(.., reads_known_pipe).collect();
        if downstream_stages.is_empty() {
            return filters;
        }
        for stage in downstream_stages {
            filters.push(stage.pid);
            upstream_pipes.extend(stage.outputs);
        }
    }
}

/// The device and the inode of a pipe.
type Pipe = (u64, u64);

/// A process and its pipes.
struct Stage {
    pid: Pid,
    /// The process's standard input, if it is a pipe, and the named pipes that it reads. Other
    /// pipes are ignored, because a script that captures a program's output is not a filter.
    inputs: Vec<Pipe>,
    outputs: Vec<Pipe>,
    may_save_checkpoint: bool,
}

impl Stage {
    /// Inspects a process through `/proc`. A process that has exited has no pipes.
    fn read(pid: Pid) -> Stage {
        let mut inputs = Vec::new();
        let mut outputs = Vec::new();
        let descriptors = fs::read_dir(format!("/proc/{}/fd", pid.as_raw_pid()));
        for link in descriptors.into_iter().flatten().flatten().take(DESCRIPTORS_INSPECTED_MAX) {
            let Some(pipe) =
                fs::metadata(link.path()).ok().filter(|metadata| metadata.file_type().is_fifo())
            else {
                continue;
            };
            let is_named = fs::read_link(link.path()).is_ok_and(|target| target.is_absolute());
            // The `/proc` link has write permission if the descriptor is open for writing.
            if link.metadata().is_ok_and(|metadata| metadata.mode() & 0o200 != 0) {
                outputs.push((pipe.dev(), pipe.ino()));
            } else if is_named || link.file_name() == "0" {
                inputs.push((pipe.dev(), pipe.ino()));
            }
        }
        let stat = Process::new(pid.as_raw_pid()).and_then(|process| process.stat());
        let may_save_checkpoint = stat.is_ok_and(|stat| {
            // Count a blocked SIGTERM as handled, because a program blocks the signal to wait for
            // it in a dedicated thread. Bit n - 1 of a mask stands for signal n.
            (stat.sigcatch | stat.blocked) & (1 << (libc::SIGTERM - 1)) != 0
                && !FILTERS_WITH_SIGTERM_HANDLER.contains(&stat.comm.as_str())
        });
        Stage { pid, inputs, outputs, may_save_checkpoint }
    }
}

/// The maximum number of file descriptors to inspect per process, lowest first.
const DESCRIPTORS_INSPECTED_MAX: usize = 64;
/// Filters that handle SIGTERM only to remove their temporary files.
const FILTERS_WITH_SIGTERM_HANDLER: [&str; 8] =
    ["gzip", "pigz", "bzip2", "pbzip2", "lbzip2", "xz", "zstd", "sort"];
