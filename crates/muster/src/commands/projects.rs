//! `muster projects`: lists the projects that are registered with the catalog.

use clap::Args;
use muster_node::catalog::NamePattern;
use muster_proto::catalog::{KeyKind, Value};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::text_table::Align::{Left, Right};
use muster_report::text_table::TextTable;
use serde_json::{Map, Value as Json, json};

use crate::args::CatalogReadArgs;
use crate::output::item_json;
use crate::output::print;

/// List the projects that are registered with the catalog
#[derive(Args, Debug)]
pub struct ProjectsArgs {
    /// List only projects whose whole name matches this regular expression
    #[arg(value_name = "REGEX")]
    names: Option<NamePattern>,
    #[command(flatten)]
    read: CatalogReadArgs,
}

pub fn projects(args: &ProjectsArgs) -> Result<ExitCode, CommandError> {
    let mut items = args.read.list(KeyKind::Project)?;
    if let Some(names) = &args.names {
        items.retain(|entry| names.matches(&entry.key.name));
    }
    if args.read.json {
        let projects: Vec<Json> = items
            .iter()
            .map(|entry| {
                let mut project = Map::new();
                project.insert("project".to_owned(), json!(entry.key.name));
                project.insert("owner".to_owned(), json!(entry.item.owner.to_string()));
                project.extend(item_json(&entry.item.value));
                Json::Object(project)
            })
            .collect();
        let text = json!({ "schema": "muster.projects/1", "projects": projects });
        return print(&format!("{text}\n"));
    }
    let mut table = TextTable::new([Left, Left, Right, Right, Right, Right, Right, Left]);
    table.row([
        &"project", &"address", &"waiting", &"running", &"done", &"slots", &"wanted", &"release",
    ]);
    for entry in &items {
        if let Value::Project(project) = &entry.item.value {
            let address = project.addresses.first().map_or("", String::as_str);
            table.row([
                &entry.key.name,
                &address,
                &project.waiting,
                &project.running,
                &project.done,
                &project.slots,
                &project.wanted,
                &project.version,
            ]);
        }
    }
    print(&table.to_string())
}
