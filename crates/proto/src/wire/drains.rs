//! Drain windows: periods during which tasks are kept off a host or site.

use serde::{Deserialize, Serialize};

use crate::ids::MasterId;
use crate::limits::{DRAINS_MAX, HOST_BYTES_MAX};

/// Changes the drain windows that keep a master's tasks off hosts or sites. A user sends a change
/// to the master, which replies with all its windows and informs its foremen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drains {
    /// The master whose tasks are affected. Ignored in a user's request.
    pub master: MasterId,
    /// How to apply `windows`.
    pub change: DrainChange,
    /// The windows to set, add or remove.
    pub windows: Vec<DrainWindow>,
}

/// How a frame changes the set of drain windows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrainChange {
    /// Replaces all windows.
    All,
    /// Adds the windows, replacing existing windows with the same names.
    Add,
    /// Removes the windows with these names, or all windows if the list is empty.
    Remove,
}

/// A period in which no task starts on a host or site. Before the period, a task starts only if it
/// will finish in time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DrainWindow {
    /// A host, a worker or a site.
    pub name: String,
    /// When the drain begins, in milliseconds since 1970.
    pub begins_ms: u64,
    /// When the drain ends; `u64::MAX` if it lasts until a user removes it.
    pub ends_ms: u64,
}

impl Drains {
    /// Whether a received frame is within the protocol's limits.
    pub(super) fn is_within_limits(&self) -> bool {
        let has_valid_name = |window: &DrainWindow| {
            let name = &window.name;
            name.len() <= HOST_BYTES_MAX && !name.contains(char::is_control)
        };
        self.windows.len() <= DRAINS_MAX && self.windows.iter().all(has_valid_name)
    }

    /// Applies the change to the current `windows`.
    pub fn apply_to(&self, windows: &mut Vec<DrainWindow>) {
        let names = || self.windows.iter().map(|window| &window.name);
        match self.change {
            DrainChange::All => windows.clone_from(&self.windows),
            DrainChange::Remove if self.windows.is_empty() => windows.clear(),
            DrainChange::Remove => {
                windows.retain(|existing| !names().any(|name| *name == existing.name))
            }
            DrainChange::Add => {
                windows.retain(|existing| !names().any(|name| *name == existing.name));
                windows.extend(self.windows.iter().cloned());
                let excess = windows.len().saturating_sub(DRAINS_MAX);
                windows.drain(..excess);
            }
        }
    }
}
