//! `muster pool add`: defines a pool.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use muster_frontend::FileError;
use muster_frontend::describe::task_options::values::parse_resource;
use muster_node::pools::{PoolDir, describe, pool_variables};
use muster_pool::{BatchSystem, Definition};
use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::quantity::counted;
use muster_transport::clock::wall_ms;

use super::ec2::Ec2Args;
use super::{PoolError, Site, SiteArgs, ask_for_job, note_missing_foreman};
use crate::args::values::{parse_cores, parse_memory, parse_name, parse_span};
use crate::args::{PersonArgs, counted_resources};
use crate::output::print;
use crate::task_protection::ProtectionArgs;

/// Keep workers running as long as tasks wait for them
#[derive(Args, Debug)]
pub struct AddArgs {
    /// Where they run: slurm, pbs, gridengine (or sge), htcondor (or condor), ec2, ssh, local, or command for another system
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
    /// Workers at most, those in the queue included [default: 10; on hosts, one for each; with --nodes, one job]
    #[arg(long, value_name = "N")]
    max_workers: Option<u32>,
    /// Nodes of each job of Slurm or PBS. Each gets a worker, and the job ends when all are idle
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=NODES_MAX))]
    nodes: Option<u32>,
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
    /// Cores of each worker [default: as many as a waiting task needs; on hosts and with --nodes, all]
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
    /// Amount of a counted resource that each worker has; may be repeated
    #[arg(long, value_name = "NAME=N", value_parser = parse_resource)]
    resource: Vec<(String, u32)>,
    /// Disk that each worker offers [default: 100 GiB; with HTCondor, as much as waiting tasks ask for]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    disk: Option<u64>,
    /// Never ask the batch system for memory
    #[arg(long, conflicts_with = "memory")]
    no_memory: bool,
    /// Shell command before each worker starts, such as `module load gcc`; it runs in a login bash, and its failure ends the job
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
    /// Directory on the nodes for caches and sandboxes; may name variables of the job, as in '/local/$SLURM_JOB_ID' [default: MUSTER_SCRATCH, or else the node's own disk]
    #[arg(long, value_name = "DIR", value_parser = parse_scratch)]
    scratch: Option<String>,
    /// Addresses at which workers reach the foreman, with commas between them [default: this host's]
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
    #[command(flatten)]
    protection: ProtectionArgs,
    /// Options for sbatch, qsub, condor_submit, `aws ec2 run-instances` or ssh
    #[arg(last = true, value_name = "OPTION")]
    options: Vec<String>,
    #[command(flatten)]
    ec2: Ec2Args,
}

/// Defines a pool, which its site's foreman begins to keep.
pub fn add(args: &AddArgs) -> Result<ExitCode, CommandError> {
    let site = args.site()?;
    let definition = args.definition(&site)?;
    let (name, max_workers) = (&definition.name, definition.max_workers);
    let dir = PoolDir::new(&site.pools(), name);
    if dir.exists() {
        return Err(PoolError::Exists(name.clone()).into());
    }
    args.check(&definition).map_err(PoolError::BadOption)?;
    let answers = ask_for_job(&site, &dir, &definition)?;
    let refusals: Vec<String> = answers
        .iter()
        .filter(|ran| ran.code != Some(0))
        .map(describe)
        .collect();
    if !answers.is_empty() && refusals.len() == answers.len() {
        dir.discard(&definition)?;
        return Err(PoolError::Refused(refusals.concat().trim_end().to_owned()).into());
    }
    if !refusals.is_empty() {
        eprint!(
            "muster: warning: no worker can start on {} of the hosts at present:\n{}",
            refusals.len(),
            refusals.concat()
        );
    }
    dir.define(&definition)?;
    dir.mark_tried();
    note_missing_foreman(&site);
    note_loopback(&site, &definition)?;
    print(&format!(
        "pool {name} starts up to {workers} when tasks wait: muster pool show {name}\n",
        workers = counted(max_workers, "worker")
    ))
}

/// Warns if workers on other hosts will be told an address that leads to their own host.
fn note_loopback(site: &Site, definition: &Definition) -> Result<(), CommandError> {
    let parent = site.parent()?.parent_for(definition);
    let is_loopback = parent
        .parse()
        .is_ok_and(|address: SocketAddr| address.ip().is_loopback());
    if is_loopback && definition.parent.is_none() && definition.system != BatchSystem::Local {
        eprintln!(
            "muster: warning: the foreman's only known address is {parent}, which other hosts \
             cannot reach; give a reachable one with --address"
        );
    }
    Ok(())
}

impl AddArgs {
    fn definition(&self, site: &Site) -> Result<Definition, CommandError> {
        let system = self.system()?;
        let hosts = system.hosts().map(|hosts| hosts.len() as u32);
        let name = self.name.as_deref().unwrap_or(system.name());
        let usual = Definition::new(name, &format!("{:06x}", wall_ms() & 0xff_ffff), system);
        let to_ms = |span: Span| span.0 / 1_000;
        Ok(Definition {
            nodes: self.nodes,
            min_workers: self.min_workers,
            max_workers: self
                .max_workers
                .or(hosts)
                .or(self.nodes.filter(|nodes| *nodes > 1))
                .unwrap_or(usual.max_workers),
            backlog: self.backlog,
            queue_time_ms: to_ms(self.max_queue_time),
            time_limit_ms: self.time_limit.map(to_ms),
            idle_ms: to_ms(self.idle_timeout),
            cores_milli: self.cores.map(|cores| cores.div_ceil(1_000) * 1_000),
            memory_bytes: self.memory,
            gpus: self.gpus,
            disk_bytes: self.disk,
            counted: counted_resources(&self.resource)?,
            no_memory: self.no_memory,
            prolog: self.prolog.clone(),
            features: self.features.clone(),
            epilog: self.epilog.clone(),
            wrap: self.wrap.clone(),
            options: self.options.clone(),
            environment: pool_variables(&usual.system),
            job_dir: self.job_dir()?,
            scratch: self.scratch.clone().or_else(|| {
                muster_frontend::records::dirs::named_scratch()?
                    .into_os_string()
                    .into_string()
                    .ok()
            }),
            parent: self.address.clone(),
            protection: self.protection.to_options(),
            person: self.person.person(&site.parent()?.keys)?,
            ..usual
        })
    }

    /// Refuses options that contradict each other or the batch system.
    fn check(&self, definition: &Definition) -> Result<(), String> {
        let (system, max_workers) = (&definition.system, definition.max_workers);
        if definition.name.len() > NAME_BYTES_MAX {
            Err(format!(
                "the name of a pool may have at most {NAME_BYTES_MAX} letters"
            ))
        } else if self.min_workers > max_workers {
            Err(format!(
                "--min-workers is more than --max-workers, which is {max_workers}"
            ))
        } else if self.nodes.is_some() && !matches!(system, BatchSystem::Slurm | BatchSystem::Pbs) {
            Err("only slurm and pbs take --nodes".to_owned())
        } else if self.nodes > Some(max_workers) {
            Err(format!(
                "each node has a worker, so --max-workers ({max_workers}) must be at least --nodes"
            ))
        } else if self.ec2.is_given() && !matches!(system, BatchSystem::Ec2(_)) {
            Err("only ec2 takes --program-url, --program-sha256, --spot and --tag".to_owned())
        } else {
            definition.check_options()
        }
    }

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

    fn system(&self) -> Result<BatchSystem, CommandError> {
        let system = match self.system.as_str() {
            "slurm" => BatchSystem::Slurm,
            "gridengine" | "sge" | "uge" => BatchSystem::GridEngine,
            "htcondor" | "condor" => BatchSystem::HtCondor,
            "pbs" | "openpbs" | "pbspro" => BatchSystem::Pbs,
            "ec2" => BatchSystem::Ec2(self.ec2.settings()?),
            "local" => BatchSystem::Local,
            "ssh" if self.hosts.is_empty() => {
                let refusal = "ssh needs hosts: muster pool add ssh node1 node2";
                return Err(PoolError::BadOption(refusal.to_owned()).into());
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
                    "{other:?} is none of slurm, pbs, gridengine, htcondor, ec2, ssh, \
                     local and command"
                ))
                .into());
            }
        };
        let has_hosts = matches!(system, BatchSystem::Ssh { .. });
        let wrong = self.hosts.iter().find(|host| host.starts_with('-'));
        match wrong.or(self.hosts.first()) {
            Some(host) if !has_hosts => Err(PoolError::BadOption(format!(
                "only ssh takes hosts; options for the batch system follow `--`: -- {host}"
            ))
            .into()),
            Some(host) if host.starts_with('-') => {
                Err(PoolError::BadOption(format!("{host} is not a host name")).into())
            }
            Some(_) | None => Ok(system),
        }
    }
}

/// Makes a directory absolute, unless it begins with a variable. Only the nodes need to have it.
fn parse_scratch(text: &str) -> std::io::Result<String> {
    Ok(if text.starts_with('$') {
        text.to_owned()
    } else {
        std::path::absolute(text)?.to_string_lossy().into_owned()
    })
}

/// More than the largest machines give to one job.
const NODES_MAX: i64 = 16_384;
/// The name of a worker has it, an identifier and a number.
const NAME_BYTES_MAX: usize = 32;
