//! Runs the file transfer benchmark on Work Queue and TaskVine, two schedulers from the cctools
//! suite. `makeflow` drives both with one rule per task, and acts as their *manager*, which is
//! their word for a master.
//!
//! Work Queue comes from Debian's package. Debian does not package TaskVine, so it is measured only
//! if `vine_worker` is in `PATH`, next to a `makeflow` of the same release. The cctools sources
//! build with gcc in a minute. Put that installation at the end of `PATH`, because its executables
//! have the same names as Debian's.
//!
//! As with Muster, start-up is not timed. All rules depend on a first rule that lasts long enough
//! for every worker to connect, and the clock starts when that rule finishes.

use std::env;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::super::server::{NetworkNamespace, ObservedProcess};
use super::super::work_queue;
use super::Measurement;
use super::load::{FileWorkload, input, output};
use crate::clock::Stopwatch;

/// Which system to run, and in which topology.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Topology {
    /// Work Queue, with all workers connected to the manager.
    Direct,
    /// Work Queue, with one foreman per site.
    Foremen,
    /// TaskVine, with all workers connected to the manager. TaskVine has no foremen, but its
    /// workers transfer files to each other.
    TaskVine,
}

/// Installs Work Queue if it is missing and this user is root.
pub fn prepare_work_queue() -> Result<()> {
    work_queue::prepare()?;
    let makeflow_dir = find_in_path("makeflow")?;
    ensure!(
        !makeflow_dir.join("vine_worker").is_file(),
        "{} is before Debian's makeflow in the path, and belongs behind it",
        makeflow_dir.display()
    );
    NetworkNamespace::new().map(drop)
}

/// Checks that TaskVine is installed.
pub fn prepare_task_vine() -> Result<()> {
    let makeflow = vine_folder()?.join("makeflow");
    let help = Command::new(&makeflow).arg("--help").output();
    let help = help.with_context(|| format!("there is no {}", makeflow.display()))?;
    let help = String::from_utf8_lossy(&help.stdout).into_owned();
    ensure!(help.contains("vine,"), "the makeflow beside vine_worker knows nothing of TaskVine");
    NetworkNamespace::new().map(drop)
}

/// Returns the directory in which TaskVine is installed.
fn vine_folder() -> Result<PathBuf> {
    find_in_path("vine_worker")
}

/// Returns the first directory in `PATH` that contains `program`.
fn find_in_path(program: &str) -> Result<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .find(|folder| folder.join(program).is_file())
        .with_context(|| format!("there is no {program} in the path"))
}

impl Topology {
    /// Returns the duration of the first rule in seconds. A foreman reports its workers' resources
    /// to the manager only every 5 s, so the rule lasts a little more than two such intervals.
    fn startup_delay_s(self) -> u64 {
        match self {
            Self::Direct | Self::TaskVine => 1,
            Self::Foremen => 12,
        }
    }

    /// Returns the path of the manager's statistics log.
    fn log_path(self) -> &'static str {
        match self {
            Self::Direct | Self::Foremen => "flow.mf.wqlog",
            Self::TaskVine => "vine-run-info/most-recent/vine-logs/performance",
        }
    }
}

/// Times the workload from the moment all workers have connected until makeflow has every output.
pub fn measure(load: &FileWorkload, folder: &Path, topology: Topology) -> Result<Measurement> {
    let work = folder.join("work");
    fs::write(work.join("flow.mf"), makeflow_rules(load, topology.startup_delay_s()))?;
    let namespace = NetworkNamespace::new()?;
    let mut manager = namespace.start(&work, &as_strs(&manager_command(topology)?))?;
    let port = manager.wait_for_output("listening for workers on port ")?;
    let (foreman_processes, ports) = match topology {
        Topology::Direct | Topology::TaskVine => (Vec::new(), vec![port]),
        Topology::Foremen => start_foremen(&namespace, load, folder, &port)?,
    };
    let mut workers: Vec<ObservedProcess> = Vec::new();
    for number in 0..load.sites * load.workers_per_site {
        let home = folder.join(format!("worker.{number}"));
        fs::create_dir(&home)?;
        let port = &ports[(number / load.workers_per_site) as usize % ports.len()];
        workers.push(namespace.start(&home, &as_strs(&worker_command(topology, port)?))?);
    }
    let mut pending_workers = workers.iter_mut();
    pending_workers
        .try_for_each(|worker| worker.wait_for_output("connected to manager").map(drop))?;
    manager.wait_for_output("job 1 completed")?;
    let stopwatch = Stopwatch::start();
    manager.finish().context("makeflow")?;
    let seconds = stopwatch.elapsed().as_secs_f64();
    drop((workers, foreman_processes));
    let log = fs::read_to_string(work.join(topology.log_path()));
    let sent = bytes_sent(&log.context("the manager has left no log")?)?;
    let required_bytes = load.sites * load.shared_bytes + load.tasks * load.own_bytes;
    Ok(Measurement { seconds, sent_ratio: Some(sent as f64 / required_bytes as f64) })
}

/// Returns the last value in the `bytes_sent` column of a manager's log. The log's first line is
/// `#` followed by the column names.
fn bytes_sent(log: &str) -> Result<u64> {
    let mut names = log.lines().next().unwrap_or_default().split_whitespace();
    let column = names.position(|name| name == "bytes_sent");
    // Subtract one for the `#`, which the data lines lack.
    let column = column.context("the manager's log has no bytes_sent")? - 1;
    let last = log.lines().last().unwrap_or_default();
    let bytes = last.split_whitespace().nth(column);
    Ok(bytes.context("the manager's log is cut short")?.parse()?)
}

/// Starts a foreman for each site, and returns the foremen and their ports.
fn start_foremen(
    namespace: &NetworkNamespace,
    load: &FileWorkload,
    folder: &Path,
    manager_port: &str,
) -> Result<(Vec<ObservedProcess>, Vec<String>)> {
    let mut foremen = Vec::new();
    let mut ports = Vec::new();
    for site in 0..load.sites {
        let home = folder.join(format!("site.{site}"));
        fs::create_dir(&home)?;
        // Start the foremen one at a time. Otherwise two may choose the same port, and one exits.
        let (foreman, port) = work_queue::start_foreman(namespace, &home, manager_port)?;
        foremen.push(foreman);
        ports.push(port);
    }
    Ok((foremen, ports))
}

fn manager_command(topology: Topology) -> Result<Vec<String>> {
    let (makeflow, kind) = match topology {
        Topology::Direct | Topology::Foremen => ("makeflow".to_owned(), "wq"),
        Topology::TaskVine => (vine_program("makeflow")?, "vine"),
    };
    Ok([&makeflow, "-T", kind, "-p", "0", "flow.mf"].map(str::to_owned).into())
}

fn worker_command(topology: Topology, port: &str) -> Result<Vec<String>> {
    let worker = match topology {
        Topology::Direct | Topology::Foremen => "work_queue_worker".to_owned(),
        Topology::TaskVine => vine_program("vine_worker")?,
    };
    let options = ["--cores", "1", "--single-shot", "-s", ".", "127.0.0.1", port];
    Ok([worker].into_iter().chain(options.map(str::to_owned)).collect())
}

/// Returns the path of `program` in the TaskVine installation.
fn vine_program(program: &str) -> Result<String> {
    Ok(vine_folder()?.join(program).display().to_string())
}

fn as_strs(owned: &[String]) -> Vec<&str> {
    owned.iter().map(String::as_str).collect()
}

fn makeflow_rules(load: &FileWorkload, startup_delay_s: u64) -> String {
    let mut text =
        format!("CORES=1\nMEMORY=10\nDISK=10\nready:\n\tsleep {startup_delay_s} && echo > ready\n");
    for task in 1..=load.tasks {
        let output_name = output(task);
        let input_name = input(task);
        let command = load.command(&task.to_string());
        let _ = write!(
            text,
            "{output_name}: {} {input_name} ready\n\t{command}\n",
            FileWorkload::SHARED
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::load::tests::small_workload;
    use super::*;

    #[test]
    fn task_rules_depend_on_ready_rule_and_both_inputs() {
        let mut load = small_workload("rules");
        load.tasks = 1;
        let rules = makeflow_rules(&load, 7);
        let (head, rest) = rules.split_once("ready:").unwrap();
        assert_eq!(head, "CORES=1\nMEMORY=10\nDISK=10\n");
        assert_eq!(
            rest,
            "\n\tsleep 7 && echo > ready\nout.1: shared.bin in.1 ready\n\ttail -q -c 512 shared.bin in.1 > out.1\n"
        );
    }

    #[test]
    fn bytes_sent_reads_the_last_log_line() {
        let log = "# timestamp bytes_sent bytes_received\n17 0 0\n18 4711 3\n";
        assert_eq!(bytes_sent(log).unwrap(), 4711);
        assert!(bytes_sent("# timestamp\n17\n").is_err());
        assert!(bytes_sent("# timestamp bytes_sent\n17\n").is_err());
    }
}
