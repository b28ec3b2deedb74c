//! Converts the records of a foreman's journal.

use muster_foreman::{SpoolEvent, SpooledResult};
use muster_proto::AttemptId;
use muster_proto::machine::{InvalidRecord, Record as _};
use muster_proto::tagged::take;

use super::StoredRecord;
use super::outcome::{RESULT_SCHEMA, RunResult, read_measurements};

impl StoredRecord for SpoolEvent {
    type Context = ();

    fn convert(_: &mut (), bytes: &[u8], events: &mut Vec<Self>) -> Result<(), InvalidRecord> {
        // Only kind 2, `SpoolEvent::Spooled`, has older formats.
        let [2, schema @ 1..=RESULT_SCHEMA, payload @ ..] = bytes else {
            return SpoolEvent::decode(bytes).map(|event| events.push(event));
        };
        let (mut results, rest): (Vec<(AttemptId, RunResult)>, _) = take(payload)?;
        read_measurements((*schema).into(), rest, results.iter_mut().map(|(_, result)| result))?;
        let results =
            results.into_iter().map(|(attempt, ran)| SpooledResult { attempt, ran: ran.into() });
        events.push(SpoolEvent::Spooled(results.collect()));
        Ok(())
    }
}
