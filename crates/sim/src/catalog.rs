//! A separate simulation for chaos-testing the Raft-replicated catalog.
//!
//! The catalog's state machine takes different inputs from masters, foremen and workers, so it runs
//! in a smaller simulation than [`world`](crate::world), with hosts, disks, ordered links, clients
//! and an operator. [`chaos`] generates the simulation from a seed. [`linear`] checks the clients'
//! histories for each key. The simulation itself checks that each term has one leader and that each
//! log position has one state.

pub mod chaos;
pub mod clients;
pub mod conditions;
pub mod event;
pub mod geography;
pub mod linear;
pub mod operator;
pub mod world;
