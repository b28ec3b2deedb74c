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

/// Returns a blocking writer, and a future that forwards the written bytes to the stream until the
/// writer is dropped.
pub(super) fn to_stream(
    send_stream: &mut SendStream,
) -> (PipeWriter, impl Future<Output = Result<(), TransferError>>) {
    let (chunks, mut chunk_receiver) = mpsc::channel::<Vec<u8>>(CHUNKS_MAX);
    let send = async move {
        while let Some(chunk) = chunk_receiver.recv().await {
            stream::write(send_stream, &chunk).await?;
        }
        Ok(())
    };
    (PipeWriter { chunks, buffer: Vec::new() }, send)
}

/// Returns a blocking reader, and a future that feeds it from the stream until the stream ends or
/// the reader is dropped.
pub(super) fn from_stream(recv_stream: &mut RecvStream) -> (PipeReader, impl Future<Output = ()>) {
    let (chunk_sender, chunks) = mpsc::channel(CHUNKS_MAX);
    let receive = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let read = tokio::select! {
                read = recv_stream.read(&mut buffer) => read,
                () = chunk_sender.closed() => return,
            };
            let Ok(Some(bytes)) = read else { return };
            chunk_sender.send(buffer[..bytes].to_vec()).await.ok();
        }
    };
    (PipeReader { chunks, chunk: Cursor::default() }, receive)
}

impl PipeWriter {
    /// Fails if the other end of the pipe is closed.
    pub fn check_open(&self) -> io::Result<()> {
        if self.chunks.is_closed() { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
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
        let result = self.chunks.blocking_send(std::mem::take(&mut self.buffer));
        result.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl PipeReader {
    /// Returns whether no data is buffered, so that the next read would block.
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

/// Maximum number of chunks buffered in a pipe.
const CHUNKS_MAX: usize = 16;
