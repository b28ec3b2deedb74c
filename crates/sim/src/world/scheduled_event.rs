//! The events in the simulator's queue.

use muster_proto::AttemptId;
use muster_proto::outcome::Loss;
use muster_worker::OutputRead;

use crate::actor::ActorId;
use crate::network::{ConnId, ConnectionSide};

/// A future event. `incarnation` counts the starts of the actor's process, so that an event for a
/// process that has since been killed can be ignored.
#[derive(Debug)]
pub(super) enum ScheduledEvent {
    Wake {
        actor: ActorId,
        incarnation: u32,
    },
    Dial {
        actor: ActorId,
        incarnation: u32,
        /// The index of the parent to connect to.
        dial: usize,
    },
    PacketArrived {
        conn: ConnId,
        from: ConnectionSide,
    },
    IdleTimeout {
        conn: ConnId,
        side: ConnectionSide,
        /// Identifies the period without packets that started this timer.
        silence_no: u32,
    },
    FsyncDone {
        actor: ActorId,
        incarnation: u32,
    },
    FetchDone {
        actor: ActorId,
        incarnation: u32,
        fetch: u64,
    },
    FetchStarted {
        actor: ActorId,
        incarnation: u32,
        fetch: u64,
    },
    RunDone {
        actor: ActorId,
        incarnation: u32,
        run: u64,
    },
    RunLost {
        actor: ActorId,
        incarnation: u32,
        run: u64,
        attempt: AttemptId,
        loss: Loss,
    },
    KillDone {
        actor: ActorId,
        incarnation: u32,
        run: u64,
    },
    /// A request to recall (withdraw) a queued run takes effect.
    RecallDone {
        actor: ActorId,
        incarnation: u32,
        run: u64,
    },
    /// A worker has read a run's live output.
    OutputRead {
        actor: ActorId,
        incarnation: u32,
        request: Box<OutputRead>,
    },
    /// A foreman has read a file from its site's storage.
    DataRead {
        actor: ActorId,
        incarnation: u32,
        request: Box<muster_foreman::DataRequest>,
    },
    /// A foreman has written a file to its site's storage.
    DataWritten {
        actor: ActorId,
        incarnation: u32,
        request: Box<muster_foreman::WriteRequest>,
    },
    StoreAnswered {
        actor: ActorId,
        incarnation: u32,
        event: Box<muster_proto::machine::StoreEvent>,
    },
    /// A disk stall is noticed, or ends.
    CheckDisk {
        actor: ActorId,
    },
    Restart {
        actor: ActorId,
    },
    /// A paused process continues.
    Resume {
        actor: ActorId,
    },
    /// A one-way network partition ends.
    Heal {
        from: ActorId,
        to: ActorId,
    },
}
