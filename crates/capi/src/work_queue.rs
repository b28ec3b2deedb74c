//! The interface `work_queue.h`. Names, numbers and the order of fields and arguments are those of Work Queue 7.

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
