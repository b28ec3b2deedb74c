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

/// The simulator's uniform interface to the state machines of all roles. Journal records are passed
/// in encoded form.
pub trait RoleStateMachine:
    Machine<Input = Input<LocalInput>, Output = Output<Vec<u8>, LocalEffect>>
{
    /// The configuration that a process starts with. It stays the same across restarts.
    type Config: std::fmt::Debug;

    /// Starts a process from the records of its journal and the files in its store. `contents` maps
    /// each file's digest to its size.
    fn start(
        now: Time,
        config: &Self::Config,
        records: &[Vec<u8>],
        contents: &BTreeMap<Digest, u64>,
    ) -> Self;

    /// Returns the digests of the files that a journal record of this role refers to.
    fn files_of(_config: &Self::Config, _record: &[u8]) -> Vec<Digest> {
        Vec::new()
    }

    /// Makes a scheduler place tasks by `policy`.
    fn set_placement_policy(&mut self, _policy: Arc<dyn muster_sched::PlacementPolicy>) {}

    /// Enables the activity reports and the ledger of used core time, as in real daemons.
    #[must_use]
    fn with_ledger(self) -> Self
    where
        Self: Sized,
    {
        self
    }

    /// Changes the name in the configuration of a worker.
    fn rename(_config: &mut Self::Config, _name: &str) {}
}

/// An effect that only workers or only foremen request.
#[derive(Clone, Debug)]
pub enum LocalEffect {
    /// Start an attempt.
    StartRun(Box<SimulatedRun>),
    /// Ask the run with this ID to exit gracefully, and collect its checkpoint.
    StopRun(u64),
    /// Raise the time limit of the run with this ID. `None` removes the limit.
    ExtendRun(u64, Option<Span>),
    /// Copy a file from the site's data directories into the content store.
    ReadData(DataRequest),
    /// Write a file to the storage of the foreman's site.
    WriteData(Box<muster_foreman::WriteRequest>),
    /// Withdraw the queued run with this ID, unless it has already started.
    RecallRun(u64),
    /// Kill the processes of the run with this ID. Its end is still reported with a [`LocalInput`].
    KillRun(u64),
    /// Free caches that are kept for later runs. The simulator has none.
    FreeCaches,
    /// Read what a run has written so far.
    ReadOutput(Box<OutputRead>),
    /// Log that a master repeats this task, with the cause's name in the event log.
    LogRepeat(muster_proto::TaskId, &'static str),
}

/// An input that is specific to one role: worker, foreman or user.
#[derive(Clone, Debug)]
pub enum LocalInput {
    /// The run with this ID has ended by itself, and its outputs are collected.
    RunEnded(u64, Box<RunResult>),
    /// The run with this ID was lost, because its host could not run it.
    RunLost(u64, Loss),
    /// The run with this ID was killed on request.
    RunKilled(u64),
    /// The run with this ID was withdrawn by `RecallRun` before it started.
    RunRecalled(u64),
    /// A file from the site's data directories has been copied into the content store.
    DataRead(DataRequest, FileRef),
    /// A write to the site's storage has ended.
    DataWritten(muster_proto::wire::DataWritten),
    /// Notifies a simulated user that its master was restored from a backup.
    MasterRestored,
    /// The site's operator has changed its rules.
    Rules(Box<SiteRules>),
    /// The output of a run so far.
    OutputRead(Box<OutputRead>, OutputChunk),
}

/// An attempt that executes on a simulated worker.
#[derive(Clone, Debug)]
pub struct SimulatedRun {
    /// The run's ID, unique within the worker process.
    pub run: u64,
    /// If set, this run is queued behind the given run and takes over its slot.
    pub after_run: Option<u64>,
    pub attempt: AttemptId,
    /// Program and arguments; see `scripted_task` and `task_model`.
    pub argv: Argv,
    /// The settings that the task shares with other tasks.
    pub template: Arc<Template>,
    pub resources: Resources,
    /// The indices of the assigned GPUs.
    pub gpus: Vec<u32>,
    /// The input files, which must be in the worker's store.
    pub inputs: Vec<InputFile>,
    /// Inputs that other tasks made. Small files come bundled in one archive, called a pack. The
    /// other files are also listed in `inputs`.
    pub made_inputs: Vec<MadeInput>,
    /// The software environment of the run.
    pub software: Option<InputFile>,
    pub outputs: Vec<OutputFile>,
    /// The checkpoint to continue from, if the task uses checkpoints. Empty on the first attempt.
    pub checkpoint: Option<Box<Checkpoint>>,
    /// The run time after which the run is asked to exit.
    pub stop_after: Option<Span>,
    /// How long the run may take to exit after being asked to.
    pub grace: Span,
    /// The x86-64 microarchitecture level (1 to 4) of the host's CPU, or 0 if it is unknown.
    pub processor_level: u8,
    /// Whether this host simulates a missing program, so that tasks which need the program fail.
    /// Set by the world.
    pub lacks_program: bool,
    /// Set by the world when the run starts.
    pub started: Time,
    /// The run time after which the run is killed.
    pub time_limit: Option<Span>,
}

impl SimulatedRun {
    /// Returns all files that must be in the worker's store.
    pub fn files(&self) -> impl Iterator<Item = &InputFile> {
        let packs = self.made_inputs.iter().filter_map(|input| input.pack.as_ref());
        let checkpoint_files = self.checkpoint.iter().flat_map(|checkpoint| checkpoint.all_files());
        self.inputs.iter().chain(&self.software).chain(packs).chain(checkpoint_files)
    }

    /// Returns the run time saved in the attempt's checkpoint.
    pub fn saved_time(&self) -> Span {
        self.checkpoint.as_ref().map_or(Span::ZERO, |checkpoint| checkpoint.run_time)
    }
}

/// An operator's action on a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperatorAction {
    /// The process receives SIGTERM.
    Terminate,
    /// A foreman's site rules are replaced.
    SetRules(Box<SiteRules>),
    /// A worker starts again under another name.
    Rename,
    /// The journal of the process is compacted.
    Compact,
    /// The durable state of a master is copied.
    BackUp,
    /// A master is started from the last backup and takes over.
    Restore,
    /// A master is started on a copy of its present state.
    Move,
}

/// Identifies an actor: a simulated host and the process on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ActorId(pub usize);

/// An event of the simulated world, as observers see it.
#[derive(Debug)]
pub enum Observation<'a> {
    /// A file was written to a site's storage.
    DataWritten {
        place: &'a muster_proto::task::DataPlace,
        file: FileRef,
        /// The task that produced the file.
        writer: muster_proto::TaskId,
    },
    /// A process started.
    ProcessStarted {
        actor: ActorId,
        /// How many times the actor's process has started.
        incarnation: u32,
    },
    /// A process was killed.
    ProcessKilled { actor: ActorId },
    /// A process noticed that its disk has stalled.
    DiskStalled { actor: ActorId },
    /// A host lost its disk while its process was down.
    DiskLost { actor: ActorId },
    /// The only copies of files were deleted from a master's store, or damaged.
    FilesDestroyed { actor: ActorId, digests: &'a [Digest] },
    /// A link is established, as seen from one end.
    LinkUp {
        /// The end that observes the change.
        actor: ActorId,
        /// The other end.
        peer: ActorId,
    },
    /// A link is lost, as seen from one end.
    LinkDown {
        /// The end that observes the change.
        actor: ActorId,
        /// The other end.
        peer: ActorId,
    },
    /// A frame left its sender.
    FrameSent {
        from: ActorId,
        to: ActorId,
        frame: &'a Frame,
        /// When the state machine emitted the frame. The frame may have waited for a journal sync
        /// since then.
        queued_at: Time,
        /// The frame's length on the wire.
        bytes: usize,
    },
    /// A frame reached its receiver.
    FrameReceived {
        from: ActorId,
        to: ActorId,
        frame: &'a Frame,
        /// The frame's length on the wire.
        bytes: usize,
    },
    /// A record became durable.
    RecordDurable { actor: ActorId, record: &'a [u8] },
    /// A fetch ended, successfully or not.
    FetchEnded {
        actor: ActorId,
        /// The actor that served the fetch.
        peer: ActorId,
        digest: Digest,
        /// The size of the requested contents.
        bytes: u64,
        result: muster_proto::machine::FetchResult,
    },
    /// A master has given up the current attempt of a task, and will repeat the task.
    TaskRepeated {
        actor: ActorId,
        task: muster_proto::TaskId,
        /// The cause's name in the event log.
        cause: &'static str,
    },
    /// Contents were deleted from a store.
    ContentDeleted { actor: ActorId, digest: Digest },
    /// A run started.
    RunStarted { actor: ActorId, run: &'a SimulatedRun },
    /// A run ended by itself.
    RunEnded { actor: ActorId, attempt: AttemptId, result: &'a RunResult },
    /// A run ended without a result: its worker killed it, died, or could not run it.
    RunKilled {
        actor: ActorId,
        attempt: AttemptId,
        /// Set if the run was lost because its host could not run it.
        loss: Option<Loss>,
    },
    /// An operator acts.
    Operated { actor: ActorId, action: &'a OperatorAction },
    /// The simulator itself found a broken invariant.
    InvariantBroken {
        /// The name of the violated check.
        checker: &'static str,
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
    pub peer: Peer,
    pub config: P,
    /// The actors that this actor dials: its parents, or a user's master.
    pub parents: Vec<ActorId>,
    /// One-way latency to the parents, in microseconds. For a master, the minimum latency to its
    /// children.
    pub latency_us: u64,
    /// Packet loss on the links to the parents, in parts per million, in addition to the world-wide
    /// loss rate.
    pub loss_ppm: u64,
    /// One network link for each entry of `parents`. All children of a parent share that parent's
    /// link. If empty, transfer times come from the world's configuration.
    pub parent_links: Vec<LinkChannels>,
    /// The network link of the actor's own site or campus, which transfers also cross.
    pub own_link: Option<LinkChannels>,
    /// The CPU time that a master or foreman uses per task.
    pub task_cost: Span,
    /// Bandwidth to other workers at the same site, in bytes per second.
    pub peer_bytes_per_s: u64,
    /// The resources of a worker; zero for other roles.
    pub shape: Resources,
}
