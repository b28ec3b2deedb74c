//! The protocol for standbys, backups and fencing, which all deal with copies of a master's state.
//!
//! The stream of journal and files from the primary to a standby is called a mirror. After a
//! takeover, the old primary must be stopped, which is called fencing.
//!
//! A message is `length u32` and a value in postcard. The dialer opens a stream with a
//! [`CopyRequest`] and gets a [`Reply`]. What follows depends on the request:
//!
//! * `Mirror`: [`Signal`]s from the primary and [`Progress`] from the standby. On a second stream
//!   the standby lists the digests that it has, and the primary sends [`CopyItem`]s.
//! * `Backup`: [`CopyItem`]s, which are also the format of the backup file.
//! * `Identify`: the dialer is a foreman. If the foreman already serves a master that has replaced
//!   the dialled master, it sends one byte, which fences the dialled master.

use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::ids::{Epoch, Lsn, MasterId, MirrorId};
use crate::wire::RunningMaster;

/// The maximum size of an encoded message.
pub const MESSAGE_BYTES_MAX: usize = 16 << 10;

/// Encodes a message with a length prefix.
///
/// # Panics
/// Panics if the message is longer than [`MESSAGE_BYTES_MAX`].
pub fn encode(message: &impl Serialize) -> Vec<u8> {
    let bytes = postcard::to_vec(message).expect("plain data always serializes");
    assert!(bytes.len() <= MESSAGE_BYTES_MAX, "message too long");
    [&(bytes.len() as u32).to_le_bytes()[..], &bytes].concat()
}

/// The first message of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyRequest {
    /// A standby asks for the records and files.
    Mirror {
        /// The standby's host name.
        host: String,
        /// The master whose state the standby already has a copy of, if any.
        master: Option<MasterId>,
        /// How far the standby has mirrored a primary.
        position: Option<MirrorPosition>,
    },
    /// The owner asks for a backup.
    Backup,
    /// The owner asks the primary and the standby to swap roles.
    HandOver,
    /// The owner asks for the hosts that may be the standby.
    ListStandbyHosts,
    /// The owner allows the host with this key as the standby.
    AllowStandby(Digest),
    /// The owner no longer allows the host with this key as the standby.
    DenyStandby(Digest),
    /// A foreman asks the master's process to identify itself.
    Identify,
    /// A standby asks the primary to test that it can connect back.
    CheckReach {
        /// The standby's host name.
        host: String,
        /// The addresses that the standby would register after taking over.
        addresses: Vec<String>,
    },
    /// The owner is about to stop the primary, and the standby must not take over.
    PrepareStop,
    /// A foreman reports that it will not connect, because its site's rules exclude the project.
    ExcludedBySite,
    /// The owner makes the standby with this key a deputy, which gives its user account the owner's
    /// rights. [`CopyRequest::DenyStandby`] revokes this.
    AddDeputy(Digest),
}

/// How much of a mirror a standby has on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorPosition {
    /// The mirror that the standby has followed.
    pub mirror: MirrorId,
    /// The last record that is durable at the standby.
    pub durable: Lsn,
}

/// The reply to a [`CopyRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The request is refused.
    Refused(CopyRefusal),
    /// The request has succeeded. After `Backup`, the backup follows. After `HandOver`, the standby
    /// has taken over.
    Accepted,
    /// The mirror follows.
    Mirror(MirrorStart),
    /// The keys of the hosts that may be the standby.
    StandbyHosts(Vec<Digest>),
    /// The identity of the master's process, in reply to `Identify`.
    Process(RunningMaster),
}

/// What a standby is told before the first [`CopyItem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorStart {
    /// The master whose state is mirrored.
    pub master: MasterId,
    /// The primary's epoch.
    pub epoch: Epoch,
    /// The epoch of the last restore or takeover, when the master started from a copy of its state.
    /// Records from before that epoch may be missing, even if they were acknowledged.
    pub copy_epoch: Epoch,
    /// The id of this mirror. If the standby has not followed it before, a snapshot comes first.
    pub mirror: MirrorId,
}

/// The reason why a master refuses a [`CopyRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CopyRefusal {
    /// The peer's role does not permit this request.
    #[error("only the owner of the project may manage standbys and backups")]
    NotOwner,
    /// The host with this key may not be the standby.
    #[error(
        "this host may not be the standby; the project's owner allows it with: muster master allow-standby {0}"
    )]
    HostNotAllowed(Digest),
    /// The standby has a copy of another master.
    #[error("the standby's state directory belongs to a different project of the same name")]
    OtherProject,
    /// Another standby is connected, or the catalog still names one.
    #[error("the project already has another standby")]
    HasStandby,
    /// The catalog has no record of this primary.
    #[error("no catalog has recorded the master as the primary; a standby needs a catalog")]
    NotRecorded,
    /// No standby is in sync.
    #[error("the project has no standby that is in sync")]
    NotInSync,
    /// The standby has not taken over.
    #[error("the standby has not taken over in time: check that it can reach the catalog")]
    NotTakenOver,
    /// The list of hosts is full.
    #[error("the list of allowed standby hosts is full")]
    TooManyHosts,
    /// The master's disk fails.
    #[error("the master's disk is full or failing")]
    Disk,
    /// The owner tried to deny the host on which the primary runs.
    #[error("the primary runs on that host; hand the project over to a standby first")]
    OwnHost,
    /// The primary cannot connect to the standby.
    #[error("the primary cannot connect to the standby")]
    Unreachable,
    /// The catalog did not record that the primary is being stopped on purpose.
    #[error(
        "the catalog does not answer, so the standby would take over later; start its replicas"
    )]
    StopNotRecorded,
}

/// A message from a primary to its standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Signal {
    /// The primary is alive.
    Heartbeat,
    /// The standby must take over now.
    TakeOver,
}

/// A standby's heartbeat and acknowledgement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The last durable record of this mirror; none until its snapshot is complete.
    pub durable: Option<Lsn>,
    /// The number of items that the standby has stored on this connection.
    pub items: u64,
}

/// One item in a mirror or backup. It is followed by `length u32` and that many bytes of payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyItem {
    /// The first item of a backup.
    Backup {
        /// The name of the project.
        project: String,
        /// The time in milliseconds since 1970.
        at_ms: u64,
    },
    /// The settings that the state directory holds outside the journal.
    Settings(ProjectSettings),
    /// Begins a file of the store.
    File {
        /// The digest of the whole file.
        digest: Digest,
        /// The total size of the parts that follow.
        bytes: u64,
    },
    /// The payload is the next part of the current file.
    FilePart,
    /// Deletes a file from the store.
    Forget(Digest),
    /// Begins a new event log, which replaces the old one. Its parts follow, up to
    /// [`CopyItem::LogEnd`] or [`CopyItem::SnapshotEnd`].
    LogStart,
    /// The payload is the next lines of the event log.
    LogPart,
    /// The new event log is complete.
    LogEnd,
    /// The payload is the next record of a snapshot.
    SnapshotRecord,
    /// The snapshot replaces the journal. Its last record has this number.
    SnapshotEnd(Lsn),
    /// The payload is the record with this number.
    Record(Lsn),
    /// The last item of a backup, with the BLAKE3 digest of all items before it.
    End(Digest),
    /// The deputies' keys. Follows each [`CopyItem::Settings`]. Omitted if there are no deputies.
    Deputies(Vec<Digest>),
}

/// The settings of a project that are not in its journal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectSettings {
    /// The person who owns the project.
    pub owner: String,
    /// The keys of the hosts that may be the project's standby.
    pub standby_hosts: Vec<Digest>,
    /// The standby hosts whose accounts have an owner's rights. See [`CopyItem::Deputies`].
    #[serde(skip)]
    pub deputies: Vec<Digest>,
}
