//! Answers to questions: status, lists of tasks, explanations and the demand for workers.
//!
//! It owns the recent history of tasks and the samples of the load. It may read all state, but
//! records no event and changes no task's stage.
//!
//! Each step of a task adds to its `history`, which `explain` shows. Its submit and its end go to
//! the `event_log`. `task_list` joins that log with the open tasks. `task_states` answers from the
//! durable state alone, because exit codes depend on it. `status` also relays live output.

pub(crate) mod demand;
pub(crate) mod event_log;
pub(crate) mod explain;
pub(crate) mod history;
pub(crate) mod inspect;
pub(crate) mod load_samples;
pub(crate) mod phases;
pub(crate) mod status;
pub(crate) mod task_list;
pub(crate) mod task_states;
