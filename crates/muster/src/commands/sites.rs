//! `muster sites`: lists the sites that are registered with the catalog.

use std::collections::BTreeMap;

use clap::Args;
use muster_proto::catalog::{KeyKind, Value};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::text_table::Align::{Left, Right};
use muster_report::text_table::TextTable;
use serde_json::{Map, Value as Json, json};

use crate::args::CatalogReadArgs;
use crate::output::item_json;
use crate::output::print;

/// List the sites that are registered with the catalog, with their foremen
#[derive(Args, Debug)]
pub struct SitesArgs {
    #[command(flatten)]
    read: CatalogReadArgs,
}

/// A site's foremen, and their combined workers and cores.
#[derive(Default)]
struct Site {
    foremen: Vec<Json>,
    foreman_names: Vec<String>,
    workers: u64,
    cores: u64,
}

pub fn sites(args: &SitesArgs) -> Result<ExitCode, CommandError> {
    let mut sites: BTreeMap<String, Site> = BTreeMap::new();
    for entry in args.read.list(KeyKind::Foreman)? {
        let Value::Foreman(registration) = &entry.item.value else {
            continue;
        };
        // The key has the form SITE/FOREMAN.
        let (name, foreman) = entry.key.name.split_once('/').unwrap_or((&entry.key.name, ""));
        let site = sites.entry(name.to_owned()).or_default();
        site.workers += u64::from(registration.workers);
        // Foremen register thousandths of a core.
        site.cores += registration.cores / 1_000;
        site.foreman_names.push(foreman.to_owned());
        let mut json = Map::new();
        json.insert("foreman".to_owned(), json!(foreman));
        json.extend(item_json(&entry.item.value));
        site.foremen.push(Json::Object(json));
    }
    if args.read.json {
        let sites: Vec<Json> = sites
            .into_iter()
            .map(|(name, site)| {
                json!({
                    "site": name,
                    "workers": site.workers,
                    "cores": site.cores,
                    "foremen": site.foremen,
                })
            })
            .collect();
        let text = json!({ "schema": "muster.sites/1", "sites": sites });
        return print(&format!("{text}\n"));
    }
    let mut table = TextTable::new([Left, Right, Right, Left]);
    table.row([&"site", &"workers", &"cores", &"foremen"]);
    for (name, site) in &sites {
        table.row([name, &site.workers, &site.cores, &site.foreman_names.join(" ")]);
    }
    print(&table.to_string())
}
