//! Sends requests to a project's primary master, wherever it runs.

use std::net::SocketAddr;
use std::time::Duration;

use muster_node::copy_request::{CopyRequestError, send_request};
use muster_node::runtime::runtime;
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_proto::reason::NoteKind;
use muster_proto::wire::copies::{CopyRefusal, CopyRequest, Reply};
use muster_proto::wire::{CloseCode, StandbyState, StatusReply};
use muster_session::connect::find_master::{CONNECT_TIMEOUT, MasterLocation, find_on_this_host};
use tokio::time::{sleep, timeout};

use super::ClusterError;
use crate::notice::{Notice, notify};
use crate::waiting::wait_for;

/// Returns the same master location that the option `--project NAME` would select.
pub fn of_project(name: &str) -> MasterLocation {
    let catalog = muster_session::queue::catalog_addresses(None);
    MasterLocation {
        project: Some(name.to_owned()),
        catalog: (!catalog.is_empty() && !is_here(name)).then_some(catalog),
        ..MasterLocation::default()
    }
}

/// Returns whether the project's primary runs on this host, under the current Unix account.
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

/// Sends the primary a request that manages its standby. Returns the project name and the reply.
pub fn request(
    location: &MasterLocation,
    request: &CopyRequest,
) -> Result<(String, Reply), CommandError> {
    runtime()?.block_on(async {
        let client = location.connect(CONNECT_TIMEOUT).await?;
        let response =
            send_request(client.current_address(), client.credentials(), request).await?;
        let project = response.link.peer().name.clone();
        tokio::join!(response.link.finish(CloseCode::Done), client.close());
        Ok((project, response.reply))
    })
}

/// Waits until a site's foreman has connected to the master. If the site's rules exclude the
/// project, waiting cannot help, so this function prints a warning and succeeds.
pub fn wait_for_site(location: &MasterLocation, site: &str) -> Result<(), ClusterError> {
    let connected = wait_for(
        &format!("the foreman of {site} to connect to the master"),
        LINK_TIMEOUT,
        || {
            let status = status(location)?;
            // Check `sites` rather than `links`. Only a running foreman appears in `sites`, whereas
            // a link may be left over from the previous foreman process.
            if status.sites.iter().any(|entry| entry.peer.site == site) {
                return Some(());
            }
            let mut notes = status.notes.iter().filter_map(|note| note.typed());
            let note = notes.find(|note| matches!(&note.kind, NoteKind::ExcludedBySites { sites, .. } if sites.iter().any(|name| name == site)))?;
            notify(&Notice::ProjectExcluded { note: note.to_string() });
            Some(())
        },
    );
    connected.ok_or_else(|| ClusterError::NotLinked(site.to_owned()))
}

/// Waits until the standby is in sync. Returns false if it is unreachable, or takes too long.
pub fn wait_for_standby(location: &MasterLocation) -> bool {
    let is_in_sync = wait_for("the standby to catch up", LINK_TIMEOUT, || {
        let status = status(location)?;
        let mut notes = status.notes.iter().filter_map(|note| note.typed());
        if let Some(note) =
            notes.find(|note| matches!(note.kind, NoteKind::StandbyUnreachable { .. }))
        {
            notify(&Notice::StandbyUnreachable { note: note.to_string() });
            return Some(false);
        }
        (status.standby?.state == StandbyState::InSync).then_some(true)
    });
    is_in_sync == Some(true)
}

/// Makes the standby the primary. Waits until the new primary answers, and returns its address and
/// its epoch.
pub fn hand_over(location: &MasterLocation) -> Result<(SocketAddr, u32), CommandError> {
    runtime()?.block_on(async {
        let client = location.connect(HAND_OVER_TIMEOUT).await?;
        let epoch = client.status().await?.epoch;
        match send_request(client.current_address(), client.credentials(), &CopyRequest::HandOver)
            .await
        {
            // An interrupted request is expected, because the old primary closes all connections
            // once the standby has taken over.
            Ok(_) | Err(CopyRequestError::Interrupted(_)) => {}
            Err(error) => return Err(error.into()),
        }
        let wait_for_new_epoch = async {
            loop {
                let status = client.status().await?;
                if status.epoch > epoch {
                    return Ok::<_, CommandError>(status.epoch);
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let epoch = timeout(HAND_OVER_TIMEOUT, wait_for_new_epoch)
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
