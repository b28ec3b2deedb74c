//! Finds a master, and keeps a session with it.
//!
//! `find_master` turns a project's name into an address, by this host, a catalog, or the token of
//! `joined`. `client` is the session: it reconnects, follows a standby, and checks that the master
//! still knows the tasks that it has numbered. The other folders reach a master only through it.

pub mod address;
pub(crate) mod client;
pub mod find_master;
pub mod joined;
pub(crate) mod master_use;
pub mod status_json;
pub mod task_places;
pub(crate) mod user_credentials;
