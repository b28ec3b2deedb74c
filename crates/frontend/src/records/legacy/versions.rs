//! Reads the records of release 0.4, which stored a single digest, or only a timestamp, for all
//! inputs of a task.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;

use crate::describe::directory_entries::entries_below;
use crate::describe::ensemble::{Ensemble, TaskVersions, short_digest};
use crate::describe::sandbox_path::local_path;
use crate::records::fingerprint::{CONTENTS_BYTES_MAX, Touch, TouchedFile, UNCOMPARED};
use crate::records::run_record::{RunStart, TaskEntry};

/// Lists the files of an ended task as today's records do.
pub(crate) fn convert_end(start: &RunStart, end: &mut TaskEntry) {
    if end.ended_ms > 0 {
        return;
    }
    (end.ended_ms, end.is_converted) = (end.delivered_ms, true);
    for (at, (path, digest)) in end.delivered.iter().enumerate() {
        let is_known = end
            .delivered_bytes
            .get(at)
            .is_some_and(|bytes| *bytes <= CONTENTS_BYTES_MAX);
        let fingerprint = if is_known { *digest } else { UNCOMPARED };
        end.touched.push(TouchedFile {
            path: start.recorded_text(path),
            fingerprint,
            touch: Touch::Written,
        });
    }
}

/// Computes the digests of that release.
#[derive(Debug, Default)]
pub(crate) struct OldVersions {
    /// The digests of the shared files by their names, and the sum of these.
    shared: Option<(HashMap<String, u64>, u64)>,
}

impl OldVersions {
    /// Returns whether the inputs of the task at `at` have the digest with which it has ended.
    pub fn is_current(
        &mut self,
        versions: &TaskVersions,
        ensemble: &Ensemble,
        at: u64,
        end: &TaskEntry,
    ) -> bool {
        let named = |name: String, digest: u64| (name.clone(), short_digest(&(name, digest)));
        let digests = |at| {
            versions
                .sources(ensemble, at)
                .into_iter()
                .map(|(name, (path, _))| named(name, digest_of(ensemble, &path)))
        };
        let (shared, sum) = self.shared.get_or_insert_with(|| {
            let values = ensemble.exported_values().into_iter();
            let values =
                values.map(|(name, value)| named(name, short_digest(&value.as_encoded_bytes())));
            let shared: HashMap<_, _> = digests(None).chain(values).collect();
            let sum = shared.values().copied().fold(0, u64::wrapping_add);
            (shared, sum)
        });
        let written =
            BTreeSet::from_iter(end.delivered.iter().map(|(path, _)| path).chain(&end.logs));
        let sum = written
            .iter()
            .filter_map(|name| shared.get(*name).copied())
            .fold(*sum, u64::wrapping_sub);
        let own = digests(Some(at)).filter(|(name, _)| !written.contains(name));
        end.version == Some(own.fold(sum, |sum, (_, digest)| sum.wrapping_add(digest)))
    }
}

fn digest_of(ensemble: &Ensemble, source: &str) -> u64 {
    match fs::metadata(local_path(source)) {
        Ok(found) if found.is_dir() => {}
        Ok(found) => return file_digest(source, &found),
        Err(_) => {
            return (ensemble.site_digests().get(source))
                .map_or_else(|| short_digest(&source), |digest| short_digest(&digest.0));
        }
    }
    let directory = source.trim_end_matches('/');
    let entries = entries_below(directory, |path| !ensemble.may_return(path));
    let files = entries.iter().filter(|(_, found)| !found.is_dir());
    let digests = files.filter_map(|(path, _)| {
        Some((
            &path[directory.len()..],
            file_digest(path, &local_path(path).metadata().ok()?),
        ))
    });
    short_digest(&BTreeSet::from_iter(digests))
}

fn file_digest(path: &str, found: &Metadata) -> u64 {
    let is_small = found.is_file() && found.len() <= CONTENTS_BYTES_MAX;
    match is_small.then(|| fs::read(local_path(path)).ok()).flatten() {
        Some(bytes) => short_digest(blake3::hash(&bytes).as_bytes()),
        None => short_digest(&(found.len(), found.mtime(), found.mtime_nsec())),
    }
}
