//! Finds a master, and keeps a session with it.
//!
//! `find_master` resolves a project name to an address using the masters on this host, a catalog,
//! or the invitation token (see `joined`). `client` maintains the session: it reconnects, follows a
//! failover to the standby, and checks that the master still knows the tasks that it accepted. The
//! other modules reach a master only through `client`.

pub mod address;
pub(crate) mod client;
pub mod find_master;
pub mod joined;
pub(crate) mod master_use;
pub mod site_keys;
pub mod ssh_login;
pub mod status_json;
pub mod stopped_master;
pub mod task_places;
pub(crate) mod user_credentials;
