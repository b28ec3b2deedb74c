//! Finds the files that a task receives from an earlier task, its producer. The producer's output
//! may be a file, a directory, or part of an archive.

use muster_proto::TaskId;
use muster_proto::outcome::{Failure, ReturnedFile};
use muster_proto::task::{Dependency, InputFile, MadeInput};

use crate::DurableState;
use crate::durable::undelivered::outputs_of;

impl DurableState {
    /// Returns the input that a dependency gets from its successful producer. The input may have
    /// several parts, because the producer may have packed the files of one output directory into
    /// several archives.
    ///
    /// # Errors
    /// Fails if the producer did not return the output, or the output no longer exists.
    pub(crate) fn made_input(&self, dependency: &Dependency) -> Result<Vec<MadeInput>, Failure> {
        let Some(output) = dependency.output() else {
            return Ok(Vec::new());
        };
        let producer = self.latest_retry(dependency.last);
        let gone_error = || Failure::OutputGone(producer, output.clone());
        let outputs = self.outputs_of(producer).ok_or_else(gone_error)?;
        let mut parts = MadeInput::from_outputs(producer, outputs, dependency)?;
        // Only the last part has individual files. The other parts are just archives.
        let Some(last_part) = parts.last_mut() else {
            return Ok(parts);
        };
        // If lost files were recomputed with different contents, use the new files.
        if let Some(updated) = self.recomputed.new_version_of(last_part) {
            *last_part = updated;
        }
        let is_at_site = outputs.iter().any(|returned| {
            returned.location.is_at_site() && returned.name.below(&last_part.output).is_some()
        });
        // A file that was left at a site is obtainable if a site still keeps it, if it can be or is
        // being recomputed, or if the master's state still refers to it.
        let is_obtainable = |input: &InputFile| {
            let digest = input.file.digest;
            self.site_outputs.contains_key(&digest)
                || self.maker_of(digest).is_some()
                || self.lineage.is_being_recomputed(digest)
                || self.reference_count(digest) > 0
        };
        if is_at_site && !last_part.files.iter().all(is_obtainable) {
            return Err(gone_error());
        }
        Ok(parts)
    }

    /// Returns a finished task's outputs, if the master still has them. Looks in three places: the
    /// outcomes that the user has not fetched yet, the outcomes kept in case their idempotency key
    /// is submitted again, and the cache of delivered outputs.
    pub(crate) fn outputs_of(&self, task: TaskId) -> Option<&[ReturnedFile]> {
        let keyed_outcome = || self.keys.get(task)?.held.as_ref();
        let outputs = match self.undelivered.by_task().get(&task) {
            Some(undelivered) => undelivered.outputs(),
            None => keyed_outcome().and_then(outputs_of),
        };
        outputs.or_else(|| self.output_cache.get(task))
    }
}
