//! The queue of a library client, with the master and the workers that it has started.

mod own_master;

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_plan::library::{CheckedOptions, NewTask};
use muster_proto::sync::Locked as _;
use muster_session::queue::{CallError, QueueHandle, QueueParts, RemoteMaster};
use muster_session::scratch::Scratch;

use crate::embedded_master::EmbeddedMaster;
use crate::local_sites::{LocalSites, LocalSitesPlan, StopMode};
use crate::own_workers::{OwnWorkers, check_own_workers};

pub use crate::local_sites::LocalWorkers;
pub use own_master::{MasterSettings, PortRange};

/// A [`QueueHandle`] that owns the processes which were started for it.
#[derive(Debug)]
pub struct OwningQueue {
    handle: QueueHandle,
    /// `None` once the queue is closed.
    open: Mutex<Option<OpenQueue>>,
}

/// What an open queue has started.
#[derive(Debug)]
struct OpenQueue {
    /// One group of local foremen and workers for each call to `add_sites`.
    sites: Vec<LocalSites>,
    /// The numbers of foremen and workers in each of these groups.
    own_workers: Vec<OwnWorkers>,
    master: Option<EmbeddedMaster>,
    scratch: Arc<Scratch>,
    keys: PathBuf,
}

/// Returns the directory for the queue's `number`th group of local foremen and workers.
fn sites_dir(scratch: &Path, number: usize) -> PathBuf {
    scratch.join(format!("sites-{number}"))
}

impl OwningQueue {
    /// Creates a queue whose master runs in this process. `program` is the kind of client, as shown
    /// on status pages.
    pub fn open(settings: &MasterSettings, program: &str) -> Result<OwningQueue, CallError> {
        let (parts, master) = settings.start()?;
        OwningQueue::start(parts, Some(master), program)
    }

    /// Creates a queue on a running master. `project` is a project name or `HOST:PORT`.
    pub fn connect(
        project: &str,
        remote: RemoteMaster,
        program: &str,
    ) -> Result<OwningQueue, CallError> {
        OwningQueue::start(remote.find(project)?, None, program)
    }

    fn start(
        parts: QueueParts,
        master: Option<EmbeddedMaster>,
        program: &str,
    ) -> Result<OwningQueue, CallError> {
        let open = OpenQueue {
            sites: Vec::new(),
            own_workers: Vec::new(),
            master,
            scratch: Arc::clone(&parts.scratch),
            keys: parts.keys.clone(),
        };
        Ok(OwningQueue {
            handle: QueueHandle::start(parts, program)?,
            open: Mutex::new(Some(open)),
        })
    }

    /// Like [`QueueHandle::submit_with`], but refuses a task that none of the workers may run.
    pub fn submit_with(
        &self,
        number: u64,
        options: &CheckedOptions,
        task: NewTask,
    ) -> Result<(), CallError> {
        self.check_own_workers(&options.template().excluded)?;
        self.handle.submit_with(number, options, task)
    }

    /// Starts foremen and workers for the master.
    pub fn add_sites(&self, workers: LocalWorkers) -> Result<(), CallError> {
        let mut open = self.lock_open()?;
        let open = open.as_mut().ok_or_else(|| self.state().failure())?;
        let counts = OwnWorkers { sites: workers.sites, workers: workers.workers };
        let dir = sites_dir(open.scratch.path(), open.sites.len());
        let plan = LocalSitesPlan { workers, dir, keys: open.keys.clone(), master: self.address() };
        open.sites.push(LocalSites::start(plan)?);
        open.own_workers.push(counts);
        Ok(())
    }

    /// Stops the foremen and workers that were started last.
    pub fn stop_last_sites(&self, stop_mode: StopMode) -> Result<(), CallError> {
        let last = self.lock_open()?.as_mut().and_then(|open| {
            open.own_workers.pop();
            open.sites.pop()
        });
        if let Some(sites) = last {
            sites.stop(stop_mode);
        }
        Ok(())
    }

    /// Rejects a task that excludes all the workers that this queue started, if no other workers
    /// can connect.
    fn check_own_workers(&self, excluded: &[String]) -> Result<(), CallError> {
        if !self.is_private() || excluded.is_empty() {
            return Ok(());
        }
        let open = self.lock_open()?;
        let workers = open.as_ref().map_or(&[][..], |open| &open.own_workers);
        check_own_workers(excluded, workers).map_err(|error| CallError::invalid(error.to_string()))
    }

    /// Closes the queue, and stops any master and workers that it started. Does nothing in a forked
    /// process.
    pub fn close(&self, stop_mode: StopMode) {
        let Some(mut open) = self.lock_open().ok().and_then(|mut open| open.take()) else {
            return;
        };
        if stop_mode == StopMode::Ask {
            open.sites.drain(..).for_each(|sites| sites.stop(stop_mode));
        }
        self.handle.close();
        // Stop the master before killing the sites. A stopping master waits for its peers to
        // confirm that the connections are closed, which a killed site cannot do.
        drop((open.master, open.sites, open.scratch));
    }

    fn lock_open(&self) -> Result<MutexGuard<'_, Option<OpenQueue>>, CallError> {
        self.check_not_forked()?;
        Ok(self.open.locked())
    }
}

impl Deref for OwningQueue {
    type Target = QueueHandle;

    fn deref(&self) -> &QueueHandle {
        &self.handle
    }
}

impl Drop for OwningQueue {
    fn drop(&mut self) {
        let open = self.open.get_mut().unwrap_or_else(PoisonError::into_inner);
        if self.handle.check_not_forked().is_err() {
            // The threads cannot be joined in a forked process, and the files belong to the parent.
            std::mem::forget(open.take());
        } else if let Some(open) = open {
            open.sites.clear();
        }
    }
}
