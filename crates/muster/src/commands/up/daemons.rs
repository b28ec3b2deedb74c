//! Starts the master and the foreman of `muster up` as services, and waits until they are ready.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use muster_frontend::FileError;
use muster_frontend::connect::find_master::{find_on_this_host, state_dir_here};
use muster_frontend::records::dirs;
use muster_node::catalog::addresses::any_address;
use muster_proto::diagnostic::CommandError;
use muster_proto::wire::StatusReply;
use muster_proto::{Role, Span};
use muster_store::{DirLock, LockError};
use muster_transport::clock::Clock;

use super::UpError;
use crate::defaults::{FOREMAN_PORT, MASTER_PORT};
use crate::pool_link::connect;
use crate::pool_site::Site;
use crate::runtime::runtime;
use crate::services::definition::{ServiceDefinition, Whereabouts};
use crate::services::{self, Manager};

/// The master and the foreman of one name.
pub struct Daemons {
    name: String,
    master: Daemon,
    foreman: Daemon,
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
    pub fn find(site: &Site) -> Result<Daemons, CommandError> {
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
            if daemon.installed.is_none()
                && let Err(holder @ LockError::Held { .. }) = DirLock::acquire(&daemon.state_dir)
            {
                let (role, holder) = (daemon.role, holder.to_string());
                return Err(UpError::StartedByHand { role, name, holder }.into());
            }
        }
        Ok(Daemons {
            name,
            master,
            foreman,
        })
    }

    /// Starts those that do not run. Returns a description when the master has the foreman.
    pub fn start(&self, manager: Manager) -> Result<String, CommandError> {
        let (name, keys) = (self.name.as_str(), dirs::keys()?);
        // Port 0 is the port of the last time, or else a free one.
        let listen = any_address(0).to_string();
        let words = ["master", "--project", name, "--listen", &listen];
        let master = self.master.start(manager, &words)?;
        let address = master.wait(|| {
            let address = find_on_this_host(name).ok()??;
            ask_status(address, &keys).map(|_| address)
        })?;
        let parent = address.to_string();
        let words = [
            "foreman", "--site", name, "--listen", &listen, "--parent", &parent,
        ];
        let foreman = self.foreman.start(manager, &words)?;
        let port = foreman.wait(|| {
            // Only a foreman that runs answers, while a link may be that of its predecessor.
            let sites = ask_status(address, &keys)?.sites;
            sites.iter().find(|it| it.peer.site == name)?;
            let port = fs::read_to_string(self.foreman.state_dir.join(PORT_FILE));
            port.ok()?.trim().parse().ok()
        })?;
        Ok(master.describe(address.port()) + &foreman.describe(port))
    }
}

impl Daemon {
    /// Starts the service unless it runs. `usual` is its command; one that the user has installed
    /// keeps its own.
    fn start(&self, manager: Manager, usual: &[&str]) -> Result<Service<'_>, CommandError> {
        let usual = Vec::from_iter(usual.iter().map(|word| (*word).to_owned()));
        let all_but_parent = |words: &[String]| {
            let is_address = |word: &&String| {
                word.parse::<SocketAddr>()
                    .is_ok_and(|it| it.ip().is_loopback())
            };
            Vec::from_iter(words.iter().filter(|word| !is_address(word)).cloned())
        };
        let mut definition = ServiceDefinition::new(&self.service, &usual)?.without_directory();
        if let Some(installed) = &self.installed {
            let is_users = all_but_parent(installed.words()) != all_but_parent(&usual);
            let is_current = is_users || installed.words() == usual;
            if is_current && installed.whereabouts()? != Whereabouts::Stopped {
                return Ok(self.service(installed.clone(), Start::Earlier));
            }
            if is_users {
                definition = installed.clone();
            }
            // The master may have got another port.
            if !is_current {
                services::remove(installed)?;
            }
        }
        self.prefer_default_port()?;
        let log_bytes = fs::metadata(definition.log()).map_or(0, |log| log.len());
        manager.install(&definition)?;
        Ok(self.service(definition, Start::Now { manager, log_bytes }))
    }

    fn service(&self, definition: ServiceDefinition, start: Start) -> Service<'_> {
        Service {
            daemon: self,
            definition,
            start,
        }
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

/// A service that runs, or is starting.
struct Service<'a> {
    daemon: &'a Daemon,
    definition: ServiceDefinition,
    start: Start,
}

enum Start {
    Earlier,
    Now {
        manager: Manager,
        /// The length of its log before.
        log_bytes: u64,
    },
}

impl Service<'_> {
    /// Waits until `look` finds something. Fails if the service ends, or takes too long.
    fn wait<T>(&self, look: impl Fn() -> Option<T>) -> Result<T, CommandError> {
        let clock = Clock::start();
        let (started, mut seen) = (clock.now(), clock.now());
        loop {
            if let Some(found) = look() {
                return Ok(found);
            }
            if self.definition.whereabouts()? != Whereabouts::Stopped {
                seen = clock.now();
            }
            let now = clock.now();
            if now.since(seen) > SPAWN_TIMEOUT || now.since(started) > READY_TIMEOUT {
                let (service, log) = (self.daemon.service.clone(), self.describe_log());
                return Err(UpError::NotReady { service, log }.into());
            }
            thread::park_timeout(INTERVAL);
        }
    }

    fn describe_log(&self) -> String {
        let path = self.definition.log();
        let before = match self.start {
            Start::Now {
                manager: Manager::Systemd,
                ..
            } => usize::MAX,
            Start::Now { log_bytes, .. } => usize::try_from(log_bytes).unwrap_or(usize::MAX),
            Start::Earlier => 0,
        };
        let log = fs::read(&path).ok();
        let Some(log) = log.as_ref().and_then(|log| log.get(before..)) else {
            return format!("see `journalctl --user --unit {}`", self.daemon.service);
        };
        let log = String::from_utf8_lossy(log);
        let lines = Vec::from_iter(log.lines());
        let end = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
        format!("its log {} ends with:\n{end}", path.display())
    }

    fn describe(&self, port: u16) -> String {
        let state = match self.start {
            Start::Earlier => "was running",
            Start::Now { .. } => "started",
        };
        format!("{:<8} port {port} ({state})\n", self.daemon.role)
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
const INTERVAL: Duration = Duration::from_millis(100);
/// The time without a process after which a service counts as ended.
const SPAWN_TIMEOUT: Span = Span::secs(10);
/// A master may have a long journal to read.
const READY_TIMEOUT: Span = Span::secs(180);
const LOG_LINES: usize = 5;
