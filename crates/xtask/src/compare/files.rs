//! `cargo xtask compare --files`: times the same file-heavy workload with `cp`, Muster and similar
//! systems.
//!
//! Each task reads one large shared file and one small file of its own, and returns a small file.
//! The workers are grouped into sites, which all run on this machine.
//!
//! The baseline runs one `cp` process per core, and makes the same copies as a real deployment. The
//! shared file goes to each site, and from there to each worker. A task's own file goes through its
//! site and worker into a sandbox, and the output takes the same way back. The baseline has no
//! queue, network, hashing or journal. A second baseline, `fs::copy`, makes the same copies without
//! starting processes.
//!
//! Muster's daemons are started before timing begins, with empty caches in each round. The workers
//! of a site share files on disk, while sites use the network. All systems run as an ordinary
//! (unprivileged) user, and all outputs are compared byte by byte.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};

use super::server::sync_disks;
use super::{ROUNDS, muster, scratch};
use crate::{cargo, parse_numeric_options};

mod cctools;
mod copies;
mod federation;
mod load;
mod ordinary;
mod table;

use load::FileWorkload;

/// A system under test.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contender {
    /// The baseline with `cp` processes.
    Cp,
    /// The baseline with `fs::copy`.
    Copy,
    Muster,
    WorkQueue,
    WorkQueueForemen,
    TaskVine,
}

impl Contender {
    const ALL: [Self; 6] = [
        Self::Cp,
        Self::Copy,
        Self::Muster,
        Self::WorkQueue,
        Self::WorkQueueForemen,
        Self::TaskVine,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Cp => "cp",
            Self::Copy => "fs::copy",
            Self::Muster => "Muster",
            Self::WorkQueue => "Work Queue, direct",
            Self::WorkQueueForemen => "Work Queue, foremen",
            Self::TaskVine => "TaskVine, direct",
        }
    }

    /// Builds, installs or locates the system.
    ///
    /// # Errors
    /// Fails if the system is not available on this machine.
    fn prepare(self) -> Result<()> {
        match self {
            Self::Cp | Self::Copy => Ok(()),
            Self::Muster if ordinary::inherited_binary_path().is_some() => Ok(()),
            Self::Muster => muster::prepare(),
            Self::WorkQueue | Self::WorkQueueForemen => cctools::prepare_work_queue(),
            Self::TaskVine => cctools::prepare_task_vine(),
        }
    }

    /// Runs the workload once. The inputs are in `folder/work`, where the outputs must end up too.
    fn measure(self, load: &FileWorkload, folder: &Path) -> Result<Measurement> {
        match self {
            Self::Cp => copies::measure(load, folder, copies::Tool::Program),
            Self::Copy => copies::measure(load, folder, copies::Tool::Call),
            Self::Muster => federation::measure(load, folder),
            Self::WorkQueue => cctools::measure(load, folder, cctools::Topology::Direct),
            Self::WorkQueueForemen => cctools::measure(load, folder, cctools::Topology::Foremen),
            Self::TaskVine => cctools::measure(load, folder, cctools::Topology::TaskVine),
        }
    }
}

/// The measurements of one run.
struct Measurement {
    seconds: f64,
    /// The bytes that the master sent to a site, divided by the size of the site's inputs. The
    /// ideal is 1. For Muster this is the highest ratio of any site; for other systems it covers
    /// all sites together. `None` if the system has no master.
    sent_ratio: Option<f64>,
}

/// One table row.
struct Entry {
    contender: Contender,
    rounds: Vec<Measurement>,
    /// Whether the system has failed, in which case later rounds skip it.
    failed: bool,
}

/// Prepares and runs the comparison. If started by root, reruns itself as an unprivileged user.
pub fn run(options: &[&str]) -> Result<ExitCode> {
    let defaults = [
        ("--tasks", 500),
        ("--shared-mib", 64),
        ("--own-kib", 64),
        ("--sites", 2),
        ("--workers", 4),
    ];
    let [tasks, shared_mib, own_kib, sites, workers] = parse_numeric_options(options, defaults)?;
    // This is `Some` only in the unprivileged rerun.
    let inherited_binary = ordinary::inherited_binary_path();
    let muster = inherited_binary.clone().map_or_else(cargo::release_binary, Ok)?;
    let folder = scratch(&muster)?.join("files");
    if inherited_binary.is_none() {
        // Build and install before dropping privileges. Systems that cannot be installed are
        // reported later.
        Contender::Muster.prepare()?;
        let _ = Contender::WorkQueue.prepare();
        recreate_dir(&folder)?;
        if ordinary::is_root()? {
            if !ordinary::rerun_unprivileged(&muster, &folder)? {
                return Ok(ExitCode::FAILURE);
            }
            fs::remove_dir_all(&folder)?;
            return Ok(ExitCode::SUCCESS);
        }
    }
    let load = FileWorkload {
        tasks,
        shared_bytes: shared_mib << 20,
        own_bytes: own_kib << 10,
        sites,
        workers_per_site: workers,
        scratch: folder.join("turns"),
        muster,
    };
    ensure!(load.own_bytes <= load.shared_bytes, "--own-kib must not exceed the shared file");
    recreate_dir(&load.scratch)?;
    ordinary::spread_subdirectories(&load.scratch);
    load.create_inputs()?;
    compare(&load)
}

/// Runs all rounds and prints the table.
fn compare(load: &FileWorkload) -> Result<ExitCode> {
    let mut entries = Vec::new();
    for contender in Contender::ALL {
        match contender.prepare() {
            Ok(()) => entries.push(Entry { contender, rounds: Vec::new(), failed: false }),
            Err(error) => eprintln!("skipped {}: {error:#}", contender.name()),
        }
    }
    for round in 1..=ROUNDS {
        eprintln!("round {round} of {ROUNDS}");
        for entry in entries.iter_mut().filter(|entry| !entry.failed) {
            run_once(entry, load, round);
        }
    }
    print!("{}", table::format_table(load, &entries));
    if entries.iter().any(|entry| entry.failed) {
        return Ok(ExitCode::FAILURE);
    }
    fs::remove_dir_all(&load.scratch)?;
    Ok(ExitCode::SUCCESS)
}

/// Runs one round for a system. After a failure, its directory is kept for debugging.
fn run_once(entry: &mut Entry, load: &FileWorkload, round: usize) {
    let name = entry.contender.name();
    let folder = format!("{round}-{}", name.replace([' ', ',', ':'], "-"));
    let folder = load.scratch.join(folder);
    match measure_and_check(entry.contender, load, &folder) {
        Ok(measurement) => {
            eprintln!("  {name}: {:.2} s", measurement.seconds);
            entry.rounds.push(measurement);
        }
        Err(error) => {
            eprintln!("  {name} failed: {error:#}; see {}", folder.display());
            entry.failed = true;
        }
    }
}

fn measure_and_check(
    contender: Contender,
    load: &FileWorkload,
    folder: &Path,
) -> Result<Measurement> {
    let work = folder.join("work");
    recreate_dir(&work)?;
    load.link_inputs(&work)?;
    sync_disks()?;
    let measurement = contender.measure(load, folder)?;
    load.check(&work)?;
    remove_large_files(folder)?;
    Ok(measurement)
}

/// Removes the large files below `folder`. The many small files are kept until the comparison ends.
///
/// Removing the small files earlier would slow down the next system. For a few minutes, ext4
/// searches past recently freed inodes whenever it creates a file.
fn remove_large_files(folder: &Path) -> Result<()> {
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            if metadata.is_dir() {
                folders.push(entry.path());
            } else if metadata.len() > SMALL_BYTES_MAX {
                fs::remove_file(entry.path())?;
            }
        }
    }
    Ok(())
}

/// Files up to this size are not removed between runs.
const SMALL_BYTES_MAX: u64 = 1 << 20;

/// Creates an empty directory, deleting any previous contents.
pub fn recreate_dir(folder: &PathBuf) -> Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("{} remains", folder.display()));
        }
        Ok(()) | Err(_) => {}
    }
    fs::create_dir_all(folder).with_context(|| format!("{} cannot be made", folder.display()))
}
