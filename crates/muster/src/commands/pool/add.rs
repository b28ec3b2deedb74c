//! `muster pool add`: defines a pool.

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::path::PathBuf;

use clap::Args;
use muster_client::FileError;
use muster_node::pools::{PoolDir, describe};
use muster_pool::{BatchSystem, Definition, Desired};
use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_transport::clock::wall_ms;

use super::{PoolError, Site, SiteArgs, ask_for_job, note_missing_foreman};
use crate::args::PersonArgs;
use crate::args::values::{parse_cores, parse_memory, parse_name, parse_span};
use crate::output::print;

/// Keep workers running as long as tasks wait for them
#[derive(Args, Debug)]
pub struct AddArgs {
    /// Where they run: slurm, gridengine (or sge), htcondor (or condor), ssh, local, or command for another system
    #[arg(value_name = "SYSTEM")]
    system: String,
    /// The hosts, for ssh
    #[arg(value_name = "HOST")]
    hosts: Vec<String>,
    #[command(flatten)]
    site: SiteArgs,
    /// Name of the pool [default: that of the system]
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    /// Workers at most, those in the queue included [default: 10; on hosts, one for each]
    #[arg(long, value_name = "N")]
    max_workers: Option<u32>,
    /// Workers at least, whether tasks wait or not
    #[arg(long, value_name = "N", default_value_t = 0)]
    min_workers: u32,
    /// Jobs in the batch queue at a time; more if it is slow
    #[arg(long, value_name = "N", default_value_t = 2)]
    backlog: u32,
    /// Time after which a job that has not started is cancelled, and other pools get their turn
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = parse_span)]
    max_queue_time: Span,
    /// Time limit of each job
    #[arg(long, value_name = "TIME", value_parser = parse_span)]
    time_limit: Option<Span>,
    /// Time without a task after which a worker leaves
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse_span)]
    idle_timeout: Span,
    /// Cores of each worker [default: as many as a waiting task needs; on hosts, all]
    #[arg(long, value_parser = parse_cores)]
    cores: Option<u32>,
    /// Memory of each worker [default: as much as waiting tasks ask for; on hosts, all]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    memory: Option<u64>,
    /// GPUs of each worker [default: as many as a waiting task needs; on hosts, all]
    #[arg(long, value_name = "N")]
    gpus: Option<u32>,
    /// Feature of each worker, such as a licence, for the tasks that need it; may be repeated
    #[arg(long = "feature", value_name = "NAME", value_parser = parse_name)]
    features: Vec<String>,
    /// Never ask the batch system for memory
    #[arg(long, conflicts_with = "memory")]
    no_memory: bool,
    /// Shell command before each worker starts, such as `module load gcc`
    #[arg(long, value_name = "COMMAND")]
    prolog: Option<String>,
    /// Shell command after each worker has ended
    #[arg(long, value_name = "COMMAND")]
    epilog: Option<String>,
    /// Command that runs each worker, such as `apptainer exec img.sif`
    #[arg(long, value_name = "COMMAND")]
    wrap: Option<String>,
    /// Directory that the nodes see, for the program, scripts and outputs of jobs [default: the foreman's state directory]
    #[arg(long, value_name = "DIR")]
    job_dir: Option<PathBuf>,
    /// Address at which workers reach the foreman [default: this host's]
    #[arg(long, value_name = "HOST[:PORT]")]
    address: Option<String>,
    /// For `command`: submits {script} and prints the job's number
    #[arg(long, value_name = "COMMAND", requires_all = ["list", "cancel"])]
    submit: Option<String>,
    /// For `command`: prints a line with the name or number of each job
    #[arg(long, value_name = "COMMAND")]
    list: Option<String>,
    /// For `command`: cancels the job {id}
    #[arg(long, value_name = "COMMAND")]
    cancel: Option<String>,
    #[command(flatten)]
    person: PersonArgs,
    /// Options for sbatch, qsub, condor_submit or ssh
    #[arg(last = true, value_name = "OPTION")]
    options: Vec<String>,
}

/// Defines a pool, which its site's foreman begins to keep.
pub fn add(args: &AddArgs) -> Result<ExitCode, CommandError> {
    let site = args.site()?;
    let system = args.system()?;
    let hosts = system.hosts().map(|hosts| hosts.len() as u32);
    let name = args.name.clone();
    let name = name.unwrap_or_else(|| system.name().to_owned());
    let dir = PoolDir::new(&site.pools(), &name);
    if dir.exists() {
        return Err(PoolError::Exists(name).into());
    }
    if name.len() > NAME_BYTES_MAX {
        let refusal = format!("the name of a pool has at most {NAME_BYTES_MAX} letters");
        return Err(PoolError::BadOption(refusal).into());
    }
    let max_workers = args.max_workers.or(hosts).unwrap_or(MAX_WORKERS);
    if args.min_workers > max_workers {
        let refusal = format!("--min-workers is more than --max-workers, which is {max_workers}");
        return Err(PoolError::BadOption(refusal).into());
    }
    let to_ms = |span: Span| span.0 / 1_000;
    let definition = Definition {
        id: format!("{:06x}", wall_ms() & 0xff_ffff),
        system,
        min_workers: args.min_workers,
        max_workers,
        backlog: args.backlog,
        queue_time_ms: to_ms(args.max_queue_time),
        time_limit_ms: args.time_limit.map(to_ms),
        idle_ms: to_ms(args.idle_timeout),
        cores_milli: args.cores.map(|cores| cores.div_ceil(1_000) * 1_000),
        memory_bytes: args.memory,
        gpus: args.gpus,
        no_memory: args.no_memory,
        prolog: args.prolog.clone(),
        features: args.features.clone(),
        epilog: args.epilog.clone(),
        wrap: args.wrap.clone(),
        options: args.options.clone(),
        environment: environment(),
        job_dir: args.job_dir()?,
        parent: args.address.clone(),
        desired: Desired::Running,
        resumed: 0,
        person: args.person.person(&site.parent()?.keys)?,
        name,
    };
    let answers = ask_for_job(&site, &dir, &definition)?;
    if !answers.is_empty() && answers.iter().all(|ran| ran.code != Some(0)) {
        dir.discard(&definition)?;
        let answers: Vec<String> = answers.iter().map(describe).collect();
        return Err(PoolError::Refused(answers.concat().trim_end().to_owned()).into());
    }
    dir.define(&definition)?;
    dir.mark_tried();
    note_missing_foreman(&site);
    let name = &definition.name;
    print(&format!(
        "pool {name} starts up to {max_workers} worker(s) when tasks wait: muster pool show {name}\n"
    ))
}

impl AddArgs {
    /// Returns the named site, or the only one whose foreman runs here, or has run.
    fn site(&self) -> Result<Site, CommandError> {
        let mut sites = self.site.sites()?;
        sites.retain(|site| site.state_dir.exists());
        if sites.iter().filter(|site| site.lock().is_none()).count() == 1 {
            sites.retain(|site| site.lock().is_none());
        }
        let names: Vec<String> = sites.iter().map(|site| site.name.clone()).collect();
        match (sites.pop(), names.len()) {
            (Some(site), 1) => Ok(site),
            (None, _) => {
                let named = self.site.site.as_deref().unwrap_or("NAME");
                Err(PoolError::NoForeman(named.to_owned()).into())
            }
            (Some(_), _) => Err(PoolError::NoSite(names.join(", ")).into()),
        }
    }

    fn job_dir(&self) -> Result<Option<String>, FileError> {
        let Some(dir) = &self.job_dir else {
            return Ok(None);
        };
        let dir = fs::canonicalize(dir).map_err(|source| FileError::new(dir, source))?;
        Ok(Some(dir.to_string_lossy().into_owned()))
    }

    fn system(&self) -> Result<BatchSystem, PoolError> {
        let system = match self.system.as_str() {
            "slurm" => BatchSystem::Slurm,
            "gridengine" | "sge" | "uge" => BatchSystem::GridEngine,
            "htcondor" | "condor" => BatchSystem::HtCondor,
            "local" => BatchSystem::Local,
            "ssh" if self.hosts.is_empty() => {
                let refusal = "ssh needs hosts: muster pool add ssh node1 node2";
                return Err(PoolError::BadOption(refusal.to_owned()));
            }
            "ssh" => BatchSystem::Ssh {
                hosts: self.hosts.clone(),
            },
            "command" => {
                let given = |option: &Option<String>| {
                    let refusal = "a pool of another system needs --submit, --list and --cancel";
                    let missing = || PoolError::BadOption(refusal.to_owned());
                    option.clone().ok_or_else(missing)
                };
                BatchSystem::Command {
                    submit: given(&self.submit)?,
                    list: given(&self.list)?,
                    cancel: given(&self.cancel)?,
                }
            }
            other => {
                return Err(PoolError::BadOption(format!(
                    "{other:?} is none of slurm, gridengine, htcondor, ssh, local and command"
                )));
            }
        };
        let has_hosts = matches!(system, BatchSystem::Ssh { .. });
        let wrong = self.hosts.iter().find(|host| host.starts_with('-'));
        match wrong.or(self.hosts.first()) {
            Some(host) if !has_hosts => Err(PoolError::BadOption(format!(
                "only ssh takes hosts; options for the batch system follow `--`: -- {host}"
            ))),
            Some(host) if host.starts_with('-') => {
                Err(PoolError::BadOption(format!("{host} is no host")))
            }
            Some(_) | None => Ok(system),
        }
    }
}

/// Returns the variables by which the commands of batch systems find their servers.
fn environment() -> BTreeMap<String, String> {
    let prefixes = ["SLURM_", "SGE_", "CONDOR_", "_CONDOR_", "PBS_", "LSF_"];
    let names = ["PATH", "LD_LIBRARY_PATH", "SSH_AUTH_SOCK"];
    let is_needed = |name: &str| {
        // Those of a job are not those of other jobs.
        let of_job = name.starts_with("SLURM_JOB") || name == "PBS_JOBID";
        !of_job && (names.contains(&name) || prefixes.iter().any(|start| name.starts_with(start)))
    };
    env::vars().filter(|(name, _)| is_needed(name)).collect()
}

/// Workers at most if the user says nothing: few enough to be no trouble on a shared cluster.
const MAX_WORKERS: u32 = 10;
/// The name of a worker has it, an identifier and a number.
const NAME_BYTES_MAX: usize = 32;
