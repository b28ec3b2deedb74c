//! Accepts TCP connections. Each is either a fallback, which carries QUIC packets from a network that
//! blocks UDP, or a stream for a large file.

use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use muster_proto::wire::CloseCode;
use quinn::{EndpointConfig, VarInt};
use socket2::{Domain, Socket, Type};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::link::Carrier;
use super::listen::{HandshakeContext, HandshakeOutcome};
use super::tuning::{HANDSHAKE_TIMEOUT, HANDSHAKES_MAX};
use super::{EndpointError, log_refusal, stateless_reset, tcp_fallback, tcp_streams, tls};
use muster_host::tasks::Tasks;

/// Opens a TCP listener at the address of the UDP socket.
pub(super) fn tcp_listener(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(1_024)?;
    let listener = std::net::TcpListener::from(socket);
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// The TCP accept loop of one listener.
pub(super) struct AcceptTcp {
    context: Arc<HandshakeContext>,
    listener: TcpListener,
    acceptor: TlsAcceptor,
    config: EndpointConfig,
    /// Receives the close code when the listener shuts down.
    stop: watch::Receiver<Option<CloseCode>>,
}

/// Delay after a failed `accept`, for example because too many files are open.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

impl AcceptTcp {
    pub(super) fn new(
        context: Arc<HandshakeContext>,
        listener: TcpListener,
        stop: watch::Receiver<Option<CloseCode>>,
    ) -> Result<AcceptTcp, EndpointError> {
        Ok(AcceptTcp {
            acceptor: tls::acceptor(&context.credentials)?,
            config: stateless_reset::endpoint_config(&context.credentials),
            context,
            listener,
            stop,
        })
    }

    /// Accepts connections until told to stop.
    pub(super) async fn run(mut self) {
        let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        let mut fallbacks = Tasks::new();
        loop {
            let next = async {
                let permit = Arc::clone(&permits).acquire_owned().await.ok();
                (permit, self.listener.accept().await)
            };
            let (permit, accepted) = tokio::select! {
                _ = self.stop.changed() => break,
                next = next => next,
            };
            let (Some(permit), Ok((stream, remote))) = (permit, accepted) else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            // Under overload, peers that get no UDP answer also try TCP, which would double the
            // work. Drop the connection; the peer dials again.
            if self.context.is_overloaded.load(Ordering::Relaxed) {
                continue;
            }
            let fallback = AcceptedTcp {
                context: Arc::clone(&self.context),
                acceptor: self.acceptor.clone(),
                config: self.config.clone(),
                stop: self.stop.clone(),
                remote,
            };
            fallbacks.spawn("fallback", fallback.serve(stream, permit));
            // Yield, so that the single task that reads all UDP packets does not wait behind
            // hundreds of fallbacks.
            tokio::task::yield_now().await;
        }
        fallbacks.join().await;
    }
}

/// Waits for the listener to shut down. Returns the close code, or `None` if the listener was
/// dropped.
async fn wait_for_stop(stop: &mut watch::Receiver<Option<CloseCode>>) -> Option<CloseCode> {
    *stop.wait_for(Option::is_some).await.ok()?
}

/// An accepted TCP connection. Its TLS handshake shows whether it is a fallback or a file stream.
struct AcceptedTcp {
    context: Arc<HandshakeContext>,
    acceptor: TlsAcceptor,
    config: EndpointConfig,
    stop: watch::Receiver<Option<CloseCode>>,
    remote: SocketAddr,
}

impl AcceptedTcp {
    /// Accepts the link inside the fallback, and waits until the link closes. A file stream is handed
    /// to `tcp_streams` instead.
    async fn serve(mut self, stream: TcpStream, permit: OwnedSemaphorePermit) {
        let tls_handshake = async {
            let mut first_byte = [0];
            if let Some(requests) = self.context.http_requests.get()
                && stream.peek(&mut first_byte).await? == 1
                && first_byte == *b"G"
            {
                // If too many requests wait, the connection is closed.
                requests.try_send(stream).ok();
                return Ok(None);
            }
            let mut stream = self.acceptor.accept(tls::prepare_socket(stream)).await?;
            let (_, session) = stream.get_ref();
            if session.alpn_protocol() == Some(tcp_streams::ALPN) {
                return tcp_streams::deliver(stream.into()).await.map(|()| None);
            }
            stream.write_u8(tcp_fallback::VERSION).await?;
            stream.flush().await?;
            Ok(Some(stream))
        };
        let tls_handshake = timeout(HANDSHAKE_TIMEOUT, tls_handshake).await;
        let stream = match tls_handshake {
            Ok(Ok(Some(stream))) => stream,
            // The connection was a file stream or an HTTP request, and has been handed over.
            Ok(Ok(None)) => return,
            // Do not log these errors: the peer only probed the port, or has since been answered
            // over UDP.
            Ok(Err(error))
                if matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe) =>
            {
                return;
            }
            Ok(Err(error)) => return log_refusal(self.remote.ip(), &error),
            Err(_) => return log_refusal(self.remote.ip(), &"the handshake took too long"),
        };
        let server_config = (*self.context.default_config).clone();
        let Ok(endpoint) =
            tcp_fallback::endpoint(stream.into(), self.remote, self.config, Some(server_config))
        else {
            return;
        };
        let incoming = timeout(HANDSHAKE_TIMEOUT, endpoint.accept()).await;
        let Some(incoming) = incoming.ok().flatten() else {
            return;
        };
        let accepted = self.context.handshake(incoming, Carrier::Tcp).await;
        // A fallback carries one QUIC connection, so accept no others.
        endpoint.set_server_config(None);
        drop(permit);
        match accepted {
            // If the listener is gone, the send fails and dropping the link closes it.
            Some(HandshakeOutcome::Link(link)) => drop(self.context.links.send(link).await),
            // The peer only wants to request a certificate.
            Some(HandshakeOutcome::Applicant(connection)) => {
                self.context.serve_certificate_request(connection).await
            }
            None => return,
        }
        tokio::select! {
            () = endpoint.wait_idle() => {}
            code = wait_for_stop(&mut self.stop) => {
                // Close the link only on an explicit shutdown. Dropping the listener leaves links
                // open.
                if let Some(code) = code {
                    endpoint.close(VarInt::from_u32(code as u32), b"");
                    endpoint.wait_idle().await;
                }
            }
        }
    }
}
