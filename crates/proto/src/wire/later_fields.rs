//! The fields that later schemas add to frames. Their bytes follow those of the earlier schema.

use serde::Serialize;

use crate::more_measured::Results as _;
use crate::schema;
use crate::wire::bounded_decoder::take;
use crate::wire::frames::Frame;

impl Frame {
    /// Appends the fields that `schema` adds to the frame.
    pub(super) fn encode_later_fields(&self, schema: u16, bytes: Vec<u8>) -> Vec<u8> {
        if let Frame::StatusReply(status) = self
            && schema >= schema::THIRD
        {
            let bytes = append(&status.details, bytes);
            if schema < schema::EIGHTH {
                return bytes;
            }
            return append(&status.details.pools, bytes);
        }
        if let Frame::Demand(demand) = self
            && schema >= schema::FOURTH
        {
            let bytes = append(&demand.drained, bytes);
            if schema < schema::SIXTH {
                return bytes;
            }
            let features = demand.tasks.iter().map(|tasks| tasks.features.as_str());
            return append(&features.collect::<Vec<&str>>(), bytes);
        }
        if schema < schema::SEVENTH {
            return bytes;
        }
        if let Frame::Reports(frame) = self {
            return append(&frame.reports.more_measured(), bytes);
        }
        if let Frame::Outcomes(frame) = self {
            return append(&frame.outcomes.more_measured(), bytes);
        }
        if let Frame::Offer(offer) = self {
            return append(&offer.processor_level, bytes);
        }
        bytes
    }

    /// Reads the fields that `schema` adds to the frame from the bytes that follow the others. Returns how many bytes are left
    /// over; none if they are malformed.
    pub(super) fn decode_later_fields(&mut self, schema: u16, rest: &[u8]) -> Option<usize> {
        if let Frame::StatusReply(status) = self
            && schema >= schema::THIRD
        {
            let mut left;
            (status.details, left) = take(rest).ok()?;
            if schema >= schema::EIGHTH {
                (status.details.pools, left) = take(&rest[rest.len() - left..]).ok()?;
            }
            return Some(left);
        }
        if let Frame::Demand(demand) = self
            && schema >= schema::FOURTH
        {
            let (mut left, features): (usize, Vec<String>);
            (demand.drained, left) = take(rest).ok()?;
            if schema < schema::SIXTH {
                return Some(left);
            }
            (features, left) = take(&rest[rest.len() - left..]).ok()?;
            let tasks = demand.tasks.iter_mut().zip(&features);
            tasks.for_each(|(tasks, features)| tasks.features.clone_from(features));
            return (features.len() == demand.tasks.len()).then_some(left);
        }
        if schema < schema::SEVENTH {
            return Some(rest.len());
        }
        if let Frame::Reports(frame) = self {
            let (more, left) = take(rest).ok()?;
            return frame.reports.set_more_measured(more).then_some(left);
        }
        if let Frame::Outcomes(frame) = self {
            let (more, left) = take(rest).ok()?;
            return frame.outcomes.set_more_measured(more).then_some(left);
        }
        if let Frame::Offer(offer) = self {
            let left;
            (offer.processor_level, left) = take(rest).ok()?;
            return Some(left);
        }
        Some(rest.len())
    }
}

fn append<T: Serialize + ?Sized>(fields: &T, bytes: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(fields, bytes).expect("our own frames always serialize")
}
