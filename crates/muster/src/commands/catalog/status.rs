//! `muster catalog status`: shows the state of each replica.

use std::sync::Arc;

use clap::Args;
use muster_proto::catalog::{Member, ReplicaStatus};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::text_table::Align::{Left, Right};
use muster_report::text_table::TextTable;
use muster_session::user_credentials;
use muster_transport::catalog::CatalogClient;
use serde_json::{Value as Json, json};

use super::members::{REPLICA_TIMEOUT, format_id, list_members, member_json};
use crate::args::CatalogClientArgs;
use crate::output::print;

/// Show the state of each replica
#[derive(Args, Debug)]
pub struct StatusArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    client: CatalogClientArgs,
}

/// Queries each replica and prints the results.
pub fn status(args: &StatusArgs) -> Result<ExitCode, CommandError> {
    let credentials = Arc::new(user_credentials(args.client.keys.clone())?);
    let rows = args.client.with_client(async |client: &CatalogClient, time_limit| {
        let members = list_members(client, time_limit).await?;
        let mut rows: Vec<(Member, Option<ReplicaStatus>)> = Vec::new();
        for member in members {
            let replica_client =
                CatalogClient::of_replica(member.addresses.clone(), credentials.clone());
            let replica = replica_client.status(REPLICA_TIMEOUT.min(time_limit)).await.ok();
            replica_client.close().await;
            // Check the node ID, because another replica may have taken over the address.
            let replica = replica.filter(|replica| replica.node == member.node);
            rows.push((member, replica));
        }
        Ok(rows)
    })?;
    if args.json {
        let replicas: Vec<Json> =
            rows.iter().map(|(m, state)| replica_json(m, state.as_ref())).collect();
        let text = json!({ "schema": "muster.catalog.status/1", "replicas": replicas });
        return print(&format!("{text}\n"));
    }
    let mut table = TextTable::new([Left, Left, Left, Right, Right, Right, Left]);
    table.row([&"replica", &"address", &"role", &"term", &"applied", &"revision", &"state"]);
    for (member, replica) in &rows {
        let name = &member.peer.name;
        let address = member.addresses.first().map_or("", String::as_str);
        match replica {
            Some(state) => table.row([
                name,
                &address,
                &state.raft_role(),
                &state.term,
                &state.applied,
                &state.revision.0,
                &format!("{:016x}", state.hash),
            ]),
            None => table.row([name, &address, &"not reached", &"", &"", &"", &""]),
        }
    }
    print(&table.to_string())
}

fn replica_json(member: &Member, replica: Option<&ReplicaStatus>) -> Json {
    let mut json = member_json(member);
    json["reached"] = json!(replica.is_some());
    if let Some(replica) = replica {
        json["role"] = json!(replica.raft_role());
        json["leader"] = json!(replica.leader.map(format_id));
        json["term"] = json!(replica.term);
        json["committed"] = json!(replica.committed);
        json["applied"] = json!(replica.applied);
        json["revision"] = json!(replica.revision.0);
        json["hash"] = json!(format!("{:016x}", replica.hash));
        json["voters"] = json!(replica.voters.iter().copied().map(format_id).collect::<Vec<_>>());
        json["learners"] =
            json!(replica.learners.iter().copied().map(format_id).collect::<Vec<_>>());
    }
    json
}
