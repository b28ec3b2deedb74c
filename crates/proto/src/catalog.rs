//! The data model of the catalog: registered items, commands, queries and responses, and (in
//! [`raft`]) the messages between its replicas.
//!
//! A key is a kind and a name. An item is a value with its owner and, if it is leased, the length
//! of its lease. Each change has a [`Revision`]; watches deliver changes in that order. A command
//! carries a [`CommandId`], so that a repeated command is applied once.

mod bounds;
pub mod raft;

use serde::{Deserialize, Serialize};

use crate::ids::{CopyId, Epoch, MasterId, MirrorId};
use crate::peer::{Peer, Role};
use crate::time::Span;

/// The storage of one replica: drawn at random when its journal is created, and never reused after that journal is
/// lost.
///
/// A replica whose disk was wiped is another node, so it cannot vote twice.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct NodeId(pub u64);

/// The number of a change of the directory, counted from 1; `Revision(0)` is before the first.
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
    /// A revoked identity, as displayed.
    Revocation,
    /// The weight of a project that competes with others.
    Weight,
    /// A setting: bytes under a name.
    Setting,
    /// A replica of the catalog, by its [`NodeId`] in hexadecimal. Only membership changes write it.
    Member,
    /// The project that has the name of a [`KeyKind::Project`]. Only [`CatalogCommand::Claim`] writes it.
    Claim,
    /// The primary of a [`MasterId`], by that in hexadecimal. Only [`CatalogCommand::SetPrimary`] writes it.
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
    /// The kind of the item.
    pub kind: KeyKind,
    /// Its name, unique within the kind.
    pub name: String,
}

impl Key {
    /// Returns the key of a master's [`PrimaryRecord`].
    pub fn of_primary(master: MasterId) -> Key {
        Key {
            kind: KeyKind::Primary,
            name: format!("{:016x}", master.0),
        }
    }
}

/// The value of an item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Value {
    /// Of [`KeyKind::Project`].
    Project(Project),
    /// Of [`KeyKind::Site`].
    Site(SiteInfo),
    /// Of [`KeyKind::Foreman`].
    Foreman(SiteInfo),
    /// Of [`KeyKind::Token`].
    Token(Grant),
    /// Of [`KeyKind::Revocation`]: the reason.
    Revocation(String),
    /// Of [`KeyKind::Weight`], in thousandths of an ordinary share.
    Weight(u32),
    /// Of [`KeyKind::Setting`].
    Setting(Vec<u8>),
    /// Of [`KeyKind::Member`].
    Member(Member),
    /// Of [`KeyKind::Claim`].
    Claim(ProjectClaim),
    /// Of [`KeyKind::Primary`].
    Primary(PrimaryRecord),
}

impl Value {
    /// Returns the kind of key that it belongs to.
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
    /// The addresses at which it can be dialled.
    pub addresses: Vec<String>,
    /// The number of times that the master has started on its journal; an older process has a smaller epoch.
    pub epoch: Epoch,
    /// Open tasks that do not run.
    pub waiting: u64,
    /// Running tasks; of an earlier release, leased ones.
    pub running: u64,
    /// Tasks with an outcome.
    pub done: u64,
    /// Single-core tasks that its children can run at the same time.
    pub slots: u32,
    /// The number of further slots of this kind that it could use.
    pub wanted: u32,
    /// The number of slots that it could use in total: its tasks without an outcome.
    pub capacity: u32,
    /// Its release.
    pub version: String,
}

/// The project that uses a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectClaim {
    /// Identifies its state, and all copies of that.
    pub master: MasterId,
    /// The person who has created it.
    pub owner: String,
}

/// The process that may acknowledge for a master, and the standby that may follow it. It has no lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryRecord {
    /// The name of the project.
    pub project: String,
    /// The epoch with which the process has started.
    pub epoch: Epoch,
    /// Its state directory.
    pub copy: CopyId,
    /// A number that it has drawn.
    pub process: u64,
    /// The mirror that has everything that was acknowledged, if a standby is in sync.
    pub standby: Option<MirrorId>,
}

/// The registration of a foreman or its site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteInfo {
    /// The addresses at which it can be dialled.
    pub addresses: Vec<String>,
    /// Its workers.
    pub workers: u32,
    /// Their cores, in thousandths.
    pub cores: u64,
    /// Projects that it serves.
    pub projects: u32,
    /// Its release.
    pub version: String,
}

/// The permission that an invitation grants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The role of the certificate.
    pub role: Role,
    /// Its site.
    pub site: String,
    /// Its name; free to choose if there is none.
    pub name: Option<String>,
}

/// A replica of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its storage.
    pub node: NodeId,
    /// Its identity by its certificate.
    pub peer: Peer,
    /// The addresses at which it can be dialled.
    pub addresses: Vec<String>,
}

/// An item of the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The registered value.
    pub value: Value,
    /// The identity that created it; only the owner can renew it until it ends.
    pub owner: Peer,
    /// The time that it lasts without a renewal.
    pub lease: Option<Span>,
    /// The number of times that the lease was started or renewed.
    pub renewals: u64,
    /// The change that created it.
    pub created: Revision,
    /// The last change of its value.
    pub changed: Revision,
    /// The number of times that its value was set since it was created.
    pub version: u64,
}

/// Identifies a command of one client; a repeated command has the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CommandId {
    /// The session, from [`CommandReply::SessionOpened`].
    pub session: u64,
    /// Counted upwards within the session. A session has one pending command at a time.
    pub seq: u64,
}

/// The condition under which a command changes a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Precondition {
    /// None.
    Any,
    /// The key has no item.
    Absent,
    /// Its item has this version.
    Version(u64),
}

/// A command that changes the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogCommand {
    /// Opens a session; the only command without a [`CommandId`], because repeating it does no harm.
    #[serde(rename = "Open")]
    OpenSession,
    /// Registers a name under a lease, or updates one's own.
    Register {
        /// The name of a project, site or foreman.
        key: Key,
        /// The registered value.
        value: Value,
        /// The time that it lasts without a renewal.
        lease: Span,
    },
    /// Renews one's lease, with a new value if there is one.
    Renew {
        /// The name.
        key: Key,
        /// The new value, if it changed.
        value: Option<Value>,
    },
    /// Removes one's own item. Users may remove anything but members.
    Remove {
        /// The item.
        key: Key,
    },
    /// Creates an invitation.
    Invite {
        /// The hash of its secret.
        hash: [u8; 32],
        /// The permission.
        grant: Grant,
        /// The time that it is valid.
        lease: Span,
    },
    /// Redeems an invitation.
    Redeem {
        /// The hash of its secret.
        hash: [u8; 32],
    },
    /// Sets a setting, weight or revocation.
    Put {
        /// The name.
        key: Key,
        /// The new value.
        value: Value,
        /// The condition.
        expect: Precondition,
    },
    /// Removes a setting, weight or revocation.
    Delete {
        /// The name.
        key: Key,
        /// The condition.
        expect: Precondition,
    },
    /// Raises the version of the command semantics by one, once every replica knows it.
    #[serde(rename = "Fence")]
    SetCommandVersion {
        /// The new version.
        #[serde(rename = "meaning")]
        version: u16,
    },
    /// Proposed by the catalog itself: ends a lease that was not renewed.
    Expire {
        /// The item.
        key: Key,
        /// The renewals that the leader has seen; if there was another, the item stays.
        renewals: u64,
    },
    /// Proposed by the catalog itself: the hash of the leader's state after the entry at `index`.
    #[serde(rename = "Check")]
    CheckHash {
        /// The position in the log.
        index: u64,
        /// The hash.
        hash: u64,
    },
    /// Registers or renews the name of a project, unless another project has it. Needs command version 2.
    Claim {
        /// The name.
        key: Key,
        /// The registered value.
        value: Value,
        /// The time that it lasts without a renewal.
        lease: Span,
        /// The project.
        claim: ProjectClaim,
        /// Whether it takes the name from another project of the same owner.
        replaces: bool,
    },
    /// Removes the name of a project, unless a later process has it or a standby may take it. Needs
    /// command version 2.
    Release {
        /// The name.
        key: Key,
        /// The project.
        master: MasterId,
        /// The epoch of the process that asks.
        epoch: Epoch,
    },
    /// Replaces the record of a master's primary, by compare-and-set. Needs command version 2.
    SetPrimary {
        /// The master.
        master: MasterId,
        /// The new record.
        record: PrimaryRecord,
        /// The version of the present one; 0 if there is none.
        expect: u64,
    },
    /// Replaces the addresses of a replica, which itself asks for that. Since command version 3.
    MoveReplica {
        /// The replica.
        node: NodeId,
        /// Its addresses.
        addresses: Vec<String>,
    },
}

impl CatalogCommand {
    /// Returns the command version from which a catalog knows it.
    pub fn version(&self) -> u16 {
        if let CatalogCommand::MoveReplica { .. } = self {
            return 3;
        }
        1 + u16::from(matches!(
            self,
            CatalogCommand::Claim { .. }
                | CatalogCommand::Release { .. }
                | CatalogCommand::SetPrimary { .. }
        ))
    }
}

/// The result of an applied command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandReply {
    /// A session was opened.
    #[serde(rename = "Opened")]
    SessionOpened {
        /// Its number.
        session: u64,
    },
    /// The command was executed.
    Done {
        /// The directory's revision after it.
        revision: Revision,
        /// The version of the item, 0 if it is gone.
        version: u64,
    },
    /// An invitation was redeemed.
    Granted {
        /// The permission.
        grant: Grant,
    },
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
    /// The role may not do this.
    NotAllowed,
    /// The value does not fit the kind of the key, or exceeds a limit.
    Malformed,
    /// A newer process of the same owner has registered, or the command version is not the next one.
    #[serde(rename = "Fenced")]
    Outdated,
    /// A limit is reached: of this kind or in total.
    Full,
    /// The session is unknown or was dropped. Whether the command was applied before cannot be told.
    #[serde(rename = "Forgotten")]
    UnknownSession,
    /// The session has a later command already.
    #[serde(rename = "Late")]
    AlreadySuperseded,
    /// The command needs a later command version than the catalog has.
    NeedsUpgrade,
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
    /// Their kind.
    pub kind: KeyKind,
    /// Their names.
    pub names: Pattern,
}

/// A query to the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Returns the item of a key.
    Get(Key),
    /// Lists the matching items, in order of names.
    List {
        /// The items to list.
        filter: Filter,
        /// Returns only names after this one.
        after: Option<String>,
        /// The most items to return.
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
    /// Its key.
    pub key: Key,
    /// The item.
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
    /// Its revision.
    pub revision: Revision,
    /// The changed key.
    pub key: Key,
    /// The new item; none if it was removed or its lease has ended.
    pub item: Option<Item>,
}

/// The status of the catalog as one replica sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// The replica.
    pub node: NodeId,
    /// The leader, if it knows one.
    pub leader: Option<NodeId>,
    /// Its term.
    pub term: u64,
    /// The last entry that it knows to be committed.
    pub committed: u64,
    /// The last entry that it has applied.
    pub applied: u64,
    /// The revision of its directory.
    pub revision: Revision,
    /// The hash of its directory.
    pub hash: u64,
    /// The voters.
    pub voters: Vec<NodeId>,
    /// The voters before the current joint change, if there is one.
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
    /// The leader.
    pub node: NodeId,
    /// Its addresses.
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
    /// Whether the command is or will be applied is unknown; it can be repeated with the same [`CommandId`].
    #[serde(rename = "Unknown")]
    OutcomeUnknown,
    /// Too many requests or a membership change are pending; nothing was changed.
    Busy,
    /// The changes after that revision are no longer kept. List again, and watch from the revision of the list.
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
        /// The changes; none if there were none in time.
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
