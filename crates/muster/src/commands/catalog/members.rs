//! `muster catalog members`, `add` and `remove`: list and change the catalog's replicas.

use std::time::Duration;

use clap::Args;
use muster_proto::catalog::{
    Filter, Freshness, KeyKind, Member, MembershipChange, NamedItem, NodeId, Pattern, Value,
};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_report::text_table::Align::Left;
use muster_report::text_table::TextTable;
use muster_session::user_credentials;
use muster_transport::catalog::{CatalogClient, CatalogError};
use serde_json::{Value as Json, json};
use tokio::time::sleep;

use crate::args::CatalogClientArgs;
use crate::output::print;

/// List the replicas
#[derive(Args, Debug)]
pub struct MembersArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    client: CatalogClientArgs,
}

/// Add a replica that was started with --wait
#[derive(Args, Debug)]
pub struct AddArgs {
    /// Address of the replica
    #[arg(value_name = "ADDR:PORT")]
    address: String,
    #[command(flatten)]
    client: CatalogClientArgs,
}

/// Remove a replica, whether it runs or not
#[derive(Args, Debug)]
pub struct RemoveArgs {
    /// Name, address or id of the replica, as shown by `muster catalog members`
    member: String,
    #[command(flatten)]
    client: CatalogClientArgs,
}

/// The argument matches no replica, or more than one.
#[derive(Debug, thiserror::Error)]
#[error("{text:?} is not one replica of the catalog; muster catalog members lists them")]
struct UnknownMember {
    text: String,
}

impl Diagnostic for UnknownMember {
    fn code(&self) -> &'static str {
        "MU0711"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

/// Returns the replicas. Works even without a quorum.
pub async fn list_members(
    client: &CatalogClient,
    time_limit: Duration,
) -> Result<Vec<Member>, CatalogError> {
    let filter = Filter { kind: KeyKind::Member, names: Pattern::All };
    let (items, _) = client.list(&filter, Freshness::Stale, time_limit).await?;
    Ok(items.into_iter().filter_map(member).collect())
}

fn member(entry: NamedItem) -> Option<Member> {
    if let Value::Member(member) = entry.item.value { Some(member) } else { None }
}

pub fn member_json(member: &Member) -> Json {
    json!({
        "node": format_id(member.node),
        "name": member.peer.name,
        "site": member.peer.site,
        "addresses": member.addresses,
    })
}

pub fn format_id(node: NodeId) -> String {
    format!("{:016x}", node.0)
}

/// Prints the replicas.
pub fn members(args: &MembersArgs) -> Result<ExitCode, CommandError> {
    let members = args.client.with_client(async |client: &CatalogClient, time_limit| {
        Ok(list_members(client, time_limit).await?)
    })?;
    if args.json {
        let members: Vec<Json> = members.iter().map(member_json).collect();
        let text = json!({ "schema": "muster.catalog.members/1", "members": members });
        return print(&format!("{text}\n"));
    }
    let mut table = TextTable::new([Left; 3]);
    for member in &members {
        let addresses = member.addresses.join(" ");
        table.row([&format_id(member.node), &member.peer.name, &addresses]);
    }
    print(&table.to_string())
}

/// Adds a waiting replica: first as a learner, then, once it has caught up, as a voter.
pub fn add(args: &AddArgs) -> Result<ExitCode, CommandError> {
    let credentials = std::sync::Arc::new(user_credentials(args.client.keys.clone())?);
    args.client.with_client(async |client: &CatalogClient, time_limit| {
        let new_member =
            CatalogClient::identify_replica(&args.address, &credentials, time_limit).await?;
        let node = new_member.node;
        match client.change_membership(MembershipChange::AddLearner(new_member), time_limit).await {
            // Tolerate these errors, because an earlier attempt may have added the learner
            // already.
            Ok(()) | Err(CatalogError::InvalidChange | CatalogError::OutcomeUnknown) => {}
            Err(error) => return Err(error.into()),
        }
        let mut time_left = time_limit;
        loop {
            match client.change_membership(MembershipChange::Promote(node), time_limit).await {
                Ok(()) => return Ok(()),
                Err(_) if is_voter(client, node).await => return Ok(()),
                Err(
                    CatalogError::InvalidChange | CatalogError::Busy | CatalogError::OutcomeUnknown,
                ) if !time_left.is_zero() => {
                    time_left = time_left.saturating_sub(PROMOTE_RETRY_INTERVAL);
                    sleep(PROMOTE_RETRY_INTERVAL).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    })?;
    Ok(ExitCode::Success)
}

async fn is_voter(client: &CatalogClient, node: NodeId) -> bool {
    let status = client.status(REPLICA_TIMEOUT).await;
    status.is_ok_and(|status| status.voters.contains(&node))
}

pub fn remove(args: &RemoveArgs) -> Result<ExitCode, CommandError> {
    args.client.with_client(async |client: &CatalogClient, time_limit| {
        let members = list_members(client, time_limit).await?;
        let is_match = |member: &&Member| {
            member.peer.name == args.member
                || format_id(member.node) == args.member
                || member.addresses.contains(&args.member)
        };
        let mut matching = members.iter().filter(is_match);
        let (Some(member), None) = (matching.next(), matching.next()) else {
            return Err(UnknownMember { text: args.member.clone() }.into());
        };
        client.change_membership(MembershipChange::Remove(member.node), time_limit).await?;
        Ok(ExitCode::Success)
    })
}

/// Timeout for a request to a single replica.
pub const REPLICA_TIMEOUT: Duration = Duration::from_secs(4);
/// Time between attempts to promote a learner that is still catching up.
const PROMOTE_RETRY_INTERVAL: Duration = Duration::from_millis(100);
