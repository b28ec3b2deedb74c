//! The events of a master's journal.
//!
//! A record is `kind u8 | schema u8 | payload in postcard`. Kinds and schemas are numbers written by hand; a released
//! payload is frozen and followed by the next schema. Golden bytes of each are in the tests.

use muster_proto::machine::{InvalidRecord, Record};
use muster_proto::outcome::Outcome;
use muster_proto::record::{read, read_results, write, write_results};
use muster_proto::schema::{self, Reduce};
use muster_proto::task::{FileRef, InputFile, TaskBody, Template};
use muster_proto::wire::DrainWindow;
use muster_proto::{Digest, Epoch, MasterId, Peer, TaskId, TemplateId};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::identity::NewIncarnation;
use crate::snapshot::StatePart;

/// A fact that a restarted master could not learn again, or only at great cost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MasterEvent {
    /// The master started.
    Opened(Opened),
    /// The numbers of a start.
    NewIncarnation(NewIncarnation),
    /// The master has taken this epoch, to outrank an earlier take-over.
    EpochRaised(Epoch),
    /// The template numbers up to this one are used.
    TemplatesNumbered(u32),
    /// These sessions have no link, and keep their templates no longer.
    SessionsEnded(Vec<u64>),
    /// A user's tasks were accepted.
    Submitted(Submitted),
    /// Tasks have their outcomes.
    Accounted(Vec<Outcome>),
    /// A user has the outcomes of these tasks.
    Delivered(Vec<TaskId>),
    /// A child may hold leases from now on.
    Leased(Peer),
    /// A child holds no leases any more.
    Cleared(Peer),
    /// A child keeps these outputs at its site.
    Kept(Peer, Vec<FileRef>),
    /// No site keeps these outputs any more.
    Freed(Vec<Digest>),
    /// Failed tasks run again under these numbers. One that follows the last task is new.
    Retried(Vec<(TaskId, TaskId)>),
    /// Failed tasks are not kept any longer.
    Dropped(Vec<TaskId>),
    /// A task gets these files in the place of inputs with their names: it has saved them before an interruption, or others have made
    /// them for it.
    Continued(TaskId, Vec<InputFile>),
    /// Tasks have waited for others, and now have these inputs in the place of their dependencies.
    Ready(Vec<(TaskId, Vec<InputFile>)>),
    /// An invited person submits the next tasks, from the first to the last.
    SubmittedBy(TaskId, TaskId, String),
    /// Hosts that the tasks are kept away from: all of them.
    Drained(Vec<DrainWindow>),
    /// A part of the state, which a compaction has written in the place of all records before it.
    Restored(StatePart),
}

/// A start of the master on its journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opened {
    /// The master's id, drawn when the journal was new.
    pub master: MasterId,
    /// Greater than all before: by one at a restart.
    pub epoch: Epoch,
}

/// Accepted tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submitted {
    /// The session: one submitting command.
    pub session: u64,
    /// The sequence number of the submit in its session.
    pub sequence: u64,
    /// The template of all the tasks.
    pub template: TemplateId,
    /// Its contents, if this is its first use.
    pub contents: Option<Arc<Template>>,
    /// The number of the first task; the others follow.
    pub first: TaskId,
    /// The tasks.
    pub tasks: Vec<TaskBody>,
}

impl Submitted {
    /// The oldest schema that holds it.
    fn schema(&self) -> u16 {
        let contents = self.contents.as_ref().map_or(schema::FIRST, Reduce::schema);
        contents.max(self.tasks.schema())
    }
}

impl Record for MasterEvent {
    fn encode(&self, buffer: &mut Vec<u8>) {
        match self {
            MasterEvent::Opened(opened) => write(buffer, (1, SCHEMA), opened),
            MasterEvent::Submitted(submitted) => {
                write(buffer, (2, submitted.schema() as u8), submitted);
            }
            MasterEvent::Accounted(outcomes) => {
                write_results(buffer, (3, outcomes.schema() as u8), outcomes);
            }
            MasterEvent::Delivered(tasks) => write(buffer, (4, SCHEMA), tasks),
            MasterEvent::Leased(peer) => write(buffer, (5, SCHEMA), peer),
            MasterEvent::Cleared(peer) => write(buffer, (6, SCHEMA), peer),
            MasterEvent::Kept(peer, files) => write(buffer, (7, SCHEMA), &(peer, files)),
            MasterEvent::Freed(files) => write(buffer, (8, SCHEMA), files),
            MasterEvent::Retried(tasks) => write(buffer, (9, SCHEMA), tasks),
            MasterEvent::Dropped(tasks) => write(buffer, (10, SCHEMA), tasks),
            MasterEvent::Drained(windows) => write(buffer, (12, SCHEMA), windows),
            MasterEvent::Continued(task, saved) => {
                write(buffer, (13, saved.schema() as u8), &(task, saved));
            }
            MasterEvent::Ready(tasks) => {
                let schemas = tasks.iter().map(|(_, inputs)| inputs.schema());
                let schema = schemas.max().unwrap_or(schema::FIRST);
                write(buffer, (14, schema as u8), tasks);
            }
            MasterEvent::SubmittedBy(first, last, name) => {
                write(buffer, (15, SCHEMA), &(first, last, name));
            }
            MasterEvent::NewIncarnation(new) => write(buffer, (16, SCHEMA), new),
            MasterEvent::TemplatesNumbered(count) => write(buffer, (17, SCHEMA), count),
            MasterEvent::SessionsEnded(sessions) => write(buffer, (18, SCHEMA), sessions),
            MasterEvent::EpochRaised(epoch) => write(buffer, (19, SCHEMA), epoch),
            MasterEvent::Restored(part) => {
                write_results(buffer, (11, part.schema() as u8), part);
            }
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, InvalidRecord> {
        let [kind, schema, payload @ ..] = bytes else {
            return Err(InvalidRecord::Malformed);
        };
        match (*kind, *schema) {
            (1, 1) => read(payload).map(MasterEvent::Opened),
            (2, SCHEMA..=TASK_SCHEMA) => read(payload).map(MasterEvent::Submitted),
            (3, SCHEMA..=RESULT_SCHEMA) => {
                read_results(*schema, payload).map(MasterEvent::Accounted)
            }
            (4, 1) => read(payload).map(MasterEvent::Delivered),
            (5, 1) => read(payload).map(MasterEvent::Leased),
            (6, 1) => read(payload).map(MasterEvent::Cleared),
            (7, 1) => read(payload).map(|(peer, files)| MasterEvent::Kept(peer, files)),
            (8, 1) => read(payload).map(MasterEvent::Freed),
            (9, 1) => read(payload).map(MasterEvent::Retried),
            (10, 1) => read(payload).map(MasterEvent::Dropped),
            (12, 1) => read(payload).map(MasterEvent::Drained),
            (13, SCHEMA..=TASK_SCHEMA) => {
                read(payload).map(|(task, saved)| MasterEvent::Continued(task, saved))
            }
            (14, SCHEMA..=TASK_SCHEMA) => read(payload).map(MasterEvent::Ready),
            (15, 1) => {
                read(payload).map(|(first, last, name)| MasterEvent::SubmittedBy(first, last, name))
            }
            (16, 1) => read(payload).map(MasterEvent::NewIncarnation),
            (17, 1) => read(payload).map(MasterEvent::TemplatesNumbered),
            (18, 1) => read(payload).map(MasterEvent::SessionsEnded),
            (19, 1) => read(payload).map(MasterEvent::EpochRaised),
            (11, SCHEMA..=RESULT_SCHEMA | STATE_SCHEMA) => {
                read_results(*schema, payload).map(MasterEvent::Restored)
            }
            (kind, schema) => Err(InvalidRecord::Newer { kind, schema }),
        }
    }
}

/// The schema of records that hold nothing new.
const SCHEMA: u8 = schema::FIRST as u8;
/// The newest schema of records with tasks.
const TASK_SCHEMA: u8 = schema::FOURTH as u8;
/// The newest schema of records with results.
const RESULT_SCHEMA: u8 = schema::SEVENTH as u8;
/// The newest schema of parts of the state.
const STATE_SCHEMA: u8 = schema::NINTH as u8;
