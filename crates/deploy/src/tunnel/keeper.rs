//! The keeper: a service that runs a tunnel's `ssh` process and restarts it when it exits.
//!
//! It reconnects after network failures. To avoid getting the account locked, it never retries a
//! rejected login, even after a reboot, until the user has logged in interactively again. That
//! login leaves a *shared connection* (ssh's `ControlMaster`) open, which the keeper reuses.
//!
//! A *site* tunnel lets a remote site reach the daemons on this side. A *person* tunnel lets a
//! user's commands reach the daemons on the remote side. In both, an `Entrance` is the loopback
//! port that accepts connections, and a `Resolver` finds the daemon that a connection asks for.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io, thread};

use clap::{Args, ValueEnum};
use muster_frontend::FileError;
use muster_frontend::connect::find_master::MasterLocation;
use muster_node::daemon::service_dir;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::escape::escape_control;
use serde::{Deserialize, Serialize};

use super::entrance::Entrance;
use super::far_end::Start;
use super::known_daemons::Source;
use super::mux::Pipes;
use super::resolver::Resolver;
use super::{PERSON_PREFIX, SITE_PREFIX, legacy, person};
use crate::private_file;
use crate::remote_site::protocol::{self, Hello};
use crate::remote_site::ssh::{Forward, Ssh, SshFailure};
use crate::remote_site::{SiteRecord, install};
use crate::services::definition;
use crate::services::definition::ServiceDefinition;

/// Keep an ssh tunnel running
#[derive(Args, Debug)]
pub struct TunnelArgs {
    name: String,
    host: String,
    #[arg(long, value_enum, default_value = "port-forward")]
    kind: TunnelKind,
    #[arg(long)]
    project: Option<String>,
    #[arg(long)]
    master: Option<String>,
    #[arg(long, env = "MUSTER_KEYS")]
    keys: Option<PathBuf>,
    #[arg(long, value_delimiter = ',', env = "MUSTER_CATALOG")]
    catalog: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum TunnelKind {
    Site,
    Person,
    /// A legacy `ssh -R` tunnel from release 0.5
    PortForward,
}

/// The keeper's persistent state, stored in its service directory.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TunnelState {
    pub is_open: bool,
    /// Set while `muster site add` is setting the site up. The tunnel then does not restart the
    /// site's stopped services, as it otherwise does when it connects.
    pub is_being_set_up: bool,
    /// The message of the last failure.
    pub reason: Option<String>,
    /// Number of consecutive attempts that the host may have counted as failed logins.
    pub failed_logins: u32,
    /// Whether the host's sshd forbids forwarding.
    pub is_forbidden: bool,
    /// The `-R` argument of a legacy tunnel. It is saved so that the forward can be cancelled,
    /// because on a shared connection a forward outlives the `ssh` that opened it.
    pub forward: Option<String>,
}

impl TunnelState {
    pub fn of(service: &ServiceDefinition) -> TunnelState {
        private_file::read(&service.log().with_file_name(STATE_FILE))
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    pub fn save(&self, service: &ServiceDefinition) -> Result<(), FileError> {
        private_file::write(&service.log().with_file_name(STATE_FILE), self)
    }

    pub fn needs_login(&self) -> bool {
        self.failed_logins >= FAILED_LOGINS_MAX
    }

    /// Returns the state for a restarted keeper. Failed logins and a ban on forwarding are
    /// remembered, because they limit further attempts.
    pub fn for_restart(self) -> TunnelState {
        let reason = if self.needs_login() || self.is_forbidden { self.reason } else { None };
        TunnelState { reason, is_open: false, is_being_set_up: false, forward: None, ..self }
    }

    pub fn cancel_forward(&mut self, ssh: &Ssh) {
        if let Some(forward) = self.forward.take() {
            ssh.control(&["cancel", "-R", &forward]);
        }
    }
}

/// Runs the keeper. When the keeper exits, the remote process's standard input closes, so `ssh`
/// exits too.
pub fn run(args: &TunnelArgs) -> Result<ExitCode, CommandError> {
    let prefix = if args.kind == TunnelKind::Person { PERSON_PREFIX } else { SITE_PREFIX };
    let service = definition::open(&format!("{prefix}{}", args.name), None)?;
    let state = TunnelState { is_open: false, ..TunnelState::of(&service) };
    let mut keeper = Keeper { args, ssh: Ssh::shared(&args.host)?, service, state };
    keeper.state.cancel_forward(&keeper.ssh);
    // Report that the service is ready.
    service_dir::announce(&args.host);
    let mut backoff = BACKOFF_MIN;
    loop {
        // Even after failed logins it is safe to use an open shared connection, because that needs
        // no new login.
        if !keeper.state.is_forbidden
            && (!keeper.state.needs_login() || keeper.ssh.is_logged_in())
            && keeper.connect()?
        {
            backoff = BACKOFF_MIN;
        }
        thread::sleep(backoff);
        backoff = (2 * backoff).min(BACKOFF_MAX);
    }
}

struct Keeper<'a> {
    args: &'a TunnelArgs,
    ssh: Ssh,
    service: ServiceDefinition,
    state: TunnelState,
}

impl Keeper<'_> {
    /// Runs `ssh` until it exits. Returns whether the tunnel opened in the meantime.
    fn connect(&mut self) -> Result<bool, CommandError> {
        // Check that the state is writable first, because a failed login must never go unrecorded.
        self.state.save(&self.service)?;
        self.ssh.variables = definition::open(self.service.name(), None)?.login_variables();
        let stderr_path = self.service.log().with_file_name("ssh-messages");
        let result = muster_node::daemon::runtime()?.block_on(self.run_session(&stderr_path));
        let was_open = std::mem::take(&mut self.state.is_open);
        self.state.cancel_forward(&self.ssh);
        let messages =
            String::from_utf8_lossy(&fs::read(stderr_path).unwrap_or_default()).into_owned();
        let (failure, reason) = SshFailure::of(&messages);
        self.state.reason = Some(match result {
            Err(error) if !was_open => error.to_string(),
            Ok(()) | Err(_) => escape_control(reason.trim()),
        });
        // An unexplained failure may have been a rejected login, so it counts as one failed login.
        // A definite rejection uses up all attempts.
        match failure {
            SshFailure::Unknown if !was_open && !self.state.is_forbidden => {
                self.state.failed_logins += 1
            }
            SshFailure::Login if !was_open => self.state.failed_logins = FAILED_LOGINS_MAX,
            SshFailure::Network | SshFailure::Login | SshFailure::Unknown => {}
        }
        self.save_and_log_state()?;
        Ok(was_open)
    }

    async fn run_session(&mut self, stderr_path: &Path) -> io::Result<()> {
        let (name, mut legacy_entrance) = (&self.args.name, None);
        let remote_command = match self.args.kind {
            TunnelKind::Site => install::agent_command(&[name, "--tunnel"]),
            TunnelKind::Person => install::relay_command(),
            TunnelKind::PortForward => {
                let forward =
                    Forward::from_any_port(legacy_entrance.insert(Entrance::bind().await?).port);
                self.state.forward = Some(forward.to_string());
                install::agent_command(&[name, &format!("--tunnel-port={}", forward.remote_port)])
            }
        };
        let mut command = self.ssh.unattended(self.state.forward.as_deref(), &remote_command)?;
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(stderr_path)?)
            .spawn()?;
        let result = self.serve(&mut child, legacy_entrance).await;
        child.wait()?;
        result
    }

    /// Performs the handshake with the remote end, and then forwards connections until the ssh
    /// session ends.
    async fn serve(
        &mut self,
        child: &mut Child,
        legacy_entrance: Option<Entrance>,
    ) -> io::Result<()> {
        let (mut to_remote, mut from_remote) =
            child.stdin.take().zip(child.stdout.take()).expect("stdin and stdout of ssh are piped");
        let Some(hello) = protocol::receive_unbuffered::<Hello>(&mut from_remote) else {
            return Ok(());
        };
        if let Some(legacy_entrance) = legacy_entrance {
            let resolver = self.site_resolver();
            self.mark_open()?;
            let ended = muster_transport::runtime::spawn_blocking(move || {
                io::copy(&mut from_remote, &mut io::sink())
            });
            tokio::select! {
                _ = ended => {}
                () = legacy_entrance.serve(|client| legacy::serve(Arc::clone(&resolver), client)) => {}
            }
            return Ok(());
        }
        let is_for_person = self.args.kind == TunnelKind::Person;
        self.state.is_forbidden = if is_for_person {
            self.ssh.forbids_local_forwarding(hello.probe_port)?
        } else {
            self.ssh.forbids_remote_forwarding()?
        };
        if self.state.is_forbidden {
            return Err(io::Error::other(
                "its sshd forbids port forwarding. Muster takes that as the centre's policy against tunnels; ask its administrators",
            ));
        }
        protocol::send(&mut to_remote, &Start { repairs_site: !self.state.is_being_set_up })?;
        let pipes = Pipes { input: from_remote.into(), output: to_remote.into() };
        if let (true, Some(keys)) = (is_for_person, &self.args.keys) {
            let entrance = Entrance::for_keys(keys).await?;
            self.mark_open()?;
            return person::serve(pipes, &entrance, keys).await;
        }
        let resolver = self.site_resolver();
        self.mark_open()?;
        pipes.accept_streams(|stream| Arc::clone(&resolver).serve(stream)).await
    }

    fn site_resolver(&self) -> Arc<Resolver> {
        let args = self.args;
        let catalog =
            Vec::from_iter(args.catalog.iter().filter(|address| !address.is_empty()).cloned());
        let location = MasterLocation {
            project: args.project.clone(),
            address: args.master.clone(),
            catalog: (!catalog.is_empty()).then_some(catalog),
            keys: args.keys.clone(),
            includes_runs: false,
        };
        Resolver::new(Source::FirstHost {
            location,
            addresses: SiteRecord::read(&args.name).unwrap_or_default().addresses,
        })
    }

    fn mark_open(&mut self) -> io::Result<()> {
        self.state = TunnelState {
            is_open: true,
            forward: self.state.forward.take(),
            ..TunnelState::default()
        };
        self.save_and_log_state().map_err(io::Error::other)
    }

    /// Saves the state, and adds a line to the service's log.
    fn save_and_log_state(&self) -> Result<(), FileError> {
        eprintln!(
            "{} {}",
            jiff::ZonedDateTime::now().strftime("%Y-%m-%d %H:%M"),
            self.state.reason.as_deref().unwrap_or("the tunnel is open")
        );
        self.state.save(&self.service)
    }
}

const STATE_FILE: &str = "tunnel.json";
/// The keeper gives up after this many attempts that may have been failed logins, because computing
/// centres lock accounts after three or more failures. After an explicit rejection, the keeper
/// gives up at once.
const FAILED_LOGINS_MAX: u32 = 2;
const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
