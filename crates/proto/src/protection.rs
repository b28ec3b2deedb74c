//! The mechanisms by which workers stop invited people's tasks from reading private keys and
//! Muster's state (guarantee P8). An invited person is someone whom the owner allows to submit
//! tasks. These tasks run under the worker's Unix account.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// How a worker restricts a task's file access.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Protection {
    /// Tasks can reach every file that the worker's account can.
    None,
    /// Landlock denies keys and state to the tasks of invited people.
    Landlock,
    /// A mount namespace hides keys and state from the tasks of invited people.
    Namespace,
    /// Every task can access only its sandbox, system directories and explicitly allowed paths.
    Confined,
}

/// Pairs of a protection and the number of workers that use it, sorted by protection.
pub type ProtectionCounts = Vec<(Protection, u32)>;

impl Protection {
    /// The number of variants.
    pub const COUNT: usize = 4;

    /// Returns the protection's name in JSON and in options.
    pub fn as_str(self) -> &'static str {
        match self {
            Protection::None => "none",
            Protection::Landlock => "landlock",
            Protection::Namespace => "namespace",
            Protection::Confined => "confined",
        }
    }

    /// Describes what this protection means for the tasks of a worker.
    pub fn describe(self) -> &'static str {
        match self {
            Protection::None => "all tasks can read the keys of the worker's account",
            Protection::Landlock => {
                "Landlock denies keys to invited people's tasks, except in images"
            }
            Protection::Namespace => "a mount namespace hides keys from invited people's tasks",
            Protection::Confined => "all tasks are confined",
        }
    }

    /// Sums the worker counts for each kind of protection.
    pub fn sum<'a>(counts: impl IntoIterator<Item = &'a (Protection, u32)>) -> ProtectionCounts {
        let mut sums: BTreeMap<Protection, u32> = BTreeMap::new();
        for (protection, count) in counts {
            let sum = sums.entry(*protection).or_default();
            *sum = sum.saturating_add(*count);
        }
        sums.into_iter().collect()
    }
}
