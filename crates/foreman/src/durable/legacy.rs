//! Reads the journal record formats of earlier releases.

use muster_proto::AttemptId;
use muster_proto::legacy::outcome::{RESULT_SCHEMA, RunResult, read_measurements};
use muster_proto::machine::InvalidRecord;
use muster_proto::tagged::take;

use crate::durable::event::{SpoolEvent, SpooledResult};

/// Decodes a record of an earlier release. An unknown kind or schema is reported as coming from a
/// later release.
pub(crate) fn decode(kind: u8, schema: u8, payload: &[u8]) -> Result<SpoolEvent, InvalidRecord> {
    let (2, 1..=RESULT_SCHEMA) = (kind, schema) else {
        return Err(InvalidRecord::Newer { kind, schema });
    };
    let (mut results, rest): (Vec<(AttemptId, RunResult)>, _) = take(payload)?;
    read_measurements(schema.into(), rest, results.iter_mut().map(|(_, ran)| ran))?;
    let results = results.into_iter().map(|(attempt, ran)| SpooledResult {
        attempt,
        ran: ran.into(),
    });
    Ok(SpoolEvent::Spooled(results.collect()))
}
