//! Bounded pipes between blocking threads and QUIC streams. A thread exits when the other end of
//! its pipe is dropped.

use std::io::{self, Cursor, Read, Write};

use muster_transfer::CHUNK_BYTES;
use muster_transfer::stream::{self, TransferError};
use quinn::{RecvStream, SendStream};
use tokio::sync::mpsc;

/// The end of a pipe to which a thread writes.
pub(super) struct PipeWriter {
    chunks: mpsc::Sender<Vec<u8>>,
    buffer: Vec<u8>,
}

/// The end of a pipe from which a thread reads.
pub(super) struct PipeReader {
    chunks: mpsc::Receiver<Vec<u8>>,
    chunk: Cursor<Vec<u8>>,
}

/// Returns a writer, and a future that sends what it writes until it is dropped.
pub(super) fn to_stream(
    sending: &mut SendStream,
) -> (PipeWriter, impl Future<Output = Result<(), TransferError>>) {
    let (chunks, mut written) = mpsc::channel::<Vec<u8>>(CHUNKS_MAX);
    let send = async move {
        while let Some(chunk) = written.recv().await {
            stream::write(sending, &chunk).await?;
        }
        Ok(())
    };
    (
        PipeWriter {
            chunks,
            buffer: Vec::new(),
        },
        send,
    )
}

/// Returns a reader, and a future that feeds it until the stream ends or the reader is dropped.
pub(super) fn from_stream(receiving: &mut RecvStream) -> (PipeReader, impl Future<Output = ()>) {
    let (received, chunks) = mpsc::channel(CHUNKS_MAX);
    let receive = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let read = tokio::select! {
                read = receiving.read(&mut buffer) => read,
                () = received.closed() => return,
            };
            let Ok(Some(bytes)) = read else { return };
            received.send(buffer[..bytes].to_vec()).await.ok();
        }
    };
    (
        PipeReader {
            chunks,
            chunk: Cursor::default(),
        },
        receive,
    )
}

impl PipeWriter {
    /// Fails if the other end of the pipe is closed.
    pub fn check_open(&self) -> io::Result<()> {
        if self.chunks.is_closed() {
            Err(io::ErrorKind::BrokenPipe.into())
        } else {
            Ok(())
        }
    }
}

impl Write for PipeWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let sent = self.chunks.blocking_send(std::mem::take(&mut self.buffer));
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl PipeReader {
    /// Whether the next read would wait.
    pub fn is_empty(&self) -> bool {
        self.chunk.position() == self.chunk.get_ref().len() as u64 && self.chunks.is_empty()
    }
}

impl Read for PipeReader {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.chunk.position() == self.chunk.get_ref().len() as u64 && !bytes.is_empty() {
            self.chunk = Cursor::new(self.chunks.blocking_recv().unwrap_or_default());
        }
        self.chunk.read(bytes)
    }
}

/// Chunks that wait in a pipe.
const CHUNKS_MAX: usize = 16;
