//! `muster bench files`: measures the time and disk space needed to handle task inputs and outputs.
//!
//! Each measurement runs `muster` commands as a user would type them.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use clap::Args;
use muster_proto::diagnostic::CommandError;
use muster_session::FileError;
use muster_session::scratch::{Cleanup, command_scratch};
use serde::Serialize;

use super::median;
use crate::bench_commands::{BenchCommands, timed};

/// Options of `bench files`.
#[derive(Args, Debug)]
pub struct FilesArgs {
    /// Scale the number of files to this percentage of the default
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    percent: u32,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The results, with the JSON schema `muster.bench.files/1`. Each is the median of three runs.
#[derive(Debug, Serialize)]
struct FileCosts {
    schema: &'static str,
    /// Run time of tasks that each copy a 20 kB file, relative to the same copies under `xargs
    /// -P2`.
    small_ratio: f64,
    /// Like `small_ratio`, for files of 2 MB.
    large_ratio: f64,
    /// A worker's disk usage when 32 slots read the same input, as a multiple of the input's size.
    disk_ratio: f64,
    /// The number of files in an input directory that many tasks read.
    directory_files: u32,
    /// Seconds per additional task that reads that directory through an overlay mount (`--overlay
    /// always`).
    overlay_s: f64,
    /// Like `overlay_s`, but each slot has its own copy of the directory (`--overlay never`).
    slot_copy_s: f64,
}

/// Runs the benchmark and prints the results.
pub fn run(args: &FilesArgs) -> Result<(), CommandError> {
    let scratch = command_scratch(Cleanup::Remove)?;
    let costs = measure(scratch.path(), args.percent);
    let costs = costs.map_err(|error| FileError::new(scratch.path(), error))?;
    if args.json {
        println!("{}", serde_json::json!(costs));
        return Ok(());
    }
    println!("copies of 20 kB: {:.2} times as long as xargs -P2", costs.small_ratio);
    println!("copies of 2 MB: {:.2} times as long as xargs -P2", costs.large_ratio);
    println!("one input at {SLOTS} slots: {:.1} times its size on disk", costs.disk_ratio);
    println!(
        "a further task with a directory of {} files: {:.3} s with an overlay, {:.3} s with a slot's copy",
        costs.directory_files, costs.overlay_s, costs.slot_copy_s
    );
    Ok(())
}

fn measure(dir: &Path, percent: u32) -> io::Result<FileCosts> {
    let commands = BenchCommands::new(dir)?;
    // At 100 percent, this copies 3000 small files and 300 large files.
    let small_ratio = copy_ratio(&commands, 30 * percent, 20_000)?;
    let large_ratio = copy_ratio(&commands, 3 * percent, 2_000_000)?;
    let (_master, address) = commands.start_master()?;
    let disk_ratio = median_of_runs(|| disk_ratio(&commands, &address))?;
    let directory_files = 500 * percent;
    for number in 0..directory_files {
        let path = commands.work().join(format!("tree/{}/{number}", number / 500));
        write_file(&path, number, 2_000)?;
    }
    Ok(FileCosts {
        schema: "muster.bench.files/1",
        small_ratio,
        large_ratio,
        disk_ratio,
        directory_files,
        overlay_s: seconds_per_extra_task(&commands, &address, "always")?,
        slot_copy_s: seconds_per_extra_task(&commands, &address, "never")?,
    })
}

/// Copies `count` files in sandboxes and under `xargs`, and returns the ratio of the times.
fn copy_ratio(commands: &BenchCommands, count: u32, bytes: usize) -> io::Result<f64> {
    let names = Vec::from_iter((0..count).map(|number| format!("{number}.in")));
    let path_of = |name: &str| commands.work().join(name);
    for (name, number) in names.iter().zip(0..) {
        write_file(&path_of(name), number, bytes)?;
    }
    let time = |command: &mut Command| {
        rustix::fs::sync();
        let seconds = timed(command.args(&names).current_dir(commands.work()))?;
        for name in &names {
            let copy = path_of(&format!("{name}.o"));
            if fs::read(&copy)? != fs::read(path_of(name))? {
                return Err(io::Error::other(format!("the copy of {name} is wrong")));
            }
            fs::remove_file(copy)?;
        }
        Ok(seconds)
    };
    let command_line = r#"printf '%s\n' "$@" | xargs -P2 -I{} cp {} {}.o"#;
    let mut xargs_times = Vec::new();
    let mut muster_times = Vec::new();
    for _ in 0..RUNS {
        xargs_times.push(time(Command::new("sh").args(["-c", command_line, "sh"]))?);
        muster_times
            .push(time(&mut commands.command("run -q -j 2 --output {}.o -- cp {} {}.o :::"))?);
    }
    (names.iter()).try_for_each(|name| fs::remove_file(path_of(name)))?;
    Ok(median(muster_times) / median(xargs_times))
}

/// Returns a worker's disk usage relative to the size of an input that every slot reads. The cache
/// is too small for one copy per slot.
fn disk_ratio(commands: &BenchCommands, address: &str) -> io::Result<f64> {
    write_file(&commands.work().join("database"), 0, DATABASE_BYTES)?;
    let state = commands.work().join("worker");
    let options = format!("--cores {SLOTS} --cache 100M --share none --state-dir worker");
    let worker = commands.start(&format!("worker {address} {options}"))?;
    let command_line =
        format!("run -q --master {address} --input database --array 1-{SLOTS} -- sh -c");
    timed(commands.command(&command_line).arg("sleep 3; head -c {} database"))?;
    let bytes = disk_bytes(&state)?;
    drop(worker);
    fs::remove_dir_all(&state)?;
    Ok(bytes as f64 / DATABASE_BYTES as f64)
}

/// Returns the seconds that each additional task takes when all tasks read a directory that the
/// worker has already cached.
fn seconds_per_extra_task(
    commands: &BenchCommands,
    address: &str,
    overlay: &str,
) -> io::Result<f64> {
    let _worker = commands.start(&format!("worker {address} --cores 1 --overlay {overlay}"))?;
    let time = |tasks: u32| {
        let command_line =
            format!("run -q --master {address} --input tree --array 1-{tasks} -- sh -c");
        timed(commands.command(&command_line).arg("head -c {} tree/0/0"))
    };
    // The first run only fills the worker's cache.
    time(1)?;
    median_of_runs(|| Ok((time(1 + EXTRA_TASKS)? - time(1)?).max(0.0) / f64::from(EXTRA_TASKS)))
}

fn median_of_runs(mut run: impl FnMut() -> io::Result<f64>) -> io::Result<f64> {
    (0..RUNS).map(|_| run()).collect::<io::Result<_>>().map(median)
}

/// Writes a file of pseudo-random bytes, with `seed` as the seed.
fn write_file(path: &Path, seed: u32, bytes: usize) -> io::Result<()> {
    let mut contents = vec![0; bytes];
    let mut hasher = blake3::Hasher::new();
    (hasher.update(&seed.to_le_bytes()).finalize_xof()).fill(&mut contents);
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(path, contents)
}

/// Returns the disk usage of a directory tree, counting hard-linked files once.
fn disk_bytes(dir: &Path) -> io::Result<u64> {
    let mut pending = vec![PathBuf::from(dir)];
    let mut seen = BTreeSet::new();
    let mut bytes = 0;
    while let Some(path) = pending.pop() {
        // Skip entries that have disappeared, because a slot may still be cleaning up.
        let Ok(metadata) = path.symlink_metadata() else {
            continue;
        };
        bytes += u64::from(seen.insert(metadata.ino())) * metadata.blocks() * 512;
        if metadata.is_dir() {
            pending
                .extend(path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()));
        }
    }
    if seen.is_empty() {
        return Err(io::ErrorKind::NotFound.into());
    }
    Ok(bytes)
}

/// Number of runs per measurement. The median is reported.
const RUNS: usize = 3;
const SLOTS: u32 = 32;
const DATABASE_BYTES: usize = 50_000_000;
/// Number of additional tasks over which the time per task is averaged.
const EXTRA_TASKS: u32 = 40;
