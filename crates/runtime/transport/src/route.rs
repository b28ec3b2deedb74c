//! Connects to a federation's daemons through an SSH tunnel, addressing them by name.
//!
//! A process uses a tunnel, also called a route, if its key directory contains `route.json`. The
//! process connects to the tunnel's loopback port, and requests a [`Destination`] with one line of
//! JSON. After the reply, the connection is forwarded to that daemon.
//!
//! Other code identifies peers by socket addresses. Each destination therefore gets a placeholder
//! address from a reserved range. The address is valid only in this process, and no packet is sent
//! to it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;
use std::{fmt, io};

use muster_proto::Peer;
use muster_proto::sync::Locked as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::identity::Credentials;
use muster_host::runtime::key_files;
use muster_host::tasks::BoxFuture;

/// A daemon at the other end of a tunnel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Destination {
    /// The primary master of this project.
    Project(String),
    /// Any replica of the catalog.
    Catalog,
    /// One replica of the catalog.
    Replica(Peer),
    /// Any daemon that answers or forwards certificate requests.
    Authority,
    /// The daemon at this index in [`RouteLogin::invitation`].
    Invited(usize),
}

/// The first line of a connection to a tunnel.
#[derive(Debug, Serialize, Deserialize)]
pub enum RouteRequest {
    /// Connects to a daemon.
    Connect(Destination),
    /// Lists the running projects.
    Projects,
    /// Tests whether the tunnel is open.
    Ping,
}

/// The reply to a `RouteRequest`: the project names if they were requested, or an error message.
pub type RouteReply = Result<Vec<String>, String>;

/// The contents of `route.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteSettings {
    /// The projects that a foreman serves even without a catalog.
    pub projects: Vec<String>,
    /// The login with which a user's computer opens the tunnel. `None` for a site, whose tunnel is
    /// opened from the other end.
    pub login: Option<RouteLogin>,
}

/// The ssh login through which a user has joined the federation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteLogin {
    /// The ssh destination.
    pub host: String,
    /// Path of the `muster` executable, for client libraries that cannot locate it themselves.
    pub program: PathBuf,
    /// The addresses of an invitation that is being redeemed. Empty after the join.
    pub invitation: Vec<String>,
}

/// The SSH tunnel configured in a key directory.
#[derive(Clone, Debug)]
pub struct SshRoute {
    key_dir: PathBuf,
    pub settings: RouteSettings,
}

impl SshRoute {
    /// Returns the tunnel that is configured in the key directory `dir`, if any. Returns `None` in
    /// the process that keeps the tunnel open; see `set_relay`.
    pub fn of(dir: &Path) -> Option<SshRoute> {
        if RELAY.get().is_some() {
            return None;
        }
        Some(SshRoute { settings: read_settings(dir)?, key_dir: dir.to_owned() })
    }

    /// Returns the route of the key directory that issued these credentials.
    pub fn of_credentials(credentials: &Credentials) -> Option<SshRoute> {
        SshRoute::of(&crate::keys::account_dir(credentials)?)
    }

    /// Returns the key directory.
    pub fn keys(&self) -> &Path {
        &self.key_dir
    }

    /// Returns the placeholder address of a destination.
    pub fn address(&self, destination: Destination) -> SocketAddr {
        let mut table = placeholders();
        let entry = Placeholder { key_dir: self.key_dir.clone(), destination };
        let index = table.iter().position(|other| *other == entry).unwrap_or_else(|| {
            table.push(entry);
            table.len() - 1
        });
        address_at(index)
    }

    /// Returns a name for `destination` that can be used in place of `HOST:PORT`. [`resolve`] maps
    /// the name to a placeholder address.
    pub fn name_for(&self, destination: Destination) -> String {
        describe(self.address(destination))
    }

    /// Inserts `name_for(destination)` at the front of `addresses`. The direct addresses
    /// remain as a fallback.
    pub fn prepend(&self, destination: Destination, addresses: &mut Vec<String>) {
        let text = self.name_for(destination);
        // Drop loopback addresses, which are only valid at the other end of the tunnel.
        addresses.retain(|other| {
            *other != text
                && !other.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
        });
        addresses.insert(0, text);
    }

    /// Sends a request that the tunnel answers itself, such as `Projects` or `Ping`.
    ///
    /// # Errors
    /// Fails if the tunnel is down.
    pub async fn query_tunnel(&self, request: &RouteRequest) -> io::Result<Vec<String>> {
        Ok(send_tunnel_request(&self.key_dir, request).await?.1)
    }
}

/// Returns the path of the [`RouteSettings`] in a key directory.
pub fn settings_file(keys: &Path) -> PathBuf {
    keys.join("route.json")
}

/// Reads the settings in a key directory, if it has a route.
pub fn read_settings(keys: &Path) -> Option<RouteSettings> {
    serde_json::from_str(&key_files::read(&settings_file(keys))?).ok()
}

/// Returns the path of the file that holds the tunnel's local port. The name includes the host,
/// because hosts may share a home directory.
pub fn port_file(keys: &Path) -> PathBuf {
    keys.join(format!("route-port-{}", rustix::system::uname().nodename().to_string_lossy()))
}

/// Returns the placeholder address for a name returned by `SshRoute::name_for`.
pub fn resolve(text: &str) -> Option<SocketAddr> {
    placeholders().iter().position(|entry| entry.to_string() == text).map(address_at)
}

/// Formats an address for messages, showing a placeholder as its destination.
pub fn describe(address: SocketAddr) -> String {
    placeholder_at(address).map_or_else(|| address.to_string(), |entry| entry.to_string())
}

/// Returns whether an address is reached through an ssh tunnel, and so only by TCP.
pub fn is_tunnelled(address: SocketAddr) -> bool {
    RELAY.get().is_some() || placeholder_at(address).is_some()
}

/// A function that opens a TCP connection by way of another host.
pub type Relay = fn(SocketAddr) -> BoxFuture<'static, io::Result<TcpStream>>;

/// Routes all of this process's connections through `relay`. Only the process that keeps a user's
/// tunnel open calls this. That process uses no placeholders: it looks up the real address of each
/// destination, and connects to it through the ssh session.
pub fn set_relay(relay: Relay) {
    RELAY.get_or_init(|| relay);
}

/// Opens a TCP connection, through the relay or a tunnel if the address requires that.
///
/// # Errors
/// Fails if the tunnel is down, or the peer cannot be reached.
pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    match (RELAY.get(), placeholder_at(address)) {
        (Some(relay), _) => relay(address).await,
        (None, Some(entry)) => {
            Ok(send_tunnel_request(&entry.key_dir, &RouteRequest::Connect(entry.destination))
                .await?
                .0)
        }
        (None, None) => TcpStream::connect(address).await,
    }
}

/// Writes a message as one line of JSON.
///
/// # Errors
/// Fails if the stream is closed.
pub async fn write_line(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    stream.write_all((serde_json::to_string(message)? + "\n").as_bytes()).await?;
    stream.flush().await
}

/// Reads one line of JSON without consuming any bytes after it.
///
/// # Errors
/// Fails if the line is malformed, longer than 256 KiB, or not complete within ten seconds.
pub async fn read_line<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    let read = async {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") && line.len() < LINE_BYTES_MAX {
            line.push(stream.read_u8().await?);
        }
        Ok(serde_json::from_slice(&line)?)
    };
    timeout(LINE_TIMEOUT, read).await?
}

/// Sends `request` to the tunnel. Returns the connection and the project names in the reply.
async fn send_tunnel_request(
    keys: &Path,
    request: &RouteRequest,
) -> io::Result<(TcpStream, Vec<String>)> {
    let exchange = async {
        let port: u16 = serde_json::from_str(
            &key_files::read_fresh(port_file(keys)).await.unwrap_or_default(),
        )?;
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        stream.set_nodelay(true)?;
        write_line(&mut stream, request).await?;
        let reply: RouteReply = read_line(&mut stream).await?;
        io::Result::Ok((stream, reply))
    };
    let (stream, reply) = exchange.await.map_err(|_| io::Error::other("the ssh tunnel is down"))?;
    Ok((stream, reply.map_err(io::Error::other)?))
}

#[derive(Clone, PartialEq, Eq)]
struct Placeholder {
    key_dir: PathBuf,
    destination: Destination,
}

impl fmt::Display for Placeholder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Include a hash of the key directory, because a program may use several, each with its own
        // tunnel.
        write!(
            f,
            "ssh-tunnel-{:.6}/",
            blake3::hash(self.key_dir.as_os_str().as_encoded_bytes()).to_hex()
        )?;
        match &self.destination {
            Destination::Project(name) => write!(f, "project/{name}"),
            Destination::Catalog => f.write_str("catalog"),
            Destination::Replica(peer) => write!(f, "{peer}"),
            Destination::Invited(index) => write!(f, "invitation/{index}"),
            Destination::Authority => f.write_str("authority"),
        }
    }
}

fn address_at(index: usize) -> SocketAddr {
    (Ipv4Addr::from_bits(FIRST_PLACEHOLDER.to_bits() + index as u32), PLACEHOLDER_PORT).into()
}

fn placeholder_at(address: SocketAddr) -> Option<Placeholder> {
    let (IpAddr::V4(ip), PLACEHOLDER_PORT) = (address.ip(), address.port()) else {
        return None;
    };
    placeholders().get(ip.to_bits().checked_sub(FIRST_PLACEHOLDER.to_bits())? as usize).cloned()
}

fn placeholders() -> MutexGuard<'static, Vec<Placeholder>> {
    static PLACEHOLDERS: Mutex<Vec<Placeholder>> = Mutex::new(Vec::new());
    PLACEHOLDERS.locked()
}

static RELAY: OnceLock<Relay> = OnceLock::new();

/// The first placeholder address. It cannot clash with a real peer, because RFC 1112 reserves
/// 240.0.0.0/4 and no daemon listens on port 1.
const FIRST_PLACEHOLDER: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 1);
const PLACEHOLDER_PORT: u16 = 1;
const LINE_BYTES_MAX: usize = 256 << 10;
const LINE_TIMEOUT: Duration = Duration::from_secs(10);
