//! `muster pool add`: defines a pool.

use clap::Args;
use muster_deploy::cluster::daemon::Daemon;
use muster_deploy::cluster::project_rule;
use muster_deploy::cluster::site_plan::{SiteKind, has_custom_options};
use muster_deploy::pool_site::{
    PoolError, Site, check_with_batch_system, confirm_new_pool, warn_if_loopback,
};
use muster_node::pools::PoolDir;
use muster_pool::{BatchSystem, Definition};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::quantity::counted;

use super::ec2::Ec2Args;
use super::other_system::CommandArgs;
use super::{SiteArgs, note_missing_foreman};
use crate::args::PoolOptions;
use crate::args::values::parse_name;
use crate::output::{describe_steps, print};

/// Add a pool, which starts workers automatically while tasks are waiting
#[derive(Args, Debug)]
pub struct AddArgs {
    /// Where to start workers: slurm, pbs, gridengine (or sge), htcondor (or condor),
    /// kubernetes (or k8s), ec2, ssh, local, or command for any other batch system
    #[arg(value_name = "SYSTEM")]
    system: String,
    /// Hosts of an ssh pool
    #[arg(value_name = "HOST")]
    hosts: Vec<String>,
    #[command(flatten)]
    site: SiteArgs,
    /// Name of the pool [default: the name of the system]
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    #[command(flatten)]
    pool: PoolOptions,
    #[command(flatten)]
    commands: CommandArgs,
    #[command(flatten)]
    ec2: Ec2Args,
}

/// Defines a pool, which the site's foreman then manages.
pub fn add(args: &AddArgs) -> Result<ExitCode, CommandError> {
    let site = args.site()?;
    let system = args.system()?;
    let name = args.name.as_deref().unwrap_or(system.name());
    let definition = args.pool.definition(name, system, &site.parent()?.keys)?;
    let name = &definition.name;
    let max_workers = definition.max_workers;
    let dir = PoolDir::new(&site.pools_dir(), name);
    if dir.exists() {
        return Err(PoolError::Exists(name.clone()).into());
    }
    args.check(&definition).map_err(PoolError::BadOption)?;
    check_with_batch_system(&site, &dir, &definition)?;
    let foreman = Daemon::foreman(&site)?;
    if project_rule::has_batch_options(&definition)
        && foreman.installed.is_some()
        && !has_custom_options(&foreman, SiteKind::OfProject)
    {
        // A foreman that `muster up` installed with default options serves every project. The
        // pool's batch options may name an account, which would then pay for other projects' tasks.
        // So restrict the site to its own project, which has the same name as the site.
        project_rule::restrict(&site, &site.name)?;
        eprint!("{}", describe_steps(project_rule::describe(&site)?));
    }
    dir.save_definition(&definition)?;
    // The foreman normally tests a new pool with a dry run of a job (a trial). Let it skip that,
    // because `check_with_batch_system` has just done the test.
    dir.mark_trial_passed();
    confirm_new_pool(&site, &dir, &definition)?;
    note_missing_foreman(&site);
    warn_if_loopback(&site, &definition)?;
    print(&format!(
        "pool {name} starts up to {workers} when tasks wait: muster pool show {name}\n",
        workers = counted(max_workers, "worker")
    ))
}

impl AddArgs {
    /// Refuses options that contradict each other or the batch system.
    fn check(&self, definition: &Definition) -> Result<(), String> {
        if self.ec2.is_given() && !matches!(definition.system, BatchSystem::Ec2(_)) {
            return Err("only ec2 takes --spot and --tag".to_owned());
        }
        if self.commands.has_extras() && !matches!(definition.system, BatchSystem::Command(_)) {
            return Err("only command takes --state, --logs and --relocatable".to_owned());
        }
        self.pool.check_system(Some(&definition.system))?;
        self.pool.check(definition)
    }

    /// Returns the site given by `--site`. The default is the only site with a running foreman, or
    /// else the only site on this host.
    fn site(&self) -> Result<Site, CommandError> {
        let mut sites = self.site.sites()?;
        sites.retain(|site| site.state_dir.exists());
        // A site's lock cannot be taken while its foreman is running.
        if sites.iter().filter(|site| site.lock().is_none()).count() == 1 {
            sites.retain(|site| site.lock().is_none());
        }
        let names: Vec<String> = sites.iter().map(|site| site.name.clone()).collect();
        match (sites.pop(), names.len()) {
            (Some(site), 1) => Ok(site),
            (None, _) => {
                let site_name = self.site.site.as_deref().unwrap_or("NAME");
                Err(PoolError::NoForeman(site_name.to_owned()).into())
            }
            (Some(_), _) => Err(PoolError::NoSite(names.join(", ")).into()),
        }
    }

    fn system(&self) -> Result<BatchSystem, CommandError> {
        let system = match (BatchSystem::named(&self.system), self.system.as_str()) {
            (Some(system), _) => system,
            (None, "ec2") => BatchSystem::Ec2(self.ec2.settings(&self.pool.program)?),
            (None, "kubernetes" | "k8s") => self.pool.kubernetes()?,
            (None, "ssh") if self.hosts.is_empty() => {
                let message = "ssh needs hosts: muster pool add ssh node1 node2";
                return Err(PoolError::BadOption(message.to_owned()).into());
            }
            (None, "ssh") => BatchSystem::Ssh { hosts: self.hosts.clone() },
            (None, "command") => BatchSystem::Command(self.commands.settings()?),
            (None, other) => {
                return Err(PoolError::BadOption(format!(
                    "{other:?} is not one of slurm, pbs, gridengine, htcondor, kubernetes, \
                     ec2, ssh, local and command"
                ))
                .into());
            }
        };
        let has_hosts = matches!(system, BatchSystem::Ssh { .. });
        let invalid_host = self.hosts.iter().find(|host| host.starts_with('-'));
        match invalid_host.or(self.hosts.first()) {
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
