//! Reserves ports for servers that a test restarts, or whose address it must know in advance.
//!
//! A port that the kernel has chosen (port 0) is not safe for this: while the server is down, the
//! kernel may give the same port to any other socket. Reserved ports therefore lie below the
//! kernel's ephemeral range.
//!
//! A test locks a port against other tests by binding an abstract Unix socket that is named after
//! the port. `tests/batch/ports.py` uses the same names.

use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::{mem, process};

/// The ports to choose from. Linux's ephemeral range begins at 32768 by default.
const PORTS: Range<u16> = 20_000..32_768;

/// Returns a port that is free for UDP and TCP, and that no other test gets until this process
/// exits.
///
/// # Panics
/// Panics if all ports are in use.
pub fn reserve_port() -> u16 {
    let mut candidates = Vec::from_iter(PORTS);
    // Start at a different port in each process, so that a port is not reused as soon as its test
    // has ended.
    let first = process::id() as usize * 16 % candidates.len();
    candidates.rotate_left(first);
    let reserved = candidates.into_iter().find(|port| try_reserve(*port).is_ok());
    reserved.expect("a free port")
}

/// Returns `127.0.0.1:PORT` with a port from [`reserve_port`].
pub fn reserve_address() -> String {
    format!("127.0.0.1:{}", reserve_port())
}

fn try_reserve(port: u16) -> std::io::Result<()> {
    let name = SocketAddr::from_abstract_name(format!("muster-test-port-{port}"))?;
    let lock = UnixDatagram::bind_addr(&name)?;
    UdpSocket::bind(("127.0.0.1", port))?;
    TcpListener::bind(("127.0.0.1", port))?;
    // Leak the socket, so that the reservation lasts until the process exits.
    mem::forget(lock);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_stays_reserved_while_its_server_is_down() {
        let port = reserve_port();
        drop(UdpSocket::bind(("127.0.0.1", port)).unwrap());

        assert!(try_reserve(port).is_err());
        assert_ne!(reserve_port(), port);
    }

    #[test]
    fn port_in_use_is_not_reserved() {
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();

        assert!(try_reserve(udp.local_addr().unwrap().port()).is_err());
        assert!(try_reserve(tcp.local_addr().unwrap().port()).is_err());
    }
}
