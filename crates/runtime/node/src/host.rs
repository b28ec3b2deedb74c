//! Detects what a worker needs to know about its host and its batch job: CPUs, features, disks and
//! the remaining time. Its cores and memory come from [`muster_host::machine`].

mod batch_program;
mod cpus;
mod features;
mod gpu_features;
mod node_disk;

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use muster_host::clock::wall_ms;
use muster_host::machine::{Grant, first_number, read_output, variable};
use muster_proto::text::quantity::parse_span;
use muster_proto::{Resources, Span};

pub use batch_program::{SLURM_COMMANDS, real_program, without_slurm_links};
pub use cpus::detect_topology;
pub use features::host_features;
pub use gpu_features::gpu_features;
pub use muster_worker::Pinning;
pub use node_disk::{job_scratch_dirs, temporary_dirs};

/// Returns the remaining time of this process's Slurm job, as it was when the job started. Recent
/// Slurm releases set `SLURM_JOB_END_TIME`; otherwise `squeue` is queried.
pub fn job_time_left() -> Option<Span> {
    let Some(end_time) = variable("SLURM_JOB_END_TIME") else {
        return ask_slurm_time_left();
    };
    let ends_ms = first_number(&end_time)?.checked_mul(1_000)?;
    Some(Span::millis(ends_ms.saturating_sub(wall_ms())))
}

/// Asks Slurm or PBS for the job's remaining time, which a suspension or an operator may have
/// changed.
pub fn ask_job_time_left() -> Option<Span> {
    ask_slurm_time_left().or_else(|| Grant::of_only_worker(Resources::default()).time_left)
}

fn ask_slurm_time_left() -> Option<Span> {
    let job = variable("SLURM_JOB_ID")?;
    let mut command = Command::new(real_program("squeue", None).ok()?);
    command.args(["--noheader", "--format=%L", "--jobs", &job]);
    parse_span(read_output(command, QUERY_TIMEOUT)?.trim()).ok()
}

/// Returns whether Grid Engine lists this process's job as suspended.
pub(crate) fn is_grid_engine_job_suspended() -> bool {
    let Some(job) = variable("NSLOTS").and(variable("JOB_ID")) else {
        return false;
    };
    // A job's `PATH` may lack Grid Engine's programs.
    let installed = variable("SGE_BINARY_PATH").map(|dir| PathBuf::from(dir).join("qstat"));
    let mut command =
        Command::new(installed.filter(|path| path.exists()).unwrap_or("qstat".into()));
    command.args(["-xml", "-s", "s"]);
    let element = format!("<JB_job_number>{job}</JB_job_number>");
    read_output(command, QUERY_TIMEOUT).is_some_and(|xml| xml.contains(&element))
}

/// Returns the id of this process's batch job, as the batch system displays it.
pub fn job_number() -> Option<String> {
    if let Some(path) = variable("_CONDOR_JOB_AD") {
        let ad = std::fs::read_to_string(path).ok()?;
        let field = |name| ad.lines().find_map(|line| line.strip_prefix(name));
        return Some(format!("{}.{}", field("ClusterId = ")?, field("ProcId = ")?));
    }
    let number = JOB_ID_VARIABLES.into_iter().find_map(variable);
    number.filter(|_| is_batch_job(&variable))
}

/// Returns whether this process runs inside a batch job.
pub fn is_in_batch_job() -> bool {
    is_batch_job(&variable)
}

/// The environment variables in which batch systems pass the job id.
const JOB_ID_VARIABLES: [&str; 5] =
    ["SLURM_JOB_ID", "JOB_ID", "PBS_JOBID", "LSB_JOBID", "FLUX_JOB_ID"];

/// Returns whether the environment read through `variable` belongs to a batch job.
pub(crate) fn is_batch_job(variable: &impl Fn(&str) -> Option<String>) -> bool {
    // Detect Grid Engine by `NSLOTS`, because unrelated programs also set `JOB_ID`.
    [
        "SLURM_JOB_ID",
        "PBS_JOBID",
        "LSB_JOBID",
        "FLUX_JOB_ID",
        "NSLOTS",
        "_CONDOR_MACHINE_AD",
        "_CONDOR_SCRATCH_DIR",
    ]
    .iter()
    .any(|name| variable(name).is_some())
}

/// Returns the temporary directory that the batch system has created for this job, if any.
fn job_scratch_dir(variable: &impl Fn(&str) -> Option<String>) -> Option<PathBuf> {
    let number = JOB_ID_VARIABLES.iter().find_map(|name| variable(name));
    let number = number.as_deref().map(|number| number.split('.').next().unwrap_or(number));
    // Use `TMPDIR` only if it contains the job id. Otherwise it is shared by all jobs.
    let job_tmpdir =
        variable("TMPDIR").filter(|dir| number.is_some_and(|number| dir.contains(number)));
    let dir = variable("_CONDOR_SCRATCH_DIR").or_else(|| variable("SLURM_TMPDIR")).or(job_tmpdir);
    dir.map(PathBuf::from).filter(|dir| dir.is_absolute())
}

/// Returns the current time in the zone given by `TZ`, or else in the host's zone.
pub fn local_now() -> ZonedDateTime {
    let now = Timestamp::from_millisecond(wall_ms().cast_signed());
    now.unwrap_or(Timestamp::MAX).to_zoned_datetime(TimeZone::system())
}

/// Takes a host-wide lock on `name` until this process exits, by binding an abstract Unix socket.
/// Returns `false` if the name is taken.
pub(crate) fn claim_name(name: &str) -> bool {
    let socket =
        SocketAddr::from_abstract_name(name).and_then(|address| UnixDatagram::bind_addr(&address));
    socket.map(std::mem::forget).is_ok()
}

/// How long a worker waits for the batch system before it continues without an answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    fn fake_env(variables: &[(&str, &str)]) -> impl Fn(&str) -> Option<String> {
        |name| {
            let found = variables.iter().find(|(key, _)| *key == name);
            found.map(|(_, value)| (*value).to_owned())
        }
    }

    #[test]
    fn job_scratch_dir_comes_from_the_batch_system() {
        let scratch_for = |variables: &[(&str, &str)]| job_scratch_dir(&fake_env(variables));
        let some_path = |path| Some(PathBuf::from(path));
        let tmp = ("TMPDIR", "/scratch/7");
        assert_eq!(scratch_for(&[("SLURM_JOB_ID", "7"), ("TMPDIR", "/tmp")]), None);
        assert_eq!(scratch_for(&[("PBS_JOBID", "7.head"), tmp]), some_path("/scratch/7"));
        assert_eq!(scratch_for(&[tmp]), None, "there is no job");
        for job in ["SLURM_JOB_ID", "JOB_ID", "PBS_JOBID", "LSB_JOBID"] {
            assert_eq!(scratch_for(&[(job, "7"), tmp]), some_path("/scratch/7"), "{job}");
        }
        assert_eq!(scratch_for(&[("SLURM_JOB_ID", "7")]), None);
        let condor = ("_CONDOR_SCRATCH_DIR", "/execute/dir_7");
        assert_eq!(scratch_for(&[condor, tmp]), some_path("/execute/dir_7"));
    }
}
