//! The keeper: a service that runs a tunnel's `ssh` process and restarts it when it exits.
//!
//! [`TunnelState`] says when it may log in. A *shared connection* (ssh's `ControlMaster`) needs no
//! login, so the keeper uses one whenever it is open, for example after the user has logged in.
//!
//! A *site* tunnel lets a remote site reach the daemons on this side. A *person* tunnel lets a
//! user's commands reach the daemons on the remote side. In both, an `Entrance` is the loopback
//! port that accepts connections, and a `Resolver` finds the daemon that a connection asks for.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{fs, io, thread};

use clap::{Args, ValueEnum};
use muster_host::clock::{Clock, wall_ms};
use muster_host::runtime::limits::spawn_thread;
use muster_node::daemon::{DaemonError, service_dir};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::escape::escape_control;
use muster_session::FileError;
use muster_session::connect::find_master::MasterLocation;
use rustix::process::{Pid, Signal, kill_process_group};

use super::entrance::Entrance;
use super::far_end::Start;
use super::heartbeat::Pulse;
use super::known_daemons::Source;
use super::mux::{Opener, Pipes};
use super::resolver::Resolver;
use super::state::TunnelState;
use super::{PERSON_PREFIX, SITE_PREFIX, person};
use crate::remote_site::protocol::{self, Hello};
use crate::remote_site::ssh::{Login, Ssh};
use crate::remote_site::ssh_log::{LoginFailure, SshLog};
use crate::remote_site::{SiteRecord, install};
use crate::services::definition;
use crate::services::definition::ServiceDefinition;

/// Keep an ssh tunnel running
#[derive(Args, Debug)]
pub struct TunnelArgs {
    name: String,
    host: String,
    #[arg(long, value_enum)]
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
}

/// Runs the keeper. When the keeper exits, the remote process's standard input closes, so `ssh`
/// exits too.
pub fn run(args: &TunnelArgs) -> Result<ExitCode, CommandError> {
    let prefix = if args.kind == TunnelKind::Person { PERSON_PREFIX } else { SITE_PREFIX };
    let service = definition::open(&format!("{prefix}{}", args.name), None)?;
    let mut state = TunnelState::of(&service);
    state.is_open = false;
    let configured = Ssh::shared(&args.host)?;
    let mut keeper = Keeper {
        args,
        ssh: configured.clone(),
        service,
        state,
        pause: PAUSE_MIN,
        shared_failures: 0,
    };
    // Report that the service is ready.
    service_dir::announce(&args.host);
    loop {
        if let Some(login) = keeper.choose_login(&configured).map_err(DaemonError::System)? {
            keeper.connect(login)?;
        }
        let now_ms = wall_ms();
        let until_login = keeper.state.next_login_ms(now_ms).filter(|at_ms| *at_ms > now_ms);
        let until_login = until_login.map(|at_ms| Duration::from_millis(at_ms - now_ms));
        thread::sleep(until_login.map_or(keeper.pause, |time| time.min(PAUSE_MAX)));
        keeper.pause = (2 * keeper.pause).min(PAUSE_MAX);
    }
}

struct Keeper<'a> {
    args: &'a TunnelArgs,
    /// The connection of the current attempt.
    ssh: Ssh,
    service: ServiceDefinition,
    state: TunnelState,
    /// The pause after an attempt that no server has seen as a login.
    pause: Duration,
    /// The number of attempts in a row that have failed on a shared connection.
    shared_failures: u32,
}

impl Keeper<'_> {
    /// Chooses the connection for the next attempt. Returns `None` if none may be made now.
    fn choose_login(&mut self, configured: &Ssh) -> io::Result<Option<Login>> {
        // If the tunnel may not log in, a connection that has failed before is better than none.
        let avoided =
            self.state.avoided_connection.as_deref().filter(|_| !self.state.needs_login());
        self.ssh = configured.with_working_socket(avoided)?;
        let now_ms = wall_ms();
        Ok(if self.state.is_forbidden {
            None
        } else if self.ssh.shared_connection().is_some() {
            Some(Login::Shared)
        } else {
            self.state.next_login_ms(now_ms).filter(|at_ms| *at_ms <= now_ms).map(|_| Login::New)
        })
    }

    /// Runs `ssh` until it exits, and records how it ended.
    fn connect(&mut self, login: Login) -> Result<(), CommandError> {
        // Fail if the state cannot be written, because a failed login must never go unrecorded.
        match login {
            Login::New => self.state.during_login(wall_ms()).save(&self.service)?,
            Login::Shared => self.state.save(&self.service)?,
        }
        self.ssh.variables = definition::open(self.service.name(), None)?.login_variables();
        let log_path = self.service.log().with_file_name("ssh-messages");
        let clock = Clock::start();
        let started = clock.now();
        let result = muster_node::daemon::runtime()?.block_on(self.run_session(login, &log_path));
        let duration = Duration::from_micros(clock.now().since(started).0);
        let log = SshLog::read(&log_path);
        let was_open = std::mem::take(&mut self.state.is_open);
        let is_silent = result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut);
        let mut reason = match result {
            Err(error) if !was_open || is_silent => error.to_string(),
            Ok(()) | Err(_) => escape_control(log.reason().unwrap_or("ssh has exited")),
        };
        if was_open {
            (self.pause, self.shared_failures) = (PAUSE_MIN, 0);
        } else if login == Login::New {
            let failure = log.failure(duration);
            if failure == LoginFailure::Hung {
                reason =
                    format!("the login was not answered, for example by a second factor; {reason}");
            }
            self.state.note_failure(wall_ms(), failure, self.pause.as_millis() as u64);
            // The next login may reach another node.
            self.ssh.close();
        } else {
            self.shared_failures += 1;
        }
        if is_silent || self.shared_failures >= SHARED_FAILURES_MAX {
            self.shared_failures = 0;
            self.state.avoided_connection =
                self.ssh.shared_connection().or(self.state.avoided_connection.take());
            if is_silent { self.ssh.abort() } else { self.ssh.close() }
        }
        self.state.reason = Some(reason);
        Ok(self.save_and_log_state()?)
    }

    async fn run_session(&mut self, login: Login, log_path: &Path) -> io::Result<()> {
        let name = &self.args.name;
        let remote_command = SshLog::announcing(match self.args.kind {
            TunnelKind::Site => install::agent_command(&[name, "--tunnel"]),
            TunnelKind::Person => install::relay_command(),
        });
        // Use a new file, because an earlier shared connection may still write to the old one.
        fs::remove_file(log_path).ok();
        let mut command = self.ssh.for_tunnel(login, &remote_command)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(log_path)?);
        let mut child = command.process_group(0).spawn()?;
        let result = match await_hello(&mut child, login, log_path) {
            Ok(Some((hello, from_remote))) => self.serve(&mut child, hello, from_remote).await,
            result => result.map(drop),
        };
        end(child, result.is_ok())?;
        result
    }

    /// Completes the handshake with the remote end, and then forwards connections until the ssh
    /// session ends.
    async fn serve(
        &mut self,
        child: &mut Child,
        hello: Hello,
        from_remote: ChildStdout,
    ) -> io::Result<()> {
        let mut to_remote = child.stdin.take().expect("the stdin of ssh is piped");
        if hello.release != *install::RELEASE {
            let remedy = match self.args.kind {
                TunnelKind::Site => format!("`muster site add {}`", self.args.name),
                TunnelKind::Person => "the next login".to_owned(),
            };
            return Err(io::Error::other(format!(
                "{} runs release {}, but this host runs release {}; {remedy} installs the same release there",
                self.args.host,
                escape_control(&hello.release),
                *install::RELEASE
            )));
        }
        let person_keys = self.args.keys.as_ref().filter(|_| self.args.kind == TunnelKind::Person);
        self.state.is_forbidden = match person_keys {
            Some(_) => self.ssh.forbids_local_forwarding(hello.probe_port)?,
            None => self.ssh.forbids_remote_forwarding()?,
        };
        if self.state.is_forbidden {
            return Err(io::Error::other(
                "its sshd forbids port forwarding. Muster takes that as the centre's policy against tunnels; ask its administrators",
            ));
        }
        protocol::send(&mut to_remote, &Start {})?;
        let pulse = Arc::<Pulse>::default();
        let (opener, requests) = Opener::new();
        let pipes = Pipes {
            input: from_remote.into(),
            output: to_remote.into(),
            pulse: Arc::clone(&pulse),
        };
        let ssh = self.ssh.clone();
        let service = self.service.clone();
        let watch = async {
            tokio::select! {
                () = pulse.wait_for_silence() => {}
                // A heartbeat fails only if the session is ending anyway.
                never = async { pulse.beat(&opener).await.ok(); std::future::pending::<std::convert::Infallible>().await } => match never {},
            }
            // Do this before the entrance closes, or a waiting command would reuse the connection.
            let mut state = TunnelState::of(&service);
            state.avoided_connection = ssh.shared_connection();
            state.save(&service).ok();
            ssh.abort();
            Err(silence_error())
        };
        let session = async {
            if let Some(keys) = person_keys {
                let entrance = Entrance::for_keys(keys).await?;
                self.mark_open(&hello)?;
                return person::serve(pipes, opener.clone(), requests, &entrance, keys).await;
            }
            let resolver = self.site_resolver();
            self.mark_open(&hello)?;
            pipes
                .run(yamux::Mode::Server, requests, |stream| Arc::clone(&resolver).serve(stream))
                .await
        };
        tokio::select! {
            ended = session => ended,
            silent = watch => silent,
        }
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

    fn mark_open(&mut self, hello: &Hello) -> io::Result<()> {
        self.state = self.state.opened(hello.release.clone());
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

/// Waits for the far end's first message. Returns `None` if the session ends without one.
fn await_hello(
    child: &mut Child,
    login: Login,
    log_path: &Path,
) -> io::Result<Option<(Hello, ChildStdout)>> {
    let mut from_remote = child.stdout.take().expect("the stdout of ssh is piped");
    let (sender, receiver) = mpsc::sync_channel(1);
    spawn_thread(move || {
        if let Some(hello) = protocol::receive_unbuffered(&mut from_remote) {
            sender.send((hello, from_remote)).ok();
        }
    });
    let mut result =
        receiver.recv_timeout(if login == Login::New { LOGIN_TIMEOUT } else { SHARED_TIMEOUT });
    if matches!(result, Err(RecvTimeoutError::Timeout)) && SshLog::read(log_path).has_started() {
        result = receiver.recv_timeout(START_TIMEOUT);
    }
    match result {
        Err(RecvTimeoutError::Timeout) => Err(silence_error()),
        result => Ok(result.ok()),
    }
}

/// Ends `ssh`. After a regular end of the session, it first gets some time to say why.
fn end(mut child: Child, is_regular: bool) -> io::Result<()> {
    drop(child.stdin.take());
    for _ in 0..if is_regular { 100 } else { 10 } {
        if child.try_wait()?.is_some() {
            return Ok(());
        }
        thread::sleep(Duration::from_millis(20));
    }
    // The process group includes the `ssh` of a jump host.
    kill_process_group(Pid::from_child(&child), Signal::KILL).ok();
    child.wait().map(drop)
}

fn silence_error() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the connection is silent")
}

const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A shared connection is given up after this many failed sessions, because it may lead to the
/// wrong login node.
const SHARED_FAILURES_MAX: u32 = 3;
/// How long a login may take, including the answer to a push.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a session on a shared connection may take to start.
const SHARED_TIMEOUT: Duration = Duration::from_secs(30);
/// How much longer the far end may take once its command runs, for a slow login shell.
const START_TIMEOUT: Duration = Duration::from_secs(120);
