//! What this computer keeps between commands, below the directories of `dirs`.

pub mod comparison;
pub mod deliveries;
pub mod dirs;
pub mod earlier_runs;
pub mod left_results;
pub mod recorded_tasks;
pub mod run_record;
pub mod running_runs;
pub mod signer;
pub mod stream_store;
pub mod submitted_tasks;
