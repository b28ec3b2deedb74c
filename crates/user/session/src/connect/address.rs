//! Parses and resolves `HOST:PORT`.

use std::net::{SocketAddr, ToSocketAddrs};

use muster_proto::diagnostic::{Diagnostic, ExitCode};
use muster_transport::catalog::addresses::GivenAddress;
use muster_transport::endpoint::remember_host_name;
use muster_transport::route;

/// Resolves `HOST:PORT`. Prefers the first IPv4 address, because a daemon may listen only on IPv4,
/// and falls back to IPv6.
///
/// # Errors
/// Fails if the text is not an address, or the host is unknown.
pub fn resolve_address(text: &str) -> Result<SocketAddr, BadAddress> {
    if let Some(address) = route::resolve(text) {
        return Ok(address);
    }
    let resolved =
        text.to_socket_addrs().ok().and_then(|addresses| addresses.min_by_key(SocketAddr::is_ipv6));
    resolved.inspect(|address| remember_host_name(text, *address)).ok_or_else(|| {
        match text.rsplit_once(':') {
            Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => {
                BadAddress::UnknownHost { host: host.to_owned() }
            }
            _ => BadAddress::Form { text: text.to_owned() },
        }
    })
}

/// Resolves `HOST:PORT` and keeps the original text, so that the name can be resolved again later.
///
/// # Errors
/// Returns the same errors as [`resolve_address`].
pub fn given_address(text: &str) -> Result<GivenAddress, BadAddress> {
    Ok(GivenAddress { text: text.to_owned(), address: resolve_address(text)? })
}

/// The reason why a string cannot be resolved to an address.
#[derive(Debug, thiserror::Error)]
pub enum BadAddress {
    /// The text does not have the form `HOST:PORT`.
    #[error("{text:?} is not an address: use HOST:PORT, such as campus.example.org:9123")]
    Form { text: String },
    /// The host name cannot be resolved.
    #[error("cannot resolve host {host:?}: check its name, or use its IP address")]
    UnknownHost { host: String },
}

impl Diagnostic for BadAddress {
    fn code(&self) -> &'static str {
        "MU0103"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}
