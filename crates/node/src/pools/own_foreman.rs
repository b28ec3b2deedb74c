//! Connects the pool keeper to the foreman in the same process, without a socket or a certificate.

use std::{io, thread};

use muster_foreman::{ForemanInput, SiteAnswer};
use muster_proto::diagnostic::CommandError;
use muster_proto::wire::Pools;
use tokio::sync::mpsc;

use super::{ParentLink, PoolParent, keep_pools};
use crate::daemon::DaemonError;

/// Starts the keeper's thread, and returns the channel for the foreman's answers. The thread ends
/// with the foreman. Jobs and their workers stay.
pub(crate) fn start_keeper(
    parent: PoolParent,
    inputs: mpsc::Sender<ForemanInput>,
) -> mpsc::Sender<SiteAnswer> {
    // The keeper asks one question at a time.
    let (sender, answers) = mpsc::channel(1);
    let link = OwnForeman {
        inputs: inputs.clone(),
        answers,
    };
    thread::spawn(move || keep_pools(&parent, link, || inputs.is_closed()));
    sender
}

struct OwnForeman {
    inputs: mpsc::Sender<ForemanInput>,
    answers: mpsc::Receiver<SiteAnswer>,
}

impl ParentLink for OwnForeman {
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
