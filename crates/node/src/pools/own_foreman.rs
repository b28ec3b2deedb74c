//! Connects the pool keeper to the foreman in the same process, without a socket or a certificate.

use std::io;
use std::sync::Arc;

use muster_foreman::{ForemanInput, SiteAnswer};
use muster_proto::diagnostic::CommandError;
use muster_proto::wire::Pools;
use muster_transport::runtime::housekeeping;
use muster_transport::runtime::limits::spawn_thread;
use muster_transport::runtime::stalls::Disk;
use muster_transport::tasks::Tasks;
use tokio::sync::mpsc;

use super::directory::PoolDir;
use super::pace::Pace;
use super::{ParentLink, PoolParent, keep_pools};
use crate::daemon::DaemonError;

/// The foreman's end of the connection. The keeper ends with the foreman, and its jobs stay.
#[derive(Debug)]
pub(crate) struct OwnPools {
    pub answers: mpsc::Sender<SiteAnswer>,
    pub pace: Arc<Pace>,
    _tasks: Tasks,
}

impl OwnPools {
    /// Starts the keeper's thread, and wakes it whenever a pool's definition changes.
    pub fn start(parent: PoolParent, inputs: mpsc::Sender<ForemanInput>) -> OwnPools {
        // The keeper asks one question at a time.
        let ((sender, answers), pace) = (mpsc::channel(1), Arc::<Pace>::default());
        let (dir, woken, mut known, mut tasks) = (
            parent.pools.clone(),
            Arc::clone(&pace),
            Vec::new(),
            Tasks::new(),
        );
        let poll = move || {
            let found = Vec::from_iter(PoolDir::all(&dir).iter().map(PoolDir::defined_at));
            if std::mem::replace(&mut known, found) != known {
                woken.wake();
            }
            housekeeping::INTERVAL
        };
        tasks.spawn(
            "pool definitions",
            housekeeping::repeat(Disk::of(&parent.pools), poll),
        );
        let link = OwnForeman {
            inputs: inputs.clone(),
            answers,
            pace: Arc::clone(&pace),
        };
        spawn_thread(move || keep_pools(&parent, link, || inputs.is_closed()));
        OwnPools {
            answers: sender,
            pace,
            _tasks: tasks,
        }
    }
}

struct OwnForeman {
    pace: Arc<Pace>,
    inputs: mpsc::Sender<ForemanInput>,
    answers: mpsc::Receiver<SiteAnswer>,
}

impl ParentLink for OwnForeman {
    fn pace(&self) -> Option<Arc<Pace>> {
        Some(Arc::clone(&self.pace))
    }

    async fn ask(
        &mut self,
        _: &PoolParent,
        room: u32,
        pools: Pools,
    ) -> Result<SiteAnswer, CommandError> {
        let stopped = || DaemonError::System(io::Error::other("the foreman has stopped"));
        self.inputs
            .send(ForemanInput::OwnPools { pools, room })
            .await
            .map_err(|_| stopped())?;
        Ok(self.answers.recv().await.ok_or_else(stopped)?)
    }
}
