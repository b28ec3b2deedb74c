//! Measures how much time a simulation loses while a master is down or suspended.

use muster_proto::{Span, Time};

use super::core_microseconds;

/// The periods in which any master is absent, and the work that continued in them.
#[derive(Debug, Default)]
pub(super) struct Absences {
    /// The start and end of each period, in order and without overlaps.
    periods: Vec<(Time, Time)>,
    /// The core time that runs used within the periods.
    run_core_us: u128,
}

impl Absences {
    /// Adds a period, which must not start before an earlier one.
    pub fn add(&mut self, from: Time, until: Time) {
        match self.periods.last_mut() {
            Some((_, last_end)) if from <= *last_end => *last_end = until.max(*last_end),
            Some(_) | None => self.periods.push((from, until)),
        }
    }

    /// Adds a run that has just ended.
    pub fn add_run(&mut self, from: Time, until: Time, cores_milli: u32) {
        self.run_core_us += core_microseconds(cores_milli, self.time_within(from, until));
    }

    /// Returns the seconds that the absences between `from` and `until` have cost: their length,
    /// minus the time that their work would have taken at the pace of the remaining time.
    /// `all_core_us` is the core time of all runs.
    pub fn lost_seconds(&self, from: Time, until: Time, all_core_us: u128) -> f64 {
        let absent_s = self.time_within(from, until).as_secs_f64();
        let present_s = until.since(from).as_secs_f64() - absent_s;
        let present_core_us = all_core_us.saturating_sub(self.run_core_us).max(1);
        absent_s - present_s * self.run_core_us as f64 / present_core_us as f64
    }

    fn time_within(&self, from: Time, until: Time) -> Span {
        let recent = self.periods.iter().rev().take_while(|(_, end)| *end > from);
        Span(recent.map(|(start, end)| until.min(*end).since(from.max(*start)).0).sum())
    }
}
