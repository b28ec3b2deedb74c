//! Recovers from the loss of a federation's first host, the one that holds the signing key, by
//! moving its duties to a new host.
//!
//! `muster key backup` saves a [`Deployment`] together with the key. On the new host, `muster key
//! restore` recreates the site records from that backup. The first `muster up` of each project then
//! finishes the replacement.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use muster_proto::Peer;
use muster_proto::diagnostic::CommandError;
use muster_proto::peer::is_name;
use muster_proto::wire::copies::{CopyRequest, Reply};
use muster_session::connect::find_master::MasterLocation;
use muster_session::connect::joined;
use muster_study::dirs;
use muster_transport::identity::{Authority, Credentials};
use muster_transport::keys::KnownReplicas;
use serde::{Deserialize, Serialize};

use crate::cluster::daemon::{Daemon, start_catalog};
use crate::cluster::primary;
use crate::notice::{Notice, notify};
use crate::remote_site::redundancy::Replicas;
use crate::remote_site::{SiteError, SiteRecord};
use crate::services::Manager;
use crate::step::Step;
use crate::{private_file, services, tunnel};

/// The information, besides the signing key, that a replacement host needs. It is saved in the
/// backup, and again after a restore to record what `finish` still has to do.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Deployment {
    pub sites: BTreeMap<String, SiteRecord>,
    /// The sites that have a tunnel.
    tunnels: BTreeSet<String>,
    /// The addresses of the catalog replicas on other hosts. Empty if those replicas are not a
    /// majority, because the catalog then cannot survive the loss of this host.
    replicas: Vec<String>,
    /// The catalog replica on the host that wrote the backup.
    own_replica: Option<Peer>,
    /// The projects whose masters run as services. After a restore, only the projects that still
    /// have to be moved to this host.
    projects: Vec<String>,
}

impl Deployment {
    /// Collects this account's current deployment for a backup.
    pub fn current() -> Result<Deployment, CommandError> {
        let sites = SiteRecord::all()?;
        let catalog_dir = Daemon::catalog()?.state_dir;
        let own_replica = if catalog_dir.exists() {
            Credentials::load(&catalog_dir)?.map(|local| local.peer().clone())
        } else {
            None
        };
        let all_replicas =
            Replicas::read(&catalog_location()).inspect_err(|_| notify(&Notice::CatalogNotSaved));
        let (local, others): (Vec<_>, Vec<_>) = all_replicas
            .iter()
            .flat_map(Replicas::voters)
            .partition(|(member, _)| Some(&member.peer) == own_replica.as_ref());
        let replicas = if others.len() > local.len() {
            others.iter().flat_map(|(member, _)| member.addresses.clone()).collect()
        } else {
            Vec::new()
        };
        Ok(Deployment {
            tunnels: sites.keys().filter(|site| tunnel::find(site).is_some()).cloned().collect(),
            sites,
            replicas,
            own_replica,
            projects: services::projects()?,
        })
    }

    /// Writes any missing site records and tunnel definitions, without starting anything.
    pub fn restore(mut self) -> Result<(), CommandError> {
        for (site, record) in &self.sites {
            let path = SiteRecord::path(site)?;
            let host = record.ssh.as_deref().unwrap_or_default();
            // Skip existing records, invalid names, and hosts that `ssh` would read as an option.
            if path.exists() || !is_name(site) || host.starts_with('-') {
                continue;
            }
            if self.tunnels.contains(site) {
                tunnel::to_site(
                    site,
                    host,
                    &MasterLocation {
                        project: record.project.clone(),
                        ..MasterLocation::default()
                    },
                )?
                .save()?;
            }
            private_file::write(&path, record)?;
        }
        // Use the surviving replicas if this host knows no catalog yet. Only in that case does
        // `finish` have to replace the lost host's replica.
        if joined::catalog(None).is_none() && !self.replicas.is_empty() {
            KnownReplicas::write(&dirs::keys()?, &self.replicas)?;
        } else {
            self.own_replica = None;
        }
        let masters = dirs::state()?.join("masters");
        self.projects.retain(|project| !masters.join(project).exists());
        if !self.projects.is_empty() {
            private_file::write(&pending_file()?, &self)?;
        }
        Ok(())
    }
}

/// Takes over the lost host's catalog replica and project. Does nothing unless this is the
/// project's first `muster up` after a restore.
pub fn finish(manager: Manager, project: &str) -> Result<Vec<Step>, CommandError> {
    let pending = private_file::read::<Deployment>(&pending_file()?)?;
    let Some(mut pending) =
        pending.filter(|pending| pending.projects.iter().any(|name| name == project))
    else {
        return Ok(Vec::new());
    };
    let mut steps = Vec::new();
    if let Some(lost_replica) = pending.own_replica.take() {
        let replicas = Replicas::read(&catalog_location())?;
        if replicas
            .voters()
            .any(|(member, is_responding)| member.peer == lost_replica && !is_responding)
        {
            replicas.remove_where(|peer| *peer == lost_replica, &catalog_location())?;
        }
        steps = start_catalog(manager)?;
    }
    adopt_project(manager, project)?;
    pending.projects.retain(|name| name != project);
    private_file::write(&pending_file()?, &pending)?;
    Ok(steps)
}

/// Moves a project's state to the replacement host, by running its master as a temporary service.
///
/// If a master on another host has taken over, the local master runs with `--standby` to copy the
/// state. Otherwise, if the user has restored a backup of the project's state here, the master runs
/// on that state with `--take-over`. The temporary service is then removed, so that `muster up` can
/// start the master normally.
fn adopt_project(manager: Manager, project: &str) -> Result<(), CommandError> {
    let master = Daemon::master(project)?.on_this_host()?;
    let location = primary::of_project(project);
    let start = |option| master.start(manager, &["master", "--project", project, option]);
    // The master is already installed as a normal service, so there is nothing to move.
    if master.installed.is_some()
        && !master.has_argument("--standby")
        && !master.has_argument("--take-over")
    {
        return Ok(());
    }
    if !master.is_primary() && primary::status(&location).is_some() {
        start("--standby")?;
        for key in Credentials::load(&master.state_dir)?.iter().flat_map(Credentials::keys) {
            primary::request(&location, &CopyRequest::AllowStandby(key))?;
        }
        if !primary::wait_for_standby(&location) {
            return Err(SiteError::Failed(format!("this host has not copied {project} yet; repeat this command when `muster status` shows the standby in sync")).into());
        }
    } else if master.state_dir.join("journal").exists()
        && !muster_node::daemon::is_paired(&master.state_dir)
    {
        // There is restored state, and it is not part of a primary and standby pair.
        start("--take-over")?;
        deny_lost_host(&location)?;
    }
    Daemon::master(project)?.uninstall()
}

/// Removes the lost host from the allowed standbys. A project's backup lists its source host as an
/// allowed standby, so `muster net check` would report the lost host as missing.
fn deny_lost_host(master: &MasterLocation) -> Result<(), CommandError> {
    let members = Authority::open_or_create(&dirs::keys()?)?.members()?;
    if let (_, Reply::StandbyHosts(keys)) =
        primary::request(master, &CopyRequest::ListStandbyHosts)?
    {
        // Recognize the lost host by its absence from `members`. That list has only the hosts that
        // joined the federation, and the lost host founded it.
        for key in keys.into_iter().filter(|key| members.iter().all(|member| member.key != *key)) {
            primary::request(master, &CopyRequest::DenyStandby(key))?;
        }
    }
    Ok(())
}

fn catalog_location() -> MasterLocation {
    let catalog = muster_session::queue::catalog_addresses(None);
    MasterLocation {
        catalog: (!catalog.is_empty()).then_some(catalog),
        ..MasterLocation::default()
    }
}

/// Returns the file in which `restore` saves the work that `finish` still has to do.
fn pending_file() -> Result<PathBuf, dirs::DirError> {
    Ok(dirs::state()?.join("restored-deployment.json"))
}
