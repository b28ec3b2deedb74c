//! Starts the master and the foreman of `muster up` as services, and waits until they are ready.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use muster_frontend::FileError;
use muster_frontend::connect::find_master::{MasterLocation, find_on_this_host, state_dir_here};
use muster_frontend::records::dirs;
use muster_node::catalog::addresses::any_address;
use muster_proto::Role;
use muster_proto::diagnostic::CommandError;
use muster_proto::wire::StatusReply;
use muster_store::{DirLock, LockError};

use super::UpError;
use crate::args::offered_data::OfferedDataArgs;
use crate::defaults::{FOREMAN_PORT, MASTER_PORT};
use crate::output::shell_quote;
use crate::pool_link::connect;
use crate::pool_site::Site;
use crate::runtime::runtime;
use crate::services::definition::{ServiceDefinition, Whereabouts};
use crate::services::launch::Launch;
use crate::services::{self, Manager};

/// The master and the foreman of one name.
pub struct Daemons {
    name: String,
    master: Daemon,
    foreman: Daemon,
    /// The foreman's options that offer data.
    data: Vec<String>,
}

struct Daemon {
    role: &'static str,
    service: String,
    state_dir: PathBuf,
    default_port: u16,
    /// The service that there is, which the user may have installed with other options.
    installed: Option<ServiceDefinition>,
}

impl Daemons {
    /// Looks at what there is. Fails if a daemon runs on another host, or not as a service.
    /// Without `data`, the foreman goes on offering what it has offered.
    pub fn find(site: &Site, mut data: Vec<String>) -> Result<Daemons, CommandError> {
        let name = site.name.clone();
        let (master, foreman) = (services::master_name(&name), services::foreman_name(&name));
        let usual_dir = dirs::state()?.join("masters").join(&name);
        let master = Daemon {
            role: "master",
            installed: services::find_here(&master)?,
            service: master,
            state_dir: state_dir_here(&name).unwrap_or(usual_dir),
            default_port: MASTER_PORT,
        };
        let foreman = Daemon {
            role: "foreman",
            installed: services::find_here(&foreman)?,
            service: foreman,
            state_dir: site.state_dir.clone(),
            default_port: FOREMAN_PORT,
        };
        for daemon in [&master, &foreman] {
            let service = daemon
                .installed
                .as_ref()
                .map(ServiceDefinition::whereabouts);
            if service
                .transpose()?
                .is_none_or(|it| it == Whereabouts::Stopped)
                && let Err(holder @ LockError::Held { .. }) =
                    DirLock::acquire(&daemon.state_dir.join("journal"))
            {
                let (role, holder) = (daemon.role, holder.to_string());
                return Err(UpError::StartedByHand { role, name, holder }.into());
            }
        }
        if let Some(installed) = &foreman.installed {
            if data.is_empty() {
                data = OfferedDataArgs::words_among(installed.words());
            } else if has_own_options(installed, &foreman_words(&name, "127.0.0.1:0", &data)) {
                return Err(UpError::OwnService(foreman.service).into());
            }
        }
        Ok(Daemons {
            name,
            master,
            foreman,
            data,
        })
    }

    /// Starts those that do not run. Returns a description when the master has the foreman.
    pub fn start(&self, manager: Manager) -> Result<String, CommandError> {
        let (name, keys) = (self.name.as_str(), dirs::keys()?);
        // Port 0 is the port of the last time, or else a free one.
        let listen = any_address(0).to_string();
        let words = ["master", "--project", name, "--listen", &listen].map(str::to_owned);
        let mut master = self.master.start(manager, &words)?;
        let primary = MasterLocation {
            project: Some(name.to_owned()),
            ..MasterLocation::default()
        };
        // The master of this host may be the standby by now.
        let address = master.launch.wait(|| {
            let address = runtime().ok()?.block_on(primary.address()).ok()?;
            ask_status(address, &keys).map(|_| address)
        })?;
        let own_port = self.master.port().unwrap_or(address.port());
        let own = find_on_this_host(name).ok().flatten();
        let parent = own
            .unwrap_or(SocketAddr::from((Ipv4Addr::LOCALHOST, own_port)))
            .to_string();
        let words = foreman_words(name, &parent, &self.data);
        let mut foreman = self.foreman.start(manager, &words)?;
        let port = foreman.launch.wait(|| {
            // Only a foreman that runs answers, while a link may be that of its predecessor.
            let sites = ask_status(address, &keys)?.sites;
            sites.iter().find(|it| it.peer.site == name)?;
            self.foreman.port()
        })?;
        let mut text = master.describe(own_port) + &foreman.describe(port);
        if !self.data.is_empty() {
            text += &format!("data     {}\n", shell_quote(&self.data));
        }
        Ok(text)
    }
}

impl Daemon {
    /// Starts the service unless it runs. `usual` is its command; one that the user has installed
    /// keeps its own.
    fn start(&self, manager: Manager, usual: &[String]) -> Result<Service, CommandError> {
        let mut definition = ServiceDefinition::new(&self.service, usual)?.without_directory();
        if let Some(installed) = &self.installed {
            let is_users = has_own_options(installed, usual);
            let is_current = is_users || installed.words() == usual;
            if is_current && installed.whereabouts()? != Whereabouts::Stopped {
                return Ok(Service {
                    role: self.role,
                    launch: Launch::earlier(installed),
                    was_running: true,
                });
            }
            if is_users {
                definition = installed.clone();
            }
            // The master may have got another port, or the site other data.
            if !is_current {
                services::remove(installed)?;
            }
        }
        self.prefer_default_port()?;
        Ok(Service {
            role: self.role,
            launch: manager.install(&definition)?,
            was_running: false,
        })
    }

    /// Returns the port that it had last.
    fn port(&self) -> Option<u16> {
        let port = fs::read_to_string(self.state_dir.join(PORT_FILE));
        port.ok()?.trim().parse().ok()
    }

    /// Makes a new daemon try the default port first, as if it had had that before.
    fn prefer_default_port(&self) -> Result<(), FileError> {
        let path = self.state_dir.join(PORT_FILE);
        if path.exists() {
            return Ok(());
        }
        dirs::create_private(&self.state_dir)
            .and_then(|()| fs::write(&path, format!("{}\n", self.default_port)))
            .map_err(|source| FileError::new(&path, source))
    }
}

/// Returns the command of the foreman.
fn foreman_words(site: &str, parent: &str, data: &[String]) -> Vec<String> {
    let listen = any_address(0).to_string();
    let words = [
        "foreman", "--site", site, "--listen", &listen, "--parent", parent,
    ];
    [&words.map(str::to_owned), data].concat()
}

/// Whether a service differs from the `usual` command by more than its parent and its data.
fn has_own_options(installed: &ServiceDefinition, usual: &[String]) -> bool {
    let is_fixed = |word: &&String| {
        let is_parent = word
            .parse::<SocketAddr>()
            .is_ok_and(|it| it.ip().is_loopback());
        !is_parent && !OfferedDataArgs::is_word(word)
    };
    let installed = installed.words().iter().filter(is_fixed);
    installed.ne(usual.iter().filter(is_fixed))
}

/// A service that runs, or is starting.
struct Service {
    role: &'static str,
    launch: Launch,
    was_running: bool,
}

impl Service {
    fn describe(&self, port: u16) -> String {
        let state = if self.was_running {
            "was running"
        } else {
            "started"
        };
        format!("{:<8} port {port} ({state})\n", self.role)
    }
}

/// Returns the status of a master, if it answers.
fn ask_status(address: SocketAddr, keys: &Path) -> Option<StatusReply> {
    runtime().ok()?.block_on(async {
        let client = connect(address, Role::Master, keys).await.ok()?;
        let status = client.status().await.ok();
        client.close().await;
        status
    })
}

/// The file of a state directory in which a daemon keeps its port.
const PORT_FILE: &str = "port";
