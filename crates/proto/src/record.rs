//! The encoding of journal records, shared by all state machines:
//! `kind u8 | schema u8 | payload in postcard`.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::machine::InvalidRecord;
use crate::tagged::{self, DecodeError};

/// The schema of records without tagged fields.
pub const PLAIN: u8 = 1;
/// The schema of records that contain tasks or results, which can be extended with [tagged
/// fields](crate::tagged).
pub const TAGGED: u8 = 9;

/// Appends a record of this `kind` and `schema` to `buffer`.
pub fn write<T: Serialize>(buffer: &mut Vec<u8>, kind: u8, schema: u8, payload: &T) {
    buffer.extend_from_slice(&[kind, schema]);
    tagged::append(payload, buffer);
}

/// Reads a payload that [`write()`] wrote.
///
/// # Errors
/// Fails if the value cannot be decoded, bytes are left over, or a required field is unknown.
pub fn read<T: DeserializeOwned>(payload: &[u8]) -> Result<T, InvalidRecord> {
    Ok(tagged::read(payload)?)
}

impl From<DecodeError> for InvalidRecord {
    fn from(error: DecodeError) -> InvalidRecord {
        match error {
            DecodeError::Malformed => InvalidRecord::Malformed,
            DecodeError::UnknownField(name) => InvalidRecord::UnknownField(name),
        }
    }
}
