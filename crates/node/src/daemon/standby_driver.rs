//! Mirrors a master's state to a standby, and writes backups in the same format: a stream of items
//! such as journal records and file contents. This module performs the IO; the state machines in
//! `muster-standby` make the decisions.
//!
//! ```text
//! event loop ──> MirrorFeed ──> sender ──items──> state_writer ──> the standby's directory
//!                    ^             └──────items──> a backup's file ──> state_writer
//!                  limit
//!                    └── primary <──progress── follower
//! ```
//!
//! The modules `primary` and `standby` drive the state machines of the two masters. The standby
//! reports its progress, for example "I have stored the journal up to record 90". While the standby
//! is in sync, `primary` then sets the limit to 90, and the event loop acknowledges no later
//! record.
//!
//! `requests` is the primary's end of a replication connection, and `follower` is the standby's
//! end. Items are read and written by blocking code, which `pipe` connects to the asynchronous
//! streams.

pub mod backup;
pub(super) mod copy_role;
mod follower;
mod items;
mod log_tail;
mod mirror_dir;
mod pipe;
pub(super) mod primary;
mod primary_record;
mod requests;
mod sender;
mod settings;
pub(super) mod standby;
mod state_writer;

use std::time::Duration;

const HEARTBEAT_INTERVAL: Duration = Duration::from_micros(muster_standby::HEARTBEAT_INTERVAL.0);
