//! Tests whether a port at a site is reachable from outside, before a catalog replica or standby
//! master is started on it.
//!
//! The site chooses a random number, reports it over ssh, and answers every probe with it. The port
//! is probed over both TCP and UDP. One correct answer is enough, because the daemons can use
//! either protocol.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use muster_host::random_number;
use muster_host::runtime::limits::spawn_thread;
use muster_transport::catalog::addresses::{advertised_addresses, wildcard_address};
use serde::{Deserialize, Serialize};

/// A port on which a site is waiting for probes.
#[derive(Debug, Serialize, Deserialize)]
pub struct Listening {
    /// The command-line option that needs the port: `--replica` or `--standby`.
    pub option: String,
    /// The addresses that the daemon would register.
    pub addresses: Vec<String>,
    pub port: u16,
    /// The random number that the site sends in answer to a probe.
    number: [u8; 8],
}

/// A background thread at the site that answers probes.
pub(super) struct Responder {
    stop: mpsc::SyncSender<()>,
    thread: JoinHandle<()>,
}

impl Responder {
    /// Listens at `port`, or at a free port if that is taken.
    pub fn start(option: &str, port: u16) -> io::Result<(Responder, Listening)> {
        let bind = |port| {
            let udp = UdpSocket::bind(wildcard_address(port))?;
            io::Result::Ok((TcpListener::bind(udp.local_addr()?)?, udp))
        };
        // Try port 0 twice, because the free UDP port may be in use for TCP.
        let (tcp, udp) = bind(port).or_else(|_| bind(0)).or_else(|_| bind(0))?;
        tcp.set_nonblocking(true)?;
        udp.set_nonblocking(true)?;
        let local = udp.local_addr()?;
        let number = random_number().to_le_bytes();
        let (stop, stop_receiver) = mpsc::sync_channel(1);
        let thread = spawn_thread(move || {
            while stop_receiver.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // Errors are ignored, because usually no request is pending.
                tcp.accept().and_then(|(mut stream, _)| stream.write_all(&number)).ok();
                udp.recv_from(&mut [0; 8]).and_then(|(_, peer)| udp.send_to(&number, peer)).ok();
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

    /// Stops the thread and frees the port.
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
            for probe in [probe_tcp, probe_udp] {
                let sender = sender.clone();
                spawn_thread(move || sender.send(probe(address).ok()));
            }
        }
        drop(sender);
        answers.iter().any(|answer| answer == Some(self.number))
    }
}

fn probe_tcp(address: SocketAddr) -> io::Result<[u8; 8]> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    let mut answer = [0; 8];
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.read_exact(&mut answer).map(|()| answer)
}

fn probe_udp(address: SocketAddr) -> io::Result<[u8; 8]> {
    let socket = UdpSocket::bind(if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    let mut answer = [0; 8];
    socket.set_read_timeout(Some(TIMEOUT))?;
    // Send the probe three times, because UDP packets may be lost.
    for _ in 0..3 {
        socket.send_to(&answer, address)?;
    }
    socket.recv(&mut answer).map(|_| answer)
}

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(5);
