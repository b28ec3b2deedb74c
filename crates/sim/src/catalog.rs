//! Chaos tests of the catalog, in a simulation of their own.
//!
//! The catalog's state machine has other inputs than those of masters, foremen and workers, so it
//! has a smaller world than [`world`](crate::world): hosts with disks, ordered links, clients and
//! an operator. [`chaos`] generates all of it from a seed. [`linear`] checks the histories of the
//! clients, key by key. The world itself checks that each term has one leader and each log position
//! one state.

pub mod chaos;
pub mod clients;
pub mod conditions;
pub mod event;
pub mod geography;
pub mod linear;
pub mod operator;
pub mod world;
