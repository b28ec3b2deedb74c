//! `muster catalog snapshot` and `restore`: back up the catalog's settings, the fair-share weights
//! of projects, certificate revocations, and invitations to join (`KeyKind::Token`).
//!
//! Projects and foremen are not included, because they register again by themselves. If a catalog
//! loses all its disks, the operator creates a new catalog and restores the last snapshot.

use std::fs;
use std::path::PathBuf;

use clap::Args;
use muster_proto::Span;
use muster_proto::catalog::{
    CatalogCommand, Filter, Freshness, Key, KeyKind, Pattern, Precondition, Value,
};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::text::quantity::counted;
use muster_session::FileError;
use muster_store::publish::{Durability, write_bytes};
use muster_transport::catalog::CatalogClient;
use serde::{Deserialize, Serialize};

use crate::args::CatalogClientArgs;
use crate::error::JsonError;

/// Write settings, weights, revocations and invitations to a file
#[derive(Args, Debug)]
pub struct SnapshotArgs {
    /// File to write
    file: PathBuf,
    #[command(flatten)]
    client: CatalogClientArgs,
}

/// Restore the contents of a snapshot
#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// File written by `muster catalog snapshot`
    file: PathBuf,
    #[command(flatten)]
    client: CatalogClientArgs,
}

/// The contents of a snapshot file.
#[derive(Serialize, Deserialize)]
struct Snapshot {
    schema: String,
    revision: u64,
    items: Vec<SavedItem>,
}

#[derive(Serialize, Deserialize)]
struct SavedItem {
    key: Key,
    value: Value,
    lease: Option<Span>,
}

/// A file is not a snapshot of a catalog.
#[derive(Debug, thiserror::Error)]
#[error("{} is not a snapshot of a catalog that this release can read", path.display())]
struct BadSnapshot {
    path: PathBuf,
}

impl Diagnostic for BadSnapshot {
    fn code(&self) -> &'static str {
        "MU0712"
    }
}

/// Writes a snapshot. Each kind of item is read with its own request, so different kinds may come
/// from different revisions of the catalog.
pub fn snapshot(args: &SnapshotArgs) -> Result<ExitCode, CommandError> {
    let snapshot = args.client.with_client(async |client: &CatalogClient, time_limit| {
        let mut items = Vec::new();
        let mut latest_revision = 0;
        for kind in [KeyKind::Setting, KeyKind::Weight, KeyKind::Revocation, KeyKind::Token] {
            let filter = Filter { kind, names: Pattern::All };
            let (entries, revision) =
                client.list(&filter, Freshness::Linearizable, time_limit).await?;
            latest_revision = latest_revision.max(revision.0);
            items.extend(entries.into_iter().map(|entry| SavedItem {
                key: entry.key,
                value: entry.item.value,
                lease: entry.item.lease,
            }));
        }
        Ok(Snapshot { schema: SCHEMA.to_owned(), revision: latest_revision, items })
    })?;
    let text = serde_json::to_string(&snapshot).map_err(JsonError)?;
    write_bytes(&args.file, Durability::Synced, text + "\n")
        .map_err(|source| FileError::new(&args.file, source))?;
    eprintln!(
        "muster: saved {} at revision {}",
        counted(snapshot.items.len(), "item"),
        snapshot.revision
    );
    Ok(ExitCode::Success)
}

/// Writes all items from a snapshot to the catalog, leaving other items unchanged.
pub fn restore(args: &RestoreArgs) -> Result<ExitCode, CommandError> {
    let text =
        fs::read_to_string(&args.file).map_err(|source| FileError::new(&args.file, source))?;
    let snapshot: Snapshot = serde_json::from_str(&text)
        .ok()
        .filter(|snapshot: &Snapshot| snapshot.schema == SCHEMA)
        .ok_or_else(|| BadSnapshot { path: args.file.clone() })?;
    let count = snapshot.items.len();
    args.client.with_client(async |client: &CatalogClient, time_limit| {
        for SavedItem { key, value, lease } in snapshot.items {
            let command = match (invitation_hash(&key), value) {
                (Some(hash), Value::Token(grant)) => CatalogCommand::Invite {
                    hash,
                    grant,
                    lease: lease.unwrap_or(Span::secs(3_600)),
                },
                (_, value) => CatalogCommand::Put { key, value, expect: Precondition::Any },
            };
            client.command(command, time_limit).await?;
        }
        Ok(())
    })?;
    eprintln!("muster: restored {items}", items = counted(count, "item"));
    Ok(ExitCode::Success)
}

/// Decodes an invitation's key, which is a hash in hexadecimal. Returns `None` for other keys.
fn invitation_hash(key: &Key) -> Option<[u8; 32]> {
    let hash: muster_proto::Digest = key.name.parse().ok()?;
    (key.kind == KeyKind::Token).then_some(hash.0)
}

const SCHEMA: &str = "muster.catalog.snapshot/1";
