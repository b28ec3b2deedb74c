//! Detects the resources that this process may use: the allocation of its batch job, or the whole
//! host outside a job.

mod batch_program;
mod features;
mod gpu_features;
mod node_disk;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;
use std::{env, fs};

use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use muster_proto::Span;
use muster_proto::text::quantity::parse_span;
use muster_transport::clock::wall_ms;
use muster_transport::runtime::limits::spawn_thread;
use rustix::process::{Resource, getrlimit};

pub use batch_program::{SLURM_COMMANDS, real_program};
pub use features::host_features;
pub use gpu_features::gpu_features;
pub use node_disk::{job_scratch_dirs, temporary_dirs};

/// Returns the number of cores that this process may use.
pub fn cores() -> u32 {
    // Affinity and control groups.
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
    let cores = u32::try_from(cores).unwrap_or(u32::MAX);
    let job = BatchJob::of(&variable).cores.unwrap_or(u64::MAX);
    cores.min(u32::try_from(job).unwrap_or(u32::MAX)).max(1)
}

/// Returns the remaining time of this process's Slurm job, if known. Recent Slurm releases set
/// `SLURM_JOB_END_TIME`; otherwise `squeue` is queried.
pub fn job_time_left() -> Option<Span> {
    if let Some(ends) = variable("SLURM_JOB_END_TIME") {
        let ends_ms = first_number(&ends)?.checked_mul(1_000)?;
        return Some(Span::millis(ends_ms.saturating_sub(wall_ms())));
    }
    let job = variable("SLURM_JOB_ID")?;
    let (sender, answer) = mpsc::sync_channel(1);
    spawn_thread(move || {
        let mut command = Command::new(real_program("squeue", None).ok()?);
        command.args(["--noheader", "--format=%L", "--jobs", &job]);
        // If it took too long, nothing waits for this.
        command
            .output()
            .map(|output| sender.send(output.stdout))
            .ok()
    });
    let answer = answer.recv_timeout(ANSWER_TIMEOUT).ok()?;
    parse_span(String::from_utf8_lossy(&answer).trim()).ok()
}

/// Returns the number of the batch job of this process, as its batch system shows it.
pub fn job_number() -> Option<String> {
    if let Some(path) = variable("_CONDOR_JOB_AD") {
        let ad = std::fs::read_to_string(path).ok()?;
        let field = |name| ad.lines().find_map(|line| line.strip_prefix(name));
        return Some(format!(
            "{}.{}",
            field("ClusterId = ")?,
            field("ProcId = ")?
        ));
    }
    let number = JOB_NUMBERS.into_iter().find_map(variable);
    number.filter(|_| is_batch_job(&variable))
}

/// Whether this process belongs to a batch job.
pub fn is_in_batch_job() -> bool {
    is_batch_job(&variable)
}

/// The variables with the number of a batch job.
const JOB_NUMBERS: [&str; 4] = ["SLURM_JOB_ID", "JOB_ID", "PBS_JOBID", "LSB_JOBID"];

/// Whether these are the variables of a batch job.
pub(crate) fn is_batch_job(variable: &impl Fn(&str) -> Option<String>) -> bool {
    // Other programs set `JOB_ID`, too.
    [
        "SLURM_JOB_ID",
        "PBS_JOBID",
        "LSB_JOBID",
        "NSLOTS",
        "_CONDOR_MACHINE_AD",
        "_CONDOR_SCRATCH_DIR",
    ]
    .iter()
    .any(|name| variable(name).is_some())
}

fn scratch_of(variable: &impl Fn(&str) -> Option<String>) -> Option<PathBuf> {
    let number = JOB_NUMBERS.iter().find_map(|name| variable(name));
    let number = number
        .as_deref()
        .map(|number| number.split('.').next().unwrap_or(number));
    // One without the job's number is there for all jobs.
    let of_job = variable("TMPDIR").filter(|dir| number.is_some_and(|number| dir.contains(number)));
    let dir = variable("_CONDOR_SCRATCH_DIR")
        .or_else(|| variable("SLURM_TMPDIR"))
        .or(of_job);
    dir.map(PathBuf::from).filter(|dir| dir.is_absolute())
}

/// Returns the memory in bytes that this process may use.
pub fn memory_bytes() -> u64 {
    let info = rustix::system::sysinfo();
    let host = info.totalram.saturating_mul(u64::from(info.mem_unit));
    let limits = [
        BatchJob::of(&variable).memory_bytes,
        cgroup_memory_bytes(
            Path::new("/sys/fs/cgroup"),
            &fs::read_to_string("/proc/self/cgroup").unwrap_or_default(),
        ),
        getrlimit(Resource::As).current,
    ];
    limits.into_iter().flatten().fold(host, u64::min)
}

/// Returns the present time in the time zone of this process: that of `TZ`, or else the host's.
pub fn local_now() -> ZonedDateTime {
    let now = Timestamp::from_millisecond(wall_ms().cast_signed());
    now.unwrap_or(Timestamp::MAX)
        .to_zoned_datetime(TimeZone::system())
}

pub(crate) fn variable(name: &str) -> Option<String> {
    env::var(name).ok()
}

/// The resources of the batch job that this process belongs to.
#[derive(Debug, Default, PartialEq, Eq)]
struct BatchJob {
    cores: Option<u64>,
    memory_bytes: Option<u64>,
}

impl BatchJob {
    /// Reads the variables of Slurm, PBS, Grid Engine and HTCondor.
    fn of(variable: &impl Fn(&str) -> Option<String>) -> BatchJob {
        let number = |name| first_number(&variable(name)?);
        let megabytes = |count: u64| count.saturating_mul(1 << 20);
        if let Some(cores) = number("SLURM_CPUS_ON_NODE") {
            let per_core = number("SLURM_MEM_PER_CPU");
            let memory = number("SLURM_MEM_PER_NODE")
                .or(per_core.map(|memory| memory.saturating_mul(cores)))
                .filter(|memory| *memory > 0);
            return BatchJob {
                cores: Some(cores),
                memory_bytes: memory.map(megabytes),
            };
        }
        let of_pbs =
            variable("PBS_JOBID").and_then(|_| number("NCPUS").or_else(|| number("PBS_NUM_PPN")));
        // `NCPUS` has the threads of one MPI rank, and each rank has a core at least.
        let of_pbs = of_pbs.map(|cores| cores.max(pbs_ranks(variable).unwrap_or_default()));
        if let Some(cores) = variable("JOB_ID").and_then(|_| number("NSLOTS")).or(of_pbs) {
            return BatchJob {
                cores: Some(cores),
                memory_bytes: None,
            };
        }
        let machine = variable("_CONDOR_MACHINE_AD").map(PathBuf::from);
        let machine = machine.and_then(|path| fs::read_to_string(path).ok());
        machine.map_or_else(BatchJob::default, |text| BatchJob {
            cores: attribute(&text, "Cpus"),
            memory_bytes: attribute(&text, "Memory").map(megabytes),
        })
    }
}

/// Returns the MPI ranks of a job of PBS on this node: its lines in the job's list of nodes.
fn pbs_ranks(variable: &impl Fn(&str) -> Option<String>) -> Option<u64> {
    let list = fs::read_to_string(variable("PBS_NODEFILE")?).ok()?;
    let node = variable("PBS_NODENUM").map_or(Some(0), |it| it.parse().ok())?;
    let mut seen = std::collections::BTreeSet::new();
    let host = list.lines().filter(|it| seen.insert(*it)).nth(node)?;
    Some(list.lines().filter(|it| *it == host).count() as u64)
}

/// The time that Slurm may take to answer: a worker does not wait for it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the number at the start of a text such as `4(x2)`.
fn first_number(text: &str) -> Option<u64> {
    let end = text.find(|digit: char| !digit.is_ascii_digit());
    text[..end.unwrap_or(text.len())].parse().ok()
}

/// Returns a number of an HTCondor machine description, which has lines such as `Cpus = 4`.
fn attribute(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().filter_map(|line| line.split_once('='));
    let (_, value) = lines.find(|(known, _)| known.trim().eq_ignore_ascii_case(name))?;
    first_number(value.trim())
}

/// Returns the lowest memory limit among the cgroups in `groups` and their ancestors.
fn cgroup_memory_bytes(root: &Path, groups: &str) -> Option<u64> {
    let limit = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let file = match controllers {
            "" => "memory.max",
            // Version 1 has a tree for each set of controllers.
            list if list.split(',').any(|name| name == "memory") => "memory.limit_in_bytes",
            _ => return None,
        };
        let group = root.join(controllers).join(group);
        let dirs = group.ancestors().take_while(|dir| dir.starts_with(root));
        dirs.filter_map(|dir| first_number(&fs::read_to_string(dir.join(file)).ok()?))
            .min()
    };
    groups.lines().filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn among(variables: &[(&str, &str)]) -> impl Fn(&str) -> Option<String> {
        |name| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| (*value).to_owned())
        }
    }

    fn job(variables: &[(&str, &str)]) -> BatchJob {
        BatchJob::of(&among(variables))
    }

    #[test]
    fn the_memory_limit_is_read_from_cgroups_of_both_versions() {
        let root = tempfile::tempdir().expect("a directory");
        for (dir, file, limit) in [
            ("job", "memory.max", "7\n"),
            ("job/step", "memory.max", "max\n"),
            ("memory/job", "memory.limit_in_bytes", "9\n"),
        ] {
            fs::create_dir_all(root.path().join(dir)).expect("a directory");
            fs::write(root.path().join(dir).join(file), limit).expect("a file");
        }

        assert_eq!(cgroup_memory_bytes(root.path(), "0::/job/step"), Some(7));
        assert_eq!(
            cgroup_memory_bytes(root.path(), "5:cpu:/job\n4:memory:/job/step\n0::/"),
            Some(9)
        );
    }

    #[test]
    fn a_job_has_the_directory_that_its_batch_system_has_made() {
        let of = |variables: &[(&str, &str)]| scratch_of(&among(variables));
        let made = |path| Some(PathBuf::from(path));
        let tmp = ("TMPDIR", "/scratch/7");
        assert_eq!(of(&[("SLURM_JOB_ID", "7"), ("TMPDIR", "/tmp")]), None);
        assert_eq!(of(&[("PBS_JOBID", "7.head"), tmp]), made("/scratch/7"));
        assert_eq!(of(&[tmp]), None, "there is no job");
        for job in ["SLURM_JOB_ID", "JOB_ID", "PBS_JOBID", "LSB_JOBID"] {
            assert_eq!(of(&[(job, "7"), tmp]), made("/scratch/7"), "{job}");
        }
        assert_eq!(of(&[("SLURM_JOB_ID", "7")]), None);
        let condor = ("_CONDOR_SCRATCH_DIR", "/execute/dir_7");
        assert_eq!(of(&[condor, tmp]), made("/execute/dir_7"));
    }

    #[test]
    fn a_job_has_the_resources_that_its_batch_system_says() {
        let of = |cores, megabytes: Option<u64>| BatchJob {
            cores: Some(cores),
            memory_bytes: megabytes.map(|count| count << 20),
        };
        let slurm = ("SLURM_CPUS_ON_NODE", "4");
        assert_eq!(job(&[slurm]), of(4, None));
        assert_eq!(
            job(&[slurm, ("SLURM_MEM_PER_NODE", "512")]),
            of(4, Some(512))
        );
        assert_eq!(
            job(&[slurm, ("SLURM_MEM_PER_CPU", "100")]),
            of(4, Some(400))
        );
        // Without a limit, Slurm says 0.
        assert_eq!(job(&[slurm, ("SLURM_MEM_PER_NODE", "0")]), of(4, None));
        assert_eq!(job(&[("JOB_ID", "7"), ("NSLOTS", "2")]), of(2, None));
        assert_eq!(job(&[("PBS_JOBID", "7.head"), ("NCPUS", "3")]), of(3, None));
        assert_eq!(job(&[("NSLOTS", "2")]), BatchJob::default());
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("machine.ad");
        fs::write(&path, "TotalCpus = 16\nCpus = 3\nMemory = 2048\n").expect("a file");
        let path = path.to_str().expect("a plain path");
        assert_eq!(job(&[("_CONDOR_MACHINE_AD", path)]), of(3, Some(2_048)));
    }
}
