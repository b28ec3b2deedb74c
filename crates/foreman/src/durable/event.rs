//! The events in a foreman's journal. Replaying them rebuilds the spool.
//!
//! A record is `kind u8 | schema u8 | payload in postcard`, as in a master's journal.

use std::sync::Arc;

use muster_proto::machine::{InvalidRecord, Record};
use muster_proto::outcome::RunResult;
use muster_proto::record::{PLAIN, TAGGED, read, write};
use muster_proto::task::FileRef;
use muster_proto::wire::ProjectInfo;
use muster_proto::{AttemptId, Digest, Epoch, MasterId, Peer};
use serde::{Deserialize, Serialize};

use super::reserves::ReserveEvent;

/// A change to the spool. Only what a restarted foreman could not relearn from its peers is
/// recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpoolEvent {
    /// The foreman has met a master, whose tasks arrive through this parent.
    Met(MasterId, Peer),
    /// Adds results. They are acknowledged to the children once this record is durable.
    Spooled(Vec<SpooledResult>),
    /// Removes results that the parent has stored durably or no longer wants.
    Released(Vec<AttemptId>),
    /// A child may hold leases from now on.
    Leased(Peer),
    /// A child holds no leases any more.
    Cleared(Peer),
    /// These files are kept for this master.
    Kept(MasterId, Vec<FileRef>),
    /// These files are no longer kept for this master.
    Freed(MasterId, Vec<Digest>),
    /// A master has connected. Records its epoch and the random number that identifies its process.
    Process(MasterId, Epoch, u64),
    /// Records which project a master belongs to.
    Project(ProjectInfo),
    /// A change to a master's reserve.
    Reserve(MasterId, ReserveEvent),
    /// New or changed rows in the usage ledger.
    Used(Vec<muster_proto::usage::UsageRow>),
}

/// A result in the spool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpooledResult {
    /// The attempt that produced the result.
    pub attempt: AttemptId,
    /// The result; its files are in the store.
    pub ran: Arc<RunResult>,
}

impl SpooledResult {
    /// Returns an upper bound of the encoded size in bytes.
    pub(crate) fn weight(&self) -> usize {
        // The 40 bytes allow for the attempt ID.
        self.ran.weight() + 40
    }
}

impl Record for SpoolEvent {
    fn encode(&self, buffer: &mut Vec<u8>) {
        match self {
            SpoolEvent::Met(master, parent) => write(buffer, 1, PLAIN, &(master, parent)),
            SpoolEvent::Spooled(results) => write(buffer, 2, TAGGED, results),
            SpoolEvent::Released(attempts) => write(buffer, 3, PLAIN, attempts),
            SpoolEvent::Leased(peer) => write(buffer, 4, PLAIN, peer),
            SpoolEvent::Cleared(peer) => write(buffer, 5, PLAIN, peer),
            SpoolEvent::Kept(master, files) => write(buffer, 6, PLAIN, &(master, files)),
            SpoolEvent::Freed(master, files) => write(buffer, 7, PLAIN, &(master, files)),
            SpoolEvent::Reserve(master, event) => write(buffer, 10, TAGGED, &(master, event)),
            SpoolEvent::Used(rows) => write(buffer, 11, PLAIN, rows),
            SpoolEvent::Project(project) => write(buffer, 9, PLAIN, project),
            SpoolEvent::Process(master, epoch, process) => {
                write(buffer, 8, PLAIN, &(master, epoch, process));
            }
        }
    }

    fn files(&self) -> Vec<Digest> {
        if let SpoolEvent::Spooled(results) = self {
            results.iter().flat_map(|result| result.ran.files()).map(|file| file.digest).collect()
        } else if let SpoolEvent::Kept(_, files) = self {
            files.iter().map(|file| file.digest).collect()
        } else if let SpoolEvent::Reserve(_, ReserveEvent::Saved(.., saved)) = self {
            saved.ran.files().map(|file| file.digest).collect()
        } else {
            Vec::new()
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, InvalidRecord> {
        let [kind, schema, payload @ ..] = bytes else {
            return Err(InvalidRecord::Malformed);
        };
        match (*kind, *schema) {
            (1, 1) => read(payload).map(|(master, parent)| SpoolEvent::Met(master, parent)),
            (2, TAGGED) => read(payload).map(SpoolEvent::Spooled),
            (3, 1) => read(payload).map(SpoolEvent::Released),
            (4, 1) => read(payload).map(SpoolEvent::Leased),
            (5, 1) => read(payload).map(SpoolEvent::Cleared),
            (6, 1) => read(payload).map(|(master, files)| SpoolEvent::Kept(master, files)),
            (7, 1) => read(payload).map(|(master, files)| SpoolEvent::Freed(master, files)),
            (8, 1) => read(payload)
                .map(|(master, epoch, process)| SpoolEvent::Process(master, epoch, process)),
            (9, 1) => read(payload).map(SpoolEvent::Project),
            (10, TAGGED) => read(payload).map(|(master, event)| SpoolEvent::Reserve(master, event)),
            (11, 1) => read(payload).map(SpoolEvent::Used),
            (kind, schema) => Err(InvalidRecord::Newer { kind, schema }),
        }
    }
}
