//! Copies files to and from the store of a master on the same host.
//!
//! This is only a shortcut, so failures are not reported. A file that cannot be copied is
//! transferred over the connection to the master instead.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread;

use muster_host::runtime::{BlockingTask, spawn_blocking};
use muster_plan::library::is_buffer;
use muster_proto::Digest;
use muster_store::ContentStore;
use muster_store::content::{BUFFER_BYTES, CLEAN_REQUEST_FILE, READ_BYTES};
use muster_store::helper_threads::in_parallel;
use muster_transfer::store_handle::blocking;

use super::write_files::{DownloadDir, TempFile, next_batch, publish_all};
use crate::places::ResultFile;

/// The store of a master on this host.
#[derive(Clone, Debug)]
pub(super) struct LocalStore(Arc<ContentStore>);

impl LocalStore {
    pub(super) fn new(store: ContentStore) -> LocalStore {
        LocalStore(Arc::new(store))
    }

    /// Copies `files` into the store, and removes partial copies that killed commands have left
    /// there. Files that cannot be copied are skipped.
    pub(super) async fn put(&self, files: &[(Digest, PathBuf)], sent_bytes: &Arc<AtomicU64>) {
        let store = Arc::clone(&self.0);
        blocking(move || store.remove_leftovers().map_err(io::Error::other)).await.ok();
        let mut copies = VecDeque::new();
        let in_flight_bytes = Arc::new(AtomicU64::new(0));
        for (digest, path) in files {
            if copies.len() == copy_thread_count()
                && let Some(oldest) = copies.pop_front()
            {
                join_copy(oldest).await;
            }
            let store = Arc::clone(&self.0);
            let digest = *digest;
            let path = path.clone();
            let sent_bytes = Arc::clone(sent_bytes);
            let in_flight_bytes = Arc::clone(&in_flight_bytes);
            copies.push_back(spawn_blocking(move || {
                if let Err(why) =
                    copy_to_store(&store, digest, &path, &sent_bytes, &in_flight_bytes)
                {
                    tracing::debug!(
                        path = %path.display(),
                        %why,
                        "a file cannot be copied to the master's store; sending it"
                    );
                }
            }));
        }
        for copy in copies {
            join_copy(copy).await;
        }
    }

    /// Copies `targets` from the store to `root`, stopping at the first failure. Returns the number
    /// of files copied.
    pub(super) async fn get(&self, root: &Arc<DownloadDir>, targets: &[ResultFile]) -> usize {
        let store = Arc::clone(&self.0);
        let root = Arc::clone(root);
        let targets = targets.to_vec();
        let copy_all = blocking(move || {
            // Copy one batch at a time to temporary files, verify their digests, and then publish
            // them under their final names.
            let mut copied_count = 0;
            while let batch @ [_, ..] = next_batch(&targets[copied_count..]) {
                let groups = batch
                    .chunk_by(can_copy_in_parallel)
                    .flat_map(|series| series.chunks(copy_thread_count()));
                let copies = groups.flat_map(|group| copy_group(&store, &root, group)).zip(batch);
                let verified_files = copies.map_while(|(file, target)| {
                    file.ok().filter(|file| file.matches(target.digest()))?.complete().ok()
                });
                let published_count = publish_all(&Vec::from_iter(verified_files))
                    .iter()
                    .take_while(|result| result.is_ok())
                    .count();
                copied_count += published_count;
                if published_count < batch.len() {
                    break;
                }
            }
            Ok(copied_count)
        });
        copy_all.await.unwrap_or(0)
    }
}

/// Returns how many files are copied in parallel. One thread cannot saturate memory bandwidth.
fn copy_thread_count() -> usize {
    static THREADS: LazyLock<usize> = LazyLock::new(|| {
        thread::available_parallelism().map_or(1, |cores| cores.get().min(THREADS_MAX))
    });
    *THREADS
}

async fn join_copy(copy: BlockingTask<()>) {
    if let Err(error) = copy.await {
        resume_unwind(Box::new(error));
    }
}

/// Copies a file into the store if there is enough free space. `in_flight_bytes` is the total size
/// of the copies that are in progress on all threads.
fn copy_to_store(
    store: &ContentStore,
    digest: Digest,
    path: &Path,
    sent_bytes: &AtomicU64,
    in_flight_bytes: &AtomicU64,
) -> io::Result<()> {
    let bytes = std::fs::metadata(path)?.len();
    if is_buffer(path) && store.link_in(path, digest).is_ok() {
        sent_bytes.fetch_add(bytes, Ordering::Relaxed);
        return Ok(());
    }
    // Count the bytes that other threads are about to write, because the free space does not
    // reflect them yet. Otherwise the copies together could leave no space for a task's sandbox.
    let other_bytes = in_flight_bytes.fetch_add(bytes, Ordering::Relaxed);
    let result = copy_if_space_allows(store, digest, path, bytes, other_bytes, sent_bytes);
    in_flight_bytes.fetch_sub(bytes, Ordering::Relaxed);
    result
}

fn copy_if_space_allows(
    store: &ContentStore,
    digest: Digest,
    path: &Path,
    bytes: u64,
    other_bytes: u64,
    sent_bytes: &AtomicU64,
) -> io::Result<()> {
    if !store.admits_input(bytes + other_bytes) {
        // The file will be sent over the connection instead, and the master will then wait for free
        // space. Ask the caches on the same disk (the neighbours) to evict files.
        for neighbour in store.neighbours() {
            std::fs::File::create_new(neighbour.join(CLEAN_REQUEST_FILE)).ok();
        }
        return Err(io::ErrorKind::StorageFull.into());
    }
    let chunk_bytes = bytes.min(READ_BYTES as u64);
    let on_progress = || {
        sent_bytes.fetch_add(chunk_bytes, Ordering::Relaxed);
    };
    let result = store.import_as(path, digest, &on_progress);
    result.map_err(io::Error::other)
}

/// Returns whether two results can be copied in parallel. Both must be large enough to justify a
/// thread, and at the same depth, so that neither path is a parent of the other.
fn can_copy_in_parallel(first: &ResultFile, second: &ResultFile) -> bool {
    let depth = |file: &ResultFile| file.target.name.parts().count();
    first.bytes().min(second.bytes()) >= THREAD_BYTES_MIN && depth(first) == depth(second)
}

/// Copies the files in parallel, each to a temporary file.
fn copy_group(
    store: &ContentStore,
    root: &DownloadDir,
    group: &[ResultFile],
) -> Vec<io::Result<TempFile>> {
    in_parallel(group, group.len(), |target| copy_from_store(store, root, target))
}

fn copy_from_store(
    store: &ContentStore,
    root: &DownloadDir,
    target: &ResultFile,
) -> io::Result<TempFile> {
    let source = store.open_object(target.digest());
    let mut source = source.map_err(io::Error::other)?.take(target.bytes());
    let mut file = root.create_file(target)?;
    let mut chunk = Vec::with_capacity(target.bytes().min(BUFFER_BYTES as u64) as usize);
    while (&mut source).take(BUFFER_BYTES as u64).read_to_end(&mut chunk)? > 0 {
        file.write(&chunk)?;
        chunk.clear();
    }
    Ok(file)
}

/// Maximum number of files copied in parallel.
const THREADS_MAX: usize = 4;
/// Minimum file size for a parallel copy. At this size, copying takes much longer than starting a
/// thread.
const THREAD_BYTES_MIN: u64 = 512 << 10;

#[cfg(test)]
mod tests {
    use std::fs;

    use muster_proto::task::FileRef;
    use muster_proto::{RelPath, TaskId};

    use super::*;
    use crate::DownloadTarget;
    use crate::places::ResultPlaces;

    #[tokio::test]
    async fn parallel_copy_keeps_order_and_stops_at_first_missing_file() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContentStore::open(&dir.path().join("store")).unwrap();
        let contents = |task: u8| vec![task; THREAD_BYTES_MIN as usize];
        let result = |task: u8| {
            let mut writer = store.writer(THREAD_BYTES_MIN).unwrap();
            writer.write_all(&contents(task)).unwrap();
            let (digest, bytes) = writer.finish(None).unwrap();
            let target = DownloadTarget {
                name: RelPath::new(&format!("out{task}")).unwrap(),
                file: FileRef { digest, bytes },
                executable: false,
            };
            ResultFile { task: TaskId(task.into()), ..ResultFile::plain(&target) }
        };
        let results = [1, 2, 3, 4].map(result);
        store.remove(results[2].digest()).unwrap();
        let out = dir.path().join("results");
        let places = Arc::new(ResultPlaces::begin(dir.path()));
        let root =
            Arc::new(DownloadDir::open(&out, &places, muster_store::Durability::Synced).unwrap());

        let copied_count = LocalStore::new(store).get(&root, &results).await;

        assert_eq!((copied_count, fs::read_dir(&out).unwrap().count()), (2, 2));
        assert!(fs::read(out.join("out1")).unwrap() == contents(1));
        assert!(fs::read(out.join("out2")).unwrap() == contents(2));
    }
}
