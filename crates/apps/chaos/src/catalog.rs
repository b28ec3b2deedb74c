//! A separate simulation for chaos-testing the Raft-replicated catalog.
//!
//! The catalog's state machine has a different input type than masters, foremen and workers. It
//! therefore does not run in [`world`](muster_sim::world), but in a smaller simulation with hosts,
//! disks, ordered links, clients and an operator.
//!
//! [`chaos`] generates the simulation from a seed. [`linear`] checks that the clients' calls on
//! each key are linearizable. The simulation itself checks that each Raft term has at most one
//! leader, and that replicas have the same state at the same log position.

pub mod chaos;
pub mod clients;
pub mod conditions;
pub mod event;
pub mod geography;
pub mod linear;
pub mod operator;
pub mod world;
