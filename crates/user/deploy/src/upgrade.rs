//! Switches the first host and its sites to this executable.
//!
//! The running daemons may speak another wire version, so an upgrade only reads their files and
//! signals them. It has three steps:
//!
//! 1. Log in at each outdated site, and upload the executable under a temporary name.
//! 2. Check that no daemon out of reach could carry on with a project (`preconditions`).
//! 3. Take all hosts through the [`Phase`]s together.
//!
//! Each service and each site record names the [`Build`] that it last ran, and is updated only
//! after the new daemons have started. An interrupted upgrade therefore continues when it is
//! repeated.

pub mod build;
pub mod phase;
mod preconditions;

use std::collections::BTreeMap;

use muster_proto::diagnostic::CommandError;
use muster_session::connect::site_keys;
use muster_session::user_credentials;

use self::build::Build;
use self::phase::{Phase, outdated_services};
use crate::notice::{Notice, notify};
use crate::remote_site::protocol::Request;
use crate::remote_site::session::Session;
use crate::remote_site::ssh::{Prompts, Ssh};
use crate::remote_site::{SiteError, SiteRecord};
use crate::step::Step;
use crate::{private_file, services, tunnel};

/// The outcome of an upgrade.
#[derive(Default)]
pub struct Upgrade {
    pub steps: Vec<Step>,
    /// The sites that are still outdated, each with the reason.
    pub missed: BTreeMap<String, String>,
}

/// Upgrades this account's services, and the sites that `muster site add` has set up. Does nothing
/// if they all have this executable.
pub fn upgrade_all() -> Result<Upgrade, CommandError> {
    // A command that has selected a site's keys acts as that site, which has no sites of its own.
    let records =
        if site_keys::selected().is_some() { BTreeMap::new() } else { SiteRecord::all()? };
    let build = Build::current()?;
    let local = outdated_services()?;
    preconditions::refuse_downgrade(&local)?;
    let mut sites = Sites::default();
    for (site, record) in records.iter().filter(|(_, record)| record.build.as_ref() != Some(build))
    {
        match log_in(site, record) {
            Ok((session, standbys)) => {
                sites.sessions.insert(site.clone(), session);
                sites.standby_projects.extend(standbys);
            }
            Err(error) => drop(sites.missed.insert(site.clone(), error.to_string())),
        }
    }
    preconditions::check(&local, &records, &sites)?;
    if local.is_empty() && sites.sessions.is_empty() {
        return Ok(Upgrade { steps: Vec::new(), missed: sites.missed });
    }
    notify(&Notice::Upgrading);
    // A daemon that does not start on this host must not keep the others down.
    let mut local_result = Ok(());
    for phase in Phase::ALL {
        let result = sites.run(phase);
        if phase.is_start() {
            local_result = local_result.and(result);
        } else {
            result?;
        }
    }
    let mut steps = Vec::new();
    if !local.is_empty() {
        steps.push(Step::HostUpgraded);
    }
    for site in sites.sessions.into_keys() {
        // The far end of the tunnel still runs the replaced executable. `up` reopens the tunnel.
        tunnel::find(&site).iter().try_for_each(services::stop_process)?;
        record_upgrade(&site)?;
        steps.push(Step::SiteUpgraded(site));
    }
    local_result?;
    Ok(Upgrade { steps, missed: sites.missed })
}

/// Logs in at a site for `muster site add` or `muster site remove`. Installs this executable there,
/// and upgrades the site's services if they are outdated.
pub fn open_site(ssh: &Ssh, site: &str) -> Result<Session, CommandError> {
    preconditions::refuse_outdated_master()?;
    let mut session = Session::open(ssh, site, Prompts::Allowed)?;
    for phase in Phase::ALL {
        match session.send_request::<()>(&Request::Upgrade(phase)) {
            // The command may be about to correct the options with which a daemon fails to start.
            Err(error) if phase.is_start() => {
                notify(&Notice::RepairFailed { error: error.to_string() });
            }
            result => result?,
        }
    }
    Ok(session)
}

/// Records that a site has been upgraded with this executable.
pub fn record_upgrade(site: &str) -> Result<(), CommandError> {
    let record = SiteRecord { build: Some(Build::current()?.clone()), ..SiteRecord::read(site)? };
    Ok(private_file::write(&SiteRecord::path(site)?, &record)?)
}

/// Opens a session without changing the site. Also returns the projects that have a master there.
fn log_in(site: &str, record: &SiteRecord) -> Result<(Session, Vec<String>), CommandError> {
    let Some(host) = &record.ssh else {
        return Err(SiteError::Failed("its ssh destination is not known".to_owned()).into());
    };
    let ssh = match tunnel::find(site) {
        Some(_) => tunnel::ssh_for_user(site, host)?,
        None => Ssh::plain(host),
    };
    let mut session = Session::open(&ssh, site, Prompts::if_possible())?;
    let federation = user_credentials(None)?.federation().to_owned();
    let projects = session.send_request(&Request::PrepareUpgrade { federation })?;
    Ok((session, projects))
}

/// The outdated sites.
#[derive(Default)]
struct Sites {
    sessions: BTreeMap<String, Session>,
    /// The projects whose standbys are at the sites in `sessions`.
    standby_projects: Vec<String>,
    missed: BTreeMap<String, String>,
}

impl Sites {
    /// Runs a phase at the sites and on this host. A site that fails is left behind, unless it may
    /// still run a standby.
    fn run(&mut self, phase: Phase) -> Result<(), CommandError> {
        let request = Request::Upgrade(phase);
        let mut results = BTreeMap::new();
        let local_result = if phase == Phase::EndJobs {
            // Jobs end everywhere at once, so that their tasks do not move from site to site. A
            // failure to send shows in the reply.
            self.sessions.values_mut().for_each(|session| drop(session.send(&request)));
            let local_result = phase.run();
            for (site, session) in &mut self.sessions {
                results.insert(site.clone(), session.receive::<()>());
            }
            local_result
        } else {
            // Sites take turns, because they may share a crontab or an executable.
            for (site, session) in &mut self.sessions {
                results.insert(site.clone(), session.send_request(&request));
            }
            phase.run()
        };
        for (site, result) in results {
            let Err(error) = result else { continue };
            if phase == Phase::ALL[0] {
                return Err(error.into());
            }
            self.sessions.remove(&site);
            self.missed.insert(site, error.to_string());
        }
        local_result
    }
}
