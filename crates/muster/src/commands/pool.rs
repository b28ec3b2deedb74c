//! `muster pool`: workers that come and go by themselves in the jobs of a batch system.
//!
//! These commands change and show the directories of pools below the state directory of a foreman, which keeps them.

mod add;
mod ec2;
mod list;
mod log;

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use clap::{Args, Subcommand};
use muster_frontend::FileError;
use muster_frontend::records::dirs;
use muster_node::catalog::addresses::any_address;
use muster_node::pools::{
    PoolDir, PoolParent, Ran, Submitter, describe, finish_removal, pools_of, trial,
};
use muster_pool::{Definition, Desired, Job, JobRequest};
use muster_proto::Role;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_store::DirLock;

use crate::defaults::FOREMAN_PORT;
use crate::output::print;

/// Keep workers running on Slurm, PBS, Grid Engine, HTCondor, EC2, ssh hosts or this host, as many as waiting tasks can use
#[derive(Subcommand, Debug)]
pub enum PoolCommand {
    Add(Box<add::AddArgs>),
    List(list::ListArgs),
    Show(list::ShowArgs),
    /// Start no more workers; those that run stay
    Pause(PoolArgs),
    /// Resume after a pause or a refusal, and forget the limits that were learned from workers
    Resume(PoolArgs),
    Remove(RemoveArgs),
    /// Ask the batch system whether it would take a job, and show its answer
    Try(PoolArgs),
    Log(log::LogArgs),
}

/// The site whose foreman keeps a pool.
#[derive(Args, Clone, Debug)]
pub struct SiteArgs {
    /// Site of the foreman that keeps the pool [default: the only one of this host]
    #[arg(long, value_name = "NAME", value_parser = crate::args::values::parse_name)]
    site: Option<String>,
    /// State directory of that foreman, if it has one of its own
    #[arg(long, value_name = "DIR", requires = "site")]
    state_dir: Option<PathBuf>,
}

/// A pool.
#[derive(Args, Debug)]
pub struct PoolArgs {
    /// Name of the pool
    name: String,
    #[command(flatten)]
    site: SiteArgs,
}

/// Cancel the jobs of a pool, and forget it when none is left
#[derive(Args, Debug)]
pub struct RemoveArgs {
    #[command(flatten)]
    pool: PoolArgs,
    /// Leave the jobs that there are; their workers leave when they have no tasks, those of --min-workers at their time limit
    #[arg(long)]
    keep_jobs: bool,
}

/// The foreman of a site, and the directory of its pools.
struct Site {
    name: String,
    state_dir: PathBuf,
}

/// Runs a command.
pub fn run(command: &PoolCommand) -> Result<ExitCode, CommandError> {
    match command {
        PoolCommand::Add(args) => add::add(args),
        PoolCommand::List(args) => list::list(args),
        PoolCommand::Show(args) => list::show(args),
        PoolCommand::Pause(args) => args.change(|definition| definition.desired = Desired::Paused),
        PoolCommand::Resume(args) => args.change(|definition| {
            definition.desired = Desired::Running;
            definition.resumed += 1;
        }),
        PoolCommand::Remove(args) => remove(args),
        PoolCommand::Try(args) => try_pool(args),
        PoolCommand::Log(args) => log::log(args),
    }
}

impl SiteArgs {
    /// Returns the sites that may be meant: the named one, or all of this host.
    fn sites(&self) -> Result<Vec<Site>, CommandError> {
        let foremen = dirs::state()?.join("foremen");
        if let Some(name) = &self.site {
            let own = self.state_dir.clone();
            let state_dir = own.unwrap_or_else(|| foremen.join(name));
            let name = name.clone();
            return Ok(vec![Site { name, state_dir }]);
        }
        let entries = std::fs::read_dir(&foremen).into_iter().flatten().flatten();
        let sites = entries.map(|entry| Site {
            name: entry.file_name().to_string_lossy().into_owned(),
            state_dir: entry.path(),
        });
        let mut sites: Vec<Site> = sites.collect();
        sites.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(sites)
    }
}

impl Site {
    fn pools(&self) -> PathBuf {
        pools_of(&self.state_dir)
    }

    /// Returns the right to keep its pools; none if its foreman runs, which does so.
    fn lock(&self) -> Option<DirLock> {
        DirLock::acquire(&self.pools()).ok()
    }

    /// Returns what is needed to submit and cancel jobs without the foreman.
    fn parent(&self) -> Result<PoolParent, CommandError> {
        Ok(PoolParent {
            pools: self.pools(),
            site: self.name.clone(),
            role: Role::Foreman,
            keys: match std::env::var_os("MUSTER_KEYS").filter(|keys| !keys.is_empty()) {
                Some(keys) => keys.into(),
                None => dirs::keys()?,
            },
            listen: any_address(FOREMAN_PORT),
            port_file: self.state_dir.join("port"),
        })
    }
}

impl PoolArgs {
    fn find(&self) -> Result<(Site, PoolDir), CommandError> {
        let sites = self.site.sites()?.into_iter();
        let pools = sites.map(|site| {
            let dir = PoolDir::new(&site.pools(), &self.name);
            (site, dir)
        });
        let mut found: Vec<(Site, PoolDir)> = pools.filter(|(_, dir)| dir.exists()).collect();
        match (found.pop(), found.is_empty()) {
            (Some(pool), true) => Ok(pool),
            (Some(_), false) => Err(PoolError::Ambiguous(self.name.clone()).into()),
            (None, _) => Err(PoolError::Unknown(self.name.clone()).into()),
        }
    }

    fn change(&self, change: impl FnOnce(&mut Definition)) -> Result<ExitCode, CommandError> {
        let (site, dir) = self.find()?;
        let mut definition = dir.definition()?;
        change(&mut definition);
        dir.define(&definition)?;
        note_missing_foreman(&site);
        Ok(ExitCode::Success)
    }
}

/// Says so if nobody keeps the pools of a site.
fn note_missing_foreman(site: &Site) {
    // One that has just started takes it in a moment.
    let is_free = || site.lock().is_some();
    let is_missing = is_free() && {
        thread::park_timeout(2 * INTERVAL);
        is_free()
    };
    if is_missing {
        let name = &site.name;
        eprintln!(
            "muster: no foreman of site {name} runs on this host, so its pools start no workers; \
             start it with `muster foreman --site {name}`"
        );
    }
}

fn remove(args: &RemoveArgs) -> Result<ExitCode, CommandError> {
    let (site, dir) = args.pool.find()?;
    let mut definition = dir.definition()?;
    definition.desired = if args.keep_jobs {
        Desired::RemovedWithoutJobs
    } else {
        Desired::Removed
    };
    dir.define(&definition)?;
    let mut waited = Duration::ZERO;
    while dir.exists() {
        match site.lock() {
            None => {
                thread::park_timeout(INTERVAL);
                waited += INTERVAL;
                if waited == PATIENCE {
                    eprintln!(
                        "muster: waiting for the end of jobs; the foreman goes on if you interrupt this"
                    );
                }
            }
            Some(_lock) => finish_removal(&site.parent()?, &dir)?,
        }
    }
    let name = &args.pool.name;
    print(&if args.keep_jobs {
        format!("pool {name} is removed; its jobs stay until their workers leave\n")
    } else {
        format!("pool {name} is removed; it has no jobs any more\n")
    })
}

fn try_pool(args: &PoolArgs) -> Result<ExitCode, CommandError> {
    let (site, dir) = args.find()?;
    let answers = ask_for_job(&site, &dir, &dir.definition()?)?;
    if answers.is_empty() {
        return print("this batch system cannot test a job without submitting it\n");
    }
    let is_refused = answers.iter().any(|ran| ran.code != Some(0));
    let answers: Vec<String> = answers.iter().map(describe).collect();
    print(&answers.concat())?;
    Ok(if is_refused {
        ExitCode::Failed
    } else {
        ExitCode::Success
    })
}

/// Asks the batch system, or each host, whether it would take a job. Returns no answer if it has no such command.
fn ask_for_job(
    site: &Site,
    dir: &PoolDir,
    definition: &Definition,
) -> Result<Vec<Ran>, CommandError> {
    let parent = site.parent()?;
    let submitter = Submitter {
        parent: &parent,
        dir,
        definition,
        excluded: Vec::new(),
    };
    let hosts = definition.system.hosts().unwrap_or_default().into_iter();
    let hosts: Vec<Option<String>> = hosts.map(|host| Some(host.to_owned())).collect();
    let hosts = if hosts.is_empty() { vec![None] } else { hosts };
    let answers = hosts.into_iter().filter_map(|host| {
        let job = Job::new(0, JobRequest::smallest(definition), host);
        trial(&submitter, &job).transpose()
    });
    answers.collect()
}

/// A pool cannot be added or found.
#[derive(Debug, thiserror::Error)]
enum PoolError {
    #[error("there is no pool {0}; `muster pool list` lists the pools")]
    Unknown(String),
    #[error("several sites have a pool {0}: choose one with --site")]
    Ambiguous(String),
    #[error("there is a pool {0} already; choose another name with --name, or remove that pool")]
    Exists(String),
    #[error("no site is specified: give --site NAME; the sites are {0}")]
    NoSite(String),
    #[error(
        "no foreman has run on this host that could keep the pool: start it with `muster foreman --site {0}`, or `muster service install foreman --site {0}`"
    )]
    NoForeman(String),
    #[error("{0}")]
    BadOption(String),
    #[error("the pool is not added, because the batch system would refuse its jobs:\n{0}")]
    Refused(String),
    #[error("pool {pool} has no job {job}; `muster pool log {pool}` lists the last ones")]
    NoJob { pool: String, job: String },
}

impl Diagnostic for PoolError {
    fn code(&self) -> &'static str {
        "MU0205"
    }

    fn exit_code(&self) -> ExitCode {
        match self {
            PoolError::Refused(_) => ExitCode::Failed,
            PoolError::Unknown(_)
            | PoolError::Ambiguous(_)
            | PoolError::Exists(_)
            | PoolError::NoSite(_)
            | PoolError::NoForeman(_)
            | PoolError::BadOption(_)
            | PoolError::NoJob { .. } => ExitCode::Usage,
        }
    }
}

/// Reads the definition and the state of a pool.
fn read(dir: &PoolDir) -> Result<(Definition, muster_pool::Pool), FileError> {
    Ok((dir.definition()?, dir.state()?))
}

const INTERVAL: Duration = Duration::from_millis(200);
/// The time after which a user learns why nothing happens.
const PATIENCE: Duration = Duration::from_secs(10);
