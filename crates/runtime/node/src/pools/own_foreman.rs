//! Connects the pool keeper to the foreman in the same process. It uses channels, so it needs no
//! socket or certificate.

use std::io;
use std::sync::Arc;

use muster_foreman::{ForemanInput, SiteAnswer};
use muster_host::runtime::housekeeping;
use muster_host::runtime::limits::spawn_thread;
use muster_host::runtime::stalls::Disk;
use muster_host::tasks::Tasks;
use muster_proto::diagnostic::CommandError;
use muster_proto::wire::Pools;
use tokio::sync::mpsc;

use super::directory::PoolDir;
use super::pace::Pace;
use super::{ParentLink, PoolParent, keep_pools};
use crate::daemon::DaemonError;

/// The foreman's end of the connection. The keeper stops when the foreman does, but leaves its
/// batch jobs running.
#[derive(Debug)]
pub(crate) struct OwnPools {
    /// Carries the foreman's answers to the keeper's requests.
    pub answers: mpsc::Sender<SiteAnswer>,
    /// Sets how often the keeper polls, and can wake it early.
    pub pace: Arc<Pace>,
    _tasks: Tasks,
}

impl OwnPools {
    /// Starts the keeper's thread, and wakes it whenever a pool's definition changes.
    pub fn start(parent: PoolParent, inputs: mpsc::Sender<ForemanInput>) -> OwnPools {
        // A capacity of 1 is enough, because the keeper sends one request at a time.
        let (sender, answers) = mpsc::channel(1);
        let pace = Arc::<Pace>::default();
        let dir = parent.pools.clone();
        let poll_pace = Arc::clone(&pace);
        let mut last_mtimes = Vec::new();
        let mut tasks = Tasks::new();
        let poll = move || {
            let mtimes = Vec::from_iter(PoolDir::all(&dir).iter().map(PoolDir::defined_at));
            if std::mem::replace(&mut last_mtimes, mtimes) != last_mtimes {
                poll_pace.wake();
            }
            housekeeping::INTERVAL
        };
        tasks.spawn("pool definitions", housekeeping::repeat(Disk::of(&parent.pools), poll));
        let link = InProcessLink { inputs: inputs.clone(), answers, pace: Arc::clone(&pace) };
        spawn_thread(move || keep_pools(&parent, link, || inputs.is_closed()));
        OwnPools { answers: sender, pace, _tasks: tasks }
    }
}

struct InProcessLink {
    pace: Arc<Pace>,
    inputs: mpsc::Sender<ForemanInput>,
    answers: mpsc::Receiver<SiteAnswer>,
}

impl ParentLink for InProcessLink {
    fn pace(&self) -> Option<Arc<Pace>> {
        Some(Arc::clone(&self.pace))
    }

    async fn ask(
        &mut self,
        _: &PoolParent,
        spare_capacity: u32,
        pools: Pools,
    ) -> Result<SiteAnswer, CommandError> {
        let stopped = || DaemonError::System(io::Error::other("the foreman has stopped"));
        self.inputs
            .send(ForemanInput::OwnPools { pools, room: spare_capacity })
            .await
            .map_err(|_| stopped())?;
        Ok(self.answers.recv().await.ok_or_else(stopped)?)
    }
}
