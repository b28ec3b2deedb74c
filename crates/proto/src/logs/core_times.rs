//! Sums up core time for each submitter.

use std::collections::BTreeMap;

use crate::Span;
use crate::served_people::OWNER;

/// Total core time by submitter name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CoreTimes(BTreeMap<String, Span>);

impl CoreTimes {
    /// Adds a finished task that ran for `wall` on `cores_milli` thousandths of a core. A
    /// `cores_milli` of 0 counts as one core, because a log may lack the cores.
    pub fn add(&mut self, submitter: Option<&str>, cores_milli: u32, wall: Span) {
        let cores_milli = if cores_milli == 0 { 1_000 } else { cores_milli };
        let time = u128::from(wall.0) * u128::from(cores_milli) / 1_000;
        self.add_time(submitter.unwrap_or(OWNER), Span(time.try_into().unwrap_or(u64::MAX)));
    }

    /// Adds all totals from `other`.
    pub fn merge(&mut self, other: &CoreTimes) {
        other.iter().for_each(|(name, time)| self.add_time(name, time));
    }

    /// Returns each person's name and core time.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Span)> {
        self.0.iter().map(|(name, time)| (name.as_str(), *time))
    }

    /// Returns one person's core time.
    pub fn of(&self, name: &str) -> Span {
        self.0.get(name).copied().unwrap_or_default()
    }

    /// Adds to one person's core time.
    pub fn add_time(&mut self, name: &str, time: Span) {
        if let Some(sum) = self.0.get_mut(name) {
            sum.0 = sum.0.saturating_add(time.0);
        } else {
            self.0.insert(name.to_owned(), time);
        }
    }
}
