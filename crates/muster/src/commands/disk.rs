//! `muster disk`: shows Muster's disk usage on this host, and optionally deletes cached files.

mod clean;
mod places;

use std::collections::{BTreeSet, HashSet};
use std::fs::File;
use std::path::Path;

use clap::Args;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::amounts;
use muster_report::escape::escape_control;
use muster_report::text_table::Align::{Left, Right};
use muster_report::text_table::TextTable;
use serde_json::json;
use walkdir::WalkDir;
use walkdir::os::unix::MetadataExt as _;

use crate::output::print;
use places::DiskPlace;

/// Show how much disk space Muster uses on this host, and what for
#[derive(Args, Debug)]
pub struct DiskArgs {
    /// Free disk space: delete cached files that can be downloaded again (even while daemons are
    /// running), and files left by killed runs and jobs
    #[arg(long)]
    clean: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Prints Muster's directories with their sizes. With `--clean`, cleans them first.
pub fn disk(args: &DiskArgs) -> Result<ExitCode, CommandError> {
    let places = places::find()?;
    let mut sizes = measure(&places);
    let total_before = sizes.iter().sum::<u64>();
    let mut exit = ExitCode::Success;
    if args.clean {
        for error in clean::clean(&places) {
            eprintln!("muster: {}", escape_control(&error.to_string()));
            exit = ExitCode::Failed;
        }
        sizes = measure(&places);
    }
    let total: u64 = sizes.iter().sum();
    let freed = args.clean.then(|| total_before.saturating_sub(total));
    let mut rows = Vec::from_iter(places.iter().zip(sizes).filter(|(_, bytes)| *bytes > 0));
    rows.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    let text = if args.json { to_json(&rows, total, freed) } else { to_table(&rows, total, freed) };
    print(&text).map(|_| exit)
}

/// Returns the size of each directory, excluding nested `places`. Hard-linked files are counted
/// once, and files that disappear during the scan are ignored.
fn measure(places: &[DiskPlace]) -> Vec<u64> {
    let roots: BTreeSet<&Path> = places.iter().map(|place| &*place.path).collect();
    let mut seen_inodes = HashSet::new();
    let bytes_of = |place: &DiskPlace| {
        let entries = WalkDir::new(&place.path)
            .into_iter()
            .filter_entry(|entry| entry.depth() == 0 || !roots.contains(entry.path()));
        let files = entries
            .filter_map(|entry| entry.ok()?.metadata().ok())
            .filter(|metadata| metadata.is_file());
        files
            .filter(|file| file.nlink() == 1 || seen_inodes.insert((file.dev(), file.ino())))
            .map(|file| file.blocks() * BLOCK_BYTES)
            .sum()
    };
    places.iter().map(bytes_of).collect()
}

fn to_table(rows: &[(&DiskPlace, u64)], total: u64, freed: Option<u64>) -> String {
    let size = |bytes: u64| amounts::bytes(bytes as f64);
    let mut table = TextTable::new([Left, Right, Right, Left]);
    table.row([&"purpose", &"size", &"disk free", &"directory"]);
    for (place, bytes) in rows {
        let free = free_bytes(&place.path).map(size).unwrap_or_default();
        table.row([
            &place.purpose.describe(),
            &size(*bytes),
            &free,
            &escape_control(&place.path.to_string_lossy()),
        ]);
    }
    table.row([&"total", &size(total), &"", &""]);
    match freed {
        Some(bytes) => format!("{table}{} were freed.\n", size(bytes)),
        None => table.to_string(),
    }
}

fn to_json(rows: &[(&DiskPlace, u64)], total: u64, freed: Option<u64>) -> String {
    let row = |(place, bytes): &(&DiskPlace, u64)| {
        json!({
            "purpose": place.purpose,
            "path": place.path.to_string_lossy(),
            "bytes": bytes,
            "free_bytes": free_bytes(&place.path),
        })
    };
    let places = Vec::from_iter(rows.iter().map(row));
    let document = json!({ "schema": "muster.disk/1", "places": places, "bytes": total, "freed_bytes": freed });
    format!("{document}\n")
}

fn free_bytes(path: &Path) -> Option<u64> {
    Some(File::open(path).and_then(muster_store::measure_space).ok()?.free_bytes)
}

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
