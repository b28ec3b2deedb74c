//! Counted resources: named resources, such as licences, that a worker or a project has in a
//! limited quantity.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Resources;
use crate::limits::{COUNTED_MAX, COUNTED_WORKERS_MAX, WORKERS_PER_SHAPE_MAX};
use crate::peer::is_name;

/// Maps resource names to amounts. Zero amounts are not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Counted(BTreeMap<String, u32>);

/// A kind of worker that has counted resources.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CountedWorker {
    /// The worker's ordinary resources, such as cores and memory.
    pub shape: Resources,
    pub counted: Counted,
}

impl Counted {
    /// The empty set of resources.
    pub const NONE: Counted = Counted(BTreeMap::new());

    /// Whether there are no resources.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the amount of a resource, or 0 if it is absent.
    pub fn get(&self, name: &str) -> u32 {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Sets the amount of a resource.
    pub fn set(&mut self, name: &str, amount: u32) {
        if amount == 0 {
            self.0.remove(name);
        } else {
            self.0.insert(name.to_owned(), amount);
        }
    }

    /// Returns the names with their amounts, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u32)> {
        self.0.iter().map(|(name, amount)| (name.as_str(), *amount))
    }

    /// Adds `other` multiplied by `times`, saturating.
    pub fn add(&mut self, other: &Counted, times: u32) {
        for (name, amount) in other.iter() {
            self.set(name, self.get(name).saturating_add(amount.saturating_mul(times)));
        }
    }

    /// Subtracts `other` multiplied by `times`, saturating at zero.
    pub fn subtract(&mut self, other: &Counted, times: u32) {
        for (name, amount) in other.iter() {
            self.set(name, self.get(name).saturating_sub(amount.saturating_mul(times)));
        }
    }

    /// Returns how many times these amounts fit into `total` minus `used`, or `u32::MAX` if they
    /// are empty.
    pub fn times_in_remaining(&self, used: &Counted, total: &Counted) -> u32 {
        let times = |(name, amount): (&str, u32)| {
            total.get(name).saturating_sub(used.get(name)) / amount.max(1)
        };
        self.iter().map(times).min().unwrap_or(u32::MAX)
    }

    /// Returns how many times these amounts fit into `total`, or `u32::MAX` if they are empty.
    pub fn times_in(&self, total: &Counted) -> u32 {
        self.times_in_remaining(&Counted::NONE, total)
    }

    /// Splits the amounts into the resources that `other` also has, and the rest.
    pub fn split_by(&self, other: &Counted) -> (Counted, Counted) {
        let (shared, rest) = self.0.clone().into_iter().partition(|(name, _)| other.get(name) > 0);
        (Counted(shared), Counted(rest))
    }

    /// Whether this is within the protocol's limits: at most [`COUNTED_MAX`] resources, each with a
    /// valid name and a nonzero amount.
    pub fn is_within(&self) -> bool {
        self.0.len() <= COUNTED_MAX && self.iter().all(|(name, amount)| is_name(name) && amount > 0)
    }
}

/// If a name occurs more than once, its last amount wins.
impl<S: AsRef<str>> FromIterator<(S, u32)> for Counted {
    fn from_iter<I: IntoIterator<Item = (S, u32)>>(amounts: I) -> Counted {
        let mut counted = Counted::NONE;
        for (name, amount) in amounts {
            counted.set(name.as_ref(), amount);
        }
        counted
    }
}

impl fmt::Display for Counted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let amounts = self.iter().map(|(name, amount)| format!("{name}={amount}"));
        f.write_str(&Vec::from_iter(amounts).join(" "))
    }
}

/// Returns whether a list of worker kinds and their counts is within the protocol's limits.
pub(crate) fn are_within(workers: &[(CountedWorker, u32)]) -> bool {
    let is_within = |(worker, count): &(CountedWorker, u32)| {
        worker.counted.is_within() && (1..=WORKERS_PER_SHAPE_MAX).contains(count)
    };
    workers.len() <= COUNTED_WORKERS_MAX && workers.iter().all(is_within)
}
