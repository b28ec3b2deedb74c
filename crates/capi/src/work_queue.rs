//! Implements `work_queue.h`, so that Work Queue applications can run on Muster. Names, constants
//! and the order of fields and arguments match Work Queue 7.

mod constants;
mod lists;
mod messages;
mod queue;
mod refused;
mod resources;
mod settings;
mod stats;
mod task;
mod task_files;
mod task_struct;
