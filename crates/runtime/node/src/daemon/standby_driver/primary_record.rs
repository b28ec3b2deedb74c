//! Reads and updates the primary record.

use std::time::Duration;

use muster_proto::MasterId;
use muster_proto::catalog::{CatalogCommand, CommandReply, VersionedRecord};
use muster_standby::{CatalogAnswer, CatalogCall};
use muster_transport::catalog::CatalogClient;
use muster_transport::catalog::find_project::find_primary;

/// Performs a read or compare-and-swap requested by the primary's or the standby's state machine.
pub(super) async fn call(
    client: &CatalogClient,
    master: MasterId,
    call: CatalogCall,
) -> CatalogAnswer {
    match call {
        CatalogCall::Read => find_primary(client, master, CALL_TIMEOUT)
            .await
            .map_or(CatalogAnswer::Failed, CatalogAnswer::Found),
        CatalogCall::Swap { expect, record } => {
            let command = CatalogCommand::SetPrimary { master, record: record.clone(), expect };
            match client.command(command, CALL_TIMEOUT).await {
                Ok(CommandReply::Done { version, .. }) => {
                    CatalogAnswer::Found(Some(VersionedRecord { version, record }))
                }
                Ok(_) | Err(_) => CatalogAnswer::Failed,
            }
        }
    }
}

/// Time limit for one call, long enough for the client to try a second replica.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
