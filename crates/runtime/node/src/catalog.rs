//! The catalog, a replicated name service through which sites find masters.
//!
//! [`replica`] runs one replica: its links, clients and journal. Two modules build on the client in
//! [`muster_transport::catalog`]: [`register`] keeps a
//! name registered, and [`watch`] maintains a local list of registered items. The list stays
//! available while the catalog is unreachable, so running work is unaffected. [`gateway`] serves
//! the catalog's entries over HTTP.
//!
//! The catalog's data and its Raft replication are implemented in the `muster-catalog` crate.

pub mod gateway;
mod links;
pub(crate) mod moved_replica;
mod name_pattern;
pub mod own_addresses;
pub mod register;
pub mod replica;
pub mod watch;

pub use name_pattern::{InvalidNamePattern, NamePattern};
