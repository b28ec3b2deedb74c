//! The events in a master's journal. Replaying them rebuilds the master's durable state.
//!
//! A record is `kind u8 | schema u8 | payload in postcard`. The kind is a hand-assigned number for
//! each variant of `MasterEvent`, and the schema is the payload's format. Most records are `PLAIN`
//! (schema 1). Records that contain tasks or results are `TAGGED`, so that fields can be added.
//! Golden-file tests pin every encoding. The kinds 13 and 14 must stay unused.

use std::sync::Arc;

use muster_proto::machine::{InvalidRecord, Record};
use muster_proto::outcome::Outcome;
use muster_proto::record::{PLAIN, TAGGED, read, write};
use muster_proto::task::{Checkpoint, FileRef, InputFile, MadeInput, TaskBody, Template};
use muster_proto::task_set::TaskRange;
use muster_proto::usage::UsageRow;
use muster_proto::wire::{DrainWindow, WorkKey};
use muster_proto::{
    AttemptNo, Digest, Epoch, MasterId, Peer, RelPath, TaskId, TemplateId, tagged_fields,
};
use serde::{Deserialize, Serialize};

use crate::durable::identity::NewIncarnation;
use crate::durable::predecessor_results::LeasedAhead;
use crate::durable::snapshot::StatePart;
use crate::durable::state::for_each_file;
use crate::users::submit_table::SubmitPart;
use crate::{LaterTasks, MovedTasks};

/// A change to the durable state. Only what a restarted master could not cheaply relearn is
/// recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MasterEvent {
    /// The master started.
    Opened(Opened),
    /// Follows `Opened`. Gives this start (incarnation) a random id, and says where its task and
    /// template numbers begin.
    NewIncarnation(NewIncarnation),
    /// The master raised its epoch, to outrank another master that was started from a copy of its
    /// state.
    EpochRaised(Epoch),
    /// The template numbers up to this one are used.
    TemplatesNumbered(u32),
    /// These client sessions have disconnected, so their templates need not be kept for them.
    SessionsEnded(Vec<u64>),
    /// A user's tasks were accepted.
    Submitted(Submitted),
    /// Tasks are accounted for: they have finished with these outcomes.
    Accounted(Vec<Outcome>),
    /// The outcomes of these tasks were delivered to the user.
    Delivered(Vec<TaskId>),
    /// A child may hold leases from now on.
    Leased(Peer),
    /// A child holds no leases any more.
    Cleared(Peer),
    /// A child keeps these outputs at its site.
    Kept(Peer, Vec<FileRef>),
    /// No site keeps these outputs any more.
    Freed(Vec<Digest>),
    /// Failed tasks are retried, given as `(old, new)` task numbers. If `new` is the next unused
    /// number, this event also creates that task.
    Retried(Vec<(TaskId, TaskId)>),
    /// These failed tasks can no longer be retried.
    Dropped(Vec<TaskId>),
    /// The listed tasks have no unmet dependencies.
    Ready(Vec<TaskId>),
    /// A task receives these outputs of other tasks as inputs.
    Received(TaskId, Vec<MadeInput>),
    /// An attempt is leased before its task's predecessors have finished.
    LeasedAhead(LeasedAhead),
    /// A task's next attempt continues from this checkpoint.
    Checkpointed(TaskId, Box<Checkpoint>),
    /// An attempt has failed, and the task will be retried.
    AttemptFailed(TaskId, AttemptNo),
    /// A task's attempts up to this number used outdated inputs, so their results are rejected.
    Outdated(TaskId, AttemptNo),
    /// The files of failed tasks were replaced for a retry.
    Amended(Amended),
    /// The delivered outputs of these tasks are not kept any longer.
    OutputsDropped(Vec<TaskId>),
    /// These outcomes must be delivered again, because their idempotency keys were resubmitted.
    KeysReclaimed(Vec<TaskId>),
    /// The listed tasks no longer have idempotency keys.
    KeysReleased(Vec<TaskId>),
    /// The stdout and stderr of these tasks were moved from memory into the file with this digest.
    StreamsPacked(Digest, Vec<TaskId>),
    /// A site read the file with this digest from this path in its data directories.
    DataRead(Digest, RelPath),
    /// Names the site to which this file's `DataRead` path belongs. Needed if foremen are nested,
    /// and the file was read by a site below the foreman that holds it.
    DataSite(Digest, String),
    /// The named user, who is not the project's owner, is about to submit the tasks in this
    /// inclusive range.
    SubmittedBy(TaskId, TaskId, String),
    /// The complete list of drained hosts, which receive no tasks.
    Drained(Vec<DrainWindow>),
    /// A site has connected for the first time.
    SiteLinked(String),
    /// A user has said that a lost site will not return.
    SiteForgotten(String),
    /// Attempts are added to a foreman's reserve, so it may start them while the master is
    /// unreachable.
    Reserved(Peer, Vec<(TaskId, AttemptNo)>),
    /// The listed tasks have left their reserves.
    Unreserved(Vec<TaskId>),
    /// An earlier attempt kept running in the user's directory after this task had succeeded.
    Overlapped(TaskId),
    /// These files of undelivered outcomes are lost. A task that had succeeded counts as failed.
    OutputsLost(Vec<(TaskId, Digest)>),
    /// The options of unfinished tasks were changed.
    Updated(MovedTasks),
    /// The listed tasks are put on hold, and start no new attempt.
    Held(Vec<TaskRange>),
    /// The listed tasks are no longer held.
    Released(Vec<TaskRange>),
    /// The tasks that this session submits from now on are changed or held.
    LaterTasksUpdated(u64, LaterTasks),
    /// New or changed rows in the usage ledger.
    Used(Vec<UsageRow>),
    /// A part of the snapshot with which a compaction replaces all earlier records.
    Restored(StatePart),
}

/// The record that is written each time the master starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opened {
    /// The master's id, chosen at random when the journal was created.
    pub master: MasterId,
    /// The number of this start. Higher than all earlier epochs; a restart increments it by one.
    pub epoch: Epoch,
}

/// A batch of accepted tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Submitted {
    /// Identifies the client session that submitted the tasks.
    pub session: u64,
    /// The sequence number of this batch in its session.
    pub sequence: u64,
    /// The template of all the tasks.
    pub template: TemplateId,
    /// The template's contents, if this is its first use.
    pub contents: Option<Arc<Template>>,
    /// The number of the first task. The others are numbered consecutively.
    pub first: TaskId,
    /// The task bodies, in the order of their numbers.
    pub tasks: Vec<TaskBody>,
    /// One command may submit several batches. This is the batch's part of the command's metadata.
    pub part: Option<SubmitPart>,
    /// The idempotency key of each task. Empty if the tasks have no keys.
    pub keys: Vec<WorkKey>,
}

tagged_fields!(Submitted {
    fixed: [session, sequence, template, contents, first, tasks],
    required: [keys],
    ignorable: [part],
});

/// Failed tasks of one template whose files were replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amended {
    /// The template that the tasks use from now on.
    pub template: TemplateId,
    /// The template's contents, if this is its first use.
    pub contents: Option<Arc<Template>>,
    /// The new body of each task.
    pub tasks: Vec<(TaskId, TaskBody)>,
}

impl Record for MasterEvent {
    fn encode(&self, buffer: &mut Vec<u8>) {
        match self {
            MasterEvent::Opened(opened) => write(buffer, 1, PLAIN, opened),
            MasterEvent::Submitted(submitted) => write(buffer, 2, TAGGED, submitted),
            MasterEvent::Accounted(outcomes) => write(buffer, 3, TAGGED, outcomes),
            MasterEvent::Delivered(tasks) => write(buffer, 4, PLAIN, tasks),
            MasterEvent::Leased(peer) => write(buffer, 5, PLAIN, peer),
            MasterEvent::Cleared(peer) => write(buffer, 6, PLAIN, peer),
            MasterEvent::Kept(peer, files) => write(buffer, 7, PLAIN, &(peer, files)),
            MasterEvent::Freed(files) => write(buffer, 8, PLAIN, files),
            MasterEvent::Retried(tasks) => write(buffer, 9, PLAIN, tasks),
            MasterEvent::Dropped(tasks) => write(buffer, 10, PLAIN, tasks),
            MasterEvent::Drained(windows) => write(buffer, 12, PLAIN, windows),
            MasterEvent::SubmittedBy(first, last, name) => {
                write(buffer, 15, PLAIN, &(first, last, name));
            }
            MasterEvent::NewIncarnation(new) => write(buffer, 16, PLAIN, new),
            MasterEvent::TemplatesNumbered(count) => write(buffer, 17, PLAIN, count),
            MasterEvent::SessionsEnded(sessions) => write(buffer, 18, PLAIN, sessions),
            MasterEvent::EpochRaised(epoch) => write(buffer, 19, PLAIN, epoch),
            MasterEvent::Received(task, inputs) => write(buffer, 20, TAGGED, &(task, inputs)),
            MasterEvent::Checkpointed(task, saved) => write(buffer, 21, TAGGED, &(task, saved)),
            MasterEvent::AttemptFailed(task, number) => write(buffer, 22, PLAIN, &(task, number)),
            MasterEvent::Amended(amended) => write(buffer, 23, TAGGED, amended),
            MasterEvent::OutputsDropped(tasks) => write(buffer, 24, PLAIN, tasks),
            MasterEvent::DataRead(digest, path) => write(buffer, 25, PLAIN, &(digest, path)),
            MasterEvent::Outdated(task, number) => write(buffer, 26, PLAIN, &(task, number)),
            MasterEvent::LeasedAhead(leased) => write(buffer, 27, PLAIN, leased),
            MasterEvent::KeysReclaimed(tasks) => write(buffer, 28, PLAIN, tasks),
            MasterEvent::KeysReleased(tasks) => write(buffer, 29, PLAIN, tasks),
            MasterEvent::StreamsPacked(digest, tasks) => write(buffer, 30, PLAIN, &(digest, tasks)),
            MasterEvent::SiteLinked(site) => write(buffer, 31, PLAIN, site),
            MasterEvent::SiteForgotten(site) => write(buffer, 32, PLAIN, site),
            MasterEvent::DataSite(digest, site) => write(buffer, 33, PLAIN, &(digest, site)),
            MasterEvent::Reserved(peer, tasks) => write(buffer, 34, PLAIN, &(peer, tasks)),
            MasterEvent::Unreserved(tasks) => write(buffer, 35, PLAIN, tasks),
            MasterEvent::Overlapped(task) => write(buffer, 36, PLAIN, task),
            MasterEvent::Updated(moved) => write(buffer, 37, TAGGED, moved),
            MasterEvent::Held(ranges) => write(buffer, 38, PLAIN, ranges),
            MasterEvent::Released(ranges) => write(buffer, 39, PLAIN, ranges),
            MasterEvent::Used(rows) => write(buffer, 40, PLAIN, rows),
            MasterEvent::LaterTasksUpdated(session, later) => {
                write(buffer, 41, TAGGED, &(session, later));
            }
            MasterEvent::OutputsLost(files) => write(buffer, 42, PLAIN, files),
            MasterEvent::Ready(tasks) => write(buffer, 43, PLAIN, tasks),
            MasterEvent::Restored(part) => write(buffer, 11, TAGGED, part),
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, InvalidRecord> {
        let [kind, schema, payload @ ..] = bytes else {
            return Err(InvalidRecord::Malformed);
        };
        match (*kind, *schema) {
            (1, 1) => read(payload).map(MasterEvent::Opened),
            (2, TAGGED) => read(payload).map(MasterEvent::Submitted),
            (3, TAGGED) => read(payload).map(MasterEvent::Accounted),
            (4, 1) => read(payload).map(MasterEvent::Delivered),
            (5, 1) => read(payload).map(MasterEvent::Leased),
            (6, 1) => read(payload).map(MasterEvent::Cleared),
            (7, 1) => read(payload).map(|(peer, files)| MasterEvent::Kept(peer, files)),
            (8, 1) => read(payload).map(MasterEvent::Freed),
            (9, 1) => read(payload).map(MasterEvent::Retried),
            (10, 1) => read(payload).map(MasterEvent::Dropped),
            (12, 1) => read(payload).map(MasterEvent::Drained),
            (15, 1) => {
                read(payload).map(|(first, last, name)| MasterEvent::SubmittedBy(first, last, name))
            }
            (16, 1) => read(payload).map(MasterEvent::NewIncarnation),
            (17, 1) => read(payload).map(MasterEvent::TemplatesNumbered),
            (18, 1) => read(payload).map(MasterEvent::SessionsEnded),
            (19, 1) => read(payload).map(MasterEvent::EpochRaised),
            (20, TAGGED) => read(payload).map(|(task, inputs)| MasterEvent::Received(task, inputs)),
            (21, TAGGED) => {
                read(payload).map(|(task, saved)| MasterEvent::Checkpointed(task, saved))
            }
            (22, 1) => read(payload).map(|(task, number)| MasterEvent::AttemptFailed(task, number)),
            (23, TAGGED) => read(payload).map(MasterEvent::Amended),
            (24, 1) => read(payload).map(MasterEvent::OutputsDropped),
            (25, 1) => read(payload).map(|(digest, path)| MasterEvent::DataRead(digest, path)),
            (26, 1) => read(payload).map(|(task, number)| MasterEvent::Outdated(task, number)),
            (27, 1) => read(payload).map(MasterEvent::LeasedAhead),
            (28, 1) => read(payload).map(MasterEvent::KeysReclaimed),
            (29, 1) => read(payload).map(MasterEvent::KeysReleased),
            (30, 1) => {
                read(payload).map(|(digest, tasks)| MasterEvent::StreamsPacked(digest, tasks))
            }
            (31, 1) => read(payload).map(MasterEvent::SiteLinked),
            (32, 1) => read(payload).map(MasterEvent::SiteForgotten),
            (33, 1) => read(payload).map(|(digest, site)| MasterEvent::DataSite(digest, site)),
            (34, 1) => read(payload).map(|(peer, tasks)| MasterEvent::Reserved(peer, tasks)),
            (35, 1) => read(payload).map(MasterEvent::Unreserved),
            (36, 1) => read(payload).map(MasterEvent::Overlapped),
            (37, TAGGED) => read(payload).map(MasterEvent::Updated),
            (38, 1) => read(payload).map(MasterEvent::Held),
            (39, 1) => read(payload).map(MasterEvent::Released),
            (40, 1) => read(payload).map(MasterEvent::Used),
            (41, TAGGED) => {
                read(payload).map(|(session, later)| MasterEvent::LaterTasksUpdated(session, later))
            }
            (42, 1) => read(payload).map(MasterEvent::OutputsLost),
            (43, 1) => read(payload).map(MasterEvent::Ready),
            (11, TAGGED) => read(payload).map(MasterEvent::Restored),
            (kind, schema) => Err(InvalidRecord::Newer { kind, schema }),
        }
    }

    fn files(&self) -> Vec<Digest> {
        match self {
            MasterEvent::Submitted(Submitted { contents, tasks, .. }) => {
                task_files(contents.as_deref(), tasks.iter())
            }
            MasterEvent::Amended(Amended { contents, tasks, .. }) => {
                task_files(contents.as_deref(), tasks.iter().map(|(_, body)| body))
            }
            MasterEvent::Accounted(outcomes) => {
                let mut files = Vec::new();
                for outcome in outcomes {
                    for_each_file(outcome, |digest| files.push(digest));
                }
                files
            }
            MasterEvent::Kept(_, files) => files.iter().map(|file| file.digest).collect(),
            MasterEvent::StreamsPacked(digest, _) => vec![*digest],
            MasterEvent::Received(_, made) => digests(made.iter().flat_map(MadeInput::all_files)),
            MasterEvent::Checkpointed(_, checkpoint) => digests(checkpoint.all_files()),
            // The listed files are synced, and sent to a standby, before the record. `Restored`
            // lists none, because it only occurs in a snapshot, which is always copied together
            // with all of the master's files.
            MasterEvent::Restored(_)
            | MasterEvent::Opened(_)
            | MasterEvent::NewIncarnation(_)
            | MasterEvent::EpochRaised(_)
            | MasterEvent::TemplatesNumbered(_)
            | MasterEvent::SessionsEnded(_)
            | MasterEvent::Delivered(_)
            | MasterEvent::Ready(_)
            | MasterEvent::Leased(_)
            | MasterEvent::Cleared(_)
            | MasterEvent::Freed(_)
            | MasterEvent::Retried(_)
            | MasterEvent::Dropped(_)
            | MasterEvent::LeasedAhead(_)
            | MasterEvent::AttemptFailed(..)
            | MasterEvent::Outdated(..)
            | MasterEvent::OutputsDropped(_)
            | MasterEvent::KeysReclaimed(_)
            | MasterEvent::KeysReleased(_)
            | MasterEvent::DataRead(..)
            | MasterEvent::SubmittedBy(..)
            | MasterEvent::SiteLinked(_)
            | MasterEvent::SiteForgotten(_)
            | MasterEvent::Reserved(..)
            | MasterEvent::Unreserved(_)
            | MasterEvent::Updated(_)
            | MasterEvent::Held(_)
            | MasterEvent::Released(_)
            | MasterEvent::LaterTasksUpdated(..)
            | MasterEvent::Used(_)
            | MasterEvent::Overlapped(_)
            | MasterEvent::OutputsLost(_)
            | MasterEvent::DataSite(..)
            | MasterEvent::Drained(_) => Vec::new(),
        }
    }
}

fn digests<'a>(inputs: impl IntoIterator<Item = &'a InputFile>) -> Vec<Digest> {
    inputs.into_iter().map(|input| input.file.digest).collect()
}

fn task_files<'a>(
    template: Option<&'a Template>,
    bodies: impl Iterator<Item = &'a TaskBody>,
) -> Vec<Digest> {
    digests(template.into_iter().flat_map(Template::files).chain(bodies.flat_map(TaskBody::files)))
}
