//! Sends requests to a project's primary master, wherever it runs.

use std::net::SocketAddr;
use std::time::Duration;

use muster_frontend::connect::find_master::{CONNECT_TIMEOUT, MasterLocation, find_on_this_host};
use muster_node::copy_request::{CopyRequestError, ask};
use muster_node::runtime::runtime;
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_proto::reason::NoteKind;
use muster_proto::wire::copies::{CopyRefusal, CopyRequest, Reply};
use muster_proto::wire::{CloseCode, StandbyState, StatusReply};
use tokio::time::{sleep, timeout};

use super::ClusterError;
use crate::notice::{Notice, notify};
use crate::waiting::wait_for;

/// Returns the location that `--project NAME` gives.
pub fn of_project(name: &str) -> MasterLocation {
    let catalog = muster_frontend::queue::catalog_addresses(None);
    MasterLocation {
        project: Some(name.to_owned()),
        catalog: (!catalog.is_empty() && !is_here(name)).then_some(catalog),
        ..MasterLocation::default()
    }
}

/// Returns whether a master of this account has registered as the project's primary.
pub fn is_here(project: &str) -> bool {
    find_on_this_host(project).is_ok_and(|address| address.is_some())
}

/// Returns the status of the primary, if it answers.
pub fn status(location: &MasterLocation) -> Option<StatusReply> {
    runtime().ok()?.block_on(async {
        let client = location.connect(CONNECT_TIMEOUT).await.ok()?;
        let status = client.status().await.ok();
        client.close().await;
        status
    })
}

/// Sends a request about standbys. Returns the name of the project, and the reply.
pub fn request(
    location: &MasterLocation,
    request: &CopyRequest,
) -> Result<(String, Reply), CommandError> {
    runtime()?.block_on(async {
        let client = location.connect(CONNECT_TIMEOUT).await?;
        let accepted = ask(client.current_address(), client.credentials(), request).await?;
        let project = accepted.link.peer().name.clone();
        tokio::join!(accepted.link.finish(CloseCode::Done), client.close());
        Ok((project, accepted.reply))
    })
}

/// Waits until the foreman of a site has connected. Only warns if its rules exclude the project.
pub fn wait_for_site(location: &MasterLocation, site: &str) -> Result<(), ClusterError> {
    let linked = wait_for(
        &format!("the foreman of {site} to connect to the master"),
        LINK_TIMEOUT,
        || {
            let status = status(location)?;
            // Only a running foreman answers, whereas a link may be that of its predecessor.
            if status.sites.iter().any(|known| known.peer.site == site) {
                return Some(());
            }
            let mut notes = status.notes.iter().filter_map(|note| note.typed());
            let note = notes.find(|note| matches!(&note.kind, NoteKind::ExcludedBySites { sites, .. } if sites.iter().any(|name| name == site)))?;
            notify(&Notice::ProjectExcluded {
                note: note.to_string(),
            });
            Some(())
        },
    );
    linked.ok_or_else(|| ClusterError::NotLinked(site.to_owned()))
}

/// Waits until the standby is in sync. Returns false if it is unreachable, or takes too long.
pub fn wait_for_standby(location: &MasterLocation) -> bool {
    let is_in_sync = wait_for("the standby to catch up", LINK_TIMEOUT, || {
        let status = status(location)?;
        let mut notes = status.notes.iter().filter_map(|note| note.typed());
        if let Some(note) =
            notes.find(|note| matches!(note.kind, NoteKind::StandbyUnreachable { .. }))
        {
            notify(&Notice::StandbyUnreachable {
                note: note.to_string(),
            });
            return Some(false);
        }
        (status.standby?.state == StandbyState::InSync).then_some(true)
    });
    is_in_sync == Some(true)
}

/// Makes the standby the primary. Returns its address and epoch once it answers.
pub fn hand_over(location: &MasterLocation) -> Result<(SocketAddr, u32), CommandError> {
    runtime()?.block_on(async {
        let client = location.connect(HAND_OVER_TIMEOUT).await?;
        let epoch = client.status().await?.epoch;
        match ask(
            client.current_address(),
            client.credentials(),
            &CopyRequest::HandOver,
        )
        .await
        {
            // The old primary closes all connections when it has a successor.
            Ok(_) | Err(CopyRequestError::Interrupted(_)) => {}
            Err(error) => return Err(error.into()),
        }
        let taken_over = async {
            loop {
                let status = client.status().await?;
                if status.epoch > epoch {
                    return Ok::<_, CommandError>(status.epoch);
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let epoch = timeout(HAND_OVER_TIMEOUT, taken_over)
            .await
            .map_err(|_| CopyRequestError::Refused(CopyRefusal::NotTakenOver))??;

        let address = client.current_address();
        client.close().await;
        Ok((address, epoch))
    })
}

const LINK_TIMEOUT: Span = Span::secs(60);
/// How long the new primary may take to replay its journal and answer.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
