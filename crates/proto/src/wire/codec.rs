//! Encodes and decodes frames. A frame is a header and a payload.

use crate::limits::{FRAME_BYTES_MAX, TASK_FRAME_BYTES_MAX};
use crate::wire::bounds::Bounded;
use crate::wire::frames::{Frame, FrameKind};

/// The size of a frame header, which holds the payload's length and kind, and a fixed marker.
pub const HEADER_BYTES: usize = 8;
/// The last two bytes of every header.
const MARKER: [u8; 2] = [1, 0];

/// An error from decoding a frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The payload is longer than [`FRAME_BYTES_MAX`].
    #[error("a frame of {bytes} bytes; the limit is {FRAME_BYTES_MAX}")]
    Long {
        /// The length in the header.
        bytes: u32,
    },
    /// The kind is unknown, or the header lacks its marker.
    #[error("unknown frame of kind {kind}")]
    Unknown {
        /// The kind in the header.
        kind: u16,
    },
    /// The payload does not decode, or bytes are left over.
    #[error("malformed payload of kind {kind}")]
    Malformed {
        /// The kind in the header.
        kind: u16,
    },
    /// A part of the frame exceeds its limit.
    #[error("a part of a frame of kind {kind} is beyond its limit")]
    Beyond {
        /// The kind in the header.
        kind: u16,
    },
}

/// A validated frame header, whose payload length is safe to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The payload's length. At most [`FRAME_BYTES_MAX`], unless the frame carries tasks.
    pub bytes: u32,
    /// The kind of frame, which determines the payload's type.
    pub kind: FrameKind,
}

impl Header {
    /// Reads a header.
    ///
    /// # Errors
    /// Returns [`WireError::Long`] or [`WireError::Unknown`].
    pub fn read(bytes: [u8; HEADER_BYTES]) -> Result<Header, WireError> {
        let [a, b, c, d, k0, k1, marker @ ..] = bytes;
        let length = u32::from_le_bytes([a, b, c, d]);
        let kind = u16::from_le_bytes([k0, k1]);
        if length as usize > FrameKind::of(kind).map_or(FRAME_BYTES_MAX, bytes_max) {
            return Err(WireError::Long { bytes: length });
        }
        match FrameKind::of(kind) {
            Some(kind) if marker == MARKER => Ok(Header { bytes: length, kind }),
            Some(_) | None => Err(WireError::Unknown { kind }),
        }
    }
}

/// Returns the maximum payload length for a kind of frame.
fn bytes_max(kind: FrameKind) -> usize {
    if matches!(kind, FrameKind::Submit | FrameKind::Assign) {
        TASK_FRAME_BYTES_MAX
    } else {
        FRAME_BYTES_MAX
    }
}

impl Frame {
    /// Appends the frame to `buffer`.
    ///
    /// # Panics
    /// Panics if the frame exceeds its size limit, usually [`FRAME_BYTES_MAX`]. Senders must split
    /// large frames first.
    pub fn encode(&self, buffer: &mut Vec<u8>) {
        let start = buffer.len();
        buffer.extend_from_slice(&[0; HEADER_BYTES]);
        let kind = self.kind();
        self.encode_payload(buffer);
        let length = buffer.len() - start - HEADER_BYTES;
        assert!(
            length <= bytes_max(kind),
            "a {kind:?} frame of {length} bytes should have been cut"
        );
        let length = u32::try_from(length).expect("the length was checked above");
        buffer[start..start + 4].copy_from_slice(&length.to_le_bytes());
        buffer[start + 4..start + 6].copy_from_slice(&(kind as u16).to_le_bytes());
        buffer[start + 6..start + 8].copy_from_slice(&MARKER);
    }

    /// Decodes the payload that followed `header`.
    ///
    /// # Errors Returns [`WireError::Malformed`] or [`WireError::Beyond`].
    pub fn decode(header: Header, payload: &[u8]) -> Result<Frame, WireError> {
        let kind = header.kind as u16;
        if payload.len() != header.bytes as usize {
            return Err(WireError::Malformed { kind });
        }
        match Frame::decode_payload(header.kind, payload) {
            Ok(frame) if frame.within() => Ok(frame),
            Ok(_) => Err(WireError::Beyond { kind }),
            Err(_) => Err(WireError::Malformed { kind }),
        }
    }
}
