//! Resolves `HOST:PORT` addresses, probes which of them answer, and chooses the addresses that a
//! process advertises to other hosts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use muster_proto::Role;
use muster_proto::limits::ADDRESSES_MAX;
use muster_proto::wire::CloseCode;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::endpoint::{LinkKind, dial, remember_host_name};
use crate::identity::Credentials;
use crate::route;
use muster_host::runtime::spawn_blocking;
use muster_host::tasks::Tasks;

/// Resolves addresses in order; invalid ones are left out.
pub async fn resolve(texts: &[String]) -> Vec<SocketAddr> {
    let mut addresses = Vec::new();
    for text in texts.iter().take(ADDRESSES_MAX) {
        let name = text.clone();
        if let Some(address) = text.parse().ok().or_else(|| route::resolve(text)) {
            addresses.push(address);
        } else if let Ok(Ok(found)) = spawn_blocking(move || name.to_socket_addrs()).await {
            addresses.extend(found.inspect(|address| remember_host_name(text, *address)));
        }
    }
    addresses
}

/// Returns the addresses to advertise for a process that listens at `local`.
///
/// A specific address is returned unchanged. For a wildcard address, the result is the local
/// addresses that this host would use to reach `remote` and the internet. Without such routes, the
/// result is the interface addresses, or else the loopback address.
///
/// Sends nothing: the operating system only looks up its routes.
pub fn advertised_addresses(local: SocketAddr, remote: &[SocketAddr]) -> Vec<String> {
    if !local.ip().is_unspecified() {
        return vec![local.to_string()];
    }
    // Addresses reserved for documentation (RFC 5737, RFC 3849) stand in for the internet, because
    // normally only the default route leads to them.
    let internet = SocketAddr::from((Ipv4Addr::new(192, 0, 2, 1), 9));
    let internet_v6 = local
        .is_ipv6()
        .then(|| SocketAddr::from((Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1), 9)));
    let mut addresses = Vec::new();
    for remote in remote.iter().chain([&internet]).chain(&internet_v6) {
        let is_usable = |ip: &IpAddr| !ip.is_loopback() && (ip.is_ipv4() || local.is_ipv6());
        if let Some(ip) = local_ip_towards(*remote).filter(is_usable) {
            let address = SocketAddr::new(ip, local.port()).to_string();
            if !addresses.contains(&address) && addresses.len() < ADDRESSES_MAX {
                addresses.push(address);
            }
        }
    }
    if addresses.is_empty() {
        addresses
            .extend(interface_addresses(local).iter().take(ADDRESSES_MAX).map(ToString::to_string));
    }
    if addresses.is_empty() {
        addresses.push(same_host_address(local).to_string());
    }
    addresses
}

/// Returns the addresses at which compute nodes may reach a process that listens at `local`. A head
/// node often has an internal network in addition to its external one.
pub fn addresses_for_nodes(local: SocketAddr) -> Vec<String> {
    let mut addresses = advertised_addresses(local, &[]);
    let others = interface_addresses(local).into_iter().filter(|_| local.ip().is_unspecified());
    for other in others.map(|address| address.to_string()) {
        if !addresses.contains(&other) && addresses.len() < ADDRESSES_MAX {
            addresses.push(other);
        }
    }
    addresses
}

/// Returns the addresses in `texts` that are also valid on other hosts. Loopback addresses and
/// unqualified names are kept only if there is nothing else.
pub fn for_other_hosts(mut texts: Vec<String>) -> Vec<String> {
    let is_unqualified = |text: &String| text.parse::<SocketAddr>().is_err() && !text.contains('.');
    // Keep only the best kind of address: IP addresses and full names, then unqualified names such
    // as `head`, then loopback addresses. The lowest rank is best, and `false` sorts first.
    let rank = |text: &String| (is_loopback(text), is_unqualified(text));
    let best = texts.iter().map(rank).min();
    texts.retain(|text| Some(rank(text)) == best);
    texts
}

/// Returns whether `text`, in `HOST:PORT` form, is `localhost` or a literal loopback address.
pub fn is_loopback(text: &str) -> bool {
    let parsed = text.parse::<SocketAddr>();
    text.starts_with("localhost:")
        || parsed.is_ok_and(|address| address.ip().to_canonical().is_loopback())
}

/// Returns the address at which a process on this host can connect to a socket bound to `local`. A
/// wildcard becomes `127.0.0.1`, because a wildcard socket always accepts IPv4.
pub fn same_host_address(mut local: SocketAddr) -> SocketAddr {
    if local.ip().is_unspecified() {
        local.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    local
}

/// Returns the dual-stack wildcard address, or the IPv4 wildcard if the host has no IPv6.
pub fn wildcard_address(port: u16) -> SocketAddr {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    if interfaces.iter().any(|interface| interface.ip().is_ipv6()) {
        SocketAddr::from((Ipv6Addr::UNSPECIFIED, port))
    } else {
        SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))
    }
}

/// Returns the first of `addresses` at which a process with one of the given roles answers, falling
/// back to the first address. A single address is returned without probing.
pub async fn first_that_answers(
    addresses: &[SocketAddr],
    credentials: &Credentials,
    roles: &'static [Role],
) -> Option<SocketAddr> {
    if addresses.len() <= 1 {
        return addresses.first().copied();
    }
    let (sender, mut answers) = mpsc::channel(1);
    let mut tasks = Tasks::new();
    for (&address, index) in addresses.iter().take(ADDRESSES_MAX).zip(0..) {
        let sender = sender.clone();
        let credentials = credentials.clone();
        tasks.spawn("probe", async move {
            sleep(STAGGER * index).await;
            if let Ok(link) = dial(address, &credentials, LinkKind::Certificates, roles).await {
                link.close(CloseCode::Done);
                // Ignore the error, which means that another address answered first.
                sender.try_send(address).ok();
            }
        });
    }
    drop(sender);
    let answered = timeout(PROBE_TIMEOUT, answers.recv()).await.ok().flatten();
    answered.or(addresses.first().copied())
}

/// Delay between the probes of consecutive addresses, as in RFC 8305.
const STAGGER: Duration = Duration::from_millis(250);
/// Time limit for any probed address to answer, including the fallback from QUIC to TCP.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns this host's addresses that other hosts can use, IPv4 first. IPv6 addresses are included
/// only if `local` is an IPv6 socket, which accepts both address families.
fn interface_addresses(local: SocketAddr) -> Vec<SocketAddr> {
    let is_usable = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => local.is_ipv6() && !ip.is_loopback() && !ip.is_unicast_link_local(),
    };
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let ips = interfaces.iter().map(if_addrs::Interface::ip).filter(is_usable);
    let mut addresses: Vec<SocketAddr> = ips.map(|ip| SocketAddr::new(ip, local.port())).collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    addresses
}

/// Returns whether `address` leads to a process on this host that listens at `port`.
pub fn is_own_address(address: SocketAddr, port: u16) -> bool {
    // Binding succeeds only for a local address.
    let is_local = || std::net::UdpSocket::bind(SocketAddr::new(address.ip(), 0)).is_ok();
    address.port() == port && is_local()
}

/// Returns the source address of the route to `remote`.
fn local_ip_towards(remote: SocketAddr) -> Option<IpAddr> {
    let unspecified: IpAddr = match remote {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = std::net::UdpSocket::bind(SocketAddr::new(unspecified, 0)).ok()?;
    socket.connect(remote).ok()?;
    let ip = socket.local_addr().ok()?.ip();
    (!ip.is_unspecified()).then_some(ip)
}

/// An address as the user gave it, and what it resolved to at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GivenAddress {
    /// `HOST:PORT`.
    pub text: String,
    /// The first address that `text` resolved to.
    pub address: SocketAddr,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_address_is_advertised_as_a_dialable_address() {
        let remote = SocketAddr::from(([127, 0, 0, 1], 7));
        let advertised = advertised_addresses(SocketAddr::from(([0, 0, 0, 0], 9_097)), &[remote]);
        let has_network = !interface_addresses(SocketAddr::from(([0, 0, 0, 0], 0))).is_empty();
        assert_eq!(
            advertised.iter().any(|address| is_loopback(address)),
            !has_network,
            "{advertised:?}"
        );
        let specific = SocketAddr::from(([10, 1, 2, 3], 5));
        assert_eq!(advertised_addresses(specific, &[remote]), ["10.1.2.3:5"]);
    }

    #[test]
    fn loopback_addresses_and_unqualified_names_are_a_last_resort() {
        let select =
            |texts: &str| for_other_hosts(texts.split(' ').map(str::to_owned).collect()).join(" ");
        assert_eq!(
            select("localhost:1 head:1 10.0.0.1:1 a.example.org:1 [::1]:1"),
            "10.0.0.1:1 a.example.org:1"
        );
        assert_eq!(select("127.0.1.1:1 head:1"), "head:1");
        assert_eq!(select("127.0.0.1:1 127.0.0.1:2"), "127.0.0.1:1 127.0.0.1:2");
    }

    #[test]
    fn own_address_requires_a_local_ip_and_the_listening_port() {
        for (text, is_own) in [
            ("127.0.0.1:9097", true),
            ("127.0.1.1:9097", true),
            ("127.0.0.1:9098", false),
            ("192.0.2.1:9097", false),
        ] {
            let address = text.parse().expect("an address");
            assert_eq!(is_own_address(address, 9_097), is_own, "{text}");
        }
    }
}
