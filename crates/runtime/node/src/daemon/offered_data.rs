//! Performs the local IO that a foreman's state machine requests, outside the event loop.
//!
//! Most of this file reads and writes offered data: files on the site's own storage that the site
//! makes available to tasks. The other effects append to the task log and notify the pool keeper.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use muster_foreman::{DataRequest, ForemanInput, LocalRequest, WriteRequest};
use muster_host::tasks::{BoxFuture, Tasks};
use muster_proto::sync::Locked as _;
use muster_proto::task::FileRef;
use muster_proto::wire::{DataUnavailable, DataWritten, WriteFailure};
use muster_proto::{Digest, RelPath};
use muster_transfer::fetch::LocalSource;
use tokio::sync::mpsc;

use super::task_log::TaskLog;
use crate::driver::LocalEffects;
use crate::storage::SiteStorage;

/// Performs the effects that are specific to a foreman.
#[derive(Debug)]
pub(super) struct ForemanEffects {
    pub data: OfferedData,
    pub log: Option<TaskLog>,
    pub pools: Option<crate::pools::OwnPools>,
}

impl LocalEffects<LocalRequest> for ForemanEffects {
    fn is_behind(&self) -> bool {
        self.log.as_ref().is_some_and(TaskLog::is_behind)
    }

    fn perform(&mut self, request: LocalRequest) {
        match (request, &self.log) {
            (LocalRequest::Data(request), _) => self.data.import_file(request),
            (LocalRequest::DataPaths(files), _) => self.data.shared.add_paths(files),
            (LocalRequest::Write(request), _) => self.data.write(*request),
            (LocalRequest::AbortWrite(request_id), _) => {
                if let Some(abort) = self.data.shared.abort_flags.locked().get(&request_id) {
                    abort.store(true, Ordering::Relaxed);
                }
            }
            (LocalRequest::Log(task), Some(log)) => log.add(*task),
            (LocalRequest::Log(_), None) => {}
            (LocalRequest::WakePools, _) => self.pools.iter().for_each(|pools| pools.pace.wake()),
            (LocalRequest::AnswerPools(answer), _) => {
                if let Some(keeper) = &self.pools {
                    // The channel is never full, because the pool keeper waits for each answer
                    // before it asks again.
                    keeper.answers.try_send(*answer).ok();
                }
            }
        }
    }
}

/// Reads and writes in progress. Dropping this value aborts them.
#[derive(Debug)]
pub(super) struct OfferedData {
    shared: Arc<SharedData>,
    /// Sends the results to the foreman's state machine.
    inputs: mpsc::Sender<ForemanInput>,
    /// The async tasks that perform the reads and writes.
    tasks: Tasks,
}

#[derive(Debug)]
struct SharedData {
    storage: SiteStorage,
    /// Maps the digests of recent task inputs to their paths. To bound memory, there are two
    /// generations: when the current map (index 0) fills up, it replaces the previous map (index
    /// 1).
    paths: Mutex<[BTreeMap<Digest, RelPath>; 2]>,
    /// The abort flag of each write in progress, keyed by request id.
    abort_flags: Mutex<BTreeMap<u64, Arc<AtomicBool>>>,
    is_closed: AtomicBool,
    /// Locks that serialise writes to the same path. The first byte of the path's hash selects the
    /// lock.
    path_locks: [tokio::sync::Mutex<()>; 256],
}

impl OfferedData {
    pub(super) fn new(storage: SiteStorage, inputs: mpsc::Sender<ForemanInput>) -> OfferedData {
        let shared = Arc::new(SharedData {
            storage,
            paths: Mutex::default(),
            abort_flags: Mutex::default(),
            is_closed: AtomicBool::new(false),
            path_locks: std::array::from_fn(|_| tokio::sync::Mutex::new(())),
        });
        OfferedData { shared, inputs, tasks: Tasks::new() }
    }

    /// Returns a source through which the store imports task inputs from the site's storage.
    pub(super) fn source(&self) -> Arc<dyn LocalSource> {
        self.shared.clone()
    }

    /// Imports the requested file into the store, and reports the result to the foreman.
    fn import_file(&mut self, request: DataRequest) {
        let shared = Arc::clone(&self.shared);
        let inputs = self.inputs.clone();
        self.tasks.spawn("offered data", async move {
            let path = request.path.clone();
            let result = shared.read(path, None).await;
            // Ignore the error, which means that the foreman has stopped.
            inputs.send(ForemanInput::Found(request, result)).await.ok();
        });
    }

    fn write(&mut self, request: WriteRequest) {
        let shared = Arc::clone(&self.shared);
        let inputs = self.inputs.clone();
        let request_id = request.frame.ask;
        let abort = Arc::clone(shared.abort_flags.locked().entry(request_id).or_default());
        self.tasks.spawn("written data", async move {
            // Without `write` and `check`, the request only asks whether writing is permitted, so
            // it needs no path lock.
            let result = if request.frame.write.is_none() && request.frame.check.is_none() {
                shared.storage.write(&request, &abort)
            } else {
                let hash = blake3::hash(request.frame.place.path.as_str().as_bytes());
                let _path_guard = shared.path_locks[usize::from(hash.as_bytes()[0])].lock().await;
                let path = request.frame.place.path.clone();
                let writer_data = Arc::clone(&shared);
                let write = move || {
                    (!abort.load(Ordering::Relaxed))
                        .then(|| writer_data.storage.write(&request, &abort))
                };
                shared
                    .storage
                    .run(&path, write)
                    .await
                    .flatten()
                    .unwrap_or(Err(WriteFailure::Storage))
            };
            shared.abort_flags.locked().remove(&request_id);
            inputs.send(ForemanInput::Written(DataWritten { ask: request_id, result })).await.ok();
        });
    }
}

impl Drop for OfferedData {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Ordering::Relaxed);
        for abort in self.shared.abort_flags.locked().values() {
            abort.store(true, Ordering::Relaxed);
        }
    }
}

impl SharedData {
    async fn read(
        self: Arc<Self>,
        path: RelPath,
        expected: Option<FileRef>,
    ) -> Result<FileRef, DataUnavailable> {
        let shared = Arc::clone(&self);
        let import_path = path.clone();
        let import = move || shared.storage.import(&import_path, expected, &shared.is_closed);
        self.storage.run(&path, import).await.unwrap_or(Err(DataUnavailable::NoFile))
    }

    fn add_paths(&self, files: Vec<(Digest, RelPath)>) {
        let [current, previous] = &mut *self.paths.locked();
        current.extend(files.into_iter().filter(|(_, path)| self.storage.offers(path)));
        if current.len() > PATHS_MAX {
            *previous = std::mem::take(current);
        }
    }

    fn path_of(&self, digest: Digest) -> Option<RelPath> {
        self.paths.locked().iter().find_map(|paths| paths.get(&digest).cloned())
    }
}

impl LocalSource for SharedData {
    fn import(self: Arc<Self>, file: FileRef) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            match self.path_of(file.digest) {
                Some(path) => self.read(path, Some(file)).await.is_ok(),
                None => false,
            }
        })
    }
}

/// Number of input paths per generation. It equals the number of tasks that a site can hold at
/// once.
const PATHS_MAX: usize = muster_proto::limits::LEASES_PER_CHILD_MAX as usize;
