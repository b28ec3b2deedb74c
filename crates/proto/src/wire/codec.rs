//! Encodes and decodes frames.
//!
//! A frame is a header and a payload.
//!
//! A payload can end with *tagged fields*, which are named and optional (see
//! `crate::tagged`). Some kinds of frame always have them. The other kinds get them in a `Trailer`,
//! which is appended only when needed.

use crate::limits::{FRAME_BYTES_MAX, TASK_FRAME_BYTES_MAX};
use crate::reason::Kinds;
use crate::tagged::{self, DecodeError};
use crate::tagged_fields;
use crate::wire::bounds::Bounded;
use crate::wire::frames::{Frame, FrameKind};
use crate::wire::{Answer, Explain, ExplainSubject, Startable};

/// The size of a frame header, which holds the payload's length, kind and schema.
pub const HEADER_BYTES: usize = 8;

/// An error from decoding a frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The payload is longer than [`FRAME_BYTES_MAX`].
    #[error("a frame of {bytes} bytes; the limit is {FRAME_BYTES_MAX}")]
    Long {
        /// The length in the header.
        bytes: u32,
    },
    /// The kind is unknown, or does not have this schema.
    #[error("unknown frame: kind {kind}, schema {schema}")]
    Unknown {
        /// The kind in the header.
        kind: u16,
        /// The schema in the header.
        schema: u16,
    },
    /// The payload does not decode, or bytes are left over.
    #[error("malformed payload of kind {kind}")]
    Malformed {
        /// The kind in the header.
        kind: u16,
    },
    /// The frame has a required field that a later release has added.
    #[error("a frame of kind {kind} needs a later release for its field `{name}`")]
    UnknownField {
        /// The kind in the header.
        kind: u16,
        /// The name of the field.
        name: String,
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
    /// The schema of the payload.
    pub schema: u16,
}

impl Header {
    /// Reads a header.
    ///
    /// # Errors
    /// Returns [`WireError::Long`] or [`WireError::Unknown`].
    pub fn read(bytes: [u8; HEADER_BYTES]) -> Result<Header, WireError> {
        let [a, b, c, d, k0, k1, s0, s1] = bytes;
        let length = u32::from_le_bytes([a, b, c, d]);
        let kind = u16::from_le_bytes([k0, k1]);
        let schema = u16::from_le_bytes([s0, s1]);
        if length as usize > FrameKind::of(kind).map_or(FRAME_BYTES_MAX, bytes_max) {
            return Err(WireError::Long { bytes: length });
        }
        match FrameKind::of(kind) {
            Some(kind) if kind.has_schema(schema) => Ok(Header { bytes: length, kind, schema }),
            Some(_) | None => Err(WireError::Unknown { kind, schema }),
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
        let schema = self.encode_body(buffer);
        let length = buffer.len() - start - HEADER_BYTES;
        assert!(
            length <= bytes_max(kind),
            "a {kind:?} frame of {length} bytes should have been cut"
        );
        let length = u32::try_from(length).expect("the length was checked above");
        buffer[start..start + 4].copy_from_slice(&length.to_le_bytes());
        buffer[start + 4..start + 6].copy_from_slice(&(kind as u16).to_le_bytes());
        buffer[start + 6..start + 8].copy_from_slice(&schema.to_le_bytes());
    }

    /// Appends the payload and its trailer, if it needs one. Returns the schema.
    fn encode_body(&self, buffer: &mut Vec<u8>) -> u16 {
        self.encode_payload(buffer);
        if self.kind().has_tagged_fields() {
            TAGGED_SCHEMA
        } else if let Some(trailer) = Trailer::of(self) {
            tagged::append(&trailer, buffer);
            TAGGED_SCHEMA
        } else if matches!(self, Frame::Explain(Explain { subject: ExplainSubject::Tasks(..) })) {
            TASK_LIST_SCHEMA
        } else {
            PLAIN_SCHEMA
        }
    }

    /// Decodes the payload that followed `header`.
    ///
    /// # Errors
    /// Returns [`WireError::Malformed`], [`WireError::UnknownField`] or [`WireError::Beyond`].
    pub fn decode(header: Header, payload: &[u8]) -> Result<Frame, WireError> {
        let kind = header.kind as u16;
        let decoded = if payload.len() != header.bytes as usize {
            Err(DecodeError::Malformed)
        } else {
            decode_body(header, payload)
        };
        match decoded {
            Ok(frame) if frame.within() => Ok(frame),
            Ok(_) => Err(WireError::Beyond { kind }),
            Err(DecodeError::Malformed) => Err(WireError::Malformed { kind }),
            Err(DecodeError::UnknownField(name)) => Err(WireError::UnknownField { kind, name }),
        }
    }
}

impl FrameKind {
    fn has_schema(self, schema: u16) -> bool {
        match schema {
            PLAIN_SCHEMA => !self.has_tagged_fields(),
            TASK_LIST_SCHEMA => self == FrameKind::Explain,
            _ => schema == TAGGED_SCHEMA,
        }
    }

    /// Whether the payload of this kind is written with [`crate::tagged_fields`].
    pub fn has_tagged_fields(self) -> bool {
        matches!(
            self,
            FrameKind::Offer
                | FrameKind::Assign
                | FrameKind::Reports
                | FrameKind::Inventory
                | FrameKind::Demand
                | FrameKind::Pools
                | FrameKind::Submit
                | FrameKind::Outcomes
                | FrameKind::StatusReply
        )
    }
}

/// Decodes a payload and its trailer. Accepts tagged fields on every kind of frame.
fn decode_body(header: Header, payload: &[u8]) -> Result<Frame, DecodeError> {
    let (mut frame, rest) = Frame::decode_payload(header.kind, payload)?;
    if header.schema == TAGGED_SCHEMA && !header.kind.has_tagged_fields() {
        tagged::read::<Trailer>(rest)?.apply_to(&mut frame);
    } else if !rest.is_empty() {
        return Err(DecodeError::Malformed);
    }
    Ok(frame)
}

/// Tagged fields that are appended to a payload which was first released without any.
#[derive(Debug, Default)]
struct Trailer {
    /// The machine-readable form of the text lines in an explanation or a worker list.
    kinds: Kinds,
    /// Holds `FindData::person`.
    person: Option<String>,
    /// Holds `Backlog::startable`.
    startable: Option<Startable>,
    /// Holds `UpdateTasks::includes_later_tasks`.
    includes_later_tasks: bool,
}

tagged_fields!(Trailer {
    fixed: [],
    required: [],
    ignorable: [kinds, person, startable, includes_later_tasks]
});

impl Trailer {
    /// Returns the trailer for `frame`, or `None` if it needs none.
    fn of(frame: &Frame) -> Option<Trailer> {
        let kinds = if let Frame::ExplainReply(reply) = frame {
            Kinds::of(&reply.lines)
        } else if let Frame::InspectReply(reply) = frame
            && let Answer::Workers(page) = &reply.answer
        {
            Kinds::of(&page.notes)
        } else if let Frame::FindData(find) = frame
            && find.person.is_some()
        {
            return Some(Trailer { person: find.person.clone(), ..Trailer::default() });
        } else if let Frame::Backlog(backlog) = frame
            && backlog.startable.is_some()
        {
            return Some(Trailer { startable: backlog.startable.clone(), ..Trailer::default() });
        } else if let Frame::UpdateTasks(update) = frame
            && update.includes_later_tasks
        {
            return Some(Trailer { includes_later_tasks: true, ..Trailer::default() });
        } else {
            return None;
        };
        (kinds != Kinds::default()).then_some(Trailer { kinds, ..Trailer::default() })
    }

    fn apply_to(self, frame: &mut Frame) {
        if let Frame::ExplainReply(reply) = frame {
            self.kinds.apply_to(&mut reply.lines);
        } else if let Frame::InspectReply(reply) = frame
            && let Answer::Workers(page) = &mut reply.answer
        {
            self.kinds.apply_to(&mut page.notes);
        } else if let Frame::FindData(find) = frame {
            find.person = self.person;
        } else if let Frame::Backlog(backlog) = frame {
            backlog.startable = self.startable;
        } else if let Frame::UpdateTasks(update) = frame {
            update.includes_later_tasks = self.includes_later_tasks;
        }
    }
}

/// The schema number of payloads without tagged fields.
const PLAIN_SCHEMA: u16 = 1;
/// The schema number of an `Explain` about several tasks.
const TASK_LIST_SCHEMA: u16 = 2;
/// The schema number of payloads that end with tagged fields.
const TAGGED_SCHEMA: u16 = 9;
