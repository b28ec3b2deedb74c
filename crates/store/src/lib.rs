//! Stores bytes on disk: journals of records, and file contents named by their digest.
//!
//! Everything that Muster writes for a later process to read is written here. A [`journal`] is
//! durable, ordered, and refused if it is damaged. The [`content`] store holds verified files.
//! [`publish`] makes the only copy of a file durable.
//!
//! The state machines define what a record means. The drivers decide when to commit and what to
//! evict. This crate uses no network and no clock, and leaves no thread behind. Every call blocks
//! until the disk has answered.
//!
//! # Where to change what
//!
//! - Verifying received files: `content/writer.rs` and `content/verified_write.rs`.
//! - When a file is synced: `publish.rs`, and inside a store `content/durable.rs` and
//!   `content/segments.rs`.

pub mod archive;
pub mod content;
pub mod direct_copy;
mod dirfd;
mod disk;
mod disk_hash_cache;
mod file_error;
mod file_system;
pub mod helper_threads;
mod host_share;
pub mod journal;
pub mod lock;
mod private_dir;
pub mod publish;
pub mod sparse;

pub use content::{
    CheckoutMode, ContentError, ContentStore, FileUse, HashCache, Stamp, StoredFile, Writer,
};
pub use disk::{disable_syncs, is_full};
pub use disk_hash_cache::DiskHashCache;
pub use file_error::FileError;
pub use file_system::{FileSystem, FileSystemKind, create_probe_file, measure_space};
pub use host_share::{FetchClaim, HostShare, ShareResult, StoreOwner};
pub use journal::{
    CompactedRecords, Compaction, Journal, JournalError, Limits, Recovery, Report, Torn,
};
pub use lock::{DirLock, LockError, LockHolder, LockWatch};
pub use private_dir::{claim_private, create_private};
pub use publish::Durability;
