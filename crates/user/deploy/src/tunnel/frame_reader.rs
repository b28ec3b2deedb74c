//! Reads the frames of yamux from the output of an ssh session, and drops the text between them.
//!
//! A program that a shell's start-up file has left running may print at any time. Its text can be
//! recognised, because a frame begins with a zero byte.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use super::heartbeat::Pulse;

pub struct FrameReader<R> {
    input: R,
    pulse: Arc<Pulse>,
    /// The part of the current frame's header that has been read.
    header: Vec<u8>,
    body_bytes_left: usize,
}

impl<R> FrameReader<R> {
    pub fn new(input: R, pulse: Arc<Pulse>) -> FrameReader<R> {
        FrameReader { input, pulse, header: Vec::new(), body_bytes_left: 0 }
    }

    /// Moves the bytes that belong to frames to the front, and returns their number.
    fn keep_frames(&mut self, bytes: &mut [u8]) -> usize {
        let mut read = 0;
        let mut kept = 0;
        while read < bytes.len() {
            let count = self.body_bytes_left.min(bytes.len() - read);
            self.body_bytes_left -= count;
            if count > 0 || self.add_to_header(bytes[read]) {
                if kept < read {
                    bytes.copy_within(read..read + count.max(1), kept);
                }
                kept += count.max(1);
            }
            read += count.max(1);
        }
        kept
    }

    /// Returns whether a byte outside a body belongs to a header.
    fn add_to_header(&mut self, byte: u8) -> bool {
        if self.header.is_empty() && byte != 0 {
            return false;
        }
        self.header.push(byte);
        // The version, the type, flags, the stream, and a length. Only data frames have a body.
        if let [_, kind, _, _, _, _, _, _, a, b, c, d] = self.header[..] {
            self.body_bytes_left =
                if kind == 0 { u32::from_be_bytes([a, b, c, d]) as usize } else { 0 };
            self.header.clear();
        }
        true
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for FrameReader<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        loop {
            ready!(Pin::new(&mut self.input).poll_read(context, buffer))?;
            if buffer.filled().len() == start {
                return Poll::Ready(Ok(()));
            }
            self.pulse.note_bytes();
            let kept = self.keep_frames(&mut buffer.filled_mut()[start..]);
            buffer.set_filled(start + kept);
            if kept > 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_between_frames_is_dropped_wherever_a_read_ends() {
        let data = [&[0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, 4][..], b"body"].concat();
        let window_update = [0, 1, 0, 0, 0, 0, 0, 1, 0, 4, 0, 0];
        let mixed = [&b"Hello\n"[..], &data, b"quota: 9 GB", &window_update, b"\n", &data].concat();
        for read_bytes in 1..=mixed.len() {
            let mut reader = FrameReader::new((), Arc::default());
            let mut kept = Vec::new();
            for bytes in mixed.clone().chunks_mut(read_bytes) {
                let count = reader.keep_frames(bytes);
                kept.extend_from_slice(&bytes[..count]);
            }
            assert_eq!(kept, [&data[..], &window_update, &data].concat(), "{read_bytes}");
        }
    }
}
