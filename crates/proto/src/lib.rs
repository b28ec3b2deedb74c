//! The data types that masters, foremen, workers, catalog replicas and users share.
//!
//! Everything here is plain data with its rules: identifiers, time, resources, tasks, outcomes, the limits of
//! everything, the frames of the wire, and the trait that every state machine implements. There is no clock, socket or file here, so
//! every other crate may depend on this one.
//!
//! Start with [`task`] and [`outcome`], then [`wire`] (messages), then [`machine`] (state machines).
//! [`tagged`] is how types gain fields, and [`legacy`] has the formats of earlier releases.

pub mod allocation;
pub mod batch;
mod capabilities;
pub mod catalog;
pub mod certificates;
pub mod counted;
pub mod diagnostic;
mod digest;
pub mod earlier_work;
pub mod features;
pub mod fit;
mod ids;
pub mod legacy;
pub mod limits;
pub mod logs;
pub mod machine;
pub mod numbering;
mod origin;
pub mod os_text;
pub mod outcome;
mod path;
pub mod peer;
pub mod phase;
pub mod protection;
pub mod reason;
pub mod record;
mod resources;
pub mod rng;
pub mod served_people;
pub mod sort;
pub mod space;
pub mod submit;
pub mod tagged;
pub mod task;
pub mod task_set;
pub mod text;
mod time;
pub mod wire;

pub use capabilities::Capabilities;
pub use digest::{Digest, InvalidDigest};
pub use ids::{
    AttemptId, AttemptNo, CopyId, Epoch, Incarnation, LinkId, Lsn, MasterId, MirrorId, TaskId,
    TaskKey, TemplateId,
};
pub use origin::SourceUrl;
pub use path::{HERE, InvalidPath, PARENT, RelPath};
pub use peer::{Peer, Role};
pub use resources::Resources;
pub use time::{Span, Time, WallStart};
