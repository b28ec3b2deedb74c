//! Tasks that wait for workers, as pools learn them.

use serde::{Deserialize, Serialize};

use crate::limits::{DRAINS_MAX, FEATURES_BYTES_MAX, HOST_BYTES_MAX, SHAPES_MAX};
use crate::resources::Resources;
use crate::tagged_fields;
use crate::time::Span;

/// The number of workers that the pools of a user or foreman can still start. The reply is [`Demand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolCapacity {
    /// Workers, those on their way included.
    pub workers: u32,
}

/// The tasks for which the receiver may start workers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Demand {
    /// Each kind of task.
    pub tasks: Vec<WaitingTasks>,
    /// Hosts from which users keep their tasks away at present.
    pub drained: Vec<String>,
}

tagged_fields!(Demand {
    fixed: [tasks, drained],
    required: [],
    ignorable: [],
});

/// Tasks without a worker that need the same.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingTasks {
    /// The resources that each occupies.
    pub resources: Resources,
    /// The time that each takes, as far as is known.
    pub span: Span,
    /// Their number.
    pub count: u64,
    /// The features that each needs, as they are written.
    pub features: String,
}

tagged_fields!(WaitingTasks {
    fixed: [resources, span, count, features],
    required: [],
    ignorable: [],
});

impl Demand {
    pub(super) fn is_within(&self) -> bool {
        let is_name =
            |name: &String| name.len() <= HOST_BYTES_MAX && !name.contains(char::is_control);
        self.tasks.len() <= SHAPES_MAX
            && self.drained.len() <= DRAINS_MAX
            && self.drained.iter().all(is_name)
            && { self.tasks.iter() }.all(|tasks| tasks.features.len() <= FEATURES_BYTES_MAX)
    }
}
