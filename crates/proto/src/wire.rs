//! The frames that are exchanged on a control connection.
//!
//! A frame is `length u32 | kind u16 | marker u16 | payload`. The header is little-endian, and its
//! marker is always 1. The payload is encoded with postcard, and `length` counts only the payload.
//!
//! Each side first sends `Hello`, and refuses a peer of another protocol version.
//!
//! The decoder treats its input as untrusted. It returns a [`WireError`] for a payload longer than
//! `limits::FRAME_BYTES_MAX`, an unknown kind, trailing bytes, a list longer than
//! `limits::BATCH_MAX`, or an overlong string. No input makes it panic or allocate more than a
//! small multiple of the payload.

mod activity;
mod addresses;
mod backlog;
pub(crate) mod bounded_decoder;
mod bounds;
pub mod bulk;
mod catalog;
mod codec;
pub mod copies;
mod data_writes;
mod demand;
mod drains;
mod frames;
mod inspect;
mod interruptions;
mod job_ends;
mod keys;
mod live_output;
mod lost_sites;
mod pools;
mod project;
mod reserve;
mod retry;
mod site_data;
mod status;
mod submits;
mod take_over;
mod task_states;
mod update;
mod workers;

pub use activity::{ActiveTask, Activity, ActivitySummary, Load, SiteActivity, WorkerActivity};
pub use addresses::Addresses;
pub use backlog::{Backlog, FreeShape, Startable};
pub use catalog::{
    CatalogCancel, CatalogOperation, CatalogRequest, CatalogResponse, RaftMessage, ReplicaHello,
};
pub use codec::{HEADER_BYTES, Header, WireError};
pub use data_writes::{
    DataWritten, FileVersion, FileWrite, StorageCheck, StorageKind, WriteData, WriteFailure,
};
pub use demand::{Demand, PoolCapacity, WaitingTasks};
pub use drains::{DrainChange, DrainWindow, Drains};
pub use frames::{
    Ack, Assign, Assigned, Cancel, CancelTasks, CancelWaiting, Cancelled, Delivered, Explain,
    ExplainReply, ExplainSubject, Frame, FrameKind, HeldAttempt, Hello, Inventory, MasterProcess,
    Offer, Outcomes, Recall, Reports, RetainFiles, Retention, RetireTemplates, Retried, RetryTasks,
    Started, Stop, StopTasks, Submit, SubmitRefusal, Submitted, TaskGroup, TimeLeft, Watch,
};
pub use inspect::{
    Answer, EventLines, Inspect, InspectReply, LogPosition, Overview, Question, SubmitProgress,
    WaitingQueue,
};
pub use interruptions::{Speculate, Vacate};
pub use job_ends::{CutAttempt, EndedPoolJob, GrowablePool, JobEnd, JobEndCause, JobEnded};
pub use keys::{KeyedTasks, KeysReleased, ReleaseKeys, WorkKey};
pub use live_output::{
    Follow, OutputChunk, OutputSource, OutputUnavailable, ReadOutput, ReadOutputReply,
};
pub use lost_sites::ForgetSite;
pub use pools::{
    PendingJobs, PoolNote, PoolSize, PoolSummary, PoolTime, Pools, job_of_worker, pool_of_worker,
};
pub use project::ProjectInfo;
pub use reserve::{
    PoolLimit, Reserve, ReserveBatch, ReserveOffer, ReserveState, ReserveStatus, WithdrawReserves,
};
pub use retry::{OptionChanges, RetryChanged};
pub use site_data::{DataPaths, DataUnavailable, FindData, FoundData};
pub use status::{
    CacheStatus, FileStatistics, LinkStatus, PersonUsage, SiteStatus, StandbyState, StandbyStatus,
    Status, StatusReply, TaskCounts,
};
pub use submits::{CallingTask, QuerySubmit, SubmitInfo, SubmitRecord};
pub use take_over::{CopyStarted, RaiseEpoch, RunningMaster};
pub use task_states::{
    ChangedOutputs, DescribeQueue, KnownState, QueryStates, QueueInfo, QueueSize, StateRange,
    TaskStates,
};
pub use update::{Revise, UpdateTasks, Updated};
pub use workers::{WorkerInfo, WorkerKey, WorkerPage, WorkerTask};

use crate::peer::Role;

/// The wire version of this release. Peers of any other version are refused.
pub const WIRE_VERSION: u16 = 14;

/// The reason why a link is closed. The numbers are part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum CloseCode {
    /// Both sides are done.
    Done = 0,
    /// The peer's role may not connect here.
    WrongRole = 1,
    /// The certificate is malformed or belongs to another federation.
    Alien = 2,
    /// The peer sent a frame that is malformed, forbidden for its role, or unexpected.
    Protocol = 3,
    /// The peer reads too slowly.
    Slow = 4,
    /// There is no version both sides speak.
    Version = 5,
    /// The same peer has a newer link.
    Superseded = 6,
    /// The process is shutting down.
    Leaving = 7,
    /// There are too many links.
    Full = 8,
    /// Another process of this name is connected.
    NameTaken = 9,
    /// The peer's key is revoked.
    Revoked = 10,
    /// Another process is running with a copy of the peer's state.
    OtherCopy = 11,
    /// The peer's invitation does not hold for this project or site.
    NotInvited = 12,
}

/// Whether a peer of `role` may send frames of `kind`. Anything not listed here is denied.
///
/// The match has no wildcard arm, so that adding a frame kind forces a decision here.
pub fn allowed(role: Role, kind: FrameKind) -> bool {
    let is_parent = matches!(role, Role::Master | Role::Foreman);
    let is_child = matches!(role, Role::Foreman | Role::Worker);
    match kind {
        // Every role may use the catalog, including a replica that wants to join it.
        FrameKind::Hello
        | FrameKind::Trust
        | FrameKind::CatalogRequest
        | FrameKind::CatalogCancel => true,
        FrameKind::Assign
        | FrameKind::Ack
        | FrameKind::Cancel
        | FrameKind::Stop
        | FrameKind::RetireTemplates
        | FrameKind::RetainFiles
        | FrameKind::MasterProcess
        | FrameKind::ProjectInfo
        | FrameKind::Vacate
        | FrameKind::Speculate
        | FrameKind::Revise
        | FrameKind::Recall => is_parent,
        FrameKind::Offer | FrameKind::Reports | FrameKind::Inventory | FrameKind::Started => {
            is_child
        }
        FrameKind::RaiseEpoch | FrameKind::Activity => is_child,
        FrameKind::DescribeQueue
        | FrameKind::QueryStates
        | FrameKind::QuerySubmit
        | FrameKind::CallingTask
        | FrameKind::Follow => role.is_person(),
        FrameKind::CopyStarted
        | FrameKind::QueueInfo
        | FrameKind::TaskStates
        | FrameKind::KeyedTasks
        | FrameKind::KeysReleased
        | FrameKind::Reserve
        | FrameKind::Updated
        | FrameKind::SubmitInfo => role == Role::Master,
        FrameKind::Backlog | FrameKind::UsageRows | FrameKind::JobEnded => role == Role::Foreman,
        FrameKind::Addresses => is_parent || role == Role::Catalog,
        FrameKind::TimeLeft => role == Role::Worker,
        // Observers are allowed because the operator who runs a site's worker pools may have only
        // that role.
        FrameKind::PoolCapacity | FrameKind::Pools => {
            matches!(role, Role::Foreman | Role::User | Role::Observer)
        }
        // The master restricts submitters to their own tasks.
        FrameKind::Submit
        | FrameKind::Watch
        | FrameKind::Delivered
        | FrameKind::CancelTasks
        | FrameKind::StopTasks
        | FrameKind::RetryTasks
        | FrameKind::RetryChanged
        | FrameKind::ReleaseKeys
        | FrameKind::UpdateTasks
        | FrameKind::CancelWaiting => matches!(role, Role::User | Role::Submitter),
        FrameKind::FindData | FrameKind::WriteData => role.may_submit() || is_parent,
        FrameKind::FoundData | FrameKind::DataWritten | FrameKind::DataPaths => is_parent,
        FrameKind::Explain | FrameKind::Inspect | FrameKind::Status | FrameKind::ReadOutput => {
            role.is_person() || is_parent
        }
        FrameKind::ForgetSite | FrameKind::WithdrawReserves => role == Role::User,
        FrameKind::Drains => role == Role::User || is_parent,
        FrameKind::Submitted | FrameKind::Outcomes | FrameKind::Cancelled | FrameKind::Retried => {
            role == Role::Master
        }
        FrameKind::ExplainReply | FrameKind::InspectReply | FrameKind::Demand => is_parent,
        FrameKind::StatusReply => is_parent || is_child || role == Role::Catalog,
        FrameKind::ReadOutputReply => is_parent || is_child,
        FrameKind::CatalogResponse | FrameKind::ReplicaHello | FrameKind::RaftMessage => {
            role == Role::Catalog
        }
    }
}
