//! What masters, foremen and workers keep track of besides scheduling: children, caches, outgoing
//! messages and usage. The crate performs no IO, and uses the terms of [`muster_sched`].
//!
//! Masters and foremen both act as parents: they track their children, choose a child for each
//! task, send the task, and collect the result. Foremen and workers both act as children: they
//! fetch inputs, keep results until the parent has them, and list the tasks that they hold after a
//! reconnect. Each of these duties is implemented once, in this crate.
//!
//! | duty | module | types |
//! |---|---|---|
//! | know the children and their links | `child_registry` | [`ChildRegistry`] |
//! | give tasks to a child | `assignment` | [`Assignment`] |
//! | recall tasks that have not started | `recall_timer` | [`RecallTimer`] |
//! | reconcile a child's tasks after a reconnect | `inventory` | [`AwaitedInventories`] |
//! | collect the files of results | `arriving` | [`ArrivingResult`], [`ResultFetches`] |
//! | batch messages into few frames | `outbox`, `linger` | [`Outbox`], [`Linger`] |
//! | hold a site's or host's files | `cache`, `staging` | [`Cache`] |
//! | keep working on a full disk | `admission` | [`Admission`] |
//! | spread a large file among workers | `broadcast_tree` | [`BroadcastTrees`] |
//! | answer users' questions about the sites below | `user_queries`, `status` | [`UserQueries`] |
//! | know which batch or ssh pools can start workers | `pool_rooms` | [`PoolCapacities`] |
//! | find out why workers' batch jobs have ended | `job_ends` | [`JobEnds`] |
//! | know what children run | `activity_table`, `debounce` | [`ActivityTable`], [`Debounce`] |
//! | count workers by site and pool | `pool_table` | [`PoolTable`] |
//!
//! # Where to change what
//!
//! - When a child is considered lost: `child_registry.rs`, `site_grace.rs`, and `WORKER_GRACE` and
//!   `FOREMAN_GRACE` in `crates/proto/src/limits.rs`.

mod activity_table;
mod admission;
mod arriving;
mod assignment;
mod attempt_counts;
mod broadcast_tree;
pub mod cache;
mod child_registry;
mod debounce;
mod fan_out;
mod forwarded_requests;
mod inventory;
mod job_ends;
mod journal_position;
mod ledger;
mod linger;
mod meter;
mod outbox;
mod pool_rooms;
mod pool_table;
mod pool_tracker;
mod recall_timer;
mod run_clock;
mod site_grace;
mod staging;
mod status;
mod superseded;
mod user_queries;
mod worker_samples;

pub use activity_table::ActivityTable;
pub use admission::Admission;
pub use arriving::{ArrivingResult, ResultFetchEnd, ResultFetches};
pub use assignment::Assignment;
pub use attempt_counts::AttemptCounts;
pub use broadcast_tree::BroadcastTrees;
pub use cache::{Cache, FetchCompletion, InputState, input_bytes};
pub use child_registry::{ChildRegistry, ConnectedChild, ExpiredChild};
pub use debounce::Debounce;
pub use inventory::{AwaitedInventories, send_inventory, send_results};
pub use job_ends::{Departure, JobEnds};
pub use journal_position::JournalPosition;
pub use ledger::Ledger;
pub use linger::{LINGER_DEADLINE, Linger};
pub use meter::{Meter, UnchargedRun};
pub use outbox::{Gates, Outbox, send_after, send_now};
pub use pool_rooms::PoolCapacities;
pub use pool_table::PoolTable;
pub use pool_tracker::PoolTracker;
pub use recall_timer::RecallTimer;
pub use run_clock::RunClock;
pub use site_grace::SiteGrace;
pub use status::{host_notes, parent_link_status};
pub use superseded::may_prefer_earlier_attempt;
pub use user_queries::{KnownWorkers, SiteReplies, UserAnswer, UserQueries};
