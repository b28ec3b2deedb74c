//! Supports ssh tunnels that were set up by release 0.5. Repeating `muster site add` converts them
//! to the current kind.
//!
//! With a legacy tunnel, the site connects to a port that `ssh -R` forwards, and names the target
//! address in an HTTP `CONNECT` request.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_session::connect::site_keys;
use muster_study::dirs;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::resolver::Resolver;

/// Makes this process use the account's legacy tunnel, if there is one.
pub fn use_port_forward() {
    if let (Ok(path), None) = (port_file(), site_keys::selected()) {
        muster_transport::endpoint::set_ssh_tunnel_file(path);
    }
}

/// Returns the file at a site that holds the forwarded port.
pub fn port_file() -> Result<PathBuf, dirs::DirError> {
    Ok(dirs::state()?.join("tunnel-port"))
}

/// Handles a `CONNECT` request, and then forwards the connection's data. Requests with a host name
/// are refused, after which the site retries with the IP address.
pub async fn serve(resolver: Arc<Resolver>, mut client: TcpStream) -> io::Result<()> {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") && request.len() < REQUEST_BYTES_MAX {
        request.push(timeout(READ_TIMEOUT, client.read_u8()).await??);
    }
    let address = String::from_utf8_lossy(&request)
        .strip_prefix("CONNECT ")
        .and_then(|rest| rest.split(' ').next()?.parse().ok());
    if let Some(address) = address
        && let Some(daemon) = resolver.connect_by_address(address).await
    {
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
        return super::mux::splice(client, daemon).await;
    }
    client.write_all(b"HTTP/1.1 403 No master or replica has this address\r\n\r\n").await
}

const REQUEST_BYTES_MAX: usize = 1_024;
const READ_TIMEOUT: Duration = Duration::from_secs(10);
