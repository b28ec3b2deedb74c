//! Copies files to and from the store of a master on the same host.
//!
//! Errors are not reported: a file that cannot be copied is transferred over the connection, which reports errors.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use muster_proto::Digest;
use muster_store::ContentStore;
use muster_store::content::{BUFFER_BYTES, READ_BYTES};

use super::write_files::{OutputDir, ResultFile, WriteResult};
use muster_transfer::store_handle::blocking;

/// The store of a master on this host.
#[derive(Clone, Debug)]
pub(super) struct LocalStore(Arc<ContentStore>);

impl LocalStore {
    pub(super) fn new(store: ContentStore) -> LocalStore {
        LocalStore(Arc::new(store))
    }

    /// Copies `files` into the store, and removes partial copies that killed commands have left there. Files that
    /// cannot be copied are skipped.
    pub(super) async fn put(&self, files: &[(Digest, PathBuf)], sent_bytes: &Arc<AtomicU64>) {
        let store = Arc::clone(&self.0);
        blocking(move || store.remove_leftovers().map_err(io::Error::other))
            .await
            .ok();
        for (digest, path) in files {
            let (store, digest, file) = (Arc::clone(&self.0), *digest, path.clone());
            let sent_bytes = Arc::clone(sent_bytes);
            let copy = move || {
                let bytes = std::fs::metadata(&file)?.len();
                if file.ends_with(buffer_name(digest)) && store.link_in(&file, digest).is_ok() {
                    sent_bytes.fetch_add(bytes, Ordering::Relaxed);
                    return Ok(());
                }
                let piece = bytes.min(READ_BYTES as u64);
                let on_progress = || {
                    sent_bytes.fetch_add(piece, Ordering::Relaxed);
                };
                let copied = store.import_as(&file, digest, &on_progress);
                copied.map_err(io::Error::other)
            };
            if let Err(why) = blocking(copy).await {
                tracing::debug!(path = %path.display(), %why, "a file cannot be copied to the master's store; sending it");
            }
        }
    }

    /// Copies `targets` below `root` up to the first that cannot be copied; returns how many.
    pub(super) async fn get(&self, root: &Arc<OutputDir>, targets: &[ResultFile]) -> usize {
        let (store, root, targets) = (Arc::clone(&self.0), Arc::clone(root), targets.to_vec());
        let placed = blocking(move || {
            let is_placed =
                |target: &&ResultFile| copy_from_store(&store, &root, target).unwrap_or(false);
            Ok(targets.iter().take_while(is_placed).count())
        });
        placed.await.unwrap_or(0)
    }
}

/// Returns the name of a file with contents from memory. Nothing writes to such a file again, so
/// the store takes a link to it.
pub(crate) fn buffer_name(digest: Digest) -> String {
    format!("{digest}.muster-buffer")
}

fn copy_from_store(
    store: &ContentStore,
    root: &OutputDir,
    target: &ResultFile,
) -> io::Result<bool> {
    let source = store.open_object(target.digest());
    let mut source = source.map_err(io::Error::other)?.take(target.bytes());
    let mut file = root.create_file(target)?;
    let mut chunk = Vec::with_capacity(target.bytes().min(BUFFER_BYTES as u64) as usize);
    while (&mut source)
        .take(BUFFER_BYTES as u64)
        .read_to_end(&mut chunk)?
        > 0
    {
        file.write(&chunk)?;
        chunk.clear();
    }
    Ok(file.finish(target.digest())? == WriteResult::Written)
}
