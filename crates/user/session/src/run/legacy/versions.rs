//! Reads the run records of release 0.4, so that a resume can tell whether a task's inputs have
//! changed. For all inputs of a task together, that release stored only a timestamp or a single
//! digest, the task's *version*.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;

use muster_plan::directory_entries::entries_below;
use muster_plan::ensemble::{Ensemble, Fingerprinter};
use muster_study::digest::short_digest;
use muster_study::fingerprint::CONTENTS_BYTES_MAX;
use muster_study::paths::local_path;
use muster_study::records::run_record::TaskEntry;

/// Computes input digests as release 0.4 did.
#[derive(Debug, Default)]
pub(crate) struct OldVersions {
    /// The digests of the shared inputs by name, and their sum.
    shared: Option<(HashMap<String, u64>, u64)>,
}

impl OldVersions {
    /// Returns whether the current inputs of the task at `position` match the digest recorded in
    /// `entry`.
    ///
    /// That digest is the wrapping sum of the digests of the shared inputs and the task's own
    /// inputs. Files that the task wrote are left out of the sum.
    pub fn is_current(
        &mut self,
        fingerprinter: &Fingerprinter,
        ensemble: &Ensemble,
        position: u64,
        entry: &TaskEntry,
    ) -> bool {
        let with_name = |name: String, digest: u64| (name.clone(), short_digest(&(name, digest)));
        // With `None`, returns the digests of the shared inputs.
        let digests = |position| {
            fingerprinter
                .sources(ensemble, position)
                .into_iter()
                .map(|(name, (path, _))| with_name(name, digest_of(ensemble, &path)))
        };
        let (shared, sum) = self.shared.get_or_insert_with(|| {
            let values = ensemble.exported_values().into_iter();
            let values = values
                .map(|(name, value)| with_name(name, short_digest(&value.as_encoded_bytes())));
            let shared: HashMap<_, _> = digests(None).chain(values).collect();
            let sum = shared.values().copied().fold(0, u64::wrapping_add);
            (shared, sum)
        });
        let written_paths =
            BTreeSet::from_iter(entry.delivered.iter().map(|(path, _)| path).chain(&entry.logs));
        let sum = written_paths
            .iter()
            .filter_map(|name| shared.get(*name).copied())
            .fold(*sum, u64::wrapping_sub);
        let task_digests =
            digests(Some(position)).filter(|(name, _)| !written_paths.contains(name));
        entry.version == Some(task_digests.fold(sum, |sum, (_, digest)| sum.wrapping_add(digest)))
    }
}

fn digest_of(ensemble: &Ensemble, source: &str) -> u64 {
    match fs::metadata(local_path(source)) {
        Ok(metadata) if metadata.is_dir() => {}
        Ok(metadata) => return file_digest(source, &metadata),
        Err(_) => {
            return (ensemble.site_digests().get(source))
                .map_or_else(|| short_digest(&source), |digest| short_digest(&digest.0));
        }
    }
    let directory = source.trim_end_matches('/');
    let entries = entries_below(directory, |path| !ensemble.is_declared_output(path));
    let files = entries.iter().filter(|(_, metadata)| !metadata.is_dir());
    let digests = files.filter_map(|(path, _)| {
        Some((&path[directory.len()..], file_digest(path, &local_path(path).metadata().ok()?)))
    });
    short_digest(&BTreeSet::from_iter(digests))
}

fn file_digest(path: &str, metadata: &Metadata) -> u64 {
    let is_small = metadata.is_file() && metadata.len() <= CONTENTS_BYTES_MAX;
    match is_small.then(|| fs::read(local_path(path)).ok()).flatten() {
        Some(bytes) => short_digest(blake3::hash(&bytes).as_bytes()),
        None => short_digest(&(metadata.len(), metadata.mtime(), metadata.mtime_nsec())),
    }
}
