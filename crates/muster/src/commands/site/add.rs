//! `muster site add`: sets up a remote site by running the steps of `muster up` there over ssh.

use std::collections::BTreeSet;

use clap::Args;
use muster_deploy::cluster::batch_system::PoolChoice;
use muster_deploy::cluster::catalog_addresses::token_addresses;
use muster_deploy::cluster::daemon::start_catalog;
use muster_deploy::cluster::primary;
use muster_deploy::defaults::standby_name;
use muster_deploy::options::site_options::GivenOptions;
use muster_deploy::remote_site::protocol::{Request, Wanted};
use muster_deploy::remote_site::reach::Listening;
use muster_deploy::remote_site::redundancy::{Replicas, allow_standby, warn_of_other_standbys};
use muster_deploy::remote_site::session::Session;
use muster_deploy::remote_site::ssh::Ssh;
use muster_deploy::remote_site::{SiteError, SiteRecord};
use muster_deploy::services::Manager;
use muster_deploy::step::Step;
use muster_deploy::{private_file, tunnel, upgrade};
use muster_host::clock::wall_ms;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::wire::copies::CopyRequest;
use muster_proto::{Role, Span};
use muster_session::connect::find_master::projects_here;
use muster_study::dirs;
use muster_transport::identity::{Authority, Invitation};
use muster_transport::route::RouteSettings;

use crate::args::values::{parse_host, parse_name};
use crate::args::{KeysArgs, MasterAddressArgs};
use crate::output::{describe_steps, print, print_steps, wait_for};

/// Set up a site on another cluster: copy muster there, join the federation, and start a foreman
/// and a pool
///
/// You only need to log in once. The pool and data options are the same as for `muster up`, but
/// their paths refer to the remote host. Repeat the command to change, repair or upgrade the site;
/// options that you omit keep their values. To unset an option, give it an empty value, as in
/// `--prolog=`. `--confine=no` turns a flag off, and `-- ''` removes the options for the batch
/// system.
#[derive(Args, Debug)]
// Rename the pool's `--address`, because this command uses that name for the master's address.
#[command(mut_arg("address", |option| option.long("pool-address")))]
pub struct AddArgs {
    /// Name of the site
    #[arg(value_name = "SITE", value_parser = parse_name)]
    site: String,
    /// ssh destination of the cluster's login node; required the first time
    #[arg(long, value_name = "USER@HOST", value_parser = parse_host)]
    ssh: Option<String>,
    /// Where to start workers; `auto` detects the cluster's batch system, and adds no pool if it
    /// finds no batch system
    #[arg(long, value_name = "SYSTEM", value_enum, default_value = "auto")]
    pool: PoolChoice,
    /// Also run a catalog replica at the site. If there is no catalog yet, the first replica is
    /// started on this host
    #[arg(long)]
    replica: bool,
    /// Also run the project's standby master at the site
    #[arg(long)]
    standby: bool,
    /// With --standby: let your account at the site fetch results, cancel, drain and back up this
    /// project, for example while this host is down
    #[arg(long, requires = "standby")]
    deputy: bool,
    /// Connect the site through an ssh tunnel that this host keeps open; use this if firewalls
    /// allow only ssh
    #[arg(long)]
    tunnel: bool,
    /// Addresses that the site uses to reach the master [default: the catalog, and the masters on
    /// this host]
    #[arg(long = "address", value_name = "ADDR:PORT", value_delimiter = ',')]
    addresses: Vec<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
    #[command(flatten)]
    options: GivenOptions,
}

/// Sets up a site, and waits until its foreman has connected to the master.
pub fn add(args: &AddArgs) -> Result<ExitCode, CommandError> {
    let site = &args.site;
    let mut record = SiteRecord::read(&args.site)?;
    let mut master = args.master.clone();
    let host = super::ssh_host(args.ssh.as_ref(), &record)?;
    if let Some(previous_host) = record.ssh.as_ref().filter(|previous_host| **previous_host != host)
    {
        eprintln!(
            "muster: warning: {site} was set up through {previous_host}. If {host} is another cluster or account, stop the site at the first one with `muster down {site}`"
        );
    }
    master.project = master.project.or(record.project.clone());
    let project = match master.master {
        // The master was given by its address. Learn the project's name from the reply to an
        // arbitrary read-only request.
        Some(_) => primary::request(&master.location(), &CopyRequest::ListStandbyHosts)?.0,
        None => master.name()?,
    };
    let authority = KeysArgs { keys: master.keys.clone() }.authority()?;
    let has_tunnel = args.tunnel || tunnel::find(site).is_some();
    let ssh = if has_tunnel { tunnel::ssh_for_user(site, &host)? } else { Ssh::plain(&host) };
    let site_spec = build_site_spec(args, &project, &authority, has_tunnel)?;
    let mut session = upgrade::open_site(&ssh, site)?;
    refuse_unreachable(
        &host,
        &session.send_request::<Vec<Listening>>(&Request::Check(site_spec.clone()))?,
    )?;
    if args.replica || args.standby {
        start_first_replica(&master)?;
    }
    let record_path = SiteRecord::path(site)?;
    let earlier_record = record.clone();
    (record.ssh, record.project) = (Some(host.clone()), Some(project));
    if !args.addresses.is_empty() {
        record.addresses.clone_from(&args.addresses);
    }
    let set_up =
        || print_steps(set_up(args, &mut session, site_spec, &authority, &record.addresses)?);
    let result = if has_tunnel {
        // Save the site record first, because the tunnel reads addresses from it.
        private_file::write(&record_path, &record)?;
        let service = tunnel::to_site(site, &host, &master.location())?;
        tunnel::open(Manager::find_persistent(), &service, |opened| {
            print_steps([opened]).and_then(|_| set_up())
        })
    } else {
        set_up()
    };
    match (&result, &earlier_record.ssh) {
        (Ok(_), _) => private_file::write(&record_path, &record)?,
        (Err(_), Some(_)) => private_file::write(&record_path, &earlier_record)?,
        (Err(_), None) => private_file::remove(&record_path)?,
    }
    result?;
    drop(session);
    upgrade::record_upgrade(site)?;
    wait_until_complete(args, &authority, &master)?;
    print(&format!("{site} is linked. Its tasks and workers: muster status\n"))
}

/// Describes what the remote host should set up.
fn build_site_spec(
    args: &AddArgs,
    project: &str,
    authority: &Authority,
    has_tunnel: bool,
) -> Result<Wanted, CommandError> {
    let projects = BTreeSet::from_iter(projects_here()?.into_iter().chain([project.to_owned()]));
    Ok(Wanted {
        project: project.to_owned(),
        pool: args.pool,
        options: args.options.clone(),
        has_replica: args.replica,
        has_standby: args.standby,
        federation: authority.federation().to_owned(),
        route: has_tunnel
            .then(|| RouteSettings { projects: projects.into_iter().collect(), login: None }),
    })
}

fn refuse_unreachable(host: &str, ports: &[Listening]) -> Result<(), SiteError> {
    match ports.iter().find(|port| !port.is_reachable()) {
        Some(Listening { option, addresses, port, .. }) => Err(SiteError::Failed(format!(
            "{option} is refused, because this host cannot reach {host} at {}. Have port {port} opened \
             there for UDP and TCP, or leave out {option}",
            addresses.join(" or ")
        ))),
        None => Ok(()),
    }
}

/// Starts a catalog on this host, unless the federation already has one.
fn start_first_replica(master: &MasterAddressArgs) -> Result<(), CommandError> {
    if master.catalog.replicas_or_joined(master.keys.as_deref()).is_some() {
        return Ok(());
    }
    if master
        .keys
        .as_ref()
        .is_some_and(|keys| dirs::keys().is_ok_and(|account_keys| account_keys != *keys))
    {
        return Err(SiteError::Usage(
            "with --keys, start the first replica yourself, and give --catalog".to_owned(),
        )
        .into());
    }
    let started = describe_steps(start_catalog(Manager::find_persistent())?);
    print(&format!("started the first replica of the catalog on this host\n{started}")).map(drop)
}

/// Creates an invitation for each of the site's roles, and has the remote host join and start its
/// services.
fn set_up(
    args: &AddArgs,
    session: &mut Session,
    site_spec: Wanted,
    authority: &Authority,
    addresses: &[String],
) -> Result<Vec<Step>, CommandError> {
    let location = args.master.location();
    let (mut replica_addresses, other_addresses) = token_addresses(&location, addresses)?;
    if replica_addresses.is_empty() && (args.replica || args.standby) {
        // Always give the site the existing replicas' addresses. Otherwise, its replica would
        // create a second catalog.
        replica_addresses = token_addresses(&location, &[])?.0;
    }
    if replica_addresses.is_empty() && other_addresses.is_empty() {
        return Err(SiteError::Usage(
            "no master of yours runs on this host: start one, or give --address ADDR:PORT"
                .to_owned(),
        )
        .into());
    }
    let mut tokens = Vec::new();
    let mut tokens_by_role = Vec::new();
    for invitation in invitations(args) {
        let token = authority.invite(&invitation, 1, &replica_addresses, &other_addresses)?;
        tokens_by_role
            .push((format!("{}/{}", invitation.site, invitation.role.as_str()), token.to_string()));
        tokens.push(token);
    }
    let answer = session.send_request(&Request::SetUp(site_spec, tokens_by_role));
    // Withdraw all tokens, because the site leaves a token unused if it already has that role.
    tokens.iter().try_for_each(|token| authority.withdraw(token))?;
    Ok(answer?)
}

/// Waits until the foreman has connected, the replica can vote, and the standby is in sync.
fn wait_until_complete(
    args: &AddArgs,
    authority: &Authority,
    master: &MasterAddressArgs,
) -> Result<(), CommandError> {
    let site = &args.site;
    let location = master.location();
    let setup_error = |text: &str| {
        SiteError::Failed(format!(
            "{text}. `muster net check --all`, here or on that host, names the step that fails"
        ))
    };
    primary::wait_for_site(&location, site).map_err(|_| {
        setup_error(&match primary::status(&location) {
Some(_) => "the foreman has not connected yet; if a firewall allows only ssh, add --tunnel".to_owned(),
None => format!("the project {} does not answer: start it with `muster up`, or choose another with --project", location.name().unwrap_or_default()),
})
    })?;
    if args.replica {
        let has_voter =
            || Replicas::read(&master.location()).ok()?.has_voter_at(site).then_some(());
        wait_for("the replica to catch up", Span::secs(60), has_voter)
            .ok_or_else(|| setup_error("the replica has no vote yet"))?;
    }
    if args.standby {
        warn_of_other_standbys(authority, site, &location)?;
        allow_standby(authority, site, &location)?;
        if args.deputy {
            print_steps([muster_deploy::remote_site::redundancy::add_deputy(
                authority, site, &location,
            )?])?;
        }
        if !primary::wait_for_standby(&location) {
            return Err(setup_error("the standby is not in sync yet").into());
        }
    }
    Ok(())
}

/// Returns an invitation for each role of the host.
fn invitations(args: &AddArgs) -> Vec<Invitation> {
    let invitation_for = |role| Invitation {
        role,
        site: args.site.clone(),
        name: None,
        projects: Vec::new(),
        expires_ms: wall_ms() + INVITATION_VALID_MS,
    };
    let standby = Invitation {
        // Masters belong to the site `home`, wherever they run.
        site: "home".to_owned(),
        name: Some(standby_name(&args.site)),
        ..invitation_for(Role::Master)
    };
    let optional =
        [args.replica.then(|| invitation_for(Role::Catalog)), args.standby.then_some(standby)];
    Vec::from_iter(
        [invitation_for(Role::Foreman)].into_iter().chain(optional.into_iter().flatten()),
    )
}

/// How long an invitation is valid. It is withdrawn as soon as the site has answered.
const INVITATION_VALID_MS: u64 = 3_600_000;
