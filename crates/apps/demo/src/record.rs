//! Collects worker counts, task run times and events while the demo runs, for its final report.

use std::collections::BTreeMap;

use muster_proto::outcome::RunResult;
use muster_proto::wire::StatusReply;
use muster_proto::{Role, Time};
use muster_workflow::replica_exchange::{Exchange, Statistics};

use crate::timeline::{Event, Site, Timeline};

/// The observations, with times in seconds since the start.
#[derive(Debug)]
pub struct Record {
    workers_expected: u32,
    workers_connected: u32,
    sites: BTreeMap<String, Site>,
    /// The time at which each worker finished its last task.
    idle_since: BTreeMap<String, f64>,
    first_submit: Option<f64>,
    last_result: f64,
    end: f64,
    events: Vec<Event>,
    /// How folded the protein is at each temperature. See `add_contacts`.
    contacts: Vec<Statistics>,
    /// The wall-clock run times of tasks.
    walls: Statistics,
    failures: Vec<String>,
    status: StatusReply,
    /// The counters from before the master's latest restart.
    earlier_counts: Counted,
    restarts: u32,
}

/// Counters that start again from zero when the master restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    /// Attempts assigned.
    pub attempts: u64,
    /// Attempts lost, by cause.
    pub losses: BTreeMap<String, u64>,
}

impl Counted {
    /// Returns the number of lost attempts.
    pub fn lost(&self) -> u64 {
        self.losses.values().sum()
    }

    fn add(&mut self, status: &StatusReply) {
        self.attempts += status.tasks.attempts;
        for (cause, count) in &status.losses {
            *self.losses.entry(cause.clone()).or_default() += count;
        }
    }
}

impl Record {
    /// Creates an empty record for a run that expects `workers` workers.
    pub fn new(exchange: &Exchange, workers: u32) -> Record {
        Record {
            workers_expected: workers,
            workers_connected: 0,
            sites: BTreeMap::new(),
            idle_since: BTreeMap::new(),
            first_submit: None,
            last_result: 0.0,
            end: 0.0,
            events: Vec::new(),
            contacts: vec![Statistics::default(); exchange.replicas().len()],
            walls: Statistics::default(),
            failures: Vec::new(),
            status: StatusReply::default(),
            earlier_counts: Counted::default(),
            restarts: 0,
        }
    }

    /// Records an event for the timeline.
    pub fn add_event(&mut self, now: Time, description: impl Into<String>) {
        if self.events.len() < EVENTS_MAX {
            self.events.push(Event { at_s: seconds(now), description: description.into() });
        }
    }

    /// Records the time of the first submit. Later calls have no effect.
    pub fn submitted(&mut self, now: Time) {
        if self.first_submit.is_none() {
            self.first_submit = Some(seconds(now));
            self.add_event(now, "first tasks submitted");
        }
    }

    /// Updates the worker counts, restarts and lost attempts from the master's status.
    pub fn add_status(&mut self, now: Time, status: StatusReply) {
        let time_s = seconds(now);
        // The epoch changes when the master restarts. It is 0 until the first status arrives.
        if self.status.epoch != 0 && self.status.epoch != status.epoch {
            self.earlier_counts.add(&self.status);
            self.status = StatusReply::default();
            self.restarts += 1;
            self.add_event(now, "the master is back");
        }
        let mut slots: BTreeMap<&str, u32> =
            self.sites.keys().map(|name| (name.as_str(), 0)).collect();
        for link in status.links.iter().filter(|link| link.peer.role == Role::Foreman) {
            *slots.entry(&link.peer.site).or_default() += link.slots;
        }
        let connected: u32 = slots.values().sum();
        let slots: Vec<(String, u32)> =
            slots.into_iter().map(|(name, count)| (name.to_owned(), count)).collect();
        for (name, count) in slots {
            let site = self.site(&name);
            if site.workers.last().map_or(0, |(_, before)| *before) != count {
                site.workers.push((time_s, count));
            }
        }
        if connected != self.workers_connected {
            self.workers_changed(now, connected);
        }
        let lost_before = self.counted().lost();
        self.status = status;
        match self.counted().lost().saturating_sub(lost_before) {
            0 => {}
            1 => self.add_event(now, "an attempt was lost; another follows"),
            count => self.add_event(now, format!("{count} attempts were lost; others follow")),
        }
    }

    /// Records a change in the number of workers. During start-up, the only event is the moment
    /// when all workers are connected.
    fn workers_changed(&mut self, now: Time, connected: u32) {
        let expected = self.workers_expected;
        let has_started_up =
            self.events.iter().any(|event| event.description.starts_with(ALL_CONNECTED_PREFIX));
        match (has_started_up, connected == expected) {
            (false, true) => self
                .add_event(now, format!("{ALL_CONNECTED_PREFIX} {expected} workers are connected")),
            (true, true) => self.add_event(now, format!("again {expected} workers")),
            (true, false) => {
                self.add_event(now, format!("{connected} of {expected} workers connected"))
            }
            (false, false) => {}
        }
        self.workers_connected = connected;
    }

    pub fn add_result(&mut self, now: Time, site: &str, result: &RunResult) {
        let time_s = seconds(now);
        let wall = result.measured.wall.as_secs_f64();
        let worker = format!("{site}/{}", result.worker);
        // The start time is inferred from when the result arrived. Clamp it, so that a delayed
        // result does not overlap the worker's previous task.
        let previous_end = self.idle_since.insert(worker, time_s).unwrap_or(0.0);
        if self.walls.count() == 0 {
            self.add_event(now, "first result");
        }
        self.walls.add(wall);
        self.last_result = time_s;
        self.site(site).runs.push(((time_s - wall).max(previous_end), time_s));
    }

    pub fn add_failure(&mut self, message: String) {
        self.failures.push(message);
    }

    /// Records how folded the protein is at the temperature with index `rung`. `fraction` is the
    /// share of the folded structure's residue contacts (native contacts) that are present.
    pub fn add_contacts(&mut self, rung: usize, fraction: f64) {
        self.contacts[rung].add(fraction);
    }

    /// Records the end of the run.
    pub fn finish(&mut self, now: Time) {
        self.end = seconds(now);
    }

    fn site(&mut self, name: &str) -> &mut Site {
        self.sites
            .entry(name.to_owned())
            .or_insert_with(|| Site { name: name.to_owned(), ..Site::default() })
    }

    /// Iterates over the sites by name.
    pub fn sites(&self) -> impl Iterator<Item = &Site> {
        self.sites.values()
    }

    /// Returns the number of results.
    pub fn received(&self) -> u32 {
        self.walls.count()
    }

    /// Returns the wall-clock run times of tasks in seconds.
    pub fn walls(&self) -> &Statistics {
        &self.walls
    }

    /// Returns the fraction of native contacts at each rung since equilibration.
    pub fn contacts_by_rung(&self) -> &[Statistics] {
        &self.contacts
    }

    /// Returns a sentence for each failed task.
    pub fn failures(&self) -> &[String] {
        &self.failures
    }

    pub fn last_status(&self) -> &StatusReply {
        &self.status
    }

    /// Returns the counters summed over all restarts of the master.
    pub fn counted(&self) -> Counted {
        let mut counted = self.earlier_counts.clone();
        counted.add(&self.status);
        counted
    }

    /// Returns the number of restarts of the master.
    pub fn restarts(&self) -> u32 {
        self.restarts
    }

    /// Returns the seconds from the first submit to the last result.
    pub fn makespan(&self) -> f64 {
        (self.last_result - self.first_submit.unwrap_or(0.0)).max(0.0)
    }

    /// Returns the seconds from the start to the end.
    pub fn seconds(&self) -> f64 {
        self.end
    }

    /// Returns the data of the timeline.
    pub fn timeline(&self) -> Timeline {
        Timeline {
            end_s: self.last_result.max(self.events.last().map_or(0.0, |event| event.at_s)),
            sites: self.sites.values().cloned().collect(),
            events: self.events.clone(),
        }
    }
}

fn seconds(now: Time) -> f64 {
    now.since(Time(0)).as_secs_f64()
}

const ALL_CONNECTED_PREFIX: &str = "all";

/// Maximum number of timeline events, so that their labels fit above the chart.
const EVENTS_MAX: usize = 26;

#[cfg(test)]
mod tests;
