//! Multiplexes connections over the two pipes of an ssh session, with yamux.

use std::future::poll_fn;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::task::Poll;

use muster_host::tasks::Tasks;
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, copy_bidirectional_with_sizes};
use tokio::net::TcpStream;
use tokio::net::unix::pipe;
use tokio::sync::{mpsc, oneshot};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _, TokioAsyncReadCompatExt as _};

use super::frame_reader::FrameReader;
use super::heartbeat::Pulse;

/// One connection within the session.
pub type Stream = Compat<yamux::Stream>;

/// The pipes to the other end of the session, after the handshake has been read from them.
pub struct Pipes {
    pub input: OwnedFd,
    pub output: OwnedFd,
    pub pulse: Arc<Pulse>,
}

/// Opens streams while [`Pipes::run`] runs.
#[derive(Clone)]
pub struct Opener(mpsc::Sender<oneshot::Sender<Stream>>);

pub struct OpenRequests(mpsc::Receiver<oneshot::Sender<Stream>>);

impl Opener {
    pub fn new() -> (Opener, OpenRequests) {
        let (sender, receiver) = mpsc::channel(16);
        (Opener(sender), OpenRequests(receiver))
    }

    pub async fn open(&self) -> io::Result<Stream> {
        let (sender, stream) = oneshot::channel();
        // If the session has ended, `sender` is dropped, and the next line fails.
        self.0.send(sender).await.ok();
        stream.await.map_err(|_| io::ErrorKind::NotConnected.into())
    }
}

impl Pipes {
    /// Opens streams on request, and runs `serve` for each stream that the other end opens, until
    /// the session ends. The end with the entrance has the `mode` of a client.
    pub async fn run<F>(
        self,
        mode: yamux::Mode,
        mut requests: OpenRequests,
        serve: impl Fn(Stream) -> F,
    ) -> io::Result<()>
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let mut connection = self.connect(mode)?;
        let mut tasks = Tasks::new();
        let mut pending_request = None;
        let session = poll_fn(|context| {
            loop {
                if pending_request.is_none()
                    && let Poll::Ready(request) = requests.0.poll_recv(context)
                {
                    pending_request = request;
                }
                let Some(sender) = pending_request.take() else {
                    break;
                };
                match connection.poll_new_outbound(context)? {
                    Poll::Ready(stream) => drop(sender.send(stream.compat())),
                    Poll::Pending => {
                        pending_request = Some(sender);
                        break;
                    }
                }
            }
            // This call also drives the I/O of all streams.
            while let Some(stream) = std::task::ready!(connection.poll_next_inbound(context)) {
                let handler = serve(stream?.compat());
                // Ignore errors, because the client sees the connection close and reconnects.
                tasks.spawn("tunnelled connection", async { drop(handler.await) });
            }
            Poll::Ready(Ok::<_, yamux::ConnectionError>(()))
        });
        session.await.map_err(io::Error::other)
    }

    fn connect(
        self,
        mode: yamux::Mode,
    ) -> io::Result<yamux::Connection<Compat<impl AsyncRead + AsyncWrite + Unpin>>> {
        for descriptor in [&self.input, &self.output] {
            rustix::io::ioctl_fionbio(descriptor, true)?;
            // Enlarge the pipe to save context switches. This fails harmlessly if sshd uses a
            // socket pair.
            rustix::pipe::fcntl_setpipe_size(descriptor, PIPE_BYTES).ok();
        }
        let input = pipe::Receiver::from_owned_fd_unchecked(self.input)?;
        let output = pipe::Sender::from_owned_fd_unchecked(self.output)?;
        // Tune the allocator, because yamux allocates a buffer for each frame.
        muster_host::memory::return_large_buffers();
        muster_host::memory::reuse_transfer_buffers();
        let mut config = yamux::Config::default();
        config.set_max_num_streams(STREAMS_MAX).set_split_send_size(BUFFER_BYTES);
        Ok(yamux::Connection::new(
            tokio::io::join(FrameReader::new(input, self.pulse), BufWriter::new(output)).compat(),
            config,
            mode,
        ))
    }
}

/// Copies data in both directions until both sides have closed.
pub async fn splice(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    mut socket: TcpStream,
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    copy_bidirectional_with_sizes(&mut stream, &mut socket, BUFFER_BYTES, BUFFER_BYTES)
        .await
        .map(drop)
}

/// Maximum number of streams. Exceeding it would end the session, so it is far above the tunnel's
/// connection limit.
const STREAMS_MAX: usize = 2_048;
const BUFFER_BYTES: usize = 128 << 10;
const PIPE_BYTES: usize = 1 << 20;
