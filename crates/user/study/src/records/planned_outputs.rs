//! Derives the files that a recorded task is going to write.

use muster_proto::task::WHOLE_DIRECTORY;
use muster_proto::text::script::{Redirection, nested_words};
use muster_store::glob::is_pattern;

use super::run_record::PlannedTask;
use crate::fingerprint;

/// Returns the destinations of the outputs that a task declares by name.
pub(crate) fn declared_files(planned: &PlannedTask) -> impl Iterator<Item = String> {
    let is_name = |name: &&String| !is_pattern(name) && *name != WHOLE_DIRECTORY;
    planned.outputs.iter().filter(is_name).map(|name| {
        match planned.renamed_outputs.iter().find(|(renamed, _)| renamed == name) {
            Some((_, path)) => path.clone(),
            None => fingerprint::join(&planned.place, name),
        }
    })
}

/// Returns the destinations of the files to which a task's shell command appends.
pub(crate) fn appended_files(planned: &PlannedTask) -> impl Iterator<Item = String> {
    let words = planned.command.contains(">>").then(|| nested_words(&planned.command));
    let targets =
        words.into_iter().flatten().filter(|word| word.redirection == Some(Redirection::Append));
    targets.filter_map(|word| Some(fingerprint::join(&planned.place, &word.literal()?)))
}
