//! `muster catalog get`, `put`, `cas` and `del`: read and write settings. Each setting has a
//! version number that increases with every change.
//!
//! With `--kind`, `put` and `del` also work on a project's fair-share weight, and `del` works on
//! the record of a revoked key.

use std::io::{self, Write};

use clap::{Args, ValueEnum};
use muster_node::site_rules::Weight;
use muster_proto::catalog::{
    CatalogCommand, CommandReply, Key, KeyKind, Precondition, Refusal, Value,
};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_report::escape::escape_control;
use muster_session::FileError;
use muster_transport::catalog::{CatalogClient, CatalogError};
use serde_json::{Map, Value as Json, json};

use crate::args::{CatalogClientArgs, CatalogReadArgs};
use crate::output::{item_json, print};

/// Print a setting
#[derive(Args, Debug)]
pub struct GetArgs {
    /// Name of the setting
    key: String,
    #[command(flatten)]
    read: CatalogReadArgs,
}

/// Create or change a setting
#[derive(Args, Debug)]
pub struct PutArgs {
    /// Name of the setting
    key: String,
    /// New value: text for a setting, or a number such as 2.5 for a weight
    value: String,
    /// What to set: a setting, or the weight of a project. For a revocation, use `muster key revoke`
    #[arg(long, value_enum, default_value_t = WritableKind::Setting)]
    kind: WritableKind,
    #[command(flatten)]
    write: WriteArgs,
}

/// Change a setting only if it has the expected version
#[derive(Args, Debug)]
pub struct CasArgs {
    /// Name of the setting
    key: String,
    /// Expected version; 0 if the setting must not exist
    version: u64,
    /// New value
    value: String,
    #[command(flatten)]
    write: WriteArgs,
}

/// Delete a setting
#[derive(Args, Debug)]
pub struct DelArgs {
    /// Name of the setting
    key: String,
    /// Delete only this version
    #[arg(long)]
    version: Option<u64>,
    /// What to delete: a setting, the weight of a project, or a revocation
    #[arg(long, value_enum, default_value_t = WritableKind::Setting)]
    kind: WritableKind,
    #[command(flatten)]
    write: WriteArgs,
}

/// Options for writing to the catalog.
#[derive(Args, Debug)]
struct WriteArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    client: CatalogClientArgs,
}

/// The kinds of items that users set.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum WritableKind {
    Setting,
    Weight,
    Revocation,
}

/// Error for `put --kind revocation`, because a catalog item alone would revoke nothing.
#[derive(Debug, thiserror::Error)]
#[error(
    "an item in the catalog revokes nothing. On the host with the federation's key, run `muster \
     key revoke NAME --reason TEXT`"
)]
struct NoRevocation;

impl Diagnostic for NoRevocation {
    fn code(&self) -> &'static str {
        "MU0715"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

impl WritableKind {
    fn key(self, name: &str) -> Key {
        let kind = match self {
            WritableKind::Setting => KeyKind::Setting,
            WritableKind::Weight => KeyKind::Weight,
            WritableKind::Revocation => KeyKind::Revocation,
        };
        let name = name.to_owned();
        Key { kind, name }
    }

    /// Parses a value of this kind.
    fn value(self, text: &str) -> Result<Value, CommandError> {
        match self {
            WritableKind::Setting => Ok(Value::Setting(text.as_bytes().to_vec())),
            WritableKind::Revocation => Err(NoRevocation.into()),
            WritableKind::Weight => {
                let Weight(weight) = text.parse()?;
                Ok(Value::Weight(weight))
            }
        }
    }
}

fn setting_key(name: &str) -> Key {
    Key { kind: KeyKind::Setting, name: name.to_owned() }
}

/// Prints a setting. The exit code is 1 if it does not exist.
pub fn get(args: &GetArgs) -> Result<ExitCode, CommandError> {
    let key = setting_key(&args.key);
    let (item, read_info) =
        args.read.client.with_client(async |client: &CatalogClient, time_limit| {
            Ok(client.get(key, args.read.freshness(), time_limit).await?)
        })?;
    if args.read.json {
        let mut line = Map::new();
        line.insert("schema".to_owned(), json!("muster.catalog.get/1"));
        line.insert("key".to_owned(), json!(args.key));
        line.insert("found".to_owned(), json!(item.is_some()));
        if let Some(item) = &item {
            line.extend(item_json(&item.value));
            line.insert("version".to_owned(), json!(item.version));
        } else {
            line.insert("value".to_owned(), Json::Null);
            line.insert("version".to_owned(), json!(0));
        }
        line.insert("revision".to_owned(), json!(read_info.revision.0));
        line.insert("age_ms".to_owned(), json!(read_info.age.0 / 1_000));
        print(&format!("{}\n", Json::Object(line)))?;
    } else if let Some(Value::Setting(bytes)) = item.as_ref().map(|item| &item.value) {
        // Print the value without escaping, because scripts read it as data.
        let mut out = io::stdout().lock();
        let written = out.write_all(bytes).and_then(|()| out.write_all(b"\n"));
        written.map_err(FileError::of_stdout)?;
    } else {
        eprintln!("muster: there is no setting {}", escape_control(&args.key));
    }
    Ok(if item.is_some() { ExitCode::Success } else { ExitCode::Failed })
}

/// Writes a value, whatever its current version.
pub fn put(args: &PutArgs) -> Result<ExitCode, CommandError> {
    let value = args.kind.value(&args.value)?;
    send_command(args.kind.key(&args.key), &args.write, |key| CatalogCommand::Put {
        key,
        value,
        expect: Precondition::Any,
    })
}

/// Writes a setting only if it has the expected version. Otherwise the exit code is 1.
pub fn cas(args: &CasArgs) -> Result<ExitCode, CommandError> {
    let value = Value::Setting(args.value.clone().into_bytes());
    send_command(setting_key(&args.key), &args.write, |key| CatalogCommand::Put {
        key,
        value,
        expect: version_precondition(args.version),
    })
}

/// Deletes an item. The exit code is 1 if it does not exist.
pub fn del(args: &DelArgs) -> Result<ExitCode, CommandError> {
    send_command(args.kind.key(&args.key), &args.write, |key| CatalogCommand::Delete {
        key,
        expect: args.version.map_or(Precondition::Any, version_precondition),
    })
}

fn version_precondition(version: u64) -> Precondition {
    match version {
        0 => Precondition::Absent,
        version => Precondition::Version(version),
    }
}

/// Sends a command and prints the reply.
fn send_command(
    key: Key,
    write: &WriteArgs,
    command: impl FnOnce(Key) -> CatalogCommand,
) -> Result<ExitCode, CommandError> {
    let name = key.name.clone();
    let command = command(key);
    let reply = write.client.with_client(async |client: &CatalogClient, time_limit| {
        Ok(client.command(command, time_limit).await)
    })?;
    let mut line = Map::new();
    line.insert("schema".to_owned(), json!("muster.catalog.write/1"));
    line.insert("key".to_owned(), json!(name));
    let error = match reply {
        Ok(CommandReply::Done { revision, version }) => {
            line.insert("ok".to_owned(), json!(true));
            line.insert("version".to_owned(), json!(version));
            line.insert("revision".to_owned(), json!(revision.0));
            None
        }
        Ok(
            CommandReply::SessionOpened { .. }
            | CommandReply::Granted { .. }
            | CommandReply::Refused(_),
        ) => Some(CatalogError::UnexpectedResponse),
        Err(error) => Some(error),
    };
    if let Some(error) = &error {
        line.insert("ok".to_owned(), json!(false));
        line.insert("error".to_owned(), json!(error.to_string()));
        line.insert("unknown".to_owned(), json!(*error == CatalogError::OutcomeUnknown));
        if let CatalogError::Refused(Refusal::VersionMismatch { version }) = error {
            line.insert("version".to_owned(), json!(version));
        }
    }
    if write.json {
        print(&format!("{}\n", Json::Object(line)))?;
    }
    match error {
        Some(error) => Err(error.into()),
        None => Ok(ExitCode::Success),
    }
}
