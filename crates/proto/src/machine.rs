//! The interface between a state machine and its driver.
//!
//! The logic of each role, such as master or worker, is a state machine that performs no IO. This
//! file also defines the traits for journal records, from which a state machine recovers after a
//! restart.

use crate::digest::Digest;
use crate::ids::{LinkId, Lsn};
use crate::peer::Peer;
use crate::space::DiskSpace;
use crate::task::FileRef;
use crate::time::Time;
use crate::wire::{CloseCode, Frame};

/// A deterministic state machine that performs no IO itself.
///
/// The same inputs at the same times give the same outputs, byte for byte.
pub trait Machine {
    type Input;
    type Output;

    /// Handles `input` and appends the resulting outputs, in the order in which the driver must
    /// start them.
    ///
    /// `now` never runs backwards. Work per call is bounded by the constants in `limits`.
    fn handle(&mut self, now: Time, input: Self::Input, out: &mut Vec<Self::Output>);

    /// Returns when the state machine next needs an `Input::Tick`, and why.
    fn deadline(&self) -> Option<Deadline>;

    /// Checks the invariants. Takes time linear in the state, and is meant for tests and the
    /// simulator.
    ///
    /// # Panics
    /// Panics if an invariant is broken.
    fn check(&self);
}

/// The time at which a state machine wants its next tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline {
    pub at: Time,
    /// The purpose, for logs.
    pub why: &'static str,
}

/// When the driver may perform an output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gate {
    /// At once.
    Now,
    /// Once the journal is durable up to and including this record, so that nothing is acknowledged
    /// earlier.
    Durable(Lsn),
}

/// An input to a state machine. `L` is the type of the role-specific inputs.
#[derive(Debug)]
pub enum Input<L> {
    /// Tells the state machine to check its timers. If the deadline has passed, the driver sends
    /// one tick at the end of a loop iteration. The state machine can then answer a whole burst of
    /// inputs with few frames.
    Tick,
    /// A control connection is established; its peer is authenticated.
    LinkUp {
        /// The link's number, not used before in this process.
        link: LinkId,
        peer: Peer,
        relation: Relation,
    },
    /// A control connection has closed. No further input refers to this link.
    LinkDown {
        link: LinkId,
    },
    /// A frame was received. The driver has checked its limits and that the sender's role may send
    /// it. Its contents are otherwise untrusted.
    Frame {
        link: LinkId,
        frame: Frame,
    },
    /// A requested fetch has ended.
    Fetched {
        link: LinkId,
        digest: Digest,
        /// Whether the file is now in the store and verified.
        end: FetchResult,
    },
    /// A large requested file has started to arrive. It can be streamed to children before it is
    /// complete.
    Arriving {
        digest: Digest,
    },
    /// A client has announced that it needs this file, and will upload it unless the store has it.
    Announced {
        digest: Digest,
        /// Identifies the client's file transfer connection.
        sender: u64,
    },
    /// A peer has requested a file that the store lacks. The state machine may still believe that
    /// the file is there, and can now fetch it again.
    Missed {
        digest: Digest,
    },
    Store(StoreEvent),
    /// The process shuts down: accept nothing new, and return leases that can be returned.
    Drain,
    /// A role-specific input.
    Local(L),
}

/// An event from a file store to its state machine, other than a finished fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreEvent {
    /// A new measurement of the store's disk space.
    Measured(DiskSpace),
    /// The list of stalls has changed: a disk has stalled or recovered, or the journal has fallen
    /// behind or caught up.
    Stalls(crate::space::DiskStalls),
    /// An operator asks that all files which are not needed be deleted.
    CleanRequested,
    /// A client's file transfer connection has closed.
    SenderGone {
        /// The connection's number, as in [`Input::Announced`].
        sender: u64,
        /// Whether the connection broke, in which case the client may reconnect.
        may_return: bool,
    },
    /// The answer to [`StoreRequest::Save`]; none if the disk has failed.
    Saved(Option<FileRef>),
    /// The answer to [`StoreRequest::Load`]; none if the file is missing or damaged.
    Loaded(Digest, Option<Vec<u8>>),
    /// The answer to [`StoreRequest::FindLost`]: the files that are certainly lost.
    Lost(Vec<Digest>),
    /// The complete list of the files that were requested, but cannot be read for now.
    Unreadable(Vec<Digest>),
    /// The store can read all its parts again, so it can tell which files are lost.
    Listed,
}

/// A state machine's request to its store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreRequest {
    /// Store these bytes as a file.
    Save(Vec<u8>),
    /// Read a file that `Save` has stored.
    Load(Digest),
    /// Find out which of these files are lost. The answer comes before any other input.
    FindLost(Vec<Digest>),
}

/// The relation of a peer to this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relation {
    /// The peer gives work to this process. This process opened the connection.
    Parent,
    /// The peer takes work from this process.
    Child,
    /// A user's command.
    User,
}

/// The result of a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchResult {
    /// The file is in the store, verified.
    Stored,
    /// The peer does not have the file.
    Absent,
    /// The transfer failed; another attempt may succeed.
    Failed,
    /// The local disk is full or failing. The fetch can be retried. A driver reports this at most
    /// once a second.
    DiskFull,
    /// The peer cannot read the file for now. The fetch can be retried without limit. A driver
    /// reports this at most once a second for a file.
    Unreadable,
}

/// The priority of a file transfer relative to other transfers on the same link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// Files of tasks with a priority below 0: sent when nothing else is.
    Background,
    /// Files of most tasks.
    #[default]
    Staging,
    /// Files of tasks with a priority above 0: sent first.
    Interactive,
}

impl Urgency {
    /// Returns the urgency of the files of a task with this priority.
    pub fn of(priority: i32) -> Self {
        match priority {
            ..0 => Urgency::Background,
            0 => Urgency::Staging,
            1.. => Urgency::Interactive,
        }
    }
}

/// An action for the driver to perform. `E` is the journal's record type, and `C` is the type of
/// the role-specific outputs.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "most outputs are frames")]
pub enum Output<E, C> {
    /// Append a record to the journal. The record gets the next log sequence number ([`Lsn`]).
    Record(E),
    /// Send a frame.
    Send {
        link: LinkId,
        frame: Frame,
        gate: Gate,
    },
    /// Fetch a file into the store from the peer of `link`. `Input::Fetched` reports the end.
    Fetch {
        link: LinkId,
        digest: Digest,
        /// The announced size; a longer transfer is refused.
        bytes: u64,
        urgency: Urgency,
    },
    /// Raise the urgency of a file that is being fetched.
    Hurry {
        digest: Digest,
        urgency: Urgency,
    },
    /// Delete an unreferenced file from the store.
    Forget {
        digest: Digest,
        /// Delays the deletion until the journal is durable. Otherwise, recovery after a crash
        /// could bring back a reference to the deleted file.
        gate: Gate,
    },
    Store(StoreRequest),
    /// Close a link.
    Close {
        link: LinkId,
        code: CloseCode,
    },
    /// A role-specific output.
    Local(C),
}

/// A record of a state machine's journal.
pub trait Record: Sized {
    /// Appends the encoded record, starting with its kind and schema.
    fn encode(&self, buffer: &mut Vec<u8>);

    /// Reads what [`Record::encode`] wrote.
    ///
    /// # Errors
    /// Fails if the bytes are of a kind or schema this release does not know, or damaged.
    fn decode(bytes: &[u8]) -> Result<Self, InvalidRecord>;

    /// Returns the files that the record refers to. These files are synced, and sent to a standby,
    /// before the record.
    fn files(&self) -> Vec<Digest> {
        Vec::new()
    }
}

/// The state that results from applying the records of a journal.
pub trait RecordedState: Default + 'static {
    type Record: Record;

    /// Applies a record. Must be deterministic.
    fn apply(&mut self, record: &Self::Record);

    /// Returns a minimal list of records that rebuilds this state.
    fn to_records(&self) -> Vec<Self::Record>;

    /// Passes the records of `to_records` to `visit`. A large state overrides this method to build
    /// one record at a time.
    fn visit_records(&self, visit: impl FnMut(Self::Record)) {
        self.to_records().into_iter().for_each(visit);
    }

    /// Returns the encoded records of `to_records`.
    fn to_encoded_records(&self) -> Vec<Vec<u8>> {
        let mut encoded = Vec::new();
        self.visit_records(|record| {
            let mut bytes = Vec::new();
            record.encode(&mut bytes);
            encoded.push(bytes);
        });
        encoded
    }
}

/// An error from decoding a journal record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRecord {
    /// A newer release wrote the record.
    #[error("a record of kind {kind}, schema {schema}: written by a newer release")]
    Newer { kind: u8, schema: u8 },
    /// A newer release wrote the record, with a required field of this name.
    #[error("a record with the field `{0}`: written by a newer release")]
    UnknownField(String),
    /// The checksum matches, but the bytes do not decode as a record.
    #[error("a malformed record")]
    Malformed,
}

impl Record for Never {
    fn encode(&self, _: &mut Vec<u8>) {
        match *self {}
    }

    fn decode(_: &[u8]) -> Result<Self, InvalidRecord> {
        Err(InvalidRecord::Malformed)
    }
}

/// An uninhabited type, for roles that have no local inputs, local outputs or journal records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Never {}
