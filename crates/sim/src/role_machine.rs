//! The state machines of all roles behind one type, and simulated users.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_foreman::{Foreman, ForemanInput, SiteRules};
use muster_master::Master;
use muster_proto::machine::{Deadline, Input, Machine, Output, Record, RecordedState};
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::served_people::ServedPeople;
use muster_proto::task::FileRef;
use muster_proto::wire::QueueSize;
use muster_proto::{Digest, Lsn, MasterId, Resources, Time, WallStart};
use muster_worker::{RunId, RunnerCommand, RunnerEvent, Worker};

use crate::actor::{LocalEffect, LocalInput, RoleStateMachine, RunSpec};
use crate::demand_reader::DemandReader;
use crate::user::{Script, User};

/// The state machine of any role.
#[derive(Debug)]
pub enum RoleMachine {
    /// A master.
    Master(Box<Master>),
    /// A foreman.
    Foreman(Box<Foreman>),
    /// A worker.
    Worker(Box<Worker>),
    /// A simulated user.
    User(Box<User>),
    /// The process that learns for a pool which tasks wait.
    DemandReader(DemandReader),
}

/// The configuration of a role's state machine.
#[derive(Clone, Debug)]
pub enum RoleConfig {
    /// Of a master.
    Master {
        /// Seed of its scheduler.
        seed: u64,
        /// The number of its queue, if its journal is new.
        queue: MasterId,
    },
    /// Of a foreman.
    Foreman {
        /// The weights of masters by their names, in thousandths.
        weights: BTreeMap<String, u32>,
        /// Its name.
        name: String,
        /// Seed of its scheduler.
        seed: u64,
        /// The size limit of its cache.
        cache_bytes_max: u64,
    },
    /// Of a worker.
    Worker {
        /// Its name.
        name: String,
        /// The host that it runs on.
        host: String,
        /// Its resources.
        shape: Resources,
        /// The size limit of its cache.
        cache_bytes_max: u64,
    },
    /// Of a user.
    User(Script),
    /// Of a pool's process: the most workers of the pool.
    DemandReader(u32),
}

impl RoleConfig {
    /// Returns how many unneeded bytes the cache may keep.
    pub fn cache_bytes_max(&self) -> u64 {
        match self {
            RoleConfig::Foreman {
                cache_bytes_max, ..
            }
            | RoleConfig::Worker {
                cache_bytes_max, ..
            } => *cache_bytes_max,
            RoleConfig::Master { .. } | RoleConfig::User(_) | RoleConfig::DemandReader(_) => 0,
        }
    }
}

impl RoleMachine {
    /// Returns whether it holds nothing for others.
    pub fn is_idle(&self) -> bool {
        match self {
            RoleMachine::Master(master) => {
                master.state().open.is_empty() && master.state().undelivered.is_empty()
            }
            RoleMachine::Foreman(foreman) => foreman.is_idle(),
            RoleMachine::Worker(worker) => worker.is_idle(),
            RoleMachine::User(user) => user.is_satisfied(),
            RoleMachine::DemandReader(_) => true,
        }
    }

    /// Checks that the journal's records give the live state. Describes the difference, if any.
    pub fn check_journal(&self, records: &[Vec<u8>]) -> Option<String> {
        match self {
            RoleMachine::Master(master) => {
                let mut state = muster_master::DurableState::default();
                decode_records(records).for_each(|event| state.apply(&event));
                state.take_unreferenced();
                state.take_unused_templates();
                state.lineage.take_unneeded();
                let restored = compacted(&state);
                let difference = [&state, &restored]
                    .into_iter()
                    .find(|state| *state != master.state());
                difference.map(|state| describe_difference(state, master.state()))
            }
            RoleMachine::Foreman(foreman) => {
                let mut spool = muster_foreman::Spool::default();
                decode_records(records).for_each(|event| spool.apply(&event));
                let restored = compacted(&spool);
                let difference = [&spool, &restored]
                    .into_iter()
                    .find(|spool| *spool != foreman.spool());
                difference.map(|spool| describe_difference(spool, foreman.spool()))
            }
            RoleMachine::Worker(_) | RoleMachine::User(_) | RoleMachine::DemandReader(_) => None,
        }
    }
}

/// The state that is read from a compacted journal.
fn compacted<S: RecordedState>(state: &S) -> S {
    let mut restored = S::default();
    for record in state.to_records() {
        let mut bytes = Vec::new();
        record.encode(&mut bytes);
        decode_records(&[bytes]).for_each(|record| restored.apply(&record));
    }
    restored
}

fn describe_difference(replayed: &impl std::fmt::Debug, live: &impl std::fmt::Debug) -> String {
    format!("replay gives {replayed:?}, but the state is {live:?}")
}

fn decode_records<E: Record>(records: &[Vec<u8>]) -> impl Iterator<Item = E> {
    records
        .iter()
        .map(|record| E::decode(record).expect("state machines write valid records"))
}

impl RoleStateMachine for RoleMachine {
    type Config = RoleConfig;

    fn start(
        now: Time,
        part: &RoleConfig,
        records: &[Vec<u8>],
        contents: &BTreeMap<Digest, u64>,
    ) -> Self {
        let files = contents
            .iter()
            .map(|(&digest, &bytes)| FileRef { digest, bytes });
        match part.clone() {
            RoleConfig::Master { seed, queue } => {
                let config = muster_master::MasterConfig {
                    seed,
                    new_id: queue,
                    logged: None,
                    compacted: Lsn(0),
                    wall: WallStart::default(),
                    take_over: None,
                    location: 0,
                    // Scenarios have limits of their own.
                    open_max: QueueSize {
                        tasks: u64::MAX,
                        bytes: u64::MAX,
                    },
                };
                RoleMachine::Master(Box::new(Master::new(
                    now,
                    config,
                    files,
                    decode_records(records),
                )))
            }
            RoleConfig::Foreman {
                weights,
                name,
                seed,
                cache_bytes_max,
            } => {
                let config = muster_foreman::ForemanConfig {
                    name,
                    seed,
                    cache_bytes_max,
                    compacted: Lsn(0),
                    wall: WallStart::default(),
                    has_task_log: false,
                };
                let mut foreman = Foreman::new(now, config, files, decode_records(records));
                let rules = SiteRules {
                    weights,
                    ..SiteRules::default()
                };
                let rules = Input::Local(ForemanInput::Rules(rules));
                foreman.handle(now, rules, &mut Vec::new());
                RoleMachine::Foreman(Box::new(foreman))
            }
            RoleConfig::Worker {
                name,
                host,
                shape,
                cache_bytes_max,
            } => {
                let config = muster_worker::WorkerConfig {
                    host,
                    name,
                    shape,
                    cache_bytes_max,
                    ends: None,
                    people: ServedPeople::default(),
                    features: BTreeSet::new(),
                };
                RoleMachine::Worker(Box::new(Worker::new(config, files)))
            }
            RoleConfig::User(script) => RoleMachine::User(Box::new(User::new(now, &script))),
            RoleConfig::DemandReader(room) => {
                RoleMachine::DemandReader(DemandReader::new(now, room))
            }
        }
    }

    fn rename(part: &mut RoleConfig, wanted: &str) {
        if let RoleConfig::Worker { name, .. } = part {
            *name = wanted.to_owned();
        }
    }
}

impl Machine for RoleMachine {
    type Input = Input<LocalInput>;
    type Output = Output<Vec<u8>, LocalEffect>;

    fn handle(&mut self, now: Time, input: Self::Input, out: &mut Vec<Self::Output>) {
        match self {
            // No simulated master has an event log.
            RoleMachine::Master(master) => {
                pass_input(&mut **master, now, input, (|_| None, |_| None), out)
            }
            RoleMachine::Foreman(foreman) => {
                pass_input(&mut **foreman, now, input, (|_| None, |_| None), out)
            }
            RoleMachine::Worker(worker) => {
                let input_of = |input| Some(convert_local_input(input));
                let effect_of = |command| Some(convert_local_effect(command));
                pass_input(&mut **worker, now, input, (input_of, effect_of), out)
            }
            RoleMachine::User(user) => user.handle(now, input, out),
            RoleMachine::DemandReader(reader) => reader.handle(now, input, out),
        }
    }

    fn deadline(&self) -> Option<Deadline> {
        match self {
            RoleMachine::Master(master) => master.deadline(),
            RoleMachine::Foreman(foreman) => foreman.deadline(),
            RoleMachine::Worker(worker) => worker.deadline(),
            RoleMachine::User(user) => user.deadline(),
            RoleMachine::DemandReader(reader) => reader.deadline(),
        }
    }

    fn check(&self) {
        match self {
            RoleMachine::Master(master) => master.check(),
            RoleMachine::Foreman(foreman) => foreman.check(),
            RoleMachine::Worker(worker) => worker.check(),
            RoleMachine::User(user) => user.check(),
            RoleMachine::DemandReader(reader) => reader.check(),
        }
    }
}

/// Passes an input to a state machine and converts its outputs. The two functions convert local inputs and effects, and return none
/// for what is not simulated.
fn pass_input<M, L, E, C>(
    state_machine: &mut M,
    now: Time,
    input: Input<LocalInput>,
    (input_of, effect_of): (
        impl Fn(LocalInput) -> Option<L>,
        impl Fn(C) -> Option<LocalEffect>,
    ),
    out: &mut Vec<Output<Vec<u8>, LocalEffect>>,
) where
    M: Machine<Input = Input<L>, Output = Output<E, C>>,
    E: Record,
{
    let input = match input {
        Input::Local(input) => match input_of(input) {
            Some(input) => Input::Local(input),
            None => return,
        },
        Input::Tick => Input::Tick,
        Input::LinkUp {
            link,
            peer,
            relation,
        } => Input::LinkUp {
            link,
            peer,
            relation,
        },
        Input::LinkDown { link } => Input::LinkDown { link },
        Input::Frame { link, frame } => Input::Frame { link, frame },
        Input::Fetched { link, digest, end } => Input::Fetched { link, digest, end },
        Input::Arriving { digest } => Input::Arriving { digest },
        Input::Announced { digest } => Input::Announced { digest },
        Input::Missed { digest } => Input::Missed { digest },
        Input::Drain => Input::Drain,
    };
    let mut own = Vec::new();
    state_machine.handle(now, input, &mut own);
    out.extend(
        own.into_iter()
            .filter_map(|output| convert_output(output, &effect_of)),
    );
}

/// The initial capacity of an encoded record: most outcomes fit.
const RECORD_BYTES: usize = 128;

/// Converts an output: encodes its record, and converts its local effect by `convert_local`. None remains of an effect that is not simulated.
fn convert_output<E: Record, C>(
    output: Output<E, C>,
    convert_local: impl Fn(C) -> Option<LocalEffect>,
) -> Option<Output<Vec<u8>, LocalEffect>> {
    Some(match output {
        Output::Record(event) => {
            let mut bytes = Vec::with_capacity(RECORD_BYTES);
            event.encode(&mut bytes);
            Output::Record(bytes)
        }
        Output::Send { link, frame, gate } => Output::Send { link, frame, gate },
        Output::Fetch {
            link,
            digest,
            bytes,
            urgency,
        } => Output::Fetch {
            link,
            digest,
            bytes,
            urgency,
        },
        Output::Hurry { digest, urgency } => Output::Hurry { digest, urgency },
        Output::Forget { digest, gate } => Output::Forget { digest, gate },
        Output::Close { link, code } => Output::Close { link, code },
        Output::Local(own) => Output::Local(convert_local(own)?),
    })
}

fn convert_local_effect(command: RunnerCommand) -> LocalEffect {
    match command {
        RunnerCommand::Kill(RunId(run), _) | RunnerCommand::Stop(RunId(run)) => {
            LocalEffect::KillRun(run)
        }
        RunnerCommand::Recall(RunId(run)) => LocalEffect::RecallRun(run),
        RunnerCommand::FreeSpace => LocalEffect::FreeCaches,
        RunnerCommand::ReadOutput(look) => LocalEffect::ReadOutput(look),
        RunnerCommand::Start(start) => LocalEffect::StartRun(RunSpec {
            run: start.run.0,
            after_run: start.after.map(|ahead| ahead.0),
            attempt: start.attempt,
            argv: start.argv,
            template: start.template,
            resources: start.resources,
            inputs: start.inputs.iter().map(|input| input.file.digest).collect(),
            time_limit: start.wall_max,
        }),
    }
}

fn convert_local_input(input: LocalInput) -> RunnerEvent {
    let (run, end) = match input {
        LocalInput::RunLost(run, loss) => (run, Some(AttemptEnd::Lost(loss))),
        LocalInput::RunKilled(run) => (run, Some(AttemptEnd::Lost(Loss::WorkerFault))),
        LocalInput::RunRecalled(run) => (run, None),
        LocalInput::OutputRead(look, chunk) => return RunnerEvent::OutputRead(look, Ok(chunk)),
        LocalInput::RunEnded(run, ran) => (run, Some(AttemptEnd::Ran(Arc::new(*ran)))),
    };
    RunnerEvent::Ended {
        run: RunId(run),
        end,
        missing_inputs: Vec::new(),
    }
}
