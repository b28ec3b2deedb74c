//! The scheduler, and other components that masters, foremen and workers share. The crate is
//! deterministic: it performs no IO, reads no clock, and uses only seeded randomness.
//!
//! Masters and foremen both act as parents: they track their children, choose a child for each
//! task, send the task, and collect the result. Foremen and workers both act as children: they
//! fetch inputs, keep results until the parent has them, and list the tasks that they hold after a
//! reconnect. Each of these duties is implemented once, in this crate.
//!
//! | duty | module | types |
//! |---|---|---|
//! | choose a child for each ready task | `scheduler` | [`Scheduler`] |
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
//! | maps for consecutive and for few keys | `seq_map`, `small_map` | [`SeqMap`], [`SmallMap`] |
//!
//! # Terms
//!
//! - A **parent** is a master or foreman, and a **child** is a worker or foreman that gets tasks
//!   from it. A foreman with its workers is a **site**.
//! - A **pool** is a named group of workers that are started as batch jobs or over ssh.
//! - A **shape** is the cores, memory, disk and GPUs of one worker. A child's **offer** lists its
//!   workers by shape. **Counted resources** are named quantities, such as licences.
//! - A **template** is the command and settings that many tasks share.
//! - A **class** is a queue of tasks with equal requirements. A **step** is a group of classes that
//!   differ only slightly in size, for example in the memory that they request.
//! - A **category** is the name under which run times are recorded, by default the program's name.
//!   Several classes may share a category.
//! - A task is **leased** while a child holds it. A **slot** is the capacity to run one task of a
//!   class. A **prefetched** task is leased, and waits at its child for a slot.
//! - A **turnaround** is the time from a task's lease to its delivered result.
//! - A **straggler** is an attempt that runs much longer than the other tasks of its category. A
//!   **speculative copy** is a second attempt that races the straggler on another child.
//! - A **reserve** is a set of waiting tasks that a site may start while its master is unreachable.
//!
//! # Where to change what
//!
//! - Which task goes next: `scheduler/service_order.rs` and `scheduler/shares.rs`. For tasks that
//!   need several slots, see `scheduler/reservation.rs`.
//! - Where a task may run: `scheduler/eligibility.rs`.
//! - Which eligible child gets the task: `scheduler/placement.rs`.
//! - Slow sites: `scheduler/estimates.rs`, `scheduler/slow_sites.rs` and `scheduler/overdue.rs`.
//! - Limits on concurrency (`-j`) and start rate (`--delay`): `scheduler/limits.rs`.
//! - A project's counted resources: `scheduler/project_resources.rs`.
//! - Recalling tasks from a busy child: `scheduler/recall.rs` and `recall_timer.rs`.
//! - Whether a failure is blamed on the host: `scheduler/host_faults.rs`.
//! - When a child is considered lost: `child_registry.rs`, `site_grace.rs`, and `WORKER_GRACE` and
//!   `FOREMAN_GRACE` in `crates/proto/src/limits.rs`.
//! - Finding out why a task waits: `scheduler/explain.rs`.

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
mod scheduler;
mod seq_map;
mod site_grace;
mod small_map;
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
pub use scheduler::{
    Candidate, ChildId, ChildKind, ClassId, ClassSpec, Counts, FreeShapes, HostRun, HostVerdict,
    LimitGroup, MoveScope, Placement, PlacementPolicy, PlacementProgress, Quarantine, QueueWalk,
    QueuedTasks, ReserveHint, ReserveSlots, Scheduler, SharePercentages, Stragglers,
    SubmitterTasks, TaskInputs, WaitReason,
};
pub use seq_map::{Numbered, SeqMap};
pub use site_grace::SiteGrace;
pub use small_map::SmallMap;
pub use status::{host_notes, parent_link_status};
pub use superseded::may_prefer_earlier_attempt;
pub use user_queries::{KnownWorkers, SiteReplies, UserAnswer, UserQueries};
