//! `muster service`: keeps a master, foreman, catalog replica or web server running on this host.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgMatches, Args, Subcommand};
use muster_deploy::cluster::daemon::Daemon;
use muster_deploy::pool_link::connect;
use muster_deploy::services::definition::{self, OtherHost, ServiceDefinition, ServiceLocation};
use muster_deploy::services::own_catalog::{self, CATALOG_SERVICE};
use muster_deploy::services::{self, Manager, ensure_running};
use muster_proto::Role;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_report::text_table::Align::Left;
use muster_report::text_table::TextTable;
use muster_session::connect::site_keys::SiteKeys;
use muster_study::dirs;
use muster_transport::catalog::addresses::same_host_address;
use tokio::time::{sleep, timeout};

use crate::output::{describe_steps, print, shell_quote};
use crate::runtime::runtime;

/// Keep a master, foreman, catalog replica or web server running on this host
#[derive(Subcommand, Debug)]
pub enum Service {
    Install(InstallArgs),
    Restart(RestartArgs),
    Remove(RemoveArgs),
    List(ListArgs),
    Start(StartArgs),
}

/// Install a master, foreman, catalog replica or web server as a service that starts now, at boot,
/// and after it exits
///
/// Muster uses systemd user units if they can keep running after logout, and the crontab otherwise.
/// The service inherits your current directory, umask, resource limits and environment variables,
/// except secrets. An existing service is restarted if any of these have changed. The command
/// returns when the service is ready. If the service fails to start, the previous service is
/// restored.
#[derive(Args, Debug)]
pub struct InstallArgs {
    /// The command: `master`, `foreman`, `catalog start` or `web`, and its options
    #[arg(
        value_name = "COMMAND",
        required = true,
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    words: Vec<String>,
}

/// Restart a service, for example after an upgrade
#[derive(Args, Debug)]
pub struct RestartArgs {
    /// Name of the service, as shown by `muster service list`
    name: String,
}

/// List the services of this user
#[derive(Args, Debug)]
pub struct ListArgs {}

/// Stop a service, and do not start it again
#[derive(Args, Debug)]
pub struct RemoveArgs {
    /// Name of the service, as shown by `muster service list`
    name: String,
    /// Remove the files of a service that was installed on another host, without stopping its
    /// process
    #[arg(long)]
    force: bool,
}

/// Run a service in this process unless it is already running; used by systemd and cron
#[derive(Args, Debug)]
pub struct StartArgs {
    /// Name of the service, as shown by `muster service list`
    name: String,
    /// The directory of the services [default: the one in the state directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl Service {
    /// Runs the subcommand. `command_line` is the full `muster` parser, which `install` uses to
    /// validate the service's arguments.
    pub fn run(&self, command_line: clap::Command) -> Result<ExitCode, CommandError> {
        match self {
            Service::Install(args) => install(args, command_line),
            Service::Restart(args) => restart(&args.name),
            Service::Remove(args) => remove(args),
            Service::List(ListArgs {}) => list(),
            Service::Start(args) => Err(definition::open(&args.name, args.dir.as_deref())?.start()),
        }
    }
}

fn install(args: &InstallArgs, command_line: clap::Command) -> Result<ExitCode, CommandError> {
    let argv = ["muster".to_owned()].into_iter().chain(args.words.clone());
    let parsed = command_line.try_get_matches_from(argv);
    let parsed = parsed.unwrap_or_else(|error| error.exit());
    crate::key_choice::select(&parsed);
    let mut name = service_name_for(&parsed).ok_or(NotADaemon)?;
    // For a master or a catalog, `Daemon` decides the final service name and the state directory.
    let daemon = match name.strip_prefix(&services::master_name("")) {
        Some(project) => Some(Daemon::master(project)?),
        None if name == CATALOG_SERVICE => Some(Daemon::catalog()?),
        None => None,
    };
    if let Some(daemon) = &daemon {
        daemon.service_name().clone_into(&mut name);
    }
    // What restarts services on this host: systemd, cron or nothing.
    let manager = Manager::find();
    // Without systemd or cron, reject a new service, but allow changes to an existing service.
    // `muster up` installs services on such hosts too, and the user must be able to change their
    // options.
    if manager == Manager::None && definition::open(&name, None).is_err() {
        return Err(NoManager.into());
    }
    let mut definition = ServiceDefinition::new(&name, &args.words)?;
    if let Some(daemon) = &daemon {
        definition = daemon.with_state_dir(definition);
    }
    let address = ensure_running(manager, &definition)?;
    let mut text = if manager == Manager::None {
        format!(
            "{name} is running, but nothing restarts it on this host; its log is {}\n",
            definition.log().display()
        )
    } else if manager == Manager::Cron {
        let log = definition.log();
        format!(
            "{name} is running, and your crontab restarts it if it stops; its log is {}\n",
            log.display()
        )
    } else {
        format!(
            "{name} runs as a systemd unit: systemctl --user status {name}; its log is {}\n",
            definition.log().display()
        )
    };
    if manager == Manager::SystemdUntilLogout {
        text += "This host stops your services when you log out. To keep them: loginctl enable-linger\n";
    }
    match parsed.subcommand_name() {
        Some("web") => text += &format!("{address}\n"),
        Some("catalog") if !args.words.iter().any(|argument| argument.starts_with("--keys")) => {
            // Make the new catalog the user's default, unless there already is one.
            text += &describe_steps(own_catalog::adopt(manager, &address)?)
        }
        Some(_) | None => warn_if_no_parent(&definition, &address),
    }
    print(&text)
}

fn restart(name: &str) -> Result<ExitCode, CommandError> {
    let definition = definition::open(name, None)?;
    services::find_here(name)?;
    // A foreman's site may have its own keys. If so, use them.
    if let Some(site) = name.strip_prefix(&services::foreman_name("")).and_then(SiteKeys::find) {
        site.select();
    }
    let mut launch = Manager::find().replace(&definition, &definition)?;
    warn_if_no_parent(&definition, &launch.wait_until_ready()?);
    print(&format!("{name} runs again\n"))
}

/// Warns if the service is a foreman without a parent. This is not an error, because a foreman may
/// be installed before its master.
fn warn_if_no_parent(definition: &ServiceDefinition, address: &str) {
    let is_foreman = definition.words().first().is_some_and(|argument| argument == "foreman");
    let uses_default_keys =
        !definition.words().iter().any(|argument| argument.starts_with("--keys"));
    let (true, Ok(address), Ok(keys), Ok(runtime)) =
        (is_foreman && uses_default_keys, address.parse(), dirs::keys(), runtime())
    else {
        return;
    };
    // A link with `is_below` leads to a child, so any other link leads to a parent.
    let wait_for_parent = async {
        let client = connect(same_host_address(address), Role::Foreman, &keys).await.ok()?;
        while client.status().await.ok()?.links.iter().all(|link| link.is_below) {
            sleep(LINK_POLL_INTERVAL).await;
        }
        client.close().await;
        Some(())
    };
    if runtime.block_on(async { timeout(LINK_TIMEOUT, wait_for_parent).await }) != Ok(Some(())) {
        eprintln!(
            "muster: warning: the foreman has no link to a master yet; its log and `muster net check --all` say why"
        );
    }
}

/// Returns the service name for a command line, or `None` if the command cannot be a service.
fn service_name_for(parsed: &ArgMatches) -> Option<String> {
    let (role, args) = parsed.subcommand()?;
    let value_of = |option: &str| args.get_one::<String>(option).cloned();
    // Hosts that share a home directory also share their list of services, so another host may have
    // taken the default name. For example, if host A runs the master of project P, a standby on
    // host B is named `muster-standby-P`. A service that is already installed under the alternative
    // name keeps that name.
    let choose_name = |name: String, alternative_name: String| match services::find_here(&name) {
        Ok(_) if definition::open(&alternative_name, None).is_err() => name,
        Ok(_) | Err(_) => alternative_name,
    };
    match role {
        "master" if args.subcommand_name().is_none() => {
            let project = value_of("project")?;
            let is_standby = args.get_flag("standby");
            let name = services::master_name(&project);
            Some(if is_standby {
                choose_name(name, format!("muster-standby-{project}"))
            } else {
                name
            })
        }
        "foreman" => Some(services::foreman_name(&value_of("site")?)),
        "catalog" if args.subcommand_name() == Some("start") => {
            let alternative_name = format!("{CATALOG_SERVICE}-{}", definition::this_host());
            Some(choose_name(CATALOG_SERVICE.to_owned(), alternative_name))
        }
        "web" => Some("muster-web".to_owned()),
        _ => None,
    }
}

fn remove(args: &RemoveArgs) -> Result<ExitCode, CommandError> {
    let definition = definition::open(&args.name, None)?;
    if let (ServiceLocation::Elsewhere(host), false) = (definition.location()?, args.force) {
        return Err(OtherHost { name: args.name.clone(), host }.into());
    }
    let address = definition.last_address();
    services::remove(&definition)?;
    // If the service was the only replica of the account's catalog, forget that catalog.
    if let Some(address) = address.filter(|_| {
        args.name.trim_end_matches(services::OWNER_SEPARATOR) == CATALOG_SERVICE
            && definition.has_current_keys()
    }) {
        own_catalog::forget(&address)?;
    }
    Ok(ExitCode::Success)
}

fn list() -> Result<ExitCode, CommandError> {
    let mut table = TextTable::new([Left; 3]);
    table.row([&"service", &"state", &"command"]);
    for definition in definition::all(None)? {
        let state = match definition.location()? {
            ServiceLocation::Process(pid) => format!("runs as process {pid}"),
            ServiceLocation::Stopped => "does not run".to_owned(),
            ServiceLocation::Elsewhere(host) => format!("belongs to {host}"),
        };
        let command = format!("muster {}", shell_quote(definition.words()));
        table.row([&definition.name(), &state, &command]);
    }
    print(&table.to_string())
}

/// This host has neither systemd user units nor cron.
#[derive(Debug, thiserror::Error)]
#[error(
    "this host has neither systemd for users nor crontab: start the command by hand, or ask the \
     host's administrator to enable one of them"
)]
struct NoManager;

impl Diagnostic for NoManager {
    fn code(&self) -> &'static str {
        "MU0204"
    }
}

/// The command is not a daemon that can run as a service.
#[derive(Debug, thiserror::Error)]
#[error(
    "a service is a `master`, a `foreman`, `catalog start` or `web`; workers are started by the batch system"
)]
struct NotADaemon;

impl Diagnostic for NotADaemon {
    fn code(&self) -> &'static str {
        "MU0204"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

/// How long a foreman may take to connect to a parent, including the fallback to TCP.
const LINK_TIMEOUT: Duration = Duration::from_secs(5);
const LINK_POLL_INTERVAL: Duration = Duration::from_millis(100);
