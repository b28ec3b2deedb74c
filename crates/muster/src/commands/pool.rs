//! `muster pool`: manages pools.
//!
//! These commands read and edit the pool directories in a foreman's state directory. The foreman
//! runs the pools.

mod add;
mod ec2;
mod list;
mod log;
mod other_system;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use muster_deploy::pool_site::{PoolError, Site, dry_run_job, wait_for_removal};
use muster_node::pools::{PoolDir, describe};
use muster_pool::{Definition, Desired};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_session::FileError;
use muster_study::dirs;

use crate::output::print;

/// Manage pools, which start workers on demand on Slurm, PBS, Grid Engine, HTCondor, Kubernetes,
/// EC2, ssh hosts or this host
#[derive(Subcommand, Debug)]
pub enum PoolCommand {
    Add(Box<add::AddArgs>),
    List(list::ListArgs),
    Show(list::ShowArgs),
    /// Stop starting new workers; running workers continue
    Pause(PoolArgs),
    /// Resume a pool that was paused or whose jobs were rejected, and reset the limits that it
    /// learned from workers
    Resume(PoolArgs),
    Remove(RemoveArgs),
    /// Ask the batch system whether it would accept a job, and show its answer
    Try(PoolArgs),
    Log(log::LogArgs),
}

/// Options that select the site whose foreman manages a pool.
#[derive(Args, Clone, Debug)]
pub struct SiteArgs {
    /// Site of the foreman that manages the pool; optional if this host has only one site
    #[arg(long, value_name = "NAME", value_parser = crate::args::values::parse_name)]
    site: Option<String>,
    /// The foreman's state directory, if it is not the default
    #[arg(long, value_name = "DIR", requires = "site")]
    state_dir: Option<PathBuf>,
}

/// Options that select a pool.
#[derive(Args, Debug)]
pub struct PoolArgs {
    /// Name of the pool
    name: String,
    #[command(flatten)]
    site: SiteArgs,
}

/// Cancel a pool's jobs, and remove the pool when they have ended
#[derive(Args, Debug)]
pub struct RemoveArgs {
    #[command(flatten)]
    pool: PoolArgs,
    /// Do not cancel existing jobs. Their workers exit when idle, except that workers kept by
    /// --min-workers run until their time limit
    #[arg(long)]
    keep_jobs: bool,
}

pub fn run(command: &PoolCommand) -> Result<ExitCode, CommandError> {
    match command {
        PoolCommand::Add(args) => add::add(args),
        PoolCommand::List(args) => list::list(args),
        PoolCommand::Show(args) => list::show(args),
        PoolCommand::Pause(args) => args.change(|definition| definition.desired = Desired::Paused),
        PoolCommand::Resume(args) => args.change(|definition| {
            definition.desired = Desired::Running;
            // The counter lets the foreman notice the request even if the pool was not paused.
            definition.resumed += 1;
        }),
        PoolCommand::Remove(args) => remove(args),
        PoolCommand::Try(args) => try_pool(args),
        PoolCommand::Log(args) => log::log(args),
    }
}

impl SiteArgs {
    /// Returns the site given by `--site`, or else all sites on this host.
    fn sites(&self) -> Result<Vec<Site>, CommandError> {
        let foremen = dirs::state()?.join("foremen");
        if let Some(name) = &self.site {
            let explicit_dir = self.state_dir.clone();
            let state_dir = explicit_dir.unwrap_or_else(|| foremen.join(name));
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

impl PoolArgs {
    fn find(&self) -> Result<(Site, PoolDir), CommandError> {
        let sites = self.site.sites()?.into_iter();
        let pools = sites.map(|site| {
            let dir = PoolDir::new(&site.pools_dir(), &self.name);
            (site, dir)
        });
        let mut matching: Vec<(Site, PoolDir)> = pools.filter(|(_, dir)| dir.exists()).collect();
        match (matching.pop(), matching.is_empty()) {
            (Some(pool), true) => Ok(pool),
            (Some(_), false) => Err(PoolError::Ambiguous(self.name.clone()).into()),
            (None, _) => Err(PoolError::Unknown(self.name.clone()).into()),
        }
    }

    fn change(&self, change: impl FnOnce(&mut Definition)) -> Result<ExitCode, CommandError> {
        let (site, dir) = self.find()?;
        let mut definition = dir.definition()?;
        change(&mut definition);
        dir.save_definition(&definition)?;
        note_missing_foreman(&site);
        Ok(ExitCode::Success)
    }
}

/// Prints a note if no foreman is running the site's pools.
fn note_missing_foreman(site: &Site) {
    if !site.has_running_foreman() {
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
    definition.desired =
        if args.keep_jobs { Desired::RemovedWithoutJobs } else { Desired::Removed };
    dir.save_definition(&definition)?;
    wait_for_removal(&site, &dir)?;
    let name = &args.pool.name;
    print(&if args.keep_jobs {
        format!("pool {name} is removed; its jobs stay until their workers leave\n")
    } else {
        format!("pool {name} is removed; it has no jobs any more\n")
    })
}

fn try_pool(args: &PoolArgs) -> Result<ExitCode, CommandError> {
    let (site, dir) = args.find()?;
    let answers = dry_run_job(&site, &dir, &dir.definition()?)?;
    if answers.is_empty() {
        return print("this batch system cannot test a job without submitting it\n");
    }
    let is_refused = answers.iter().any(|output| output.code != Some(0));
    let answers: Vec<String> = answers.iter().map(describe).collect();
    print(&answers.concat())?;
    Ok(if is_refused { ExitCode::Failed } else { ExitCode::Success })
}

/// Reads the definition and the state of a pool.
fn read(dir: &PoolDir) -> Result<(Definition, muster_pool::Pool), FileError> {
    Ok((dir.definition()?, dir.state()?))
}
