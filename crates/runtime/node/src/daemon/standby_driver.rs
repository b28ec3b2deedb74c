//! Mirrors a master's state to a standby, and writes backups in the same format: a stream of items
//! such as journal records and file contents. This module performs the IO; the state machines in
//! `muster-standby` make the decisions.
//!
//! The primary's event loop passes its changes to a `MirrorFeed`. `sender` turns them into items,
//! and `state_writer` writes the items to a state directory:
//!
//! ```text
//! event loop ──> MirrorFeed ──> sender ──items──> state_writer ──> the standby's directory
//!                                  └──────items──> a backup's file ──> state_writer
//! ```
//!
//! The standby reports its progress, for example "I have stored the journal up to record 90". If
//! the standby is in sync, the `MirrorFeed` then lets the event loop acknowledge records up to 90,
//! but no later record.
//!
//! - `primary` and `standby` drive the state machines of the two masters.
//! - `requests` is the primary's end of their connection, and `follower` is the standby's end.
//! - `pipe` connects the blocking code that reads and writes items to the asynchronous streams.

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
pub(super) mod settings;
pub(super) mod standby;
mod state_writer;

use std::time::Duration;

const HEARTBEAT_INTERVAL: Duration = Duration::from_micros(muster_standby::HEARTBEAT_INTERVAL.0);
