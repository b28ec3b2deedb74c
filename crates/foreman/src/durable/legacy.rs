//! Reads the journal record formats of earlier releases.

use muster_proto::AttemptId;
use muster_proto::legacy::outcome::{RESULT_SCHEMA, RunResult, read_measurements};
use muster_proto::machine::InvalidRecord;
use muster_proto::tagged::take;

use crate::durable::event::{SpoolEvent, SpooledResult};

/// Decodes a record written by an earlier release. An unknown kind or schema is assumed to come
/// from a newer release.
pub(crate) fn decode(kind: u8, schema: u8, payload: &[u8]) -> Result<SpoolEvent, InvalidRecord> {
    // Only kind 2, `SpoolEvent::Spooled`, has older formats.
    let (2, 1..=RESULT_SCHEMA) = (kind, schema) else {
        return Err(InvalidRecord::Newer { kind, schema });
    };
    let (mut results, rest): (Vec<(AttemptId, RunResult)>, _) = take(payload)?;
    read_measurements(schema.into(), rest, results.iter_mut().map(|(_, run_result)| run_result))?;
    let results = results
        .into_iter()
        .map(|(attempt, run_result)| SpooledResult { attempt, ran: run_result.into() });
    Ok(SpoolEvent::Spooled(results.collect()))
}
