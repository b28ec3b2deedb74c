//! Tests whether other hosts can connect to a port of a site, before a replica or standby uses it.
//!
//! The site answers with a random number, by TCP and UDP. Either is enough, as for the daemons.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use muster_node::catalog::addresses::{advertised_addresses, any_address};
use muster_transport::runtime::limits::spawn_thread;
use serde::{Deserialize, Serialize};

/// A port at which a site waits for the test.
#[derive(Debug, Serialize, Deserialize)]
pub struct Listening {
    /// The option that needs the port.
    pub option: String,
    /// The addresses that the daemon would register.
    pub addresses: Vec<String>,
    pub port: u16,
    number: [u8; 8],
}

/// The thread that answers.
pub(super) struct Responder {
    stop: mpsc::SyncSender<()>,
    thread: JoinHandle<()>,
}

impl Responder {
    /// Listens at `port`, or at a free port if that is taken.
    pub fn start(option: &str, port: u16) -> io::Result<(Responder, Listening)> {
        let bind = |port| {
            let udp = UdpSocket::bind(any_address(port))?;
            io::Result::Ok((TcpListener::bind(udp.local_addr()?)?, udp))
        };
        let (tcp, udp) = bind(port).or_else(|_| bind(0)).or_else(|_| bind(0))?;
        tcp.set_nonblocking(true)?;
        udp.set_nonblocking(true)?;
        let (local, number) = (udp.local_addr()?, super::random().to_le_bytes());
        let (stop, stopped) = mpsc::sync_channel(1);
        let thread = spawn_thread(move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // Errors are ignored, because usually no request is pending.
                tcp.accept()
                    .and_then(|(mut stream, _)| stream.write_all(&number))
                    .ok();
                udp.recv_from(&mut [0; 8])
                    .and_then(|(_, peer)| udp.send_to(&number, peer))
                    .ok();
            }
        });
        let listening = Listening {
            option: option.to_owned(),
            addresses: advertised_addresses(local, &[]),
            port: local.port(),
            number,
        };
        Ok((Responder { stop, thread }, listening))
    }

    /// Frees the port.
    pub fn stop(self) {
        drop(self.stop);
        self.thread.join().ok();
    }
}

impl Listening {
    /// Returns whether this host gets the site's answer at any of the addresses.
    pub fn is_reachable(&self) -> bool {
        let (sender, answers) = mpsc::sync_channel(1);
        for address in self.addresses.iter().filter_map(|text| text.parse().ok()) {
            for ask in [ask_by_tcp, ask_by_udp] {
                let sender = sender.clone();
                spawn_thread(move || sender.send(ask(address).ok()));
            }
        }
        drop(sender);
        answers.iter().any(|answer| answer == Some(self.number))
    }
}

fn ask_by_tcp(address: SocketAddr) -> io::Result<[u8; 8]> {
    let (mut stream, mut answer) = (TcpStream::connect_timeout(&address, TIMEOUT)?, [0; 8]);
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.read_exact(&mut answer).map(|()| answer)
}

fn ask_by_udp(address: SocketAddr) -> io::Result<[u8; 8]> {
    let (socket, mut answer) = (
        UdpSocket::bind(if address.is_ipv4() {
            "0.0.0.0:0"
        } else {
            "[::]:0"
        })?,
        [0; 8],
    );
    socket.set_read_timeout(Some(TIMEOUT))?;
    // A packet may be lost.
    for _ in 0..3 {
        socket.send_to(&answer, address)?;
    }
    socket.recv(&mut answer).map(|_| answer)
}

const INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(5);
