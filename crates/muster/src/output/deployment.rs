//! Prints the steps and notices of the commands that set up and remove sites.

use muster_deploy::notice::Notice;
use muster_deploy::step::{PoolChangeKind, ServiceChange, SiteProblem, Started, Step};
use muster_proto::diagnostic::{CommandError, ExitCode};

use super::{print, shell_quote, warn_if_unoptimised};

/// Prints a line for each step to standard output.
pub fn print_steps(steps: impl IntoIterator<Item = Step>) -> Result<ExitCode, CommandError> {
    print(&describe_steps(steps))
}

pub fn describe_steps(steps: impl IntoIterator<Item = Step>) -> String {
    steps.into_iter().map(|step| describe(step) + "\n").collect()
}

pub fn print_notice(notice: &Notice) {
    if matches!(notice, Notice::Installing) {
        warn_if_unoptimised();
    } else {
        eprintln!("{notice}");
    }
}

fn describe(step: Step) -> String {
    match step {
        Step::Joined(peer) => format!("joined   as {peer}"),
        Step::Daemon(started) => describe_daemon(&started),
        Step::CatalogAdopted { service } => {
            format!("{service} has started again, and uses this catalog")
        }
        Step::ReserveSet { hours, rules } => format!(
            "reserve  {hours} hours of tasks, which the site runs while the master is away (reserve_hours in {rules})"
        ),
        Step::DataOffered(options) => format!("data     {}", shell_quote(&options)),
        Step::DataWithdrawn(options) => format!(
            "data     no longer offered: {}; to keep it, give it together with the new options",
            shell_quote(&options)
        ),
        Step::OptionsChanged { added, removed } => {
            let lists = [("now", added), ("no longer", removed)];
            let lists = lists.iter().filter(|(_, options)| !options.is_empty());
            let parts = lists.map(|(label, options)| format!("{label} {}", shell_quote(options)));
            format!("options  {}", Vec::from_iter(parts).join("; "))
        }
        Step::Pool { change, description, before } => {
            let state = match change {
                PoolChangeKind::New => "added",
                PoolChangeKind::Same => "unchanged",
                PoolChangeKind::Limits => "changed",
                PoolChangeKind::Jobs => "changed for new workers",
            };
            let before = before.map_or_else(String::new, |before| format!("; before: {before}"));
            format!("pool     {description} ({state}{before})")
        }
        Step::NoPool { is_requested } => format!(
            "pool     none added{}; `muster pool add` or `muster worker` adds workers to the site",
            if is_requested { "" } else { " (found no batch system)" }
        ),
        Step::OtherPoolKept(name) => format!(
            "pool     {name} is unchanged; `muster pool remove {name}` at the site removes it"
        ),
        Step::ProjectsRestricted { pattern, rules } => format!(
            "projects only {pattern}; to allow another project, set projects = \"{pattern}|NAME\" (or \".*\" for all) in\n         {rules}"
        ),
        Step::TunnelOpen { host } => format!("tunnel   to {host} (open)"),
        Step::HostUpgraded => "services on this host (upgraded)".to_owned(),
        Step::SiteUpgraded(site) => format!("site     {site} (upgraded)"),
        Step::SiteStarted(site) => format!("site     {site} (started)"),
        Step::SiteNotReady { site, problem } => {
            format!("site     {site} is not ready: {}", describe_problem(&site, &problem))
        }
        Step::DeputyAdded { site } => format!(
            "deputy   your account at {site} may fetch results, cancel, drain and back up this project"
        ),
        Step::PoolRemoved(pool) => format!("removed the pool {pool} and its jobs"),
        Step::ServiceRemoved(service) => format!("removed the service {service}"),
        Step::ReplicaRemoved => "removed the replica of the catalog".to_owned(),
        Step::DataLeft(options) => format!(
            "these data stay where they are, and tasks can no longer use them: {}",
            shell_quote(&options)
        ),
        Step::StateLeft { dir } => format!("the site's rules, cache and usage log stay in {dir}"),
    }
}

fn describe_daemon(started: &Started) -> String {
    let port = started.address.rsplit(':').next().unwrap_or_default();
    let state = match &started.change {
        ServiceChange::Started => "started",
        ServiceChange::Restarted => "restarted",
        ServiceChange::WasRunning => "was running",
        ServiceChange::LeftOn(host) => &format!("left as it is on {host}"),
    };
    format!("{:<8} port {port} ({state})", started.role)
}

fn describe_problem(site: &str, problem: &SiteProblem) -> String {
    match problem {
        SiteProblem::Down => {
            format!("`muster down` has stopped it; `muster site add {site}` starts it")
        }
        SiteProblem::Stopped => {
            "its operator has stopped it; `muster site start` at the site starts it".to_owned()
        }
        SiteProblem::NotConnected => {
            "its foreman runs, but has not connected; `muster net check --all` says why".to_owned()
        }
        SiteProblem::NotUpgraded(reason) => format!(
            "it is not upgraded ({reason}); repeat this command later, or run `muster site add {site}`"
        ),
        SiteProblem::NotRepaired(reason) => {
            format!("{reason}; `muster site add {site}` logs in again and repairs it")
        }
    }
}
