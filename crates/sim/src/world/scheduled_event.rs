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
        dial: usize,
    },
    PacketArrived {
        conn: ConnId,
        from: ConnectionSide,
    },
    IdleTimeout {
        conn: ConnId,
        side: ConnectionSide,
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
    RecallDone {
        actor: ActorId,
        incarnation: u32,
        run: u64,
    },
    OutputRead {
        actor: ActorId,
        incarnation: u32,
        request: Box<OutputRead>,
    },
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
    CheckDisk {
        actor: ActorId,
    },
    Restart {
        actor: ActorId,
    },
    Resume {
        actor: ActorId,
    },
    Heal {
        from: ActorId,
        to: ActorId,
    },
}
