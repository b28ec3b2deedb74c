//! Muster's disk storage: journals of records, and a store of files named by their digest.
//!
//! All persistent state goes through this crate. A [`journal`] is a durable, ordered log that
//! refuses to open if it is damaged. The [`content`] store holds verified files. [`publish`] writes
//! individual files atomically and durably.
//!
//! Callers define what a record means, and decide when to commit and what to evict. This crate does
//! no networking, and its threads never outlive the value or call that started them. All IO is
//! blocking.
//!
//! # Terms
//!
//! `muster-proto` defines the shared terms.
//!
//! - An *object*, or *contents*, is a file in the content store, named by the digest of its bytes.
//! - A *segment* is an append-only file. In the content store it holds many small objects, and in a
//!   journal it holds records.
//! - After verifying an object, the store *seals* it to avoid hashing it again: it puts a mark into
//!   the file's metadata that any write invalidates. If a file cannot be sealed, the process
//!   instead remembers the file's *stamp*, a snapshot of its metadata, and checks that for changes.
//! - A file's digest is the root of a BLAKE3 hash tree over *chunks* of 1 KiB. Each stored leaf is
//!   a *group* of 16 KiB, and each inner node is a *pair* of child hashes. The *proof* of a range
//!   of groups consists of the pairs that connect these groups to the root.
//! - A journal stores each record as a *frame*: a header and the payload. Each compaction writes a
//!   new set of segments, a *generation*. The *manifest* names the current generation and its valid
//!   segments.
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
pub mod glob;
pub mod helper_threads;
mod host_share;
mod image;
pub mod journal;
mod listing;
pub mod lock;
pub mod open_within;
mod private_dir;
pub mod publish;
pub mod remove_tree;
pub mod sparse;

pub use content::{
    CheckoutMode, ContentError, ContentStore, FileUse, HashCache, Stamp, StoredFile, Writer,
};
pub use disk::{disable_syncs, is_full};
pub use disk_hash_cache::DiskHashCache;
pub use file_error::FileError;
pub use file_system::{
    FileSystem, FileSystemKind, create_probe_file, local_device_name, measure_space,
};
pub use host_share::{FetchClaim, HostShare, ShareResult, StoreOwner};
pub use image::is_image;
pub use journal::{
    CompactedRecords, Compaction, Journal, JournalError, Limits, Recovery, Report, Torn,
};
pub use listing::entries;
pub use lock::{DirLock, LockError, LockHolder, LockWatch};
pub use private_dir::{claim_private, create_missing, create_private};
pub use publish::Durability;
pub use remove_tree::remove_tree;
