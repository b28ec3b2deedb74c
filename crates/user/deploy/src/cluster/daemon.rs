//! Installs a master, foreman or catalog replica as a service, and starts or restarts it with the
//! requested arguments.
//!
//! One Unix account can hold several sets of keys: its own, and a set for each site that it hosts.
//! Each command selects one set. Daemons that use different keys must not share a service name or a
//! state directory. For example, if the account already runs its own catalog replica, a replica for
//! a hosted site gets a *separate* name and directory.

use std::fs;
use std::path::{Path, PathBuf};

use muster_node::daemon::CATALOG_PORT;
use muster_proto::diagnostic::CommandError;
use muster_session::connect::find_master::state_dir_here;
use muster_session::connect::{joined, site_keys};
use muster_store::{DirLock, LockError};
use muster_study::dirs;
use muster_transport::catalog::addresses::wildcard_address;
use muster_transport::identity::Credentials;

use super::ClusterError;
use crate::defaults::{FOREMAN_PORT, MASTER_PORT};
use crate::pool_site::Site;
use crate::private_file;
use crate::services::definition::{self, OtherHost, ServiceDefinition, ServiceLocation};
use crate::services::own_catalog::{self, CATALOG_SERVICE};
use crate::services::{self, Manager};
use crate::step::{ServiceChange, Started, Step};

/// A daemon that may or may not be installed.
pub struct Daemon {
    role: &'static str,
    /// The name of the daemon's project or site.
    pub name: String,
    service: String,
    pub state_dir: PathBuf,
    default_port: u16,
    /// The daemon's own `MUSTER_STATE` directory. Set only if a daemon with different keys already
    /// uses the default service name and state directory.
    separate_state: Option<PathBuf>,
    /// The existing service, which the user may have installed with other options.
    pub installed: Option<ServiceDefinition>,
}

impl Daemon {
    /// Finds this account's master for a project. The master may be the primary or a standby.
    pub fn master(project: &str) -> Result<Daemon, CommandError> {
        let state_dir =
            state_dir_here(project).unwrap_or(dirs::state()?.join("masters").join(project));
        Daemon::find("master", project, services::master_name(project), state_dir, MASTER_PORT)?
            .separate_if_taken(&format!("masters/{project}"))
    }

    /// Finds the masters that were installed with `--standby`.
    pub fn standbys() -> Result<Vec<Daemon>, CommandError> {
        let masters = services::projects()?.into_iter().map(|project| Daemon::master(&project));
        let mut masters: Vec<Daemon> = masters.collect::<Result<_, _>>()?;
        masters.retain(|master| master.has_argument("--standby"));
        Ok(masters)
    }

    /// Finds the foreman of a site.
    pub fn foreman(site: &Site) -> Result<Daemon, CommandError> {
        Daemon::find(
            "foreman",
            &site.name,
            services::foreman_name(&site.name),
            site.state_dir.clone(),
            FOREMAN_PORT,
        )
    }

    /// Finds the account's replica of the catalog.
    pub fn catalog() -> Result<Daemon, CommandError> {
        let state_dir = dirs::state()?.join("catalogs/default");
        Daemon::find(
            "catalog",
            "this account",
            CATALOG_SERVICE.to_owned(),
            state_dir,
            CATALOG_PORT,
        )?
        .separate_if_taken("catalogs/default")
    }

    fn find(
        role: &'static str,
        name: &str,
        service: String,
        state_dir: PathBuf,
        default_port: u16,
    ) -> Result<Daemon, CommandError> {
        let installed =
            definition::all(None)?.into_iter().find(|candidate| candidate.name() == service);
        Ok(Daemon {
            role,
            name: name.to_owned(),
            service,
            state_dir,
            default_port,
            installed,
            separate_state: None,
        })
    }

    /// Switches to a separate service name and state directory if a daemon with different keys
    /// already uses the default ones. `relative_dir` is the daemon's directory, relative to
    /// `MUSTER_STATE`.
    fn separate_if_taken(self, relative_dir: &str) -> Result<Daemon, CommandError> {
        let site = site_keys::selected();
        let (owner, root) = match site {
            Some(site) => (site.name.as_str(), site.root.clone()),
            None => ("", dirs::state()?.join("own")),
        };
        let service = format!("{}{}{owner}", self.service, services::OWNER_SEPARATOR);
        let separate = Daemon::find(
            self.role,
            &self.name,
            service,
            root.join(relative_dir),
            self.default_port,
        )?;
        let is_taken = match &self.installed {
            Some(service) => !service.has_current_keys(),
            // There is no service, but the directory may hold a certificate issued for other keys.
            None => {
                site.is_some()
                    && self.state_dir.join("identity.pem").exists()
                    && !is_certified_by_site(&self.state_dir)
            }
        };
        // A hosted site's standby master may occupy the default directory. The account's own master
        // cannot then switch to a separate directory, because commands would not look for it there.
        if is_taken && site.is_none() && self.role == "master" {
            return Err(ClusterError::StandbyOfSite(self.name).into());
        }
        // Keep using a separate service or directory that an earlier command created.
        let is_separate = is_taken
            || separate.installed.is_some()
            || self.installed.is_none() && separate.state_dir.join("identity.pem").exists();
        Ok(if is_separate { Daemon { separate_state: Some(root), ..separate } } else { self })
    }

    /// Returns whether this master has registered as its project's primary.
    pub fn is_primary(&self) -> bool {
        self.separate_state.as_ref().map_or_else(
            || super::primary::is_here(&self.name),
            |state| state.join("projects").join(&self.name).exists(),
        )
    }

    /// Returns the name of the daemon's service, whether it is installed or not.
    pub fn service_name(&self) -> &str {
        &self.service
    }

    /// Points a new service definition at the daemon's separate state directory, if it has one.
    pub fn with_state_dir(&self, service: ServiceDefinition) -> ServiceDefinition {
        match &self.separate_state {
            Some(state) => service.with_state(state),
            None => service,
        }
    }

    /// Returns `self`, or fails if the daemon's service is on another host or the daemon was
    /// started manually.
    pub fn on_this_host(self) -> Result<Daemon, CommandError> {
        services::find_here(&self.service)?;
        self.refuse_manual_start()?;
        Ok(self)
    }

    /// Fails if a manually started process holds the lock on the state directory.
    pub fn refuse_manual_start(&self) -> Result<(), CommandError> {
        if self.location()? == ServiceLocation::Stopped
            && let Some(holder) = self.lock_holder()
        {
            let role = self.role;
            let name = self.name.clone();
            let holder = holder.to_string();
            return Err(ClusterError::StartedByHand { role, name, holder }.into());
        }
        Ok(())
    }

    /// Returns when the process that holds the daemon's journal has last renewed its lock.
    pub(crate) fn lock_renewed_at(&self) -> Option<std::time::SystemTime> {
        fs::metadata(self.state_dir.join("journal/lock")).ok()?.modified().ok()
    }

    pub(crate) fn lock_holder(&self) -> Option<LockError> {
        DirLock::acquire(&self.state_dir.join("journal"))
            .err()
            .filter(|error| matches!(error, LockError::Held { .. }))
    }

    /// Returns where the daemon's service runs.
    pub fn location(&self) -> Result<ServiceLocation, CommandError> {
        self.installed.as_ref().map_or(Ok(ServiceLocation::Stopped), ServiceDefinition::location)
    }

    /// Returns the service's arguments, or nothing if it is not installed.
    pub fn arguments(&self) -> &[String] {
        self.installed.as_ref().map_or(&[], ServiceDefinition::words)
    }

    pub fn has_argument(&self, argument: &str) -> bool {
        self.arguments().iter().any(|word| word == argument)
    }

    /// Starts the daemon with the current executable. A new service gets `command`; an existing
    /// service keeps its arguments.
    pub fn start(&self, manager: Manager, command: &[&str]) -> Result<Started, CommandError> {
        let arguments = if self.installed.is_some() {
            self.arguments().to_vec()
        } else {
            let kept = self.state_dir.join(NO_RESERVES_FILE).exists().then_some(NO_RESERVES);
            with_listen_option(&[command, kept.as_slice()].concat())
        };
        self.ensure_running(manager, &self.definition(&arguments)?)
    }

    /// Starts the service with the current executable. Does nothing if it is not installed.
    pub fn start_if_installed(&self, manager: Manager) -> Result<Vec<Step>, CommandError> {
        if self.installed.is_none() {
            return Ok(Vec::new());
        }
        Ok(vec![Step::Daemon(self.start(manager, &[])?)])
    }

    /// Returns a service definition that runs the current executable with `arguments`.
    pub fn definition(&self, arguments: &[String]) -> Result<ServiceDefinition, CommandError> {
        match &self.installed {
            Some(installed) => installed.with_command(arguments),
            None => Ok(self
                .with_state_dir(ServiceDefinition::new(&self.service, arguments)?)
                .without_directory()),
        }
    }

    /// Starts or restarts the service, unless it is already running as `desired` describes. A
    /// service on another login node is never changed, so the call fails if that service has
    /// different arguments.
    pub fn ensure_running(
        &self,
        manager: Manager,
        desired: &ServiceDefinition,
    ) -> Result<Started, CommandError> {
        let role = self.role.to_owned();
        let change = match self.location()? {
            ServiceLocation::Elsewhere(host) if self.arguments() == desired.words() => {
                let address = desired.last_address().unwrap_or_default();
                let change = ServiceChange::LeftOn(host);
                return Ok(Started { role, address, change });
            }
            ServiceLocation::Elsewhere(host) => {
                return Err(OtherHost { name: self.service.clone(), host }.into());
            }
            ServiceLocation::Stopped => ServiceChange::Started,
            ServiceLocation::Process(_)
                if self.installed.as_ref().is_some_and(|installed| installed.runs_as(desired)) =>
            {
                ServiceChange::WasRunning
            }
            ServiceLocation::Process(_) => ServiceChange::Restarted,
        };
        if self.installed.is_none() {
            self.prefer_port(self.port())?;
        }
        Ok(Started { role, address: services::ensure_running(manager, desired)?, change })
    }

    /// Stops the service and removes it, if it is installed. A master's `--no-reserves` is kept for
    /// its next start, because sites would otherwise spend an allocation that nobody expects.
    pub fn uninstall(&self) -> Result<(), CommandError> {
        let marker = self.state_dir.join(NO_RESERVES_FILE);
        if self.has_argument(NO_RESERVES) {
            private_file::write(&marker, &true)?;
        } else if self.installed.is_some() {
            private_file::remove(&marker)?;
        }
        services::find_here(&self.service)?.iter().try_for_each(services::remove)
    }

    /// Returns the port that the daemon tries first: its last port, or else the default.
    pub fn port(&self) -> u16 {
        private_file::read(&self.state_dir.join(PORT_FILE))
            .ok()
            .flatten()
            .unwrap_or(self.default_port)
    }

    /// Makes the daemon try `port` first.
    pub fn prefer_port(&self, port: u16) -> Result<(), CommandError> {
        Ok(private_file::write(&self.state_dir.join(PORT_FILE), &port)?)
    }
}

/// Returns whether the daemon certificate in `state_dir` was requested with the keys of the
/// currently selected site.
fn is_certified_by_site(state_dir: &Path) -> bool {
    // A certificate lists its own key first, and then the key that requested it. So compare the
    // daemon's last key with the first key of each of the site's certificates.
    let requester_key = Credentials::load(state_dir)
        .ok()
        .flatten()
        .and_then(|daemon| daemon.keys().last().copied());
    joined::host(None).is_some_and(|host| {
        host.roles().iter().any(|role| role.credentials.keys().first().copied() == requester_key)
    })
}

/// Appends `--listen` with port 0, which makes a daemon reuse its last port or else pick a free
/// one.
pub fn with_listen_option(command: &[&str]) -> Vec<String> {
    let command = command.iter().map(|word| (*word).to_owned());
    command.chain(["--listen".to_owned(), wildcard_address(0).to_string()]).collect()
}

/// Starts the first replica of a catalog for this account.
pub fn start_catalog(manager: Manager) -> Result<Vec<Step>, CommandError> {
    let started = Daemon::catalog()?.on_this_host()?.start(manager, &["catalog", "start"])?;
    let adopted = own_catalog::adopt(manager, &started.address)?;
    Ok([vec![Step::Daemon(started)], adopted].concat())
}

/// The file in a daemon's state directory that records its last port.
const PORT_FILE: &str = "port";
const NO_RESERVES: &str = "--no-reserves";
const NO_RESERVES_FILE: &str = "no-reserves";
