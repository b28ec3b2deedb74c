//! The catalog, a replicated name service through which sites find masters, and its clients.
//!
//! [`replica`] runs one replica: its links, clients and journal. [`CatalogClient`] sends requests
//! to any replica and follows the leader. Two modules build on the client: [`register`] keeps a
//! name registered, and [`watch`] maintains a local list of registered items. The list stays
//! available while the catalog is unreachable, so running work is unaffected. [`gateway`] serves
//! the catalog's entries over HTTP.
//!
//! The catalog's data and its Raft replication are implemented in the `muster-catalog` crate.

pub mod addresses;
pub mod client;
pub(crate) mod command_version;
mod connection;
pub mod find_project;
pub mod gateway;
mod links;
pub(crate) mod moved_replica;
mod name_pattern;
pub mod own_addresses;
pub mod register;
pub mod replica;
mod seen_members;
mod tunnelled;
pub mod watch;

pub use client::{CatalogClient, CatalogError};
pub use name_pattern::{InvalidNamePattern, NamePattern};
