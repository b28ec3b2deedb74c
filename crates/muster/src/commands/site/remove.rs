//! `muster site remove`: takes a site out of the federation without losing anything.
//!
//! All checks run before anything is changed, and each step is idempotent. The steps are:
//!
//! 1. If a standby master at the site has taken over a project, hand the project back.
//! 2. Drain the site. Collecting its results still needs its foreman and ssh tunnel.
//! 3. Stop mirroring projects to the site's standbys. This needs a working catalog.
//! 4. Remove the site's pools, foreman and standbys.
//! 5. Take the site's replica out of the catalog, and only then stop the replica, because it votes
//!    on its own removal.
//! 6. Remove the tunnel, revoke the site's keys, and forget the site.

use std::collections::BTreeSet;

use clap::Args;
use muster_deploy::cluster::account::belongs_to_site;
use muster_deploy::cluster::primary;
use muster_deploy::key_spread::KeyDistribution;
use muster_deploy::remote_site::protocol::{Request, Standby};
use muster_deploy::remote_site::redundancy::{Replicas, standby_keys};
use muster_deploy::remote_site::session::Session;
use muster_deploy::remote_site::ssh::Ssh;
use muster_deploy::remote_site::{SiteError, SiteRecord};
use muster_deploy::step::Step;
use muster_deploy::{private_file, tunnel, upgrade};
use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::wire::copies::CopyRequest;
use muster_session::connect::find_master::projects_here;
use muster_session::connect::joined;
use muster_transport::identity::Authority;

use crate::args::values::{parse_host, parse_name};
use crate::args::{KeysArgs, MasterAddressArgs};
use crate::output::{Waiting, print, print_steps, wait_for};
use crate::runtime::runtime;

/// Remove a site: let its tasks finish, collect their results, remove its pools and services, and revoke its key
///
/// Run this command on the host that holds the federation's key. It refuses to continue if results,
/// a project or the catalog's quorum would be lost. After an interruption, repeat the command to
/// finish, or run `muster site add` to keep the site.
#[derive(Args, Debug)]
pub struct RemoveArgs {
    /// Name of the site
    #[arg(value_name = "SITE", value_parser = parse_name)]
    site: String,
    /// ssh destination of the login node [default: the destination given to `muster site add`]
    #[arg(long, value_name = "USER@HOST", value_parser = parse_host)]
    ssh: Option<String>,
    /// Abandon the tasks and results at the site, and continue even if ssh fails. Masters rerun the
    /// abandoned tasks
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    master: MasterAddressArgs,
}

pub fn remove(args: &RemoveArgs) -> Result<ExitCode, CommandError> {
    let site = &args.site;
    let master = &args.master;
    let authority = KeysArgs { keys: master.keys.clone() }.authority()?;
    let record = SiteRecord::read(site)?;
    let mut members = authority.members()?;
    members.retain(|member| belongs_to_site(&member.peer, site) && member.revoked.is_none());
    if members.is_empty() && record.ssh.is_none() {
        return Err(SiteError::Usage(format!("no site {site} is a member; `muster key list` lists the members. `muster down` stops the site of `muster up`")).into());
    }
    let replicas = Replicas::read(&master.location())?;
    let voters_left = replicas.check_removal(site)?;
    let mut session = match log_in(args, &record) {
        Err(error) if args.force => {
            eprintln!(
                "muster: warning: the services and jobs at {site} are left as they are, and may run the site's reserve for up to 24 hours: {error}"
            );
            None
        }
        Err(error) => {
            return Err(SiteError::Failed(format!(
                "{site} is not removed: {error}. If that host is gone for good, add --force"
            ))
            .into());
        }
        Ok(session) => Some(session),
    };
    if let Some(session) = &mut session {
        move_primaries(args, session)?;
        if !args.force {
            session.send_request::<()>(&Request::Drain)?;
            // Check again, because the drain can take days and a standby may have taken over
            // meanwhile.
            move_primaries(args, session)?;
        }
    }
    let projects = running_projects(master)?;
    deny_standbys(&authority, site, &projects)?;
    run_at_site(session.as_mut(), &Request::RemoveServices)?;
    Replicas::read(&master.location())?.remove(site, &master.location())?;
    run_at_site(session.as_mut(), &Request::RemoveRest)?;
    drop(session);
    if let (Some(service), Some(host)) = (tunnel::find(site), &record.ssh) {
        muster_deploy::services::remove(&service)?;
        // Close the shared ssh connection only if no other site uses the same login.
        if SiteRecord::all()?.iter().all(|(name, other)| name == site || other.ssh != record.ssh) {
            Ssh::shared(host)?.close();
        }
    }
    if !members.is_empty() {
        authority.revoke(&members, "the site was removed")?;
        runtime()?.block_on(KeyDistribution::run(&authority, &master.location()))?;
    }
    forget(site, &projects);
    private_file::remove(&SiteRecord::path(site)?)?;
    if replicas.has_voter_at(site) && voters_left < 3 {
        eprintln!(
            "muster: warning: with fewer than three replicas, the catalog does not survive the loss of a host; `muster site add --replica` adds one"
        );
    }
    print(&format!("{site} is removed, and its key is revoked.\n"))
}

/// Logs in at the site. If the site uses an ssh tunnel, reopens it so that results can still be
/// collected.
fn log_in(args: &RemoveArgs, record: &SiteRecord) -> Result<Session, CommandError> {
    let site = &args.site;
    let host = super::ssh_host(args.ssh.as_ref(), record)?;
    let Some(service) = tunnel::find(site) else {
        return upgrade::open_site(&Ssh::plain(&host), site);
    };
    let session = upgrade::open_site(&tunnel::ssh_for_user(site, &host)?, site)?;
    if !args.force {
        tunnel::reopen(&service, &host)?;
    }
    Ok(session)
}

fn run_at_site(session: Option<&mut Session>, request: &Request) -> Result<(), CommandError> {
    session.map_or(Ok(()), |session| {
        print_steps(session.send_request::<Vec<Step>>(request)?).map(drop)
    })
}

/// Moves the primary role away from the site. A standby at the site may have taken over a project,
/// and then holds that project's newest state.
fn move_primaries(args: &RemoveArgs, session: &mut Session) -> Result<(), CommandError> {
    let refuse = |project: &str| {
        SiteError::Failed(format!(
            "{} is not removed, because it may have the newest state of {project}: start that project's other master, for example with `muster up`",
            args.site
        ))
    };
    for Standby { project, .. } in session.send_request::<Vec<Standby>>(&Request::ListStandbys)? {
        let location = args_for_project(&args.master, &project).location();
        wait_for(&format!("the master of {project}"), Span::secs(15), || {
            primary::status(&location)
        })
        .ok_or_else(|| refuse(&project))?;
    }
    // List the standbys again, because `is_primary` is reliable only after each project's primary
    // has answered.
    for Standby { project, is_primary } in
        session.send_request::<Vec<Standby>>(&Request::ListStandbys)?
    {
        let location = args_for_project(&args.master, &project).location();
        if is_primary {
            if !primary::wait_for_standby(&location) {
                return Err(refuse(&project).into());
            }
            let _waiting = Waiting::for_event(&format!("the hand-over of {project}"));
            print(&format!(
                "handed {project} over to its master at {}\n",
                primary::hand_over(&location)?.0
            ))?;
        }
    }
    Ok(())
}

fn args_for_project(master: &MasterAddressArgs, project: &str) -> MasterAddressArgs {
    MasterAddressArgs { project: Some(project.to_owned()), master: None, ..master.clone() }
}

fn running_projects(master: &MasterAddressArgs) -> Result<Vec<MasterAddressArgs>, CommandError> {
    let names = projects_here()?
        .into_iter()
        .chain(joined::projects(master.keys.as_deref()))
        .chain(master.project.clone());
    let mut projects = Vec::from_iter(
        BTreeSet::from_iter(names).iter().map(|name| args_for_project(master, name)),
    );
    projects.retain(|project| primary::status(&project.location()).is_some());
    Ok(projects)
}

/// Tells each project to stop mirroring its state to the site's standby. Fails if that standby has
/// become the primary, because a primary refuses to exclude its own host. The removal then stops,
/// even with `--force`.
fn deny_standbys(
    authority: &Authority,
    site: &str,
    projects: &[MasterAddressArgs],
) -> Result<(), CommandError> {
    for key in standby_keys(authority, site)? {
        for project in projects {
            primary::request(&project.location(), &CopyRequest::DenyStandby(key))?;
        }
    }
    Ok(())
}

fn forget(site: &str, projects: &[MasterAddressArgs]) {
    for project in projects {
        let result = project.with_client(async |client| {
            client.forget_site(site.to_owned()).await?;
            // Wait for a reply, which proves that the master has processed the request above.
            Ok(client.status().await?)
        });
        if let Err(error) = result {
            eprintln!(
                "muster: warning: a project still lists the site ({error}); `muster site forget {site}` removes it"
            );
        }
    }
}
