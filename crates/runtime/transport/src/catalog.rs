//! The client of the catalog.
//!
//! [`CatalogClient`] sends requests to any replica and follows the leader. The replicas themselves
//! run in `muster-node`.

pub mod addresses;
pub mod client;
pub mod connection;
pub mod find_project;
pub mod seen_members;
pub mod tunnelled;

pub use client::{CatalogClient, CatalogError};
