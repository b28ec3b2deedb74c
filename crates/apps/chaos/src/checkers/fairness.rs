//! Checks that masters that contend for one foreman's workers each get a fair share (guarantee Q1).
//!
//! A master *waits* while it has accepted tasks that have not started. While two or more masters
//! wait, each is entitled to an equal share of the cores that these masters use in total.
//!
//! A waiting master must also start its next task within a time limit. Let a *round* be the run
//! time of the longest task, plus the work that a worker may queue in advance. With N masters, the
//! limit is 2 * N rounds, plus some slack.
//!
//! To see why, suppose that master A has filled all workers for one round, which is more than its
//! share. Master B may now start tasks for one round to catch up, and B's last tasks take another
//! round to finish. Every other master may delay A by two rounds in the same way.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::limits::PREFETCH_MAX;
use muster_proto::wire::Frame;
use muster_proto::{AttemptId, Span, TaskKey, Time};

use crate::checkers::{ActorsByRole, Findings};
use muster_sim::actor::{ActorId, Observation};

/// Measures each master's share of core time during one test.
#[derive(Debug)]
pub struct FairnessChecker {
    masters: BTreeMap<ActorId, MasterShare>,
    actors: ActorsByRole,
    /// The millicores that each running attempt uses.
    running: BTreeMap<AttemptId, u64>,
    /// The time up to which core time has been added to `masters`.
    counted_until: Time,
    /// How long a waiting master may go without any of its tasks starting.
    start_wait_max: Span,
    /// The longest time that any master has waited for a task to start.
    longest_wait: Span,
}

#[derive(Debug, Default)]
struct MasterShare {
    /// The number of tasks that the master has accepted.
    accepted_tasks: u64,
    started: BTreeSet<TaskKey>,
    /// The millicores that the master's running attempts use.
    cores_milli: u64,
    /// Core time received during contention, in millicore-microseconds.
    core_time: u128,
    /// What `core_time` would be with exactly equal shares.
    fair_core_time: u128,
    /// The total time for which this master and at least one other were both waiting.
    contention: Span,
    /// When the master began to wait for its next task start.
    waiting_since: Option<Time>,
}

/// The smallest share that any master received, together with the longest wait and contention.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SmallestShare {
    /// The lowest ratio of core time received to fair share during contention.
    pub least_share: f64,
    /// The longest wait for a start.
    pub longest_wait: Span,
    /// The longest total time for which one master contended with others.
    pub contention: Span,
}

impl SmallestShare {
    /// Combines two measurements into their worst values.
    pub fn worst_of(self, other: SmallestShare) -> SmallestShare {
        SmallestShare {
            least_share: self.least_share.min(other.least_share),
            longest_wait: self.longest_wait.max(other.longest_wait),
            contention: self.contention.max(other.contention),
        }
    }
}

impl FairnessChecker {
    /// Creates a checker for masters whose runs take at most `longest_run` each.
    pub fn new(actors: &ActorsByRole, longest_run: Span) -> Self {
        let masters = actors.masters.iter();
        let round = longest_run.0 + PREFETCH_MAX.0;
        Self {
            masters: masters.map(|(actor, _)| (*actor, MasterShare::default())).collect(),
            actors: actors.clone(),
            running: BTreeMap::new(),
            counted_until: Time(0),
            start_wait_max: Span(2 * round * actors.masters.len() as u64) + START_SLACK,
            longest_wait: Span(0),
        }
    }

    /// Returns the smallest share, if masters contended long enough to measure it.
    pub fn share(&self) -> Option<SmallestShare> {
        let measured = self.masters.values().filter(|master| master.contention >= CONTENTION_MIN);
        let ratios = measured
            .clone()
            .map(|master| master.core_time as f64 / master.fair_core_time.max(1) as f64);
        let contention = measured.map(|master| master.contention).max()?;
        Some(SmallestShare {
            least_share: ratios.fold(f64::INFINITY, f64::min),
            longest_wait: self.longest_wait,
            contention,
        })
    }

    pub fn observe(
        &mut self,
        now: Time,
        observation: &Observation<'_>,
        findings: &mut Findings<'_>,
    ) {
        match observation {
            Observation::FrameReceived { from, frame: Frame::Submitted(reply), .. } => {
                self.count_core_time(now);
                if let (Ok((_, count)), Some(master)) = (reply.result, self.masters.get_mut(from)) {
                    master.accepted_tasks += u64::from(count);
                    master.waiting_since.get_or_insert(now);
                }
            }
            Observation::RunStarted { run: run_spec, .. } => {
                self.count_core_time(now);
                let cores_milli = u64::from(run_spec.resources.cores_milli);
                self.running.insert(run_spec.attempt, cores_milli);
                self.run_started(now, run_spec.attempt.key, cores_milli, findings);
            }
            Observation::RunEnded { attempt, .. } | Observation::RunKilled { attempt, .. } => {
                self.count_core_time(now);
                if let Some(cores_milli) = self.running.remove(attempt)
                    && let Some(master) = self.master_of(attempt.key)
                {
                    master.cores_milli -= cores_milli;
                }
            }
            _ => {}
        }
    }

    fn master_of(&mut self, key: TaskKey) -> Option<&mut MasterShare> {
        let mut masters = self.actors.masters.iter();
        let (actor, _) = masters.find(|(_, master_id)| *master_id == key.master)?;
        self.masters.get_mut(actor)
    }

    fn run_started(
        &mut self,
        now: Time,
        key: TaskKey,
        cores_milli: u64,
        findings: &mut Findings<'_>,
    ) {
        let wait_max = self.start_wait_max;
        let longest_so_far = self.longest_wait;
        let Some(master) = self.master_of(key) else {
            return;
        };
        master.cores_milli += cores_milli;
        master.started.insert(key);
        let wait = master.waiting_since.map_or(Span(0), |since| now.since(since));
        master.waiting_since = master.is_waiting().then_some(now);
        self.longest_wait = longest_so_far.max(wait);
        if wait > wait_max {
            let description =
                format!("master {} waited {wait} for a start; {wait_max} is the bound", key.master);
            findings.add("fairness", description, vec![key]);
        }
    }

    /// Adds the core time since the last change.
    fn count_core_time(&mut self, now: Time) {
        let elapsed = now.since(std::mem::replace(&mut self.counted_until, now));
        let waiting = self.masters.values().filter(|master| master.is_waiting());
        let (count, used) = waiting.fold((0, 0), |(count, used), master| {
            (count + 1, used + u128::from(master.cores_milli))
        });
        if count < 2 || used == 0 {
            return;
        }
        for master in self.masters.values_mut().filter(|master| master.is_waiting()) {
            master.core_time += u128::from(master.cores_milli) * u128::from(elapsed.0);
            master.fair_core_time += used * u128::from(elapsed.0) / count;
            master.contention += elapsed;
        }
    }
}

impl MasterShare {
    fn is_waiting(&self) -> bool {
        self.accepted_tasks > self.started.len() as u64
    }
}

/// Shorter periods of contention are not measured, because runs that had already started dominate
/// them.
const CONTENTION_MIN: Span = Span::secs(60);
/// The delay that links, disks and batching may add to a wait.
const START_SLACK: Span = Span::secs(5);
