//! Tasks that wait for other tasks, or for their outputs.
//!
//! This module owns the lists of waiting tasks. It reads outcomes and the lineage from the durable
//! state, records the inputs that tasks receive, and asks `attempts` for leases ahead.
//!
//! A task waits in `dependents` until its predecessors have ended, and `made_inputs` finds its
//! files among their outputs. If one site holds the open predecessors, `leases_ahead` sends the
//! task there early. A task whose input is at another site waits in `awaited_outputs`. If that
//! input is lost, `recompute` reruns the task that produced it.

pub(crate) mod awaited_outputs;
pub(crate) mod dependents;
pub(crate) mod leases_ahead;
pub(crate) mod made_inputs;
pub(crate) mod recompute;

use crate::chains::awaited_outputs::AwaitedOutputs;
use crate::chains::dependents::Dependents;

/// The in-memory state of the tasks that wait for other tasks or their outputs.
#[derive(Debug)]
pub(crate) struct Chains {
    pub dependents: Dependents,
    pub awaited_outputs: AwaitedOutputs,
}
