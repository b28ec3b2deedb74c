//! What this computer keeps between commands, below the directories of `dirs`.

pub mod dirs;
pub mod left_results;
pub mod running_runs;
pub mod signer;
pub mod submitted_tasks;
