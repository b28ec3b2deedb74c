//! Observers that verify Muster's guarantees during a chaos test. The checkers keep independent
//! records instead of trusting the state of the simulated processes.
//!
//! A checker sees frames when they are sent and received, journal records when they become durable,
//! and runs when they start and finish. Checkers verify safety properties; the `chaos` module
//! verifies liveness.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a checker looks at few kinds of observations and frames"
)]

mod cache;
mod cancel;
mod capacity;
mod conservation;
mod coverage;
mod durable;
mod failures;
mod fairness;
mod features;
mod host_faults;
mod identity;
mod idle_fit;
mod in_place;
mod leases;
mod ledger;
mod limits;
mod order;
mod progress;
mod reference;
mod reserves;
mod rules;
mod runs;
mod storage;
mod task_book;

use std::collections::{BTreeMap, BTreeSet};

use muster_master::{DurableState, MasterEvent};
use muster_proto::machine::Record;
use muster_proto::outcome::OutcomeKind;
use muster_proto::{MasterId, Peer, Span, TaskId, TaskKey, Time};

pub use cache::CacheChecker;
pub use cancel::CancelChecker;
pub use capacity::CapacityChecker;

pub use coverage::{Coverage, Feature, FeaturePair, Scope};
pub use durable::DurabilityChecker;
pub use fairness::{FairnessChecker, SmallestShare};
use identity::IdentityChecker;
pub use leases::LeaseChecker;
use ledger::OutcomeChecker;

use self::failures::FailureChecker;
use self::features::FeatureTracker;
use self::host_faults::HostFaultChecker;
use self::idle_fit::IdleFitChecker;
use self::limits::LimitChecker;
use self::order::OrderChecker;
use self::progress::ProgressChecker;
use self::reference::ReferenceChecker;
use self::rules::RuleChecker;
use self::runs::RunLog;
use self::task_book::{Origin, TaskBook, TaskDescription};
use muster_sim::actor::{ActorId, Observation, Observer};
use muster_sim::scripted_task::Quirk;
use muster_sim::world::HostClock;

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The checker that found the violation.
    pub checker: &'static str,
    /// When the violation was found.
    pub at: Time,
    pub description: String,
    /// The tasks concerned.
    pub tasks: Vec<TaskKey>,
}

/// The actors of a test, grouped by role, with their static properties.
#[derive(Clone, Debug, Default)]
pub struct ActorsByRole {
    /// Each master's actor and `MasterId`.
    pub masters: Vec<(ActorId, MasterId)>,
    pub foremen: Vec<ActorId>,
    /// Each worker with its resources.
    pub workers: Vec<(ActorId, muster_proto::Resources)>,
    /// The features of each worker: labels that tasks can require.
    pub features: BTreeMap<ActorId, BTreeSet<String>>,
    /// The counted resources of each worker, such as licences, with their numbers of units.
    pub counted: BTreeMap<ActorId, muster_proto::counted::Counted>,
    /// The workers whose hosts lack the program that some tasks need.
    pub lacking_program: BTreeSet<ActorId>,
    /// The name of each invited submitter.
    pub submitters: BTreeMap<ActorId, String>,
    /// How long a parent waits for a disconnected foreman, keyed by `(parent, foreman)`.
    pub site_graces: BTreeMap<(ActorId, ActorId), Span>,
    /// The identity of each actor at its first start.
    pub peers: Vec<Peer>,
    /// The parents of each actor.
    pub parents: Vec<Vec<ActorId>>,
    /// The clock of each actor.
    pub clocks: Vec<HostClock>,
}

impl ActorsByRole {
    /// Returns the `MasterId` of `actor`, or `None` if it is not a master.
    pub fn master_id_of(&self, actor: ActorId) -> Option<MasterId> {
        self.masters.iter().find(|(master, _)| *master == actor).map(|(_, master_id)| *master_id)
    }

    /// Returns the foremen and workers directly below an actor.
    pub fn children(&self, parent: ActorId) -> impl Iterator<Item = ActorId> {
        let all =
            self.foremen.iter().copied().chain(self.workers.iter().map(|(worker, _)| *worker));
        all.filter(move |child| self.parents[child.0].contains(&parent))
    }

    /// Returns the workers at any depth below an actor.
    pub fn workers_below(&self, parent: ActorId) -> impl Iterator<Item = ActorId> {
        let workers = self.workers.iter().map(|(worker, _)| *worker);
        workers.filter(move |worker| self.path_to(*worker, parent).is_some())
    }

    /// Returns the workers below the master with this ID.
    fn workers_of(&self, master_id: MasterId) -> impl Iterator<Item = ActorId> {
        let masters = self.masters.iter().filter(move |(_, id)| *id == master_id);
        masters.flat_map(|(master, _)| self.workers_below(*master))
    }

    /// Returns the workers that are eligible for a task and have its program installed.
    fn eligible_workers(
        &self,
        master_id: MasterId,
        task: &TaskDescription,
    ) -> impl Iterator<Item = ActorId> {
        let master = self.masters.iter().find(|(_, id)| *id == master_id);
        let template = &task.template;
        // The user may name hosts and sites on which the task must not run.
        let is_excluded = |actor: &ActorId| {
            let peer = &self.peers[actor.0];
            template.excluded.contains(&peer.name) || template.excluded.contains(&peer.site)
        };
        let eligible = self.workers.iter().filter(move |(worker, shape)| {
            let path = master.and_then(|(master, _)| self.path_to(*worker, *master));
            path.is_some_and(|path| !path.iter().any(is_excluded))
                && template.resources.fits(shape)
                && template.layout()
                    == self.counted.get(worker).and_then(muster_proto::nodes::JobLayout::of)
                && (template.features.iter()).all(|feature| self.features[worker].contains(feature))
                && (task.program.quirk != Quirk::NeedsProgram
                    || !self.lacking_program.contains(worker))
        });
        eligible.map(|(worker, _)| *worker)
    }

    /// Returns the actors from `child` up to, but excluding, `ancestor`.
    fn path_to(&self, child: ActorId, ancestor: ActorId) -> Option<Vec<ActorId>> {
        if child == ancestor {
            return Some(Vec::new());
        }
        let mut parents = self.parents[child.0].iter();
        let rest = parents.find_map(|parent| self.path_to(*parent, ancestor))?;
        Some([vec![child], rest].concat())
    }

    /// Returns the greatest number of foremen between a master and a worker.
    fn max_foreman_depth(&self) -> u64 {
        let paths = (self.foremen.iter()).flat_map(|foreman| {
            (self.masters.iter()).filter_map(|(master, _)| self.path_to(*foreman, *master))
        });
        paths.map(|path| path.len() as u64).max().unwrap_or(0)
    }

    /// Returns the key of a master's task.
    pub fn task_key(&self, actor: ActorId, task: TaskId) -> Option<TaskKey> {
        self.master_id_of(actor).map(|master| TaskKey { master, task })
    }
}

/// The read-only records that all checkers share.
#[derive(Clone, Copy, Debug)]
struct Facts<'a> {
    actors: &'a ActorsByRole,
    /// The tasks and outcomes that masters have made durable.
    book: &'a TaskBook,
    /// The attempts on workers, not yet updated with the current observation.
    runs: &'a RunLog,
}

/// All checkers.
#[derive(Debug)]
pub struct Checkers {
    actors: ActorsByRole,
    book: TaskBook,
    runs: RunLog,
    outcomes: OutcomeChecker,
    /// Checks that needed files are kept and others deleted.
    pub cache: CacheChecker,
    cancel: CancelChecker,
    capacity: CapacityChecker,
    leases: LeaseChecker,
    durable: DurabilityChecker,
    failures: FailureChecker,
    host_faults: HostFaultChecker,
    storage: storage::StorageChecker,
    identity: IdentityChecker,
    idle_fit: IdleFitChecker,
    in_place: in_place::InPlaceChecker,
    limits: LimitChecker,
    order: OrderChecker,
    progress: ProgressChecker,
    reference: ReferenceChecker,
    rules: RuleChecker,
    reserves: reserves::ReserveChecker,
    features: FeatureTracker,
    /// Checks the shares of masters that contend for a foreman. Set only in worlds with such
    /// contention.
    pub fairness: Option<FairnessChecker>,
    /// The time after which faults no longer have any effect.
    pub fault_free_since: Time,
    /// The violations found, oldest first.
    pub violations: Vec<Violation>,
}

/// Task and run counts of a world.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// Tasks that masters have accepted.
    pub tasks: u64,
    /// Runs that have started.
    pub runs: u64,
    /// Tasks that masters ran again because a site had lost their outputs.
    pub recomputed: u64,
}

impl Checkers {
    /// Creates the checkers of a world with these actors.
    pub fn new(actors: ActorsByRole) -> Self {
        Self {
            cache: CacheChecker::new(&actors),
            cancel: CancelChecker::new(&actors),
            capacity: CapacityChecker::new(&actors),
            leases: LeaseChecker::new(&actors),
            durable: DurabilityChecker::default(),
            actors,
            book: TaskBook::default(),
            runs: RunLog::default(),
            outcomes: OutcomeChecker::default(),
            failures: FailureChecker::default(),
            host_faults: HostFaultChecker::default(),
            storage: storage::StorageChecker::default(),
            identity: IdentityChecker::default(),
            idle_fit: IdleFitChecker::default(),
            in_place: Default::default(),
            fault_free_since: Time(u64::MAX),
            limits: LimitChecker::default(),
            order: OrderChecker::default(),
            progress: ProgressChecker::default(),
            reference: ReferenceChecker::default(),
            rules: RuleChecker::default(),
            reserves: reserves::ReserveChecker::default(),
            features: FeatureTracker::default(),
            fairness: None,
            violations: Vec::new(),
        }
    }

    /// Returns the tasks that have no outcome, or whose outcome has not reached their user.
    pub fn unfinished(&self) -> Vec<TaskKey> {
        self.actors
            .masters
            .iter()
            .flat_map(|(_, master)| self.outcomes.unfinished(&self.book, *master))
            .collect()
    }

    /// Returns the result files that no task can still need. Files that were inputs to other tasks
    /// are excluded, because they may be kept for a retry or a recomputation.
    pub fn unneeded_results(&self) -> BTreeSet<muster_proto::Digest> {
        self.outcomes
            .result_files()
            .filter(|digest| !self.book.outputs_used_as_inputs.contains(digest))
            .copied()
            .collect()
    }

    /// Returns the files that a master keeps in case a failed task is retried: the task's
    /// checkpoint, and the outputs that it was still waiting for from other tasks.
    pub fn kept_for_retries(&self, state: &DurableState) -> BTreeSet<muster_proto::Digest> {
        let mut kept = BTreeSet::new();
        for (_, failed) in state.failed.iter() {
            let saved =
                failed.body.checkpoint().into_iter().flat_map(|checkpoint| checkpoint.all_files());
            kept.extend(saved.map(|input| input.file.digest));
            let awaited =
                failed.body.dependencies.iter().filter(|dependency| dependency.output().is_some());
            // The `family` of a task includes its retries and recomputations.
            for predecessor in
                awaited.flat_map(|dependency| self.book.family(state.master, dependency.last))
            {
                if let Some((outcome, _)) = &predecessor.outcome
                    && let OutcomeKind::Ran { ran, .. } = &outcome.kind
                {
                    kept.extend(ran.outputs.iter().map(|output| output.file.digest));
                }
            }
        }
        kept
    }

    /// Returns the task and run counts so far.
    pub fn totals(&self) -> Totals {
        let tasks =
            || self.actors.masters.iter().flat_map(|(_, master)| self.book.tasks_of(*master));
        Totals {
            tasks: tasks().count() as u64,
            runs: self.runs.started,
            recomputed: tasks().filter(|(_, task)| task.origin == Origin::Recomputation).count()
                as u64,
        }
    }

    /// Returns which product features, such as checkpoints, the test has exercised.
    pub fn coverage(&self) -> Coverage {
        self.features.coverage()
    }

    /// Checks that no task has waited too long while a suitable slot was free.
    pub fn check_idle_fit(&mut self, now: Time) {
        if now < self.fault_free_since {
            return;
        }
        let facts = Facts { actors: &self.actors, book: &self.book, runs: &self.runs };
        let violations = &mut self.violations;
        let findings = &mut Findings { now, violations };
        self.idle_fit.check(now, self.fault_free_since, facts, findings);
    }

    /// Checks a journal record that a master has made durable.
    fn check_record(&mut self, now: Time, actor: ActorId, master: MasterId, record: &[u8]) {
        let findings = &mut Findings { now, violations: &mut self.violations };
        let event = match MasterEvent::decode(record) {
            Ok(event) => event,
            Err(error) => {
                return findings.add(
                    "journal",
                    format!("a master wrote a record that is none: {error}"),
                    Vec::new(),
                );
            }
        };
        self.book.record(master, &event, findings);
        self.rules.record(actor, &event);
        let facts = Facts { actors: &self.actors, book: &self.book, runs: &self.runs };
        self.features.record(facts, master, &event);
        if let MasterEvent::Delivered(tasks) = &event {
            for &task in tasks {
                self.outcomes.check_delivered(facts.book, TaskKey { master, task }, findings);
            }
        }
        let MasterEvent::Accounted(outcomes) = &event else {
            return;
        };
        for outcome in outcomes {
            let key = TaskKey { master, task: outcome.task };
            ledger::check_run(facts, key, outcome, findings);
            self.failures.check(facts, key, outcome, findings);
            self.host_faults.check(self.fault_free_since, facts, key, outcome, findings);
            self.storage.check(facts, key, outcome, findings);
            self.order.check(facts.book, key, outcome, findings);
            self.reference.check(facts.book, key, outcome, findings);
        }
    }
}

impl Observer for Checkers {
    fn observe(&mut self, now: Time, observation: &Observation<'_>) {
        if let Observation::RecordDurable { actor, record } = observation
            && let Some(master) = self.actors.master_id_of(*actor)
        {
            self.check_record(now, *actor, master, record);
        }
        let findings = &mut Findings { now, violations: &mut self.violations };
        if let Observation::InvariantBroken { checker, description } = observation {
            findings.add(checker, description.clone(), Vec::new());
        }
        self.book.observe(&self.actors, observation);
        self.failures.observe(&self.actors, observation);
        let facts = Facts { actors: &self.actors, book: &self.book, runs: &self.runs };
        self.durable.observe(facts, observation, findings);
        self.outcomes.observe(facts, observation, findings);
        self.identity.observe(facts, observation, findings);
        self.cache.observe_writes(observation);
        self.storage.observe(facts, observation, findings);
        self.host_faults.observe(now, facts, observation, findings);
        self.in_place.observe(facts, observation, findings);
        self.idle_fit.observe(now, facts, observation);
        self.cache.observe(observation, findings);
        self.cancel.observe(observation, findings);
        self.capacity.observe(observation, findings);
        self.leases.observe(observation, findings);
        self.limits.observe(facts, observation, findings);
        self.progress.observe(facts, &self.failures, observation, findings);
        self.order.observe(facts, observation, findings);
        self.rules.observe(facts, observation, findings);
        self.reserves.observe(facts, observation, findings);
        self.features.observe(now, facts, &self.rules, observation);
        conservation::check(facts, &self.outcomes, observation, findings);
        if let Some(fairness) = &mut self.fairness {
            fairness.observe(now, observation, findings);
        }
        self.runs.observe(observation);
    }
}

/// Collects the violations that checkers find.
#[derive(Debug)]
pub struct Findings<'a> {
    now: Time,
    violations: &'a mut Vec<Violation>,
}

impl Findings<'_> {
    /// Adds a violation unless `VIOLATIONS_MAX` is reached. Later violations tend to follow from the
    /// first.
    pub fn add(&mut self, checker: &'static str, description: String, tasks: Vec<TaskKey>) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(Violation { checker, at: self.now, description, tasks });
        }
    }
}

/// The maximum number of violations kept per world.
const VIOLATIONS_MAX: usize = 8;
