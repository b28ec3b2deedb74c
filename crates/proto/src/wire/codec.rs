//! Encodes and decodes frames.

use std::borrow::Cow;

use crate::ids::{MasterId, TaskId};
use crate::limits::FRAME_BYTES_MAX;
use crate::schema::{self, Reduce};
use crate::wire::VERSIONS;
use crate::wire::bounds::Bounded;
use crate::wire::drains::Drains;
use crate::wire::frames::{
    Cancel, CancelTasks, CancelWaiting, ExplainSubject, Frame, FrameKind, Started, StatusDetails,
    Stop, StopTasks, SubmitRefusal,
};
use crate::wire::live_output::{OutputSource, ReadOutput};

/// Bytes before each payload: its length, its kind, its schema.
pub const HEADER_BYTES: usize = 8;

/// The reason why bytes are not a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The payload is longer than [`FRAME_BYTES_MAX`].
    #[error("a frame of {bytes} bytes; the limit is {FRAME_BYTES_MAX}")]
    Long {
        /// The length in the header.
        bytes: u32,
    },
    /// There is no such kind, or not in this schema.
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
        /// The kind.
        kind: u16,
    },
    /// A part of it is longer than its limit.
    #[error("a part of a frame of kind {kind} is beyond its limit")]
    Beyond {
        /// The kind.
        kind: u16,
    },
}

/// The header of a frame. The payload may be read when this exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Bytes of the payload, at most [`FRAME_BYTES_MAX`].
    pub bytes: u32,
    /// The kind.
    pub kind: FrameKind,
    /// The schema of the payload.
    pub schema: u16,
}

impl Header {
    /// Reads a header.
    ///
    /// # Errors
    /// [`WireError::Long`] or [`WireError::Unknown`].
    pub fn read(bytes: [u8; HEADER_BYTES]) -> Result<Header, WireError> {
        let [a, b, c, d, k0, k1, s0, s1] = bytes;
        let length = u32::from_le_bytes([a, b, c, d]);
        let (kind, schema) = (u16::from_le_bytes([k0, k1]), u16::from_le_bytes([s0, s1]));
        if length as usize > FRAME_BYTES_MAX {
            return Err(WireError::Long { bytes: length });
        }
        match FrameKind::of(kind) {
            Some(kind) if (schema::FIRST..=kind.newest_schema()).contains(&schema) => Ok(Header {
                bytes: length,
                kind,
                schema,
            }),
            Some(_) | None => Err(WireError::Unknown { kind, schema }),
        }
    }
}

impl FrameKind {
    /// The newest schema of its payload.
    fn newest_schema(self) -> u16 {
        // Tasks.
        let has_fourth = matches!(self, FrameKind::Assign | FrameKind::Submit);
        // Results and offers.
        let has_seventh = matches!(
            self,
            FrameKind::Reports | FrameKind::Outcomes | FrameKind::Offer
        );
        match (self == FrameKind::StatusReply, self == FrameKind::Explain) {
            _ if self == FrameKind::Submitted => schema::NINTH,
            _ if has_seventh => schema::SEVENTH,
            _ if self == FrameKind::Demand => schema::SIXTH,
            _ if has_fourth => schema::FOURTH,
            (true, _) => schema::EIGHTH,
            (_, true) => schema::SECOND,
            (false, false) => schema::FIRST,
        }
    }
}

impl Reduce for Frame {
    fn schema(&self) -> u16 {
        if let Frame::Assign(assign) = self {
            let templates = assign.templates.iter().map(|(_, shared)| shared.schema());
            let bodies = assign.tasks.iter().map(|task| task.body.schema());
            templates.chain(bodies).max().unwrap_or(schema::FIRST)
        } else if let Frame::Reports(frame) = self {
            frame.reports.schema()
        } else if let Frame::Submit(submit) = self {
            submit.template.schema().max(submit.tasks.schema())
        } else if let Frame::Outcomes(frame) = self {
            frame.outcomes.schema()
        } else if let Frame::Submitted(frame) = self {
            match frame.result {
                Err(
                    SubmitRefusal::TooManyTasks(_)
                    | SubmitRefusal::TooManyBytes(_)
                    | SubmitRefusal::NoNumbers,
                ) => schema::NINTH,
                Ok(_) | Err(_) => schema::FIRST,
            }
        } else if let Frame::Explain(explain) = self {
            match explain.subject {
                ExplainSubject::Tasks(..) => schema::SECOND,
                ExplainSubject::Task(_) | ExplainSubject::File(_) => schema::FIRST,
            }
        } else if let Frame::StatusReply(status) = self {
            match *status.details == StatusDetails::default() {
                true => schema::FIRST,
                false if status.details.pools.is_empty() => schema::THIRD,
                false => schema::EIGHTH,
            }
        } else if let Frame::Offer(offer) = self {
            match offer.processor_level {
                0 => schema::FIRST,
                _known => schema::SEVENTH,
            }
        } else if let Frame::Demand(demand) = self {
            if demand.tasks.iter().any(|tasks| !tasks.features.is_empty()) {
                schema::SIXTH
            } else if !demand.drained.is_empty() {
                schema::FOURTH
            } else {
                schema::FIRST
            }
        } else {
            schema::FIRST
        }
    }

    fn reduce(&mut self, schema: u16) {
        if let Frame::Assign(assign) = self {
            let templates = assign.templates.iter_mut();
            templates.for_each(|(_, template)| template.reduce(schema));
            let tasks = assign.tasks.iter_mut();
            tasks.for_each(|task| task.body.reduce(schema));
        } else if let Frame::Reports(frame) = self {
            frame.reports.reduce(schema);
        } else if let Frame::Submit(submit) = self {
            submit.template.reduce(schema);
            submit.tasks.reduce(schema);
        } else if let Frame::Outcomes(frame) = self {
            frame.outcomes.reduce(schema);
        } else if let Frame::Submitted(frame) = self {
            frame.result = frame.result.map_err(|_| SubmitRefusal::NoSpace);
        } else if let Frame::StatusReply(status) = self {
            status.details.pools.clear();
            if schema < schema::THIRD {
                *status.details = StatusDetails::default();
            }
        } else if let Frame::Offer(offer) = self {
            offer.processor_level = 0;
        } else if let Frame::Demand(demand) = self {
            { demand.tasks.iter_mut() }.for_each(|tasks| tasks.features.clear());
            if schema < schema::FOURTH {
                demand.drained.clear();
            }
        } else if let Frame::Explain(explain) = self
            && let ExplainSubject::Tasks(first, _) = explain.subject
        {
            explain.subject = ExplainSubject::Task(first);
        }
    }
}

impl Frame {
    /// The frame as a peer that speaks `version` understands it. A version speaks the schemas up to its own number.
    pub fn for_version(&self, version: u16) -> Cow<'_, Frame> {
        if version >= VERSIONS.1 {
            return Cow::Borrowed(self);
        }
        if let Frame::Stop(Stop { master, attempts }) = self
            && version < 2
        {
            let (master, attempts) = (*master, attempts.clone());
            return Cow::Owned(Frame::from(Cancel { master, attempts }));
        }
        if let Frame::CancelWaiting(CancelWaiting { ranges }) = self
            && version < 3
        {
            let ranges = ranges.clone();
            let stop = Frame::from(StopTasks { ranges });
            return Cow::Owned(stop.for_version(version).into_owned());
        }
        if let Frame::StopTasks(StopTasks { ranges }) = self
            && version < 2
        {
            let ranges = ranges.clone();
            return Cow::Owned(Frame::from(CancelTasks { ranges }));
        }
        if let Frame::Drains(Drains { master, .. }) = self
            && version < 3
        {
            // A foreman that does not know windows gets a frame that does nothing.
            let (master, attempts) = (*master, Vec::new());
            return Cow::Owned(Frame::from(Cancel { master, attempts }));
        }
        if matches!(self, Frame::TimeLeft(_) | Frame::PoolCapacity(_)) && version < 3
            || matches!(self, Frame::Pools(_)) && version < 8
        {
            // Such a parent gets a frame that does nothing.
            let (master, attempts) = (MasterId(0), Vec::new());
            return Cow::Owned(Frame::from(Started { master, attempts }));
        }
        let (since, of_master) = if let Frame::MasterProcess(frame) = self {
            (5, Some(frame.master))
        } else if let Frame::Recall(frame) = self {
            (6, Some(frame.master))
        } else if let Frame::CopyStarted(frame) = self {
            (9, Some(frame.master))
        } else {
            (1, None)
        };
        if let Some(master) = of_master
            && version < since
        {
            // Such a child gets a frame that does nothing.
            let (master, attempts) = (master, Vec::new());
            return Cow::Owned(Frame::from(Cancel { master, attempts }));
        }
        if let Frame::FindData(find) = self
            && version < 5
        {
            // Such a foreman answers that it does not have the output.
            return Cow::Owned(Frame::from(ReadOutput {
                ask: find.ask,
                master: find.master,
                task: TaskId(0),
                source: OutputSource::Stdout,
                from: 0,
            }));
        }
        if self.schema() <= version {
            return Cow::Borrowed(self);
        }
        let mut reduced = self.clone();
        reduced.reduce(version);
        Cow::Owned(reduced)
    }

    /// Appends the frame to `buffer`.
    ///
    /// # Panics
    /// If the frame is longer than [`FRAME_BYTES_MAX`]; senders split frames before.
    pub fn encode(&self, buffer: &mut Vec<u8>) {
        let start = buffer.len();
        buffer.extend_from_slice(&[0; HEADER_BYTES]);
        let mut bytes = self
            .encode_payload(std::mem::take(buffer))
            .expect("our own frames always serialize");
        let schema = self.schema();
        bytes = self.encode_later_fields(schema, bytes);
        let length = bytes.len() - start - HEADER_BYTES;
        assert!(
            length <= FRAME_BYTES_MAX,
            "a {:?} frame of {length} bytes should have been cut",
            self.kind()
        );
        let length = u32::try_from(length).expect("a frame's length was just bounded");
        bytes[start..start + 4].copy_from_slice(&length.to_le_bytes());
        bytes[start + 4..start + 6].copy_from_slice(&(self.kind() as u16).to_le_bytes());
        bytes[start + 6..start + 8].copy_from_slice(&schema.to_le_bytes());
        *buffer = bytes;
    }

    /// Decodes the payload that followed `header`.
    ///
    /// # Errors
    /// [`WireError::Malformed`] or [`WireError::Beyond`].
    pub fn decode(header: Header, payload: &[u8]) -> Result<Frame, WireError> {
        let kind = header.kind as u16;
        let malformed = WireError::Malformed { kind };
        if payload.len() != header.bytes as usize {
            return Err(malformed);
        }
        let mut decoded = Frame::decode_payload(header.kind, payload);
        if let Ok((frame, left)) = &mut decoded {
            let rest = &payload[payload.len() - *left..];
            *left = frame
                .decode_later_fields(header.schema, rest)
                .ok_or(malformed)?;
        }
        match decoded {
            Ok((frame, 0)) if frame.within() => Ok(frame),
            Ok((_, 0)) => Err(WireError::Beyond { kind }),
            Ok(_) | Err(_) => Err(malformed),
        }
    }
}
