//! Checkers: observers that test the guarantees with records of their own, not with the state of the processes.
//!
//! A checker sees frames when they are sent and received, records when they are durable, and runs when they start and
//! end. It reports what must never happen. What must happen eventually is checked by `chaos`.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a checker looks at few kinds of observations and frames"
)]

mod cache;
mod cancel;
mod capacity;
mod conservation;
mod durable;
mod fairness;
mod given_up;
mod identity;
mod leases;
mod ledger;

use muster_proto::{MasterId, TaskId, TaskKey, Time};

pub use cache::CacheChecker;
pub use cancel::CancelChecker;
pub use capacity::CapacityChecker;
pub use conservation::TaskCountChecker;
pub use durable::DurabilityChecker;
pub use fairness::{FairnessChecker, Share};
pub use given_up::GivenUpChecker;
pub use identity::IdentityChecker;
pub use leases::LeaseChecker;
pub use ledger::OutcomeChecker;

use crate::actor::{ActorId, Observation, Observer};

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The checker that found it.
    pub checker: &'static str,
    /// The time at which it was found.
    pub at: Time,
    /// A sentence about it.
    pub description: String,
    /// The tasks concerned.
    pub tasks: Vec<TaskKey>,
}

/// The actors of each role.
#[derive(Clone, Debug, Default)]
pub struct ActorsByRole {
    /// The masters with their queues.
    pub masters: Vec<(ActorId, MasterId)>,
    /// The foremen.
    pub foremen: Vec<ActorId>,
    /// The workers with their shapes.
    pub workers: Vec<(ActorId, muster_proto::Resources)>,
}

impl ActorsByRole {
    /// Returns the queue of a master.
    pub fn queue_of(&self, actor: ActorId) -> Option<MasterId> {
        self.masters
            .iter()
            .find(|(master, _)| *master == actor)
            .map(|(_, queue)| *queue)
    }

    /// Returns the key of a master's task.
    pub fn task_key(&self, actor: ActorId, task: TaskId) -> Option<TaskKey> {
        self.queue_of(actor).map(|master| TaskKey { master, task })
    }
}

/// All checkers.
#[derive(Debug)]
pub struct Checkers {
    /// Each task gets exactly one outcome.
    pub ledger: OutcomeChecker,
    /// Needed files are kept, others deleted.
    pub cache: CacheChecker,
    cancel: CancelChecker,
    capacity: CapacityChecker,
    conservation: TaskCountChecker,
    leases: LeaseChecker,
    durable: DurabilityChecker,
    given_up: GivenUpChecker,
    identity: IdentityChecker,
    /// The shares of masters that contend for a foreman, in worlds where they do.
    pub fairness: Option<FairnessChecker>,
    /// The violations found, oldest first.
    pub violations: Vec<Violation>,
}

impl Checkers {
    /// Creates the checkers of a world with these actors.
    pub fn new(actors: ActorsByRole) -> Self {
        Self {
            cache: CacheChecker::new(&actors),
            cancel: CancelChecker::new(&actors),
            capacity: CapacityChecker::new(&actors),
            leases: LeaseChecker::new(&actors),
            durable: DurabilityChecker::new(&actors),
            given_up: GivenUpChecker::new(&actors),
            ledger: OutcomeChecker::new(actors),
            conservation: TaskCountChecker::default(),
            identity: IdentityChecker::default(),
            fairness: None,
            violations: Vec::new(),
        }
    }
}

impl Observer for Checkers {
    fn observe(&mut self, now: Time, observation: &Observation<'_>) {
        let mut findings = Findings {
            now,
            violations: &mut self.violations,
        };
        if let Observation::InvariantBroken {
            checker,
            description,
        } = observation
        {
            findings.add(checker, description.clone(), Vec::new());
        }
        self.ledger.observe(observation, &mut findings);
        self.identity.observe(observation, &mut findings);
        self.cache.observe(observation, &mut findings);
        self.cancel.observe(observation, &mut findings);
        self.capacity.observe(observation, &mut findings);
        self.leases.observe(observation, &mut findings);
        self.durable.observe(observation, &mut findings);
        self.given_up.observe(observation, &mut findings);
        if let Some(fairness) = &mut self.fairness {
            fairness.observe(now, observation, &mut findings);
        }
        self.conservation
            .observe(&self.ledger, observation, &mut findings);
    }
}

/// Collects what checkers find.
#[derive(Debug)]
pub struct Findings<'a> {
    now: Time,
    violations: &'a mut Vec<Violation>,
}

impl Findings<'_> {
    /// Adds a violation, up to a limit: later ones tend to follow from the first.
    pub fn add(&mut self, checker: &'static str, description: String, tasks: Vec<TaskKey>) {
        if self.violations.len() < FOUND_MAX {
            self.violations.push(Violation {
                checker,
                at: self.now,
                description,
                tasks,
            });
        }
    }
}

/// Violations kept of one world.
const FOUND_MAX: usize = 8;
