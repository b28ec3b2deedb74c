//! The catalog service and its clients.
//!
//! [`replica`] runs one replica: its links, clients and journal. [`CatalogClient`] sends requests
//! to any replica and follows the leader. Built on a client, [`register`] keeps a name registered,
//! and [`watch`] keeps a list of registered items up to date, also while the catalog is unreachable
//! (C8). [`gateway`] serves the list over HTTP.
//!
//! The directory and its replication are in `muster-catalog`.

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
