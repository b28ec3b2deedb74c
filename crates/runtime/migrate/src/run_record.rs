//! Converts the entries of run records of version 0, which releases 0.4 and 0.5 wrote.
//!
//! Release 0.4 stored no fingerprints. For all inputs of a task together, it stored a timestamp or a
//! single digest. That digest can only be compared with the files as they are at a resume.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use muster_proto::Digest;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Converts a line of a record. `recorded_path` converts a path in the run's command to the form
/// that records use. A line in the current format is unchanged.
pub fn convert_entry(line: &mut Value, recorded_path: &dyn Fn(&str) -> String) {
    let Some(entry) = line.get_mut("task").filter(|entry| entry.is_object()) else {
        return;
    };
    if entry["ended_ms"].as_u64().unwrap_or(0) > 0 {
        return;
    }
    let delivered = Vec::<(String, u64)>::deserialize(&entry["delivered"]).unwrap_or_default();
    let touched = delivered.iter().enumerate().map(|(position, (path, digest))| {
        let bytes = entry["delivered_bytes"][position].as_u64();
        let is_small = bytes.is_some_and(|bytes| bytes <= CONTENTS_BYTES_MAX);
        // A fingerprint of 0 is not compared.
        let fingerprint = if is_small { *digest } else { 0 };
        json!({"path": recorded_path(path), "fingerprint": fingerprint, "touch": "written"})
    });
    let earlier = entry["touched"].as_array().into_iter().flatten().cloned();
    let touched: Value = earlier.chain(touched).collect();
    let summary = json!({
        "read_at": entry["inputs_at"],
        "digest": entry["version"],
        "logs": entry["logs"].as_array().cloned().unwrap_or_default(),
    });
    entry["touched"] = touched;
    entry["input_summary"] = summary;
    entry["ended_ms"] = entry["delivered_ms"].as_u64().unwrap_or(0).into();
}

/// Returns the variables in the note that releases up to 0.7 stored with a submit at its master.
pub fn variables_in_note(note: &[u8]) -> Option<Value> {
    let [_directory, _arguments, _table, context]: [Value; 4] =
        serde_json::from_slice(note).ok()?;
    Some(context)
}

/// What a task entry without fingerprints says about all the task's inputs.
#[derive(Clone, Debug, Deserialize)]
pub struct InputSummary {
    /// When the inputs were read, by the file system's clock. If this is `None`, use
    /// [`InputSummary::matches`].
    pub read_at: Option<(i64, i64)>,
    /// The shared files that have changed during the run.
    pub logs: Vec<String>,
    digest: Option<u64>,
}

/// An input as it is now.
#[derive(Debug)]
pub enum Input {
    /// The value of a variable.
    Variable(Vec<u8>),
    File(PathBuf),
    /// The files below a directory, each with its relative name, which begins with a slash.
    Directory(Vec<(String, PathBuf)>),
    SiteFile(Digest),
    /// The path of a file that does not exist.
    Missing(String),
}

/// The digests of some inputs by name, and their wrapping sum.
#[derive(Debug)]
pub struct InputDigests {
    by_name: HashMap<String, u64>,
    sum: u64,
}

impl InputSummary {
    /// Returns whether the recorded digest is the sum of the digests of the shared inputs and the
    /// task's own inputs. Logs and the files that the task has `delivered` are left out.
    pub fn matches(&self, inputs: [&InputDigests; 2], delivered: &[(String, u64)]) -> bool {
        let written = BTreeSet::from_iter(delivered.iter().map(|(path, _)| path).chain(&self.logs));
        let sum_of = |inputs: &InputDigests| {
            let left_out = written.iter().filter_map(|name| inputs.by_name.get(*name).copied());
            left_out.fold(inputs.sum, u64::wrapping_sub)
        };
        self.digest == Some(inputs.into_iter().map(sum_of).fold(0, u64::wrapping_add))
    }
}

impl InputDigests {
    /// Reads inputs, each given with its name.
    pub fn read(inputs: impl Iterator<Item = (String, Input)>) -> InputDigests {
        let digests = inputs.map(|(name, input)| {
            let digest = match input {
                Input::Variable(value) => short_digest(&value),
                Input::File(path) => file_digest(path).unwrap_or(0),
                Input::Directory(files) => {
                    let files = files.into_iter();
                    let files = files.filter_map(|(name, path)| Some((name, file_digest(path)?)));
                    short_digest(&BTreeSet::from_iter(files))
                }
                Input::SiteFile(digest) => short_digest(&digest.0),
                Input::Missing(path) => short_digest(&path),
            };
            (name.clone(), short_digest(&(name, digest)))
        });
        let by_name = HashMap::from_iter(digests);
        InputDigests { sum: by_name.values().copied().fold(0, u64::wrapping_add), by_name }
    }
}

fn file_digest(path: PathBuf) -> Option<u64> {
    let metadata = path.metadata().ok()?;
    let is_small = metadata.is_file() && metadata.len() <= CONTENTS_BYTES_MAX;
    Some(match is_small.then(|| fs::read(path).ok()).flatten() {
        Some(bytes) => short_digest(blake3::hash(&bytes).as_bytes()),
        None => short_digest(&(metadata.len(), metadata.mtime(), metadata.mtime_nsec())),
    })
}

fn short_digest(value: &impl Serialize) -> u64 {
    u64::from_le_bytes(crate::hash_prefix(&serde_json::to_vec(value).unwrap_or_default()))
}

/// The record of a `muster submit` lists only this many of its first tasks.
pub const SUBMIT_TASKS_MAX: u64 = 100_000;
/// The largest file that was compared by its contents.
const CONTENTS_BYTES_MAX: u64 = 1 << 20;
