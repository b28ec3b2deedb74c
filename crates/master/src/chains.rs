//! Task dependencies: tracks tasks that wait for other tasks or for their outputs.
//!
//! This module owns the lists of waiting tasks. From the durable state it reads outcomes and the
//! lineage (which task produced which file). It journals the inputs that tasks receive from their
//! predecessors.
//!
//! A task waits in `dependents` until its predecessors have finished, and `made_inputs` then finds
//! its inputs among their outputs. If one site holds all its unfinished predecessors,
//! `leases_ahead` sends the task there early. A task whose input is at an unavailable site waits in
//! `awaited_outputs`. If that input is lost, `recompute` reruns the task that produced it.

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
