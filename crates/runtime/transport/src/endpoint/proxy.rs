//! Connects through an HTTP proxy, for networks that block other outbound traffic. The proxy is
//! named in the environment.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Mutex;
use std::time::Duration;
use std::{env, io};

use muster_proto::sync::Locked as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use muster_host::runtime::spawn_blocking;

/// An HTTP proxy.
#[derive(Clone, PartialEq, Eq)]
pub struct Proxy {
    /// `HOST:PORT`.
    address: String,
    /// `USER:PASSWORD`, still percent-encoded.
    login: Option<String>,
}

impl std::fmt::Debug for Proxy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.address)
    }
}

/// The reason why a connection through a proxy failed.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    #[error("the proxy {proxy} cannot be reached: {source}")]
    Unreachable {
        /// The proxy's `HOST:PORT`.
        proxy: String,
        source: io::Error,
    },
    /// The proxy rejected the `CONNECT` request.
    #[error("the proxy {proxy} refuses: {answer}")]
    Refused {
        /// The proxy's `HOST:PORT`.
        proxy: String,
        /// The status line of the response.
        answer: String,
    },
}

impl ProxyError {
    /// Logs the error unless it equals the last error logged, because a peer may be unreachable for
    /// days.
    pub(super) fn log_once(&self, address: SocketAddr) {
        static LAST: Mutex<String> = Mutex::new(String::new());
        let message = self.to_string();
        if std::mem::replace(&mut *LAST.locked(), message.clone()) != message {
            tracing::warn!(%address, why = message, "no connection through the proxy");
        }
    }
}

/// Time limit for connecting through a proxy.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a proxy's response header.
const RESPONSE_BYTES_MAX: usize = 16 << 10;
/// The default proxy port, the same as curl's.
const DEFAULT_PORT: &str = "1080";

/// The host name from which each address was resolved. It is kept because proxies usually allow
/// hosts by name.
static HOST_NAMES: Mutex<BTreeMap<IpAddr, String>> = Mutex::new(BTreeMap::new());
/// The capacity of `HOST_NAMES`, far above the number of parents that a process has.
const HOST_NAMES_MAX: usize = 4_096;

/// Records that `text` (`HOST:PORT`) resolved to `address`, so that proxy requests and `no_proxy`
/// can use the host name.
pub fn remember_host_name(text: &str, address: SocketAddr) {
    let host = text.rsplit_once(':').map_or(text, |(host, _)| host);
    let is_name = host.parse::<IpAddr>().is_err()
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    let mut names = HOST_NAMES.locked();
    if is_name && names.len() < HOST_NAMES_MAX {
        names.insert(address.ip(), host.to_lowercase());
    }
}

fn host_name_of(target: SocketAddr) -> Option<String> {
    HOST_NAMES.locked().get(&target.ip()).cloned()
}

impl Proxy {
    /// Returns the proxy for connections to `target`, according to `https_proxy`, `all_proxy` and
    /// `no_proxy`.
    pub fn for_peer(target: SocketAddr) -> Option<Proxy> {
        let variable = |names: [&str; 2]| {
            let mut values = names.iter().filter_map(|name| env::var(name).ok());
            values.find(|value| !value.is_empty())
        };
        let proxy = variable(["https_proxy", "HTTPS_PROXY"]);
        let proxy = proxy.or_else(|| variable(["all_proxy", "ALL_PROXY"]))?;
        let no_proxy = variable(["no_proxy", "NO_PROXY"]).unwrap_or_default();
        let name = host_name_of(target);
        let is_match = |entry: &str| {
            matches_ip(entry, target.ip())
                || name.as_deref().is_some_and(|name| matches_domain(entry, name))
        };
        if target.ip().is_loopback() || no_proxy.split([',', ' ']).any(is_match) {
            return None;
        }
        Proxy::parse(&proxy)
    }

    /// Parses `[http://][USER:PASSWORD@]HOST[:PORT][/]`. Returns `None` for other schemes.
    fn parse(text: &str) -> Option<Proxy> {
        let rest = match text.split_once("://") {
            Some(("http", rest)) => rest,
            Some(_) => return None,
            None => text,
        };
        let rest = rest.trim_end_matches('/');
        let (login, host) = match rest.rsplit_once('@') {
            Some((login, host)) => (Some(login.to_owned()), host),
            None => (None, rest),
        };
        let has_port = host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let address = if has_port { host.to_owned() } else { format!("{host}:{DEFAULT_PORT}") };
        (!host.is_empty()).then_some(Proxy { address, login })
    }

    /// Connects to `target` through the proxy.
    ///
    /// # Errors
    /// Fails if the proxy cannot be reached, or refuses.
    pub async fn connect(&self, target: SocketAddr) -> Result<TcpStream, ProxyError> {
        let Some(name) = host_name_of(target) else {
            return self.connect_to(&target.to_string()).await;
        };
        match self.connect_to(&format!("{name}:{}", target.port())).await {
            // Retry with the IP address, because the proxy may be unable to resolve the name.
            Err(refusal @ ProxyError::Refused { .. }) => {
                self.connect_to(&target.to_string()).await.map_err(|_| refusal)
            }
            connected => connected,
        }
    }

    async fn connect_to(&self, target: &str) -> Result<TcpStream, ProxyError> {
        let connected = timeout(CONNECT_TIMEOUT, self.send_connect(target)).await;
        let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let (stream, response) = connected
            .map_err(|source| ProxyError::Unreachable { proxy: self.address.clone(), source })?;
        let line = response.lines().next().unwrap_or_default();
        let is_open = line.starts_with("HTTP/1.") && line.split(' ').nth(1) == Some("200");
        if is_open {
            Ok(stream)
        } else {
            Err(ProxyError::Refused {
                proxy: self.address.clone(),
                answer: line.chars().filter(|c| !c.is_control()).take(200).collect(),
            })
        }
    }

    async fn send_connect(&self, target: &str) -> io::Result<(TcpStream, String)> {
        let name = self.address.clone();
        let addresses = spawn_blocking(move || name.to_socket_addrs()).await??;
        let mut stream = TcpStream::connect(addresses.as_slice()).await?;
        let login = self.login.as_ref().map_or_else(String::new, |login| {
            let login = Vec::from_iter(percent_encoding::percent_decode_str(login));
            let login = data_encoding::BASE64.encode(&login);
            format!("Proxy-Authorization: Basic {login}\r\n")
        });
        let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut response = Vec::new();
        // Read byte by byte, because everything after the empty line comes from the peer.
        while !response.ends_with(b"\r\n\r\n") && response.len() < RESPONSE_BYTES_MAX {
            response.push(stream.read_u8().await?);
        }
        Ok((stream, String::from_utf8_lossy(&response).into_owned()))
    }
}

/// Returns whether a `no_proxy` entry matches `ip`: `*`, the address itself, or a network such as
/// 10.0.0.0/8.
fn matches_ip(entry: &str, ip: IpAddr) -> bool {
    let (network, prefix_length) = match entry.split_once('/') {
        Some((network, prefix_length)) => (network, prefix_length.parse().ok()),
        None => (entry, None),
    };
    // Returns the address left-aligned in 128 bits, and its length in bits.
    let to_bits = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96, 32),
        IpAddr::V6(ip) => (ip.to_bits(), 128),
    };
    let Ok(network) = network.parse::<IpAddr>() else {
        return entry == "*";
    };
    let (network_bits, length) = to_bits(network);
    let (ip_bits, _) = to_bits(ip);
    let prefix_length: u32 = prefix_length.unwrap_or(length).min(length);
    let differing = (network_bits ^ ip_bits).checked_shr(128 - prefix_length).unwrap_or(0);
    network.is_ipv4() == ip.is_ipv4() && differing == 0
}

/// Returns whether a `no_proxy` entry matches the host `name` or one of its parent domains.
fn matches_domain(entry: &str, name: &str) -> bool {
    let domain = entry.trim_start_matches(['*', '.']).to_lowercase();
    !domain.is_empty()
        && name.strip_suffix(&domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_urls_are_parsed() {
        let parse = |text: &str| Proxy::parse(text).map(|proxy| (proxy.address, proxy.login));
        let plain = |address: &str| Some((address.to_owned(), None));
        assert_eq!(parse("http://proxy.example.org:8080/"), plain("proxy.example.org:8080"));
        assert_eq!(parse("proxy"), plain("proxy:1080"));
        assert_eq!(parse("[2001:db8::1]:3128"), plain("[2001:db8::1]:3128"));
        let login = Some("me:p%40ss".to_owned());
        assert_eq!(parse("http://me:p%40ss@proxy:8080"), Some(("proxy:8080".to_owned(), login)));
        assert_eq!(parse("socks5://proxy:1080"), None);
    }

    #[test]
    fn no_proxy_matches_hosts_and_parent_domains() {
        let is_match = |entry| matches_domain(entry, "head.campus.example");
        assert!(
            is_match("head.campus.example") && is_match(".Campus.example") && is_match("example")
        );
        assert!(!is_match("pus.example") && !is_match("") && !is_match("head"));
    }

    #[test]
    fn no_proxy_matches_addresses_and_networks() {
        let is_in = |entry, ip: &str| matches_ip(entry, ip.parse().expect("an address"));
        assert!(is_in("*", "10.1.2.3") && is_in("10.1.2.3", "10.1.2.3"));
        assert!(is_in("10.0.0.0/8", "10.1.2.3") && !is_in("10.0.0.0/8", "11.1.2.3"));
        assert!(is_in("0.0.0.0/0", "11.1.2.3") && !is_in("0.0.0.0/0", "::1"));
        assert!(is_in("2001:db8::/32", "2001:db8::1") && !is_in("example.org", "10.1.2.3"));
    }
}
