//! `muster catalog watch`: prints changes to the catalog as they happen.

use std::time::Duration;

use clap::Args;
use muster_proto::catalog::{Change, Freshness, Revision};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::escape::escape_control;
use muster_transport::catalog::{CatalogClient, CatalogError};
use serde_json::{Map, Value as Json, json};

use super::item::{ItemKind, format_value, item_filter};
use crate::args::CatalogClientArgs;
use crate::output::{item_json, print};

/// Print changes as they happen
#[derive(Args, Debug)]
pub struct WatchArgs {
    /// Names to watch; * matches any text, ? one character
    #[arg(default_value = "*")]
    names: String,
    /// Kind of the items
    #[arg(long, value_enum, default_value_t = ItemKind::Setting)]
    kind: ItemKind,
    /// Begin after this revision [default: the current one]
    #[arg(long)]
    since: Option<u64>,
    /// Exit after this many changes
    #[arg(long)]
    count: Option<u64>,
    /// Print each change as a line of JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    client: CatalogClientArgs,
}

/// Prints changes until `--count` is reached or a permanent error occurs.
pub fn watch(args: &WatchArgs) -> Result<ExitCode, CommandError> {
    let filter = item_filter(args.kind, &args.names);
    args.client.with_client(async |client: &CatalogClient, time_limit| {
        // Without `--since`, list the items only to learn the catalog's current revision.
        let mut since = match args.since {
            Some(since) => Revision(since),
            None => client.list(&filter, Freshness::Linearizable, time_limit).await?.1,
        };
        let mut remaining = args.count.unwrap_or(u64::MAX);
        while remaining > 0 {
            let (changes, next) = match client.watch(since, &filter, REQUEST_TIMEOUT).await {
                // Retry after a temporary error. The watch resumes from `since`, so no change
                // is missed.
                Err(CatalogError::Unreachable(_) | CatalogError::NoQuorum | CatalogError::Busy) => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                }
                result => result?,
            };
            since = next;
            for change in changes.iter().take(usize::try_from(remaining).unwrap_or(usize::MAX)) {
                remaining -= 1;
                print(&format_change(change, args.json))?;
            }
        }
        Ok(ExitCode::Success)
    })
}

fn format_change(change: &Change, json: bool) -> String {
    let name = &change.key.name;
    if json {
        let mut line = Map::new();
        line.insert("schema".to_owned(), json!("muster.catalog.change/1"));
        line.insert("revision".to_owned(), json!(change.revision.0));
        line.insert("key".to_owned(), json!(name));
        line.insert("found".to_owned(), json!(change.item.is_some()));
        if let Some(item) = &change.item {
            line.extend(item_json(&item.value));
            line.insert("version".to_owned(), json!(item.version));
        }
        return format!("{}\n", Json::Object(line));
    }
    let value = change.item.as_ref().map(|item| format_value(&item.value));
    let value = value.map_or_else(|| "(removed)".to_owned(), |value| escape_control(&value));
    format!("{}\t{}\t{value}\n", change.revision.0, escape_control(name))
}

/// Timeout for one watch request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between requests while the catalog is unavailable.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
