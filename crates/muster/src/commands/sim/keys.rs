//! `muster sim keys`: lists the keys of scenario files, as documented in the scenario reference.

use clap::Args;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::text_table::Align::Left;
use muster_report::text_table::TextTable;
use muster_sim::scenario::MANUAL;
use serde_json::json;

use crate::output::print;

/// List the settings that a scenario can contain, with their units, bounds and defaults
#[derive(Args, Debug)]
pub struct KeysArgs {
    /// Show only keys or tables with this word, such as `pool` or `latency`
    word: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// A documented key in one of a scenario's TOML tables.
#[derive(Debug, PartialEq, Eq)]
struct Key {
    table: String,
    names: String,
    description: String,
    bounds: String,
    default: String,
}

pub fn keys(args: &KeysArgs) -> Result<ExitCode, CommandError> {
    let mut keys = read_keys(MANUAL);
    if let Some(word) = &args.word {
        let word = word.to_lowercase();
        let matches_word = |text: &String| text.to_lowercase().contains(&word);
        keys.retain(|key| matches_word(&key.table) || matches_word(&key.names));
    }
    if args.json {
        let keys = keys.iter().map(|key| {
            json!({
                "table": key.table,
                "key": key.names,
                "is": key.description,
                "bounds": key.bounds,
                "default": key.default,
            })
        });
        let keys: Vec<_> = keys.collect();
        let line = json!({"schema": "muster.sim.keys/1", "keys": keys});
        return print(&format!("{line}\n"));
    }
    let mut table = TextTable::new([Left; 5]);
    table.row([&"table", &"key", &"default", &"bounds", &"is"]);
    for key in &keys {
        table.row([&key.table, &key.names, &key.default, &key.bounds, &key.description]);
    }
    print(&table.to_string())
}

/// Parses the manual's "Keys" section. Each subheading names a TOML table, such as `[[pool]]`, and
/// is followed by a Markdown table of its keys. The column "is" holds the description.
fn read_keys(manual: &str) -> Vec<Key> {
    let keys = manual.split("\n## Keys\n").nth(1).unwrap_or_default();
    let keys = keys.split("\n## ").next().unwrap_or_default();
    let mut toml_table = String::new();
    let mut columns = Vec::new();
    let mut parsed_keys = Vec::new();
    for line in keys.lines() {
        if let Some(heading) = line.strip_prefix("### ") {
            toml_table = heading.split(": ").next().unwrap_or_default().replace('`', "");
        } else if line == "`link` and `lan` are tables:" {
            // These two TOML tables are introduced by a sentence instead of a heading.
            "link, lan".clone_into(&mut toml_table);
        }
        let row = line.strip_prefix('|').and_then(|row| row.strip_suffix('|'));
        let Some(row) = row else { continue };
        let cells = row.split('|').map(|cell| cell.trim().replace('`', ""));
        let cells: Vec<String> = cells.collect();
        if cells[0] == "key" {
            columns = cells;
            continue;
        }
        let cell = |name: &str| {
            let index = columns.iter().position(|column| column == name);
            index.and_then(|index| cells.get(index)).cloned().unwrap_or_default()
        };
        parsed_keys.push(Key {
            table: toml_table.clone(),
            names: cell("key"),
            description: cell("is"),
            bounds: cell("bounds"),
            default: cell("default"),
        });
    }
    parsed_keys.retain(|key| !key.names.is_empty() && !key.names.starts_with("---"));
    parsed_keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_their_table_bounds_and_default() {
        let keys = read_keys(MANUAL);
        let key = |table: &str, names: &str| {
            let mut keys = keys.iter();
            let found = keys.find(|key| (&*key.table, &*key.names) == (table, names));
            found.expect("the manual documents the key")
        };
        let count = key("[[master]]", "count");
        assert_eq!((&*count.bounds, &*count.default), ("1 to 1000", "1"));
        assert!(key("link, lan", "bandwidth").description.starts_with("rate"));
        assert!(key("[[pool]]", "idle_timeout").default.contains("5min"));
        assert!(keys.len() > 50, "{}", keys.len());
    }
}
