//! The data model of the catalog: registered items, commands, queries and responses, and (in
//! [`raft`]) the messages between its replicas.
//!
//! The catalog's replicated key-value store is called the directory. A key consists of a kind and a
//! name. An item is a value with its owner and an optional lease. Each change has a [`Revision`],
//! and watches deliver changes in revision order. A command carries a [`CommandId`], so that a
//! retried command is applied only once.

mod bounds;
pub mod raft;

use serde::{Deserialize, Serialize};

use crate::ids::{CopyId, Epoch, MasterId, MirrorId};
use crate::peer::{Peer, Role};
use crate::time::Span;

/// Identifies a replica's storage. The id is chosen at random when the replica's journal is
/// created.
///
/// A replica whose disk was wiped gets a new id, so it cannot vote twice under the old id.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct NodeId(pub u64);

/// The sequence number of a directory change, starting at 1. `Revision(0)` precedes all changes.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Revision(pub u64);

/// The kind of a registered item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum KeyKind {
    /// A named queue of work that a master owns.
    Project,
    /// A site with foremen.
    Site,
    /// A foreman, as `site/name`.
    Foreman,
    /// A one-time invitation, named by the hash of its secret in hexadecimal.
    Token,
    /// A revoked identity, named by its `Display` text.
    Revocation,
    /// The weight of a project that competes with others.
    Weight,
    /// A setting: bytes under a name.
    Setting,
    /// A replica of the catalog, named by its [`NodeId`] in hexadecimal. Only membership changes
    /// write these items.
    Member,
    /// Records which master and owner a project name belongs to. Only [`CatalogCommand::Claim`]
    /// writes it.
    Claim,
    /// Records which of a master's processes is the primary. The key is the [`MasterId`] in
    /// hexadecimal. Only [`CatalogCommand::SetPrimary`] writes it.
    Primary,
}

impl KeyKind {
    /// Every kind, in order.
    pub const ALL: [KeyKind; 10] = [
        KeyKind::Project,
        KeyKind::Site,
        KeyKind::Foreman,
        KeyKind::Token,
        KeyKind::Revocation,
        KeyKind::Weight,
        KeyKind::Setting,
        KeyKind::Member,
        KeyKind::Claim,
        KeyKind::Primary,
    ];
}

/// The key of an item.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key {
    pub kind: KeyKind,
    /// Unique within the kind.
    pub name: String,
}

impl Key {
    /// Returns the key of a master's [`PrimaryRecord`].
    pub fn of_primary(master: MasterId) -> Key {
        Key { kind: KeyKind::Primary, name: format!("{:016x}", master.0) }
    }
}

/// The value of an item. Each variant belongs to the `KeyKind` of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Value {
    Project(Project),
    Site(SiteInfo),
    Foreman(SiteInfo),
    Token(Grant),
    /// The reason for the revocation.
    Revocation(String),
    /// A project's weight, in thousandths of an ordinary share.
    Weight(u32),
    Setting(Vec<u8>),
    Member(Member),
    Claim(ProjectClaim),
    Primary(PrimaryRecord),
}

impl Value {
    /// Returns the kind of key that this value belongs to.
    pub fn kind(&self) -> KeyKind {
        match self {
            Value::Project(_) => KeyKind::Project,
            Value::Site(_) => KeyKind::Site,
            Value::Foreman(_) => KeyKind::Foreman,
            Value::Token(_) => KeyKind::Token,
            Value::Revocation(_) => KeyKind::Revocation,
            Value::Weight(_) => KeyKind::Weight,
            Value::Setting(_) => KeyKind::Setting,
            Value::Member(_) => KeyKind::Member,
            Value::Claim(_) => KeyKind::Claim,
            Value::Primary(_) => KeyKind::Primary,
        }
    }
}

/// The registration of a master.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Project {
    /// The addresses at which the master can be dialled.
    pub addresses: Vec<String>,
    /// Increases each time that the master starts, so an older process has a smaller epoch.
    pub epoch: Epoch,
    /// Unfinished tasks that are not running.
    pub waiting: u64,
    /// Running tasks.
    pub running: u64,
    /// Tasks with an outcome.
    pub done: u64,
    /// The number of single-core tasks that the master's foremen and workers can run concurrently.
    pub slots: u32,
    /// The number of additional single-core slots that the master could use.
    pub wanted: u32,
    /// The number of slots that the master could use in total, one for each unfinished task.
    pub capacity: u32,
    /// The master's release.
    pub version: String,
}

/// Records which master and person a project name belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectClaim {
    /// The master's id. Standbys and restored copies of the master share this id.
    pub master: MasterId,
    /// The person who created the project.
    pub owner: String,
}

/// Records which process of a master is the primary, and which standby may take over. The record
/// has no lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryRecord {
    /// The name of the project.
    pub project: String,
    /// The epoch with which the primary started.
    pub epoch: Epoch,
    /// Identifies the primary's state directory.
    pub copy: CopyId,
    /// A random number that identifies the primary's process.
    pub process: u64,
    /// Identifies the standby that has a copy of all acknowledged work, by the id of its
    /// replication stream. `None` if no standby is in sync.
    pub standby: Option<MirrorId>,
}

/// The registration of a foreman or its site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteInfo {
    /// The addresses at which the foreman or site can be dialled.
    pub addresses: Vec<String>,
    pub workers: u32,
    /// The workers' total cores, in thousandths.
    pub cores: u64,
    /// The number of projects served.
    pub projects: u32,
    /// The foreman's release.
    pub version: String,
}

/// The permission that an invitation grants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The role of the certificate.
    pub role: Role,
    pub site: String,
    /// The name in the certificate; `None` lets the invitee choose.
    pub name: Option<String>,
}

/// A replica of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub node: NodeId,
    /// The identity in the replica's certificate.
    pub peer: Peer,
    /// The addresses at which the replica can be dialled.
    pub addresses: Vec<String>,
}

/// An item of the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub value: Value,
    /// The identity that created the item. Only the owner can renew it.
    pub owner: Peer,
    /// How long the item lasts without a renewal.
    pub lease: Option<Span>,
    /// The number of times that the lease was renewed.
    pub renewals: u64,
    /// The revision at which the item was created.
    pub created: Revision,
    /// The revision at which the value last changed.
    pub changed: Revision,
    /// The number of times that the value was set since the item was created.
    pub version: u64,
}

/// Identifies a command of one client; a repeated command has the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CommandId {
    /// The session, from [`CommandReply::SessionOpened`].
    pub session: u64,
    /// Increases with each command in the session. A session has one pending command at a time.
    pub seq: u64,
}

/// The condition under which a command changes a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Precondition {
    /// The command applies unconditionally.
    Any,
    /// The key has no item.
    Absent,
    /// The key's item has this version.
    Version(u64),
}

/// A command that changes the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogCommand {
    /// Opens a session. This command needs no [`CommandId`], because repeating it does no harm.
    #[serde(rename = "Open")]
    OpenSession,
    /// Registers a name under a lease, or updates the requester's own registration.
    Register {
        /// The name of a project, site or foreman.
        key: Key,
        value: Value,
        /// How long the registration lasts without a renewal.
        lease: Span,
    },
    /// Renews the requester's lease, optionally with a new value.
    Renew {
        key: Key,
        /// The new value, if it changed.
        value: Option<Value>,
    },
    /// Removes the requester's own item. A requester with the role `User` may also remove other
    /// owners' items, except members, claims and primary records.
    Remove { key: Key },
    /// Creates an invitation.
    Invite {
        /// The hash of the invitation's secret.
        hash: [u8; 32],
        grant: Grant,
        /// How long the invitation is valid.
        lease: Span,
    },
    /// Redeems an invitation.
    Redeem {
        /// The hash of the invitation's secret.
        hash: [u8; 32],
    },
    /// Sets a setting, weight or revocation.
    Put { key: Key, value: Value, expect: Precondition },
    /// Removes a setting, weight or revocation.
    Delete { key: Key, expect: Precondition },
    /// Raises a counter that is part of the directory's hash. Replicas replay this command from
    /// stored logs, but never propose it.
    #[serde(rename = "Fence")]
    SetCommandVersion {
        #[serde(rename = "meaning")]
        version: u16,
    },
    /// Proposed by the catalog itself: ends a lease that was not renewed.
    Expire {
        key: Key,
        /// The renewal count that the leader saw. If the lease has been renewed since, the item is
        /// kept.
        renewals: u64,
    },
    /// Proposed by the catalog itself, so that each replica can compare its state with the
    /// leader's. `hash` is the hash of the leader's state after the entry at `index`.
    #[serde(rename = "Check")]
    CheckHash {
        /// The position in the log.
        index: u64,
        hash: u64,
    },
    /// Registers or renews the name of a project, unless another project has claimed that name.
    Claim {
        key: Key,
        value: Value,
        /// How long the registration lasts without a renewal.
        lease: Span,
        claim: ProjectClaim,
        /// Whether to take the name over from another project of the same owner.
        replaces: bool,
    },
    /// Releases a project name, unless a newer master process holds it or a standby may take over.
    Release {
        key: Key,
        master: MasterId,
        /// The epoch of the requesting master.
        epoch: Epoch,
    },
    /// Replaces the record of a master's primary, by compare-and-set.
    SetPrimary {
        master: MasterId,
        record: PrimaryRecord,
        /// The expected version of the current record; 0 if there is none.
        expect: u64,
    },
    /// Replaces the addresses of the requesting replica.
    MoveReplica { node: NodeId, addresses: Vec<String> },
}

/// The result of an applied command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandReply {
    /// A session was opened.
    #[serde(rename = "Opened")]
    SessionOpened { session: u64 },
    /// The command was executed.
    Done {
        /// The directory's revision after the command.
        revision: Revision,
        /// The version of the item, 0 if it is gone.
        version: u64,
    },
    /// An invitation was redeemed.
    Granted { grant: Grant },
    /// Nothing was changed.
    Refused(Refusal),
}

/// The reason why a command changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// There is no such item.
    #[serde(rename = "Absent")]
    NotFound,
    /// The name belongs to another owner.
    #[serde(rename = "Owned")]
    OwnedByOther,
    /// The precondition does not hold.
    #[serde(rename = "Mismatch")]
    VersionMismatch {
        /// The version of the item, 0 if there is none.
        version: u64,
    },
    /// The requester's role does not permit the command.
    NotAllowed,
    /// The value does not fit the kind of the key, or exceeds a limit.
    Malformed,
    /// A newer process of the same owner has registered. Also returned if `SetCommandVersion` does
    /// not raise the version by exactly one.
    #[serde(rename = "Fenced")]
    Outdated,
    /// The limit on items of this kind, or on the directory's size, is reached.
    Full,
    /// The session is unknown or was evicted, so the catalog cannot tell whether the command was
    /// already applied.
    #[serde(rename = "Forgotten")]
    UnknownSession,
    /// The session has already sent a later command.
    #[serde(rename = "Late")]
    AlreadySuperseded,
}

/// A pattern for names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pattern {
    /// All names.
    All,
    /// Names with this prefix.
    Prefix(String),
    /// Names that match entirely; `*` stands for any text, `?` for one character.
    Glob(String),
}

/// Selects items.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    pub kind: KeyKind,
    pub names: Pattern,
}

/// A query to the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Returns the item of a key.
    Get(Key),
    /// Lists the matching items, in order of names.
    List {
        filter: Filter,
        /// Returns only names after this one.
        after: Option<String>,
        /// The maximum number of items to return.
        limit: u32,
    },
    /// Returns the status of the replica. Needs no quorum.
    Status,
}

/// The consistency of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Freshness {
    /// The response includes everything that was acknowledged before the request.
    Linearizable,
    /// The response is the local state of the replica, with its revision and age.
    Stale,
}

/// An item with its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedItem {
    pub key: Key,
    pub item: Item,
}

/// A page of query results.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemPage {
    /// The items, in order of names.
    pub items: Vec<NamedItem>,
    /// The name after which to continue, if there may be more.
    pub next: Option<String>,
    /// The directory's revision.
    pub revision: Revision,
    /// The time since the replica last knew that it was up to date.
    pub age: Span,
}

/// A change as delivered by a watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub revision: Revision,
    pub key: Key,
    /// The new item; none if it was removed or its lease has ended.
    pub item: Option<Item>,
}

/// The status of the catalog as one replica sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    pub node: NodeId,
    /// The leader, if the replica knows one.
    pub leader: Option<NodeId>,
    pub term: u64,
    /// The replica's commit index.
    pub committed: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The revision of the replica's directory.
    pub revision: Revision,
    /// The hash of the replica's directory.
    pub hash: u64,
    pub voters: Vec<NodeId>,
    /// The old voters, while a membership change is in Raft's joint consensus phase.
    pub outgoing: Vec<NodeId>,
    /// The learners: members without a vote.
    pub learners: Vec<NodeId>,
}

impl ReplicaStatus {
    /// Returns the replica's role in the Raft group.
    pub fn raft_role(&self) -> &'static str {
        if self.leader == Some(self.node) {
            "leader"
        } else if self.voters.contains(&self.node) {
            "voter"
        } else {
            "learner"
        }
    }
}

/// A change of membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipChange {
    /// Adds a replica as a learner.
    #[serde(rename = "Learn")]
    AddLearner(Member),
    /// Gives a learner a vote; refused while it is far behind.
    Promote(NodeId),
    /// Removes a member.
    Remove(NodeId),
    /// Gives a learner the vote of another member, in one step.
    Replace {
        /// The member that is removed.
        old: NodeId,
        /// The learner that gets the vote.
        new: NodeId,
    },
}

/// The leader to send requests to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderHint {
    pub node: NodeId,
    pub addresses: Vec<String>,
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestError {
    /// Another replica leads; nothing was changed.
    NotLeader {
        /// The leader, if known.
        hint: Option<LeaderHint>,
    },
    /// No majority was reached before the deadline; nothing was changed.
    NoQuorum,
    /// The command may have been applied, or may still be. It is safe to repeat it with the same
    /// [`CommandId`].
    #[serde(rename = "Unknown")]
    OutcomeUnknown,
    /// Too many requests are pending, or a membership change is in progress; nothing was changed.
    Busy,
    /// The changes after the requested revision are no longer kept. List again, and watch from the
    /// revision of the list.
    Compacted {
        /// The first revision from which a watch can start.
        oldest: Revision,
    },
    /// The membership change is not possible in the current state.
    #[serde(rename = "Unfit")]
    InvalidChange,
}

/// The response to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The command was applied.
    Applied(CommandReply),
    /// The result of a query.
    Found(ItemPage),
    /// Changes in order and without gaps.
    Changes {
        /// Empty if nothing changed before the watch timed out.
        changes: Vec<Change>,
        /// The revision for the next watch.
        revision: Revision,
    },
    /// The status of the replica.
    #[serde(rename = "Standing")]
    Status(ReplicaStatus),
    /// The membership was changed.
    #[serde(rename = "Reshaped")]
    MembershipChanged,
    /// The request failed.
    #[serde(rename = "Fault")]
    Error(RequestError),
}

/// The catalog's record, with its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionedRecord {
    /// The version that a swap must expect in order to replace this record.
    pub version: u64,
    /// The current primary, and its standby if that is in sync.
    pub record: PrimaryRecord,
}
