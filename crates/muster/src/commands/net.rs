//! `muster net check`: finds out why a master or foreman cannot be reached.

mod federation;
mod probe;

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use muster_host::clock::Clock;
use muster_proto::Role;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::wire::{CloseCode, Frame, Status};
use muster_report::escape::escape_control;
use muster_session::connect::address::resolve_address;
use muster_session::connect::find_master::CONNECT_TIMEOUT;
use muster_session::issue_user_credentials;
use muster_study::dirs;
use muster_transport::certificates::clock_ahead_ms;
use muster_transport::endpoint::{Carrier, DialError, Link, LinkKind, Proxy, ProxyError, dial};
use muster_transport::frames::{LinkSide, exchange_hello};
use muster_transport::identity::Credentials;
use muster_transport::keys::JoinedHost;
use muster_transport::route;
use serde_json::json;
use tokio::time::timeout;

use crate::args::MasterAddressArgs;
use crate::output::print;
use crate::runtime::runtime;

/// Find out why a computer cannot be reached
#[derive(Subcommand, Debug)]
pub enum NetCommand {
    Check(CheckArgs),
}

/// Diagnose the connection to a master, foreman or catalog replica step by step
#[derive(Args, Debug)]
pub struct CheckArgs {
    /// Address to check, as HOST:PORT [default: the project's master]
    address: Option<String>,
    /// Check the whole federation: replicas, masters, standbys and sites, their versions, clocks and certificates
    #[arg(long, conflicts_with = "address")]
    all: bool,
    #[command(flatten)]
    master: MasterAddressArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// One check and its result.
#[derive(Debug)]
struct Step {
    name: &'static str,
    verdict: Verdict,
    text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Passed,
    /// A finding that does not affect the exit status, for example because there is a fallback.
    Warning,
    Failed,
}

/// The results of the checks so far, in order.
#[derive(Debug, Default)]
struct Steps(Vec<Step>);

impl Steps {
    /// Adds a step for each problem in the project's status. The step is named after the first word
    /// of the problem's kind, for example `standby` for `standby_silent`.
    fn add_problems(&mut self, project: &str, status: &muster_proto::wire::StatusReply) {
        for problem in status.problems() {
            let subject = problem.kind.name.split('_').next().unwrap_or_default();
            let text = format!("{project}: {problem}");
            if problem.kind.is_fault {
                self.add(subject, false, text);
            } else {
                self.warn(subject, text);
            }
        }
    }

    fn warn(&mut self, name: &'static str, text: impl Into<String>) {
        let verdict = Verdict::Warning;
        let text = text.into();
        self.0.push(Step { name, verdict, text });
    }

    /// Records the step `name` as passed if `is_ok` is true, and otherwise as failed.
    fn add(&mut self, name: &'static str, is_ok: bool, text: impl Into<String>) {
        let text = text.into();
        let verdict = if is_ok { Verdict::Passed } else { Verdict::Failed };
        self.0.push(Step { name, verdict, text });
    }
}

pub fn run(command: &NetCommand) -> Result<ExitCode, CommandError> {
    match command {
        NetCommand::Check(args) => check(args),
    }
}

fn check(args: &CheckArgs) -> Result<ExitCode, CommandError> {
    let mut steps = Steps::default();
    if args.all {
        runtime()?.block_on(federation::check(&args.master, &mut steps))?;
    } else {
        runtime()?.block_on(check_steps(args, &mut steps))?;
        if args.address.is_none()
            && steps.0.iter().all(|step| step.verdict != Verdict::Failed)
            && let Ok(status) = args.master.with_client(async |client| Ok(client.status().await?))
        {
            // Report project problems as warnings, because without `--all` only the connection
            // determines the exit status.
            status.problems().for_each(|problem| steps.warn("project", problem.to_string()));
        }
    }
    let is_ok = steps.0.iter().all(|step| step.verdict != Verdict::Failed);
    if args.json {
        let steps = steps.0.iter().map(|step| {
            let is_ok = step.verdict == Verdict::Passed;
            json!({"step": step.name, "ok": is_ok, "text": step.text})
        });
        let steps: Vec<_> = steps.collect();
        let json = json!({"schema": "muster.net-check/1", "ok": is_ok, "steps": steps});
        print(&format!("{json}\n"))?;
    } else {
        let line = |step: &Step| {
            let verdict = match step.verdict {
                Verdict::Passed => "ok",
                Verdict::Warning => "no",
                Verdict::Failed => "FAILS",
            };
            format!("{:<12} {verdict:<6} {}\n", step.name, escape_control(&step.text))
        };
        print(&steps.0.iter().map(line).collect::<String>())?;
    }
    Ok(if is_ok { ExitCode::Success } else { ExitCode::Failed })
}

/// Checks the connection to one daemon, stopping at the first step that fails.
async fn check_steps(args: &CheckArgs, steps: &mut Steps) -> Result<(), CommandError> {
    let address = match &args.address {
        Some(text) => match resolve_address(text) {
            Ok(address) => address,
            Err(error) => {
                steps.add("name", false, error.to_string());
                return Ok(());
            }
        },
        None => args.master.location().address().await?,
    };
    let target = args.address.as_deref().unwrap_or("the master");
    steps.add("name", true, format!("{target} is {}", route::describe(address)));
    let keys = args.master.keys.clone().map_or_else(dirs::keys, Ok)?;
    if route::is_tunnelled(address) {
        let credentials = issue_user_credentials(&keys, "net")?;
        match dial(address, &credentials, LinkKind::Control, &[Role::Master]).await {
            Ok(link) => steps.add("tunnel", true, format!("{} answers through ssh", link.peer())),
            Err(error) => steps.add("tunnel", false, error.to_string()),
        }
        return Ok(());
    }
    check_path(address, &keys, steps).await
}

/// Checks the network path to an address, and the identity of the peer.
async fn check_path(
    address: SocketAddr,
    keys: &Path,
    steps: &mut Steps,
) -> Result<(), CommandError> {
    match source_address(address) {
        Ok(source) => steps.add("route", true, format!("packets leave from {}", source.ip())),
        Err(error) => {
            steps.add("route", false, format!("this host has no route to {address}: {error}"));
            return Ok(());
        }
    }
    let proxy = Proxy::for_peer(address);
    if let Some(proxy) = &proxy {
        check_proxy(proxy, address, steps).await;
    } else if is_port_closed(address).await {
        let port = address.port();
        let text = format!(
            "no process listens at port {port} of {}: start it there, or check the port (there, `ss -lun` lists them)",
            address.ip()
        );
        steps.add("UDP", false, text);
        return Ok(());
    }
    let credentials = issue_user_credentials(keys, "net")?;
    let roles = [Role::Master, Role::Foreman, Role::Catalog];
    let clock = Clock::start();
    let link = match dial(address, &credentials, LinkKind::Control, &roles).await {
        Ok(link) => link,
        Err(error) => {
            explain_dial_error(address, &error, steps);
            if proxy.is_some() && matches!(error, DialError::Handshake { .. }) {
                let text = "if the keys are right, the proxy intercepts TLS connections: ask its administrators for an exception";
                steps.add("proxy", false, text);
            }
            return Ok(());
        }
    };
    let elapsed = clock.now().since(muster_proto::Time(0));
    let success_text = format!("{address} answered within {elapsed}");
    match link.carrier() {
        Carrier::Udp => steps.add("UDP", true, success_text),
        Carrier::Tcp => {
            let text =
                format!("no UDP reply arrives, so TCP is used. {}", firewall_request(address));
            steps.warn("UDP", text);
            steps.add("TCP", true, success_text);
        }
    }
    steps.add("certificate", true, format!("{} of your federation", link.peer()));
    measure(&link, &credentials, steps).await;
    check_clock(keys, address, steps).await;
    link.finish(CloseCode::Done).await;
    Ok(())
}

/// Checks whether the proxy can connect to `address`.
async fn check_proxy(proxy: &Proxy, address: SocketAddr, steps: &mut Steps) {
    match proxy.connect(address).await {
        Ok(_) => steps.add("proxy", true, format!("{proxy:?} connects to {address}")),
        Err(error) => {
            let advice = match (&error, address.port()) {
                (ProxyError::Refused { .. }, 443) | (ProxyError::Unreachable { .. }, _) => "",
                (ProxyError::Refused { .. }, _) => {
                    "; most proxies allow port 443 only: start the other side with --listen-tcp 0.0.0.0:443, and use that port"
                }
            };
            steps.warn("proxy", format!("{error}{advice}"));
        }
    }
}

/// Compares this host's clock with the time that the certificate authority reports when it issues a
/// certificate. Does nothing unless the host has joined the federation by invitation.
async fn check_clock(keys: &Path, address: SocketAddr, steps: &mut Steps) {
    let Ok(Some(joined)) = JoinedHost::open(keys) else {
        return;
    };
    if let Ok(ahead_ms) = clock_ahead_ms(&joined.credentials, address).await {
        let seconds = ahead_ms.abs() / 1_000;
        let text = match seconds {
            0..=2 => "agrees with the clock of the certificate authority".to_owned(),
            _ if ahead_ms > 0 => format!("this host is {seconds} s ahead of the authority"),
            _ => format!("this host is {seconds} s behind the authority"),
        };
        // Fail at one hour of skew, well before the one day that certificates tolerate.
        steps.add("clock", seconds < 3_600, text);
    }
}

/// Returns the local address that packets to `remote` would use, without sending any.
fn source_address(remote: SocketAddr) -> std::io::Result<SocketAddr> {
    let bind_address = if remote.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(bind_address)?;
    socket.connect(remote)?;
    socket.local_addr()
}

/// Whether the remote host reports the port as closed. A firewall may suppress this reply.
async fn is_port_closed(remote: SocketAddr) -> bool {
    let tcp = timeout(REFUSAL_TIMEOUT, tokio::net::TcpStream::connect(remote)).await;
    if matches!(tcp, Ok(Ok(_))) {
        return false;
    }
    let bind_address = if remote.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let answer = async {
        let socket = tokio::net::UdpSocket::bind(bind_address).await?;
        socket.connect(remote).await?;
        // Probe with a single byte, which a QUIC server ignores.
        socket.send(&[0]).await?;
        socket.recv(&mut [0]).await
    };
    match timeout(REFUSAL_TIMEOUT, answer).await {
        Ok(Err(error)) => error.kind() == std::io::ErrorKind::ConnectionRefused,
        Ok(Ok(_)) | Err(_) => false,
    }
}

fn explain_dial_error(address: SocketAddr, error: &DialError, steps: &mut Steps) {
    let ip = address.ip();
    let port = address.port();
    match error {
        DialError::NoAnswer { .. } => {
            let text = format!(
                "nothing answers by UDP or TCP. Either no Muster process listens at port \
                 {port} of {ip} (there, `ss -lun` lists ports), or a firewall drops the packets. \
                 {}",
                firewall_request(address)
            );
            steps.add("UDP", false, text);
        }
        DialError::Handshake { reason, .. } => {
            steps.add("UDP", true, format!("{address} answers"));
            steps.add("certificate", false, reason.to_string());
        }
        DialError::Denied { rejection, .. } => {
            steps.add("UDP", true, format!("{address} answers"));
            steps.add("certificate", false, rejection.to_string());
        }
        DialError::Endpoint(_) | DialError::Address { .. } => {
            steps.add("UDP", false, error.to_string());
        }
    }
}

/// Returns a request that the user can send to the network administrators.
fn firewall_request(address: SocketAddr) -> String {
    let ip = address.ip();
    let port = address.port();
    format!(
        "Text for your network administrators: \"Please let UDP packets pass to {ip}, port {port}, and the answers back. They carry QUIC \
         (RFC 9000), encrypted by TLS 1.3, for computations of our group.\""
    )
}

/// Checks the protocol version, and measures round-trip time, loss and packet size.
async fn measure(link: &Link, credentials: &Credentials, steps: &mut Steps) {
    let (mut send_stream, mut frames) =
        match exchange_hello(link, LinkSide::Dialer, credentials).await {
            Ok(streams) => streams,
            Err(error) => return steps.add("version", false, error.to_string()),
        };
    steps.add("version", true, format!("both speak version {}", muster_proto::wire::WIRE_VERSION));
    if link.peer().role == Role::Catalog {
        return;
    }
    let mut request = Vec::new();
    Frame::from(Status {}).encode(&mut request);
    for _ in 0..REQUESTS {
        let answer = async {
            send_stream.write_all(&request).await.ok()?;
            frames.next(link.peer().role).await.ok()
        };
        if timeout(CONNECT_TIMEOUT, answer).await.ok().flatten().is_none() {
            return steps.add("requests", false, "an answer did not come within 5 s");
        }
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
    let statistics = link.statistics();
    let sent = statistics.sent_packets;
    let lost = statistics.lost_packets;
    let millis = statistics.rtt.as_secs_f64() * 1e3;
    steps.add("round trip", true, format!("{millis:.1} ms"));
    // QUIC retransmits lost packets, so a link with up to 10% loss is still usable.
    let is_usable = lost * 10 <= sent;
    steps.add("loss", is_usable, format!("{lost} of {sent} packets"));
    steps.add("packet size", true, format!("{} bytes pass", statistics.packet_bytes));
}

/// How long to wait for a host to report a closed port.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(500);
/// Number of requests sent to measure the network path.
const REQUESTS: usize = 20;
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);
