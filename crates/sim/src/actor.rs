//! Actors, which are simulated hosts with one process each. Defines the interface of an actor's
//! state machine, and the events that observers see.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_foreman::{DataRequest, SiteRules};
use muster_proto::machine::{Input, Machine, Output};
use muster_proto::outcome::{Loss, RunResult};
use muster_proto::task::{Argv, Checkpoint, FileRef, InputFile, MadeInput, OutputFile, Template};
use muster_proto::wire::{Frame, OutputChunk};
use muster_proto::{AttemptId, Digest, Peer, Resources, Span, Time};
use muster_worker::OutputRead;

use crate::world::LinkChannels;

/// A role's state machine as the simulator runs it: one type for all roles, with records encoded as in a journal.
pub trait RoleStateMachine:
    Machine<Input = Input<LocalInput>, Output = Output<Vec<u8>, LocalEffect>>
{
    /// The configuration of a start, besides the journal; constant over restarts.
    type Config: std::fmt::Debug;

    /// Starts a process from the records of its journal and the contents of its store.
    fn start(
        now: Time,
        part: &Self::Config,
        records: &[Vec<u8>],
        contents: &BTreeMap<Digest, u64>,
    ) -> Self;

    /// Returns the contents that a record of this role names.
    fn files_of(_part: &Self::Config, _record: &[u8]) -> Vec<Digest> {
        Vec::new()
    }

    /// Makes a scheduler place tasks by `policy`.
    fn set_placement_policy(&mut self, _policy: Arc<dyn muster_sched::PlacementPolicy>) {}

    /// Returns this state machine with the activity reports and the ledger that real daemons have.
    #[must_use]
    fn with_ledger(self) -> Self
    where
        Self: Sized,
    {
        self
    }

    /// Changes the name in the configuration of a worker.
    fn rename(_part: &mut Self::Config, _name: &str) {}
}

/// An effect that only workers or only foremen request.
#[derive(Clone, Debug)]
pub enum LocalEffect {
    /// Start an attempt.
    StartRun(Box<SimulatedRun>),
    /// Tell a run to exit, and return what it has saved.
    StopRun(u64),
    /// Raise or remove the time limit of a run.
    ExtendRun(u64, Option<Span>),
    /// Put a file of the site's data directories into the store.
    ReadData(DataRequest),
    /// Writes a file to the storage of the foreman's site.
    WriteData(Box<muster_foreman::WriteRequest>),
    /// Take a run back unless it has started.
    RecallRun(u64),
    /// Kill the processes of a run. It still ends with a [`LocalInput`].
    KillRun(u64),
    /// Free caches that are kept for later runs. The simulator has none.
    FreeCaches,
    /// Read what a run has written so far.
    ReadOutput(Box<OutputRead>),
}

/// An input that only workers or only foremen receive.
#[derive(Clone, Debug)]
pub enum LocalInput {
    /// A run has ended by itself, and its outputs are collected.
    RunEnded(u64, Box<RunResult>),
    /// A run was lost, because its host could not run it.
    RunLost(u64, Loss),
    /// A run was killed on request.
    RunKilled(u64),
    /// A run was recalled before it started.
    RunRecalled(u64),
    /// A file of the site's data directories is in the store.
    DataRead(DataRequest, FileRef),
    /// A write to the site's storage has ended.
    DataWritten(muster_proto::wire::DataWritten),
    /// The master of a user was restored from an older copy.
    MasterRestored,
    /// The site has new rules.
    Rules(Box<SiteRules>),
    /// The output of a run so far.
    OutputRead(Box<OutputRead>, OutputChunk),
}

/// An attempt that executes on a simulated worker. Here, "run" means an attempt; in the `run`
/// module it usually means a whole simulation.
#[derive(Clone, Debug)]
pub struct SimulatedRun {
    /// The run's number, unique in its process.
    pub run: u64,
    /// The run that must end first, running or queued; this one takes its slot.
    pub after_run: Option<u64>,
    /// The attempt that is run.
    pub attempt: AttemptId,
    /// Program and arguments; see `chaos_task` and `task_model`.
    pub argv: Argv,
    /// The template by which it runs.
    pub template: Arc<Template>,
    /// The resources that it occupies.
    pub resources: Resources,
    /// Its GPUs.
    pub gpus: Vec<u32>,
    /// The inputs that it reads, which must be in the worker's store.
    pub inputs: Vec<InputFile>,
    /// The outputs of other tasks that it reads. Their separate files are among `inputs`.
    pub made_inputs: Vec<MadeInput>,
    /// The software in which it runs.
    pub software: Option<InputFile>,
    /// Its declared outputs.
    pub outputs: Vec<OutputFile>,
    /// The snapshot from which it continues, if its task has checkpoints; empty at first.
    pub checkpoint: Option<Box<Checkpoint>>,
    /// The run time after which it is told to exit.
    pub stop_after: Option<Span>,
    /// The time that it may take to exit.
    pub grace: Span,
    /// The CPU level of the host, or 0 if it is unknown.
    pub processor_level: u8,
    /// Whether its host lacks the program that some tasks need. The world sets it.
    pub lacks_program: bool,
    /// The time of its start. The world sets it.
    pub started: Time,
    /// The time after which it is killed.
    pub time_limit: Option<Span>,
}

impl SimulatedRun {
    /// Returns all files that must be in the worker's store.
    pub fn files(&self) -> impl Iterator<Item = &InputFile> {
        let packs = self.made_inputs.iter().filter_map(|it| it.pack.as_ref());
        let saved = self.checkpoint.iter().flat_map(|it| it.all_files());
        self.inputs
            .iter()
            .chain(&self.software)
            .chain(packs)
            .chain(saved)
    }

    /// Returns the run time saved in the attempt's checkpoint.
    pub fn saved_time(&self) -> Span {
        self.checkpoint
            .as_ref()
            .map_or(Span::ZERO, |it| it.run_time)
    }
}

/// An operator's action on a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperatorAction {
    /// It gets SIGTERM.
    Terminate,
    /// A foreman gets these rules.
    SetRules(Box<SiteRules>),
    /// A worker starts again under another name.
    Rename,
    /// Its journal is compacted.
    Compact,
    /// The durable state of a master is copied.
    BackUp,
    /// A master is started on that copy, and takes over.
    Restore,
    /// A master is started on a copy of its present state.
    Move,
}

/// The number of an actor: a simulated host and the process on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ActorId(pub usize);

/// An event of the simulated world, as observers see it.
#[derive(Debug)]
pub enum Observation<'a> {
    /// A file of a site's storage has got these contents.
    DataWritten {
        /// Its place.
        place: &'a muster_proto::task::DataPlace,
        /// The contents.
        file: FileRef,
        /// Their task.
        writer: muster_proto::TaskId,
    },
    /// A process started.
    ProcessStarted {
        /// The actor.
        actor: ActorId,
        /// The number of starts of its process.
        incarnation: u32,
    },
    /// A process was killed.
    ProcessKilled {
        /// The actor.
        actor: ActorId,
    },
    /// A process noticed that its disk has stalled.
    DiskStalled {
        /// The actor.
        actor: ActorId,
    },
    /// A host lost its disk while its process was down.
    DiskLost {
        /// The actor.
        actor: ActorId,
    },
    /// A link is established, as seen from one end.
    LinkUp {
        /// The end that sees it.
        actor: ActorId,
        /// The other end.
        peer: ActorId,
    },
    /// A link is lost, as seen from one end.
    LinkDown {
        /// The end that sees it.
        actor: ActorId,
        /// The other end.
        peer: ActorId,
    },
    /// A frame left its sender.
    FrameSent {
        /// The sender.
        from: ActorId,
        /// The receiver.
        to: ActorId,
        /// The frame.
        frame: &'a Frame,
        /// The time at which the state machine sent it; its gate may have delayed it since.
        queued_at: Time,
        /// Its length on the wire.
        bytes: usize,
    },
    /// A frame reached its receiver.
    FrameReceived {
        /// The sender.
        from: ActorId,
        /// The receiver.
        to: ActorId,
        /// The frame.
        frame: &'a Frame,
        /// Its length on the wire.
        bytes: usize,
    },
    /// A record became durable.
    RecordDurable {
        /// The actor.
        actor: ActorId,
        /// The record.
        record: &'a [u8],
    },
    /// A fetch ended, successfully or not.
    FetchEnded {
        /// The actor.
        actor: ActorId,
        /// The source.
        peer: ActorId,
        /// The requested contents.
        digest: Digest,
        /// Their size.
        bytes: u64,
        /// The result of the fetch.
        result: muster_proto::machine::FetchResult,
    },
    /// Contents were deleted from a store.
    ContentDeleted {
        /// The actor.
        actor: ActorId,
        /// The deleted contents.
        digest: Digest,
    },
    /// A run started.
    RunStarted {
        /// The actor.
        actor: ActorId,
        /// The run.
        run: &'a SimulatedRun,
    },
    /// A run ended by itself.
    RunEnded {
        /// The actor.
        actor: ActorId,
        /// The attempt.
        attempt: AttemptId,
        /// Its result.
        result: &'a RunResult,
    },
    /// A run was killed: by its worker, or together with it.
    RunKilled {
        /// The actor.
        actor: ActorId,
        /// The attempt.
        attempt: AttemptId,
        /// Why its host could not run it, if it was not killed.
        loss: Option<Loss>,
    },
    /// An operator acts.
    Operated {
        /// The actor.
        actor: ActorId,
        /// The action.
        action: &'a OperatorAction,
    },
    /// The simulator itself found a broken invariant.
    InvariantBroken {
        /// The name of the rule.
        checker: &'static str,
        /// A sentence about it.
        description: String,
    },
}

/// Receives the events of the simulated world.
pub trait Observer {
    /// Receives an event when it happens.
    fn observe(&mut self, now: Time, observation: &Observation<'_>);
}

/// An actor's identity, configuration and links to its parents.
#[derive(Clone, Debug)]
pub struct ActorSpec<P> {
    /// Its identity.
    pub peer: Peer,
    /// The configuration of its state machine.
    pub config: P,
    /// The actors that it dials: its parents, or a user's master.
    pub parents: Vec<ActorId>,
    /// One-way latency to its parents, in microseconds. For a master: the least to its children.
    pub latency_us: u64,
    /// Packet loss to its parents in parts per million, in addition to the network's.
    pub loss_ppm: u64,
    /// The link of each parent, in the same order, which all its children share. Without any, transfers take the time that
    /// the world's configuration says.
    pub parent_links: Vec<LinkChannels>,
    /// The link of its own site or campus, which transfers cross too.
    pub own_link: Option<LinkChannels>,
    /// The CPU time that a master or foreman uses per task.
    pub task_cost: Span,
    /// Bandwidth between a worker and others of its site, in bytes per second.
    pub peer_bytes_per_s: u64,
    /// The resources of a worker; zero for other roles.
    pub shape: Resources,
}
