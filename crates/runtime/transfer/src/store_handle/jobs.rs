//! The store thread, which looks up, writes and removes files in request order.

use std::sync::Arc;

use muster_host::runtime::stalls::Disk;
use muster_proto::Digest;
use muster_proto::limits::SMALL_FILE_BYTES_MAX;
use muster_store::content::{CompactionNeed, HashTree};
use muster_store::{ContentError, ContentStore, HostShare};
use tokio::sync::{mpsc, oneshot};

use super::{JOBS_MAX, StoreResult};
use crate::SMALL_BYTES;
use crate::parts::IncomingParts;
use crate::store_threads::retry_on_descriptor_shortage;

/// How to find the store of the peer that offers a file, in case the peer runs on this host: the
/// registry of this host's stores, and the name to look up in it.
type PeerStore = (Arc<HostShare>, String);

#[derive(Debug)]
pub(super) enum Job {
    Contains(Vec<Digest>, oneshot::Sender<Vec<bool>>),
    FindLocal(Vec<HashTree>, Option<PeerStore>, oneshot::Sender<Vec<bool>>),
    Store(Vec<(Digest, Vec<u8>)>, oneshot::Sender<Vec<StoreResult>>),
    Publish(Arc<IncomingParts>, oneshot::Sender<Result<(), ContentError>>),
    Forget(Vec<Digest>),
}

pub(super) fn run_jobs(store: &ContentStore, disk: &Disk, mut jobs: mpsc::Receiver<Job>) {
    let mut batch = Vec::new();
    let mut deferred_writes = Vec::new();
    while jobs.blocking_recv_many(&mut batch, JOBS_MAX) > 0 {
        // Errors from `answer.send` are ignored below, because the requester may have gone away.
        for job in batch.drain(..) {
            match job {
                Job::Contains(digests, answer) => {
                    answer
                        .send(
                            digests
                                .into_iter()
                                .map(|digest| contains_or_mark_expected(store, digest))
                                .collect(),
                        )
                        .ok();
                }
                Job::FindLocal(wanted, peer_store, answer) => {
                    answer
                        .send(
                            wanted
                                .into_iter()
                                .map(|wanted| find_local(store, peer_store.as_ref(), wanted))
                                .collect(),
                        )
                        .ok();
                }
                // Defer the write, so that requests that queued up while the disk was busy share
                // one write.
                Job::Store(files, answer) => deferred_writes.push(DeferredWrite { files, answer }),
                Job::Publish(incoming, answer) => {
                    let published =
                        retry_on_descriptor_shortage(|| store.publish(incoming.partial()));
                    answer.send(published.inspect_err(|error| store.note_error(error))).ok();
                }
                // Perform the deferred writes first, so that a removal does not overtake them.
                Job::Forget(digests) => {
                    perform_writes(store, disk, std::mem::take(&mut deferred_writes));
                    remove_files(store, digests);
                }
            }
        }
        perform_writes(store, disk, std::mem::take(&mut deferred_writes));
    }
}

/// A request to store files from memory.
struct DeferredWrite {
    files: Vec<(Digest, Vec<u8>)>,
    answer: oneshot::Sender<Vec<StoreResult>>,
}

/// Returns whether the store has a file.
///
/// A client on the same host may react to `false` by writing the file directly into the store's
/// directory, which the store would not notice. A missing file is therefore marked as expected, so
/// that later lookups check the disk.
fn contains_or_mark_expected(store: &ContentStore, digest: Digest) -> bool {
    let is_stored = store.may_have(digest) && store.has_intact(digest);
    if !is_stored {
        store.expect_separate(digest);
    }
    is_stored
}

fn find_local(store: &ContentStore, peer_store: Option<&PeerStore>, wanted: HashTree) -> bool {
    if wanted.bytes <= SMALL_FILE_BYTES_MAX {
        // Do not look in the peer's store. Files of up to 64 KiB are packed into shared segment
        // files, which only the peer itself can read.
        return store.may_have(wanted.digest) && store.has_intact(wanted.digest);
    }
    // Files between 64 KiB and 1 MiB (`SMALL_BYTES`) are copied from the peer's store here. Larger
    // files are looked up by the `parts` module, on other threads.
    store.has_intact(wanted.digest)
        || wanted.bytes <= SMALL_BYTES
            && peer_store
                .is_some_and(|(host_share, name)| host_share.copy_from(name, store, wanted))
}

fn remove_files(store: &ContentStore, mut digests: Vec<Digest>) {
    digests.retain(|digest| !store.remove_small(*digest));
    if !digests.is_empty() {
        // Record whether the disk is full, before the removals free space and hide that.
        store.record_if_disk_full();
    }
    digests.into_iter().for_each(|digest| remove(store, digest));
    // Ignore errors, because the daemon's periodic compaction tries again.
    while store.compact(CompactionNeed::Routine).unwrap_or(false) {}
}

fn remove(store: &ContentStore, digest: Digest) {
    let result = store.remove(digest).and_then(|_| store.remove_partial(digest));
    if let Err(error) = result {
        tracing::warn!(%digest, why = %error, "cannot remove a file from the content store");
    }
}

fn perform_writes(store: &ContentStore, disk: &Disk, mut deferred_writes: Vec<DeferredWrite>) {
    let counts = Vec::from_iter(deferred_writes.iter().map(|write| write.files.len()));
    let files = Vec::from_iter(deferred_writes.iter_mut().flat_map(|write| write.files.drain(..)));
    // Write consecutive files of up to `SMALL_FILE_BYTES_MAX` together, and each larger file on its
    // own.
    let groups = files.chunk_by(|(_, current), (_, next)| {
        current.len().max(next.len()) as u64 <= SMALL_FILE_BYTES_MAX
    });
    let mut results = groups.flat_map(|group| store_group(store, disk, group));
    for (write, count) in deferred_writes.into_iter().zip(counts) {
        write.answer.send(results.by_ref().take(count).collect()).ok();
    }
}

/// Stores files together. If they do not all fit on the disk, stores as many as possible.
fn store_group(store: &ContentStore, disk: &Disk, files: &[(Digest, Vec<u8>)]) -> Vec<StoreResult> {
    match disk
        .watch(|| retry_on_descriptor_shortage(|| store.store_all(files)))
        .inspect_err(|error| store.note_error(error))
    {
        Ok(digest_matches) => digest_matches
            .into_iter()
            .map(
                |is_intact| {
                    if is_intact { StoreResult::Stored } else { StoreResult::WrongContents }
                },
            )
            .collect(),
        Err(_) if files.len() > 1 => {
            files.chunks(1).flat_map(|file| store_group(store, disk, file)).collect()
        }
        Err(_) => vec![StoreResult::DiskFailed],
    }
}

pub(crate) fn store_result(store: &ContentStore, stored: Result<(), ContentError>) -> StoreResult {
    match stored.inspect_err(|error| store.note_error(error)) {
        Ok(()) => StoreResult::Stored,
        Err(ContentError::WrongDigest { .. } | ContentError::TooLong { .. }) => {
            StoreResult::WrongContents
        }
        Err(
            ContentError::Full(_)
            | ContentError::Disk(_)
            | ContentError::Changed { .. }
            | ContentError::NotAFile { .. }
            | ContentError::Absent { .. }
            | ContentError::NotProved { .. }
            | ContentError::Busy { .. },
        ) => StoreResult::DiskFailed,
    }
}
