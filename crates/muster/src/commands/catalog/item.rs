//! Selects and formats catalog items.

use clap::ValueEnum;
use muster_proto::catalog::{Filter, KeyKind, Pattern, Value};
use serde_json::Value as Json;

use crate::output::item_json;

/// The values of the `--kind` option.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum ItemKind {
    Setting,
    Project,
    Site,
    Foreman,
    Token,
    Revocation,
    Weight,
    Member,
}

impl ItemKind {
    fn kind(self) -> KeyKind {
        match self {
            ItemKind::Setting => KeyKind::Setting,
            ItemKind::Project => KeyKind::Project,
            ItemKind::Site => KeyKind::Site,
            ItemKind::Foreman => KeyKind::Foreman,
            ItemKind::Token => KeyKind::Token,
            ItemKind::Revocation => KeyKind::Revocation,
            ItemKind::Weight => KeyKind::Weight,
            ItemKind::Member => KeyKind::Member,
        }
    }
}

/// Selects items by kind and glob pattern.
pub fn item_filter(kind: ItemKind, names: &str) -> Filter {
    Filter {
        kind: kind.kind(),
        names: match names {
            "*" => Pattern::All,
            glob => Pattern::Glob(glob.to_owned()),
        },
    }
}

/// Formats the value of an item on one line.
pub fn format_value(value: &Value) -> String {
    if let Value::Setting(bytes) = value {
        return String::from_utf8_lossy(bytes).into_owned();
    }
    Json::Object(item_json(value)).to_string()
}
