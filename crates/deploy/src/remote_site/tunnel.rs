//! The service that keeps an `ssh -R` forward to a site running.
//!
//! It reconnects after network failures. After a refused login it makes no further attempt, not even
//! after a reboot, until the user has logged in again. So it cannot lock an account.

use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{fs, thread};

use clap::Args;
use muster_frontend::connect::find_master::MasterLocation;
use muster_frontend::records::dirs;
use muster_node::daemon::{DaemonError, service_dir};
use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::reason::NoteKind;
use muster_report::escape::escape_control;
use serde::{Deserialize, Serialize};

use super::protocol::{self, Hello};
use super::ssh::{Ssh, SshFailure, forbid_prompts};
use super::{SiteError, tunnel_proxy};
use crate::private_file;
use crate::services::definition::{self, ServiceDefinition, Whereabouts};
use crate::services::{self, Manager};
use crate::step::Step;
use crate::waiting::wait_for;

/// Keep an ssh tunnel to a site running
#[derive(Args, Debug)]
pub struct TunnelArgs {
    site: String,
    host: String,
    #[arg(long)]
    project: Option<String>,
    #[arg(long)]
    master: Option<String>,
    #[arg(long, env = "MUSTER_KEYS")]
    keys: Option<PathBuf>,
    #[arg(long, value_delimiter = ',', env = "MUSTER_CATALOG")]
    catalog: Vec<String>,
}

impl TunnelArgs {
    fn location(&self) -> MasterLocation {
        let catalog = Vec::from_iter(
            self.catalog
                .iter()
                .filter(|address| !address.is_empty())
                .cloned(),
        );
        MasterLocation {
            project: self.project.clone(),
            address: self.master.clone(),
            catalog: (!catalog.is_empty()).then_some(catalog),
            keys: self.keys.clone(),
            includes_runs: false,
        }
    }
}

/// What a tunnel's service writes into its directory.
#[derive(Debug, Default, Serialize, Deserialize)]
struct TunnelState {
    /// The forward that is open. It outlives its `ssh` in a shared connection.
    forward: Option<String>,
    /// The message of the last failure.
    reason: Option<String>,
    /// The attempts in a row that may have counted as failed logins.
    failed_logins: u32,
}

impl TunnelState {
    fn of(service: &ServiceDefinition) -> TunnelState {
        private_file::read(&state_file(service))
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    fn needs_login(&self) -> bool {
        self.failed_logins >= FAILED_LOGINS_MAX
    }
}

/// Makes this process reach its federation through the tunnel that ends at this account, if any does.
pub fn use_if_present() {
    if let Ok(path) = port_file() {
        muster_transport::endpoint::set_ssh_tunnel_file(path);
    }
}

/// Returns the file at a site that holds the loopback port of its tunnel.
pub(super) fn port_file() -> Result<PathBuf, dirs::NoHome> {
    Ok(dirs::state()?.join("tunnel-port"))
}

/// Returns the argument of `ssh -R` for two loopback ports.
pub(super) fn forward(far_port: u16, near_port: u16) -> String {
    format!("127.0.0.1:{far_port}:127.0.0.1:{near_port}")
}

/// Returns the service of the tunnel to a site, if there is one.
pub fn find(site: &str) -> Option<ServiceDefinition> {
    definition::open(&format!("{PREFIX}{site}"), None).ok()
}

/// Opens the tunnel to a site at which the user has just logged in.
pub fn open(site: &str, host: &str, master: &MasterLocation) -> Result<Vec<Step>, CommandError> {
    let words = [
        ["__site", "tunnel", site, host].map(str::to_owned).to_vec(),
        master.words()?,
    ]
    .concat();
    let wanted = ServiceDefinition::new(&format!("{PREFIX}{site}"), &words)?.without_directory();
    if let Some(earlier) = services::find_here(wanted.name())?
        && !(earlier.runs_as(&wanted) && TunnelState::of(&earlier).forward.is_some())
    {
        remove(&earlier, &Ssh::shared(host)?)?;
    }
    services::converge(Manager::lasting(), &wanted)?;
    wait_for("the ssh tunnel", OPEN_TIMEOUT, || {
        let state = TunnelState::of(&wanted);
        (state.forward.is_some() || state.needs_login()).then_some(())
    });
    let state = TunnelState::of(&wanted);
    if state.forward.is_none() {
        services::remove(&wanted)?;
        let reason = state
            .reason
            .unwrap_or_else(|| "ssh does not answer".to_owned());
        return Err(SiteError::Failed(format!(
            "cannot open an ssh tunnel to {host}: {reason}. That centre may forbid port forwarding"
        ))
        .into());
    }
    Ok(vec![Step::TunnelOpen {
        host: host.to_owned(),
    }])
}

/// Stops a tunnel, and removes its service.
pub fn remove(service: &ServiceDefinition, ssh: &Ssh) -> Result<(), CommandError> {
    cancel_forward(&mut TunnelState::of(service), ssh);
    services::remove(service)
}

/// Starts this host's tunnels that have stopped or run an older program.
pub fn start_all(manager: Manager) -> Result<Vec<Step>, CommandError> {
    for (_, service) in all() {
        if !matches!(service.whereabouts()?, Whereabouts::Elsewhere(_)) {
            services::converge(manager, &service.with_command(service.words())?)?;
        }
    }
    Ok(notes().into_iter().map(Step::TunnelDown).collect())
}

/// Returns a note for each of this account's tunnels that is down.
pub fn notes() -> Vec<NoteKind> {
    let note = |(site, service): (String, ServiceDefinition)| {
        let state = TunnelState::of(&service);
        let needs_login = state.needs_login();
        let is_stopped = service.whereabouts().ok()? == Whereabouts::Stopped;
        let reason = if is_stopped {
            "its service does not run; `muster up` starts it".to_owned()
        } else {
            state.reason?
        };
        Some(NoteKind::TunnelDown {
            site,
            reason,
            needs_login,
        })
    };
    all().filter_map(note).collect()
}

fn all() -> impl Iterator<Item = (String, ServiceDefinition)> {
    let services = definition::all(None).unwrap_or_default().into_iter();
    services.filter_map(|service| Some((service.name().strip_prefix(PREFIX)?.to_owned(), service)))
}

fn state_file(service: &ServiceDefinition) -> PathBuf {
    service.log().with_file_name("tunnel.json")
}

fn cancel_forward(state: &mut TunnelState, ssh: &Ssh) {
    if let Some(forward) = state.forward.take() {
        ssh.control(&["cancel", "-R", &forward]);
    }
}

/// Runs the service. Its `ssh` exits with it, because the agent's standard input closes.
pub(super) fn run(args: &TunnelArgs) -> Result<ExitCode, CommandError> {
    let service = definition::open(&format!("{PREFIX}{}", args.site), None)?;
    let proxy_port =
        tunnel_proxy::start(args.location(), args.site.clone()).map_err(DaemonError::System)?;
    let mut keeper = Keeper {
        ssh: Ssh::shared(&args.host)?,
        site: &args.site,
        proxy_port,
        path: &state_file(&service),
        state: TunnelState::of(&service),
    };
    cancel_forward(&mut keeper.state, &keeper.ssh);
    service_dir::announce(&format!("127.0.0.1:{proxy_port}"));
    let mut pause = PAUSE_MIN;
    loop {
        // A shared connection that works needs no login.
        if !keeper.state.needs_login() || keeper.ssh.control(&["check"]) {
            if keeper.connect()? {
                pause = PAUSE_MIN;
            }
            keeper.log();
        }
        thread::park_timeout(pause);
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

struct Keeper<'a> {
    ssh: Ssh,
    site: &'a str,
    proxy_port: u16,
    path: &'a Path,
    state: TunnelState,
}

impl Keeper<'_> {
    /// Runs `ssh` until it exits. Returns whether the tunnel was open.
    fn connect(&mut self) -> Result<bool, CommandError> {
        // A new port each time, because sshd may keep that of a dead connection for hours.
        let port = FIRST_PORT + (super::random() % PORTS) as u16;
        let (forward, messages) = (
            forward(port, self.proxy_port),
            self.path.with_file_name("ssh-messages"),
        );
        // No attempt is made unless its failure could be recorded.
        private_file::write(self.path, &self.state)?;
        let mut child = self
            .spawn(port, &forward, &messages)
            .map_err(DaemonError::System)?;
        let (_input, mut output) = (
            child.stdin.take(),
            BufReader::new(child.stdout.take().expect("it is piped")),
        );
        let was_open = protocol::receive::<Hello>(&mut output).is_some();
        if was_open {
            self.state = TunnelState {
                forward: Some(forward.clone()),
                ..TunnelState::default()
            };
            private_file::write(self.path, &self.state)?;
            self.log();
        }
        child.wait().map_err(DaemonError::System)?;
        self.state.forward = Some(forward);
        cancel_forward(&mut self.state, &self.ssh);
        let messages =
            String::from_utf8_lossy(&fs::read(messages).unwrap_or_default()).into_owned();
        let (failure, reason) = SshFailure::of(&messages);
        self.state.reason = Some(escape_control(reason.trim()));
        match failure {
            SshFailure::Unknown if !was_open => self.state.failed_logins += 1,
            SshFailure::Login if !was_open => self.state.failed_logins = FAILED_LOGINS_MAX,
            SshFailure::Network | SshFailure::Login | SshFailure::Unknown => {}
        }
        private_file::write(self.path, &self.state)?;
        Ok(was_open)
    }

    fn spawn(&self, port: u16, forward: &str, messages: &Path) -> io::Result<std::process::Child> {
        let line = r#"exec "$HOME/.local/bin/muster" __site agent "$0" --tunnel-port "$1""#;
        let words = ["sh", "-c", line, self.site, &port.to_string()].map(str::to_owned);
        let mut command = self.ssh.unattended(Some(forward), &words);
        forbid_prompts(&mut command, self.path.parent().unwrap_or(self.path))?;
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(fs::File::create(messages)?)
            .spawn()
    }

    fn log(&self) {
        let time = jiff::ZonedDateTime::now()
            .strftime("%Y-%m-%d %H:%M")
            .to_string();
        eprintln!(
            "{time} {}",
            self.state.reason.as_deref().unwrap_or("the tunnel is open")
        );
    }
}

const PREFIX: &str = "muster-tunnel-";
/// One refusal counts as this many. Centres lock accounts after three failures at the earliest.
const FAILED_LOGINS_MAX: u32 = 2;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(30);
const OPEN_TIMEOUT: Span = Span::secs(60);
/// The ports at the site lie below the range that Linux gives to outgoing connections.
const FIRST_PORT: u16 = 20_000;
const PORTS: u64 = 12_000;
