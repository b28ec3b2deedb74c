//! Tests of crashes, partitions, failover, backups and stored states.

pub mod backups;
pub mod crashes;
pub mod elections;
pub mod fencing;
pub mod partition;
pub mod reserves;
pub mod restores;
pub mod standby;
pub mod stored_states;
