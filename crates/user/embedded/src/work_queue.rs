//! Implements the API of the Work Queue library on top of a Muster queue, for existing applications
//! in C, Perl and Python. The language bindings only convert values.
//!
//! | job | start at |
//! |---|---|
//! | submit, wait, cancel | [`Manager`] |
//! | what a task and its files become | [`TaskSpec`] |
//! | resources and policies of categories | [`Settings`] |
//! | result codes and measurements | [`TaskReport`] |
//! | statistics, and their log | [`Stats`] |
//! | calls that have no effect here | [`limitation`] |

mod fixed_inputs;
mod limitations;
mod listener;
mod logs;
mod manager;
mod open_inputs;
mod password;
mod result;
mod settings;
mod stats;
mod status;
mod task_spec;
mod task_table;

pub use limitations::limitation;
pub use listener::{ListenerChange, project_name};
pub use manager::{Manager, SharedManager, Waited};
pub use password::{InvalidPassword, keys_of_password};
pub use result::{TaskReport, result_name};
pub use settings::{Amounts, Bound, Settings};
pub use stats::{Stats, StatsScope};
pub use task_spec::{FileSpec, ServerCall, TaskFile, TaskSpec, remote_name};
