//! The [`Scheduler`] of masters and foremen, which chooses a child for each ready task. The crate is
//! deterministic: it performs no IO, reads no clock, and uses only seeded randomness.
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
//! - Recalling tasks from a busy child: `scheduler/recall.rs`.
//! - Whether a failure is blamed on the host: `scheduler/host_faults.rs`.
//! - Finding out why a task waits: `scheduler/explain.rs`.

mod scheduler;
mod seq_map;
mod small_map;

pub use scheduler::{
    Candidate, ChildId, ChildKind, ClassId, ClassSpec, Counts, FreeShapes, HostRun, HostVerdict,
    LimitGroup, MoveScope, Placement, PlacementPolicy, PlacementProgress, Quarantine, QueueWalk,
    QueuedTasks, ReserveHint, ReserveSlots, Scheduler, SharePercentages, Stragglers,
    SubmitterTasks, TaskInputs, WaitReason,
};
pub use seq_map::{Numbered, SeqMap};
pub use small_map::SmallMap;
