//! Tests of what the commands compute, compared with bash and other tools.

pub mod arguments;
pub mod as_typed;
pub mod coming_from;
pub mod contracts;
pub mod ensembles;
pub mod like_bash;
pub mod like_parallel;
pub mod manual;
pub mod same_as_here;
pub mod saved_files;
pub mod size_limits;
