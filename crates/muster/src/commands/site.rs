//! `muster site`: adds and removes sites, and lets a cluster's operator control the local foreman
//! without a master or catalog.

mod add;
mod admitted;
mod forget;

mod remove;

use std::fs;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use muster_deploy::foreman_dir::{NoSite, foreman_dir};
use muster_deploy::remote_site::{SiteError, SiteRecord};
use muster_node::daemon::SiteState;
use muster_node::site_rules::{RulesFile, StopOrder, rules_path};
use muster_proto::diagnostic::{CommandError, ExitCode};

use crate::args::values::parse_name;
use crate::output::print;

/// Add, remove or forget a site, or control a site from its foreman's host
#[derive(Subcommand, Debug)]
pub enum SiteCommand {
    Add(Box<add::AddArgs>),
    Remove(remove::RemoveArgs),
    Forget(forget::ForgetArgs),
    Stop(StopArgs),
    Start(StartArgs),
    Rules(RulesArgs),
}

/// Stop starting tasks at this site until you run `muster site start`
///
/// This works even if the masters and the catalog are unreachable. Masters run the tasks elsewhere.
#[derive(Args, Debug)]
pub struct StopArgs {
    /// Also stop running tasks
    #[arg(long)]
    now: bool,
    /// Reason to show to users
    #[arg(long, value_name = "TEXT", default_value = "no reason was given")]
    reason: String,
    #[command(flatten)]
    site: SiteArgs,
}

/// Start tasks at this site again
#[derive(Args, Debug)]
pub struct StartArgs {
    #[command(flatten)]
    site: SiteArgs,
}

/// Check this site's rules, list whom they admit and exclude, and print the path of the rules file
#[derive(Args, Debug)]
pub struct RulesArgs {
    #[command(flatten)]
    site: SiteArgs,
}

/// Options that select a foreman on this host.
#[derive(Args, Debug)]
struct SiteArgs {
    /// Name of the site; optional if you have only one foreman on this host
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    site: Option<String>,
    /// The foreman's state directory, if it is not the default
    #[arg(long, value_name = "DIR", conflicts_with = "site")]
    state_dir: Option<PathBuf>,
}

impl SiteArgs {
    fn dir(&self) -> Result<PathBuf, CommandError> {
        match &self.state_dir {
            Some(dir) => Ok(dir.clone()),
            None => foreman_dir(self.site.as_ref()),
        }
    }
}

pub fn run(command: &SiteCommand) -> Result<ExitCode, CommandError> {
    match command {
        SiteCommand::Add(args) => add::add(args),
        SiteCommand::Remove(args) => remove::remove(args),
        SiteCommand::Forget(args) => forget::forget(args),
        SiteCommand::Stop(args) => {
            let order = StopOrder {
                state: if args.now { SiteState::Stopped } else { SiteState::Closed },
                reason: args.reason.clone(),
            };
            write_stop_order(&args.site, Some(&order))?;
            print(if args.now {
                "The site stops within seconds. Its tasks run elsewhere, or when it starts again.\n"
            } else {
                "No more tasks start at this site. Running tasks continue; --now stops them.\n"
            })
        }
        SiteCommand::Start(args) => {
            write_stop_order(&args.site, None)?;
            print("Tasks start at this site again.\n")
        }
        SiteCommand::Rules(args) => rules(&args.site),
    }
}

/// Returns the `--ssh` destination, or else the destination saved by `muster site add`.
fn ssh_host(explicit_host: Option<&String>, record: &SiteRecord) -> Result<String, SiteError> {
    let host = explicit_host.or(record.ssh.as_ref()).cloned();
    host.ok_or_else(|| {
        SiteError::Usage("give the site's login node with --ssh USER@HOST".to_owned())
    })
}

fn write_stop_order(site: &SiteArgs, order: Option<&StopOrder>) -> Result<(), CommandError> {
    let dir = site.dir()?;
    let written = StopOrder::write(order, &dir);
    Ok(written.map_err(|source| muster_session::FileError::new(&dir, source))?)
}

fn rules(site: &SiteArgs) -> Result<ExitCode, CommandError> {
    let dir = site.dir()?;
    let rules = RulesFile::read(&dir).map_err(NoSite::Rules)?.current_rules(None);
    let path = rules_path(&dir);
    let text = match fs::read_to_string(&path) {
        Ok(text) => format!(
            "{text}\n{}\nThese rules are in {}.\n",
            admitted::describe(&dir, &rules),
            path.display()
        ),
        Err(_) => format!("There are no rules. Write them to {}:\n\n{EXAMPLE}", path.display()),
    };
    print(&text)
}

/// An example rules file that uses every rule.
const EXAMPLE: &str = r#"contact = "cluster-help@example.org"   # users see this when the site is closed
cores = 400                             # the most that tasks use together
jobs = 50                               # the most batch jobs of all pools together
connections = 200                       # the most workers and foremen that are linked
hours = ["Mon-Fri 18:00-08:00", "Sat-Sun 00:00-24:00"]   # when tasks may begin
reserve_hours = 12                      # the work to hold for the case that a master is away
projects = "fold.*|genome"              # the projects that are served
banned_projects = "fold-old"
people = ["owner", "carol"]             # who may run tasks and read data; owner holds the federation's key
banned_people = ["dave"]
writers = ["carol"]                     # who may write to --writable-data; without it, all whose tasks run
weights = { genome = 3 }                # it gets three times as much as each other project

[[budget]]                              # may be repeated; put budgets at the end of the file
paid_core_hours = 50000                 # what the centre charges for the batch jobs of the pools
since = 2027-01-01

[[budget]]
core_hours = 2000                       # what tasks use
since = 2027-01-01
person = "carol"                        # or project = "genome"; without either, the whole site
"#;
