//! Measures how long each task attempt occupies a worker, for usage accounting. An attempt's "cost"
//! (`RunCost`) is the cores and GPUs that it occupies, and the person to charge.
//!
//! A result states its own run time. An attempt that is evicted, cancelled or lost has no result,
//! so its time is derived from the activity reports in which a worker lists what it runs.
//!
//! No time is charged twice. If a worker disconnects 60 s into an attempt, 60 s are charged. If it
//! reconnects and finishes the attempt at 100 s, only the other 40 s are charged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_proto::limits::{ACTIVITY_DELAY, METERED_RUN_MIN, RESERVE_LIFETIME, RESULTS_HELD_MAX};
use muster_proto::logs::site_task::SiteTask;
use muster_proto::outcome::{AttemptEnd, Failure};
use muster_proto::usage::RunCost;
use muster_proto::wire::WorkerActivity;
use muster_proto::{AttemptId, Peer, Span, TaskKey, Time};

/// Tracks the attempts that run on directly connected workers.
///
/// Each charge is returned as a `SiteTask`, an entry for the site's task log. Its project, site and
/// command are left empty.
#[derive(Debug, Default)]
pub struct Meter {
    /// The time that it takes to notice that a worker has died.
    link_timeout: Span,
    workers: BTreeMap<Peer, BTreeMap<TaskKey, MeteredAttempt>>,
    /// The recently charged results, as `(attempt, run time)`. Prevents double charging when a
    /// worker resends an unacknowledged result.
    charged_results: BTreeSet<(AttemptId, Span)>,
    /// The entries of `charged_results`, oldest first.
    charged_order: VecDeque<(AttemptId, Span)>,
}

/// The measurements of one attempt on one worker.
#[derive(Debug)]
struct MeteredAttempt {
    cost: RunCost,
    state: RunState,
    /// The run time at `reported_at`.
    run_time: Span,
    reported_at: Time,
    charged_time: Span,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunState {
    Running,
    Disconnected,
    /// The attempt has left its slot, and its result may follow.
    Ended,
}

/// A running attempt, with the run time that has not been charged yet.
#[derive(Clone, Copy, Debug)]
pub struct UnchargedRun<'a> {
    pub key: TaskKey,
    pub cost: &'a RunCost,
    pub time: Span,
}

impl Meter {
    /// Creates a meter for links that time out after `link_timeout`.
    pub fn new(link_timeout: Span) -> Meter {
        Meter { link_timeout, ..Meter::default() }
    }

    /// Applies a worker's activity report, and charges the attempts that are no longer listed.
    ///
    /// The report lists an attempt in `tasks` while it runs, and in `costs` until its result is
    /// acknowledged. `cost_of` supplies a cost that did not fit into the report.
    pub fn note_activity(
        &mut self,
        now: Time,
        worker: &Peer,
        activity: &WorkerActivity,
        cost_of: impl Fn(TaskKey) -> Option<RunCost>,
    ) -> Vec<SiteTask> {
        let mut costs = BTreeMap::from_iter(activity.costs.iter().cloned());
        let attempts = self.workers.entry(worker.clone()).or_default();
        let mut previous_attempts = std::mem::take(attempts);
        for task in &activity.tasks {
            let Some(run_time) = task.run_time else {
                continue;
            };
            let Some(cost) = costs.remove(&task.key).or_else(|| cost_of(task.key)) else {
                continue;
            };
            let mut metered = MeteredAttempt {
                state: RunState::Running,
                run_time,
                ..MeteredAttempt::ended(now, RunCost { cores_milli: task.cores_milli, ..cost })
            };
            // If the task was running before and its run time has not gone backwards, this is still
            // the same attempt. Carry over the time that is already charged.
            if let Some(previous) = previous_attempts.get(&task.key)
                && previous.state != RunState::Ended
                && previous.run_time <= run_time
            {
                metered.charged_time = previous.charged_time;
                previous_attempts.remove(&task.key);
            }
            attempts.insert(task.key, metered);
        }
        let mut charges = Vec::new();
        for (key, mut metered) in previous_attempts {
            charges.extend(metered.charge_interrupted(now, ACTIVITY_DELAY, key, worker));
            // The attempt has ended, but its result may still arrive and must not be charged in
            // full again. So keep the attempt until the next report, and for as long as it is in
            // `activity.costs`.
            if std::mem::replace(&mut metered.state, RunState::Ended) != RunState::Ended
                || costs.contains_key(&key)
            {
                attempts.entry(key).or_insert(metered);
            }
        }
        // The remaining costs belong to attempts that are not running. Keep them for `note_end`.
        for (key, cost) in costs {
            attempts.entry(key).or_insert_with(|| MeteredAttempt::ended(now, cost));
        }
        charges
    }

    /// Charges an attempt that has ended. `lease_cost` is the cost to use if no activity report has
    /// listed the attempt. Pass `None` if the worker no longer holds the task's lease.
    pub fn note_end(
        &mut self,
        now: Time,
        worker: &Peer,
        attempt: AttemptId,
        end: &AttemptEnd,
        lease_cost: Option<RunCost>,
    ) -> Option<SiteTask> {
        // Ignore a resent result, which was charged when it first arrived.
        if let AttemptEnd::Ran(ran) = end
            && self.check_and_record_duplicate(attempt, ran.measured.wall)
            && lease_cost.is_none()
        {
            return None;
        }
        let metered =
            self.workers.get_mut(worker).and_then(|attempts| attempts.remove(&attempt.key));
        let mut metered = metered.or_else(|| Some(MeteredAttempt::ended(now, lease_cost?)))?;
        let AttemptEnd::Ran(ran) = end else {
            return metered.charge_interrupted(now, Span::ZERO, attempt.key, worker);
        };
        Some(SiteTask {
            is_done: ran.result.is_ok(),
            is_interrupted: ran.interruption.is_some() && ran.is_interrupted(),
            is_cancelled: ran.result == Err(Failure::Cancelled),
            cpu: ran.measured.cpu,
            memory_bytes: ran.measured.rss_bytes_max,
            ..metered.charge(ran.measured.wall, attempt.key, worker)
        })
    }

    /// Charges the attempts of a worker whose link is lost.
    pub fn disconnect(&mut self, now: Time, worker: &Peer) -> Vec<SiteTask> {
        let mut charges = Vec::new();
        for (key, metered) in self
            .workers
            .get_mut(worker)
            .into_iter()
            .flatten()
            .filter(|(_, metered)| metered.state == RunState::Running)
        {
            charges.extend(metered.charge_interrupted(now, self.link_timeout, *key, worker));
            (metered.state, metered.reported_at) = (RunState::Disconnected, now);
        }
        // Forget a worker once none of its attempts has run for a long time (`RESERVE_LIFETIME`).
        let may_report = |metered: &MeteredAttempt| {
            metered.state == RunState::Running || now.since(metered.reported_at) < RESERVE_LIFETIME
        };
        self.workers.retain(|_, attempts| attempts.values().any(may_report));
        charges
    }

    /// Returns the running attempts, each with its cost and its uncharged run time.
    pub fn running(&self, now: Time) -> impl Iterator<Item = UnchargedRun<'_>> {
        let running = self
            .workers
            .values()
            .flatten()
            .filter(|(_, metered)| metered.state == RunState::Running);
        running.map(move |(key, metered)| UnchargedRun {
            key: *key,
            cost: &metered.cost,
            time: metered.run_time + now.since(metered.reported_at) - metered.charged_time,
        })
    }

    /// Remembers a result, and returns whether it was seen before. Very short attempts are not
    /// remembered.
    fn check_and_record_duplicate(&mut self, attempt: AttemptId, wall: Span) -> bool {
        if wall < METERED_RUN_MIN {
            return false;
        }
        if !self.charged_results.insert((attempt, wall)) {
            return true;
        }
        self.charged_order.push_back((attempt, wall));
        if self.charged_order.len() > RESULTS_HELD_MAX
            && let Some(oldest) = self.charged_order.pop_front()
        {
            self.charged_results.remove(&oldest);
        }
        false
    }
}

impl MeteredAttempt {
    fn ended(now: Time, cost: RunCost) -> MeteredAttempt {
        MeteredAttempt {
            cost,
            state: RunState::Ended,
            run_time: Span::ZERO,
            reported_at: now,
            charged_time: Span::ZERO,
        }
    }

    /// Charges an attempt that stopped without a result `delay` ago. Returns `None` if the attempt
    /// was not running.
    fn charge_interrupted(
        &mut self,
        now: Time,
        delay: Span,
        key: TaskKey,
        worker: &Peer,
    ) -> Option<SiteTask> {
        let run_time = self.run_time + (now.since(self.reported_at) - delay);
        (self.state == RunState::Running).then(|| self.charge(run_time, key, worker))
    }

    /// Charges the part of `run_time` that is not charged yet. The entry is marked as interrupted,
    /// which `note_end` overrides if there is a result.
    fn charge(&mut self, run_time: Span, key: TaskKey, worker: &Peer) -> SiteTask {
        let wall = run_time - self.charged_time;
        self.charged_time += wall;
        SiteTask {
            master: Some(key.master),
            task: key.task,
            person: self.cost.person.clone(),
            host: worker.name.clone(),
            wall,
            cores_milli: self.cost.cores_milli,
            gpus_milli: self.cost.gpus_milli,
            is_interrupted: true,
            ..SiteTask::default()
        }
    }
}
