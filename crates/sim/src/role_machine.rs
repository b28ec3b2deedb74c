//! Wraps the state machines of masters, foremen, workers and simulated users in one type that the
//! simulator can drive.

mod local;

use std::collections::{BTreeMap, BTreeSet};

use muster_bookkeeping::SiteGrace;
use muster_foreman::{Foreman, ForemanInput, SiteRules};
use muster_master::{Master, MasterEvent};
use muster_proto::counted::Counted;
use muster_proto::machine::{Deadline, Input, Machine, Output, Record, RecordedState};
use muster_proto::reason::{CurrentState, WaitCause};
use muster_proto::served_people::ServedPeople;
use muster_proto::task::FileRef;
use muster_proto::wire::QueueSize;
use muster_proto::{Digest, Epoch, Lsn, MasterId, Resources, TaskKey, Time, WallStart};
use muster_worker::Worker;

use self::local::{foreman_effect, foreman_input, master_effect, worker_effect, worker_input};
use crate::actor::{LocalEffect, LocalInput, RoleStateMachine};
use crate::demand_reader::DemandReader;
use crate::network::IDLE_TIMEOUT;
use crate::user::{Script, User};

/// The state machine of any role.
#[derive(Debug)]
pub enum RoleMachine {
    Master(Box<Master>),
    Foreman(Box<Foreman>),
    Worker(Box<Worker>),
    /// A simulated user.
    User(Box<User>),
    /// The process that polls the number of waiting tasks, so that a pool knows how many workers to
    /// start.
    DemandReader(DemandReader),
}

/// The configuration of a role's state machine.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a process has one")]
pub enum RoleConfig {
    Master {
        /// The scheduler's random seed.
        seed: u64,
        /// The ID for the master and its task queue. Used only if the journal is new.
        queue: MasterId,
        settings: OperatorSettings,
    },
    Foreman {
        rules: SiteRules,
        /// How long the foreman waits for a site below it to reconnect.
        site_grace: SiteGrace,
        /// The name of the foreman's site, by which the foreman tells its own data and workers from
        /// those of child sites. With `None`, it makes no such distinction.
        site: Option<String>,
        name: String,
        /// The scheduler's random seed.
        seed: u64,
        cache_bytes_max: u64,
    },
    Worker {
        name: String,
        host: String,
        /// The worker's cores, memory, disk space and GPUs.
        shape: Resources,
        features: BTreeSet<String>,
        /// Named resources that are counted in units, such as software licences.
        counted: Counted,
        /// How long after its start the worker may run tasks, if its batch job has a time limit.
        time_limit: Option<muster_proto::Span>,
        cache_bytes_max: u64,
    },
    User(Script),
    /// A pool's demand reader, with the pool's maximum number of workers.
    DemandReader(u32),
}

/// The settings made by a master's operator.
#[derive(Clone, Debug, Default)]
pub struct OperatorSettings {
    /// The project name that the master announces to foremen, if any.
    pub project: Option<String>,
    /// How long the master waits for a disconnected site.
    pub site_grace: SiteGrace,
    /// The size limit of the master's cache of delivered outputs.
    pub output_cache_bytes: u64,
    /// Overrides how many bytes of undelivered stdout and stderr the master holds in memory.
    pub unsent_stream_bytes: Option<usize>,
    /// The project's counted resources, such as software licences.
    pub resources: Counted,
    /// A number that stands for the journal's directory. Restoring a backup increments it, as if
    /// the backup were copied to a new directory.
    pub location: u64,
    /// If set, the master takes over from an earlier master when it first starts at `location`. The
    /// value is the highest known epoch.
    pub take_over: Option<Epoch>,
}

impl RoleConfig {
    /// Returns the cache's size limit. It applies to the files that no task currently needs.
    pub fn cache_bytes_max(&self) -> u64 {
        match self {
            RoleConfig::Foreman { cache_bytes_max, .. }
            | RoleConfig::Worker { cache_bytes_max, .. } => *cache_bytes_max,
            RoleConfig::Master { settings, .. } => settings.output_cache_bytes,
            RoleConfig::User(_) | RoleConfig::DemandReader(_) => 0,
        }
    }
}

impl RoleMachine {
    /// Returns whether the state machine holds nothing on behalf of other processes.
    pub fn is_idle(&self) -> bool {
        match self {
            RoleMachine::Master(master) => {
                master.state().open.is_empty() && master.state().undelivered.is_empty()
            }
            RoleMachine::Foreman(foreman) => foreman.is_idle(),
            RoleMachine::Worker(worker) => worker.is_idle(),
            RoleMachine::User(user) => user.is_finished(),
            RoleMachine::DemandReader(_) => true,
        }
    }

    /// Returns whether a process that has received SIGTERM may exit.
    pub fn is_drained(&self) -> bool {
        match self {
            RoleMachine::Master(master) => master.is_drained(),
            RoleMachine::Foreman(foreman) => foreman.is_drained(),
            RoleMachine::Worker(worker) => worker.is_drained(),
            RoleMachine::User(_) | RoleMachine::DemandReader(_) => true,
        }
    }

    /// Returns the compacted form of `records`, or `None` for a role without a journal.
    pub fn compact(&self, records: &[Vec<u8>]) -> Option<Vec<Vec<u8>>> {
        match self {
            RoleMachine::Master(_) => Some(compact_records::<muster_master::DurableState>(records)),
            RoleMachine::Foreman(_) => Some(compact_records::<muster_foreman::Spool>(records)),
            RoleMachine::Worker(_) | RoleMachine::User(_) | RoleMachine::DemandReader(_) => None,
        }
    }

    /// Returns a waiting task for which a master cannot say why it waits. Such a task is a bug
    /// (guarantee M14).
    pub fn find_unexplained_wait(&self, now: Time) -> Option<TaskKey> {
        let RoleMachine::Master(master) = self else {
            return None;
        };
        // Skip the check while a tick is due, because a task may not have reached its queue yet.
        let no_tick_due = master.deadline().is_none_or(|deadline| deadline.at > now);
        let mut open = master.state().open.keys().filter(|_| no_tick_due);
        let unexplained = CurrentState::Waiting(WaitCause::Unknown.into());
        let task = open.find(|task| master.current_state(now, *task) == unexplained)?;
        Some(TaskKey { master: master.state().master, task })
    }

    /// Checks that replaying the journal reproduces the live state. Describes the difference, if
    /// any.
    pub fn check_journal(&self, records: &[Vec<u8>]) -> Option<String> {
        match self {
            RoleMachine::Master(master) => {
                let mut state = muster_master::DurableState::default();
                decode_records(records).for_each(|event| state.apply(&event));
                // Applying events also collects lists of things to clean up. The live master has
                // already emptied its lists, so empty these too before comparing.
                state.take_unreferenced();
                state.take_unused_templates();
                state.lineage.take_unneeded();
                let after_compaction = compacted(&state);
                let mismatched_state =
                    [&state, &after_compaction].into_iter().find(|state| *state != master.state());
                mismatched_state.map(|state| describe_difference(state, master.state()))
            }
            RoleMachine::Foreman(foreman) => {
                let mut spool = muster_foreman::Spool::default();
                decode_records(records).for_each(|event| spool.apply(&event));
                let after_compaction = compacted(&spool);
                let mismatched_state =
                    [&spool, &after_compaction].into_iter().find(|spool| *spool != foreman.spool());
                mismatched_state.map(|spool| describe_difference(spool, foreman.spool()))
            }
            RoleMachine::Worker(_) | RoleMachine::User(_) | RoleMachine::DemandReader(_) => None,
        }
    }
}

/// Returns `state` after a round trip through a compacted journal.
fn compacted<S: RecordedState>(state: &S) -> S {
    replay_records(&state.to_encoded_records())
}

fn compact_records<S: RecordedState>(records: &[Vec<u8>]) -> Vec<Vec<u8>> {
    replay_records::<S>(records).to_encoded_records()
}

/// Replays `records` and returns the resulting state.
pub fn replay_records<S: RecordedState>(records: &[Vec<u8>]) -> S {
    let mut state = S::default();
    decode_records(records).for_each(|record| state.apply(&record));
    state
}

fn describe_difference(replayed: &impl std::fmt::Debug, live: &impl std::fmt::Debug) -> String {
    format!("replay gives {replayed:?}, but the state is {live:?}")
}

fn decode_records<E: Record>(records: &[Vec<u8>]) -> impl Iterator<Item = E> {
    records.iter().map(|record| E::decode(record).expect("state machines write valid records"))
}

impl RoleStateMachine for RoleMachine {
    type Config = RoleConfig;

    fn files_of(role_config: &RoleConfig, record: &[u8]) -> Vec<Digest> {
        let files = if let RoleConfig::Master { .. } = role_config {
            MasterEvent::decode(record).map(|event| event.files())
        } else {
            muster_foreman::SpoolEvent::decode(record).map(|event| event.files())
        };
        files.unwrap_or_default()
    }

    fn start(
        now: Time,
        role_config: &RoleConfig,
        records: &[Vec<u8>],
        contents: &BTreeMap<Digest, u64>,
    ) -> Self {
        let files = contents.iter().map(|(&digest, &bytes)| FileRef { digest, bytes });
        match role_config.clone() {
            RoleConfig::Master { seed, queue, settings } => RoleMachine::Master(Box::new(
                start_master(now, seed, queue, settings, files, records),
            )),
            RoleConfig::Foreman { rules, site_grace, site, name, seed, cache_bytes_max } => {
                let config = muster_foreman::ForemanConfig {
                    name,
                    seed,
                    cache_bytes_max,
                    compacted: Lsn(0),
                    wall: WallStart::default(),
                    has_task_log: false,
                };
                let mut foreman = Foreman::new(now, config, files, decode_records(records))
                    .with_site_grace(site_grace);
                if let Some(site) = site {
                    foreman = foreman.with_site(site);
                }
                let rules = Input::Local(ForemanInput::Rules(rules));
                foreman.handle(now, rules, &mut Vec::new());
                RoleMachine::Foreman(Box::new(foreman))
            }
            RoleConfig::Worker {
                name,
                host,
                shape,
                features,
                counted,
                time_limit,
                cache_bytes_max,
            } => {
                let config = muster_worker::WorkerConfig {
                    host,
                    name,
                    shape,
                    cache_bytes_max,
                    ends: time_limit.map(|limit| now + limit),
                    people: ServedPeople::default(),
                    features,
                };
                RoleMachine::Worker(Box::new(Worker::new(config, files).with_resources(counted)))
            }
            RoleConfig::User(script) => RoleMachine::User(Box::new(User::new(now, &script))),
            RoleConfig::DemandReader(max_workers) => {
                RoleMachine::DemandReader(DemandReader::new(now, max_workers))
            }
        }
    }

    fn set_placement_policy(&mut self, policy: std::sync::Arc<dyn muster_sched::PlacementPolicy>) {
        match self {
            RoleMachine::Master(master) => master.set_placement_policy(policy),
            RoleMachine::Foreman(foreman) => foreman.set_placement_policy(policy),
            RoleMachine::Worker(_) | RoleMachine::User(_) | RoleMachine::DemandReader(_) => {}
        }
    }

    /// Enables activity reports and the ledger, which accounts for core time.
    fn with_ledger(self) -> Self {
        match self {
            RoleMachine::Master(master) => {
                RoleMachine::Master(Box::new(master.with_ledger(IDLE_TIMEOUT)))
            }
            RoleMachine::Foreman(foreman) => RoleMachine::Foreman(Box::new(
                foreman.with_ledger(IDLE_TIMEOUT, std::iter::empty()),
            )),
            RoleMachine::Worker(worker) => {
                RoleMachine::Worker(Box::new(worker.with_activity(None)))
            }
            RoleMachine::User(_) | RoleMachine::DemandReader(_) => self,
        }
    }

    fn rename(role_config: &mut RoleConfig, new_name: &str) {
        if let RoleConfig::Worker { name, .. } = role_config {
            *name = new_name.to_owned();
        }
    }
}

fn start_master(
    now: Time,
    seed: u64,
    new_id: MasterId,
    settings: OperatorSettings,
    files: impl Iterator<Item = FileRef>,
    records: &[Vec<u8>],
) -> Master {
    let events: Vec<MasterEvent> = decode_records(records).collect();
    let location = settings.location;
    let has_started_here =
        replay_records::<muster_master::DurableState>(records).location() == Some(location);
    let config = muster_master::MasterConfig {
        is_promoted: false,
        seed,
        new_id,
        logged: None,
        compacted: Lsn(0),
        wall: WallStart::default(),
        take_over: settings.take_over.filter(|_| !has_started_here),
        location,
        // Leave the queue unlimited, because scenarios have their own size limits.
        open_max: QueueSize { tasks: u64::MAX, bytes: u64::MAX },
    };
    let master = Master::new(now, config, files, events)
        .with_logged_repeats()
        .with_site_grace(now, settings.site_grace)
        .with_output_cache(settings.output_cache_bytes)
        .with_unsent_streams(
            settings.unsent_stream_bytes.unwrap_or(muster_proto::limits::UNSENT_STREAM_BYTES_MAX),
        )
        .with_resources(settings.resources.clone());
    match settings.project {
        Some(name) => master.with_project(name, muster_proto::served_people::OWNER.to_owned()),
        None => master,
    }
}

impl Machine for RoleMachine {
    type Input = Input<LocalInput>;
    type Output = Output<Vec<u8>, LocalEffect>;

    fn handle(&mut self, now: Time, input: Self::Input, out: &mut Vec<Self::Output>) {
        match self {
            // Drop a master's local inputs, because simulated masters have no event log.
            RoleMachine::Master(master) => {
                pass_input(&mut **master, now, input, |_| None, master_effect, out)
            }
            RoleMachine::Foreman(foreman) => {
                pass_input(&mut **foreman, now, input, foreman_input, foreman_effect, out)
            }
            RoleMachine::Worker(worker) => {
                let level = worker.processor_level();
                let effect_of = |command| Some(worker_effect(command, level));
                pass_input(&mut **worker, now, input, worker_input, effect_of, out)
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

/// Passes an input to a state machine and converts its outputs. `input_of` and `effect_of` convert
/// the local (role-specific) inputs and effects, and return `None` for those that are not
/// simulated. `L` is the role's local input, `E` its journal record and `C` its local effect.
fn pass_input<M, L, E, C>(
    state_machine: &mut M,
    now: Time,
    input: Input<LocalInput>,
    input_of: impl Fn(LocalInput) -> Option<L>,
    effect_of: impl Fn(C) -> Option<LocalEffect>,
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
        Input::LinkUp { link, peer, relation } => Input::LinkUp { link, peer, relation },
        Input::LinkDown { link } => Input::LinkDown { link },
        Input::Frame { link, frame } => Input::Frame { link, frame },
        Input::Fetched { link, digest, end } => Input::Fetched { link, digest, end },
        Input::Arriving { digest } => Input::Arriving { digest },
        Input::Announced { digest, sender } => Input::Announced { digest, sender },
        Input::Store(event) => Input::Store(event),
        Input::Missed { digest } => Input::Missed { digest },
        Input::Drain => Input::Drain,
    };
    let mut outputs = Vec::new();
    state_machine.handle(now, input, &mut outputs);
    out.extend(outputs.into_iter().filter_map(|output| convert_output(output, &effect_of)));
}

/// Initial buffer capacity for encoding a record, large enough for most outcomes.
const RECORD_BYTES: usize = 128;

/// Converts an output: encodes a record, or converts a local effect with `convert_local`. Returns
/// `None` for an effect that is not simulated.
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
        Output::Fetch { link, digest, bytes, urgency } => {
            Output::Fetch { link, digest, bytes, urgency }
        }
        Output::Hurry { digest, urgency } => Output::Hurry { digest, urgency },
        Output::Forget { digest, gate } => Output::Forget { digest, gate },
        Output::Close { link, code } => Output::Close { link, code },
        Output::Store(request) => Output::Store(request),
        Output::Local(effect) => Output::Local(convert_local(effect)?),
    })
}
