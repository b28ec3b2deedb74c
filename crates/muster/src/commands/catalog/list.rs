//! `muster catalog list`: lists settings and registered items.

use clap::Args;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::escape::escape_control;
use muster_transport::catalog::CatalogClient;
use serde_json::{Map, Value as Json, json};

use super::item::{ItemKind, format_value, item_filter};
use crate::args::CatalogReadArgs;
use crate::output::{item_json, print};

/// List settings or registered items
#[derive(Args, Debug)]
pub struct ListArgs {
    /// Names to list; * matches any text, ? one character
    #[arg(default_value = "*")]
    names: String,
    /// Kind of the items
    #[arg(long, value_enum, default_value_t = ItemKind::Setting)]
    kind: ItemKind,
    #[command(flatten)]
    read: CatalogReadArgs,
}

pub fn list(args: &ListArgs) -> Result<ExitCode, CommandError> {
    let filter = item_filter(args.kind, &args.names);
    let (items, revision) =
        args.read.client.with_client(async |client: &CatalogClient, time_limit| {
            Ok(client.list(&filter, args.read.freshness(), time_limit).await?)
        })?;
    if args.read.json {
        let items: Vec<Json> = items
            .iter()
            .map(|entry| {
                let mut item = Map::new();
                item.insert("key".to_owned(), json!(entry.key.name));
                item.extend(item_json(&entry.item.value));
                item.insert("owner".to_owned(), json!(entry.item.owner.to_string()));
                item.insert("version".to_owned(), json!(entry.item.version));
                Json::Object(item)
            })
            .collect();
        let document = json!({
            "schema": "muster.catalog.list/1",
            "revision": revision.0,
            "items": items,
        });
        return print(&format!("{document}\n"));
    }
    let mut text = String::new();
    for entry in &items {
        text += &format!(
            "{}\t{}\n",
            escape_control(&entry.key.name),
            escape_control(&format_value(&entry.item.value))
        );
    }
    print(&text)
}
