//! Derives the files that a recorded task is going to write.

use muster_proto::task::WHOLE_DIRECTORY;
use muster_proto::text::script::{Redirection, nested_words};
use muster_store::glob::is_pattern;

use super::run_record::{PlannedTask, RunStart};
use crate::digest::short_digest;
use crate::fingerprint;

/// Returns the destinations of the outputs that a task declares by name.
pub fn declared_files(planned: &PlannedTask) -> impl Iterator<Item = String> {
    let is_name = |name: &&String| !is_pattern(name) && *name != WHOLE_DIRECTORY;
    planned.outputs.iter().filter(is_name).map(|name| {
        match planned.renamed_outputs.iter().find(|(renamed, _)| renamed == name) {
            Some((_, path)) => path.clone(),
            None => fingerprint::join(&planned.place, name),
        }
    })
}

/// Returns the digests of the declared files that can have an owner. A directory has none, and
/// neither has a file to which the task appends.
pub fn owned_files(start: &RunStart, planned: &PlannedTask) -> Vec<u64> {
    let appended = Vec::from_iter(appended_files(planned));
    let is_directory = |path: &String| {
        let name = path.rsplit('/').next().unwrap_or_default();
        // Looking at every output would be slow, and few directories have an extension.
        !name.contains('.')
            && (name.is_empty()
                || planned.command.contains(&format!("{name}/"))
                || start.locate(path).is_dir())
    };
    let files =
        declared_files(planned).filter(|path| !appended.contains(path) && !is_directory(path));
    files.map(|path| short_digest(&start.recorded_text(&path))).collect()
}

/// Returns the files to which a task's shell command redirects its standard output.
pub fn redirected_files(planned: &PlannedTask) -> impl Iterator<Item = String> {
    let words = planned.command.contains('>').then(|| nested_words(&planned.command));
    let targets =
        words.into_iter().flatten().filter(|word| word.redirection == Some(Redirection::Overwrite));
    targets.filter_map(|word| word.literal()).filter(|path| !path.starts_with("/dev/"))
}

/// Returns the destinations of the files to which a task's shell command appends.
pub fn appended_files(planned: &PlannedTask) -> impl Iterator<Item = String> {
    let words = planned.command.contains(">>").then(|| nested_words(&planned.command));
    let targets =
        words.into_iter().flatten().filter(|word| word.redirection == Some(Redirection::Append));
    targets.filter_map(|word| Some(fingerprint::join(&planned.place, &word.literal()?)))
}
