//! Resolves a predecessor's output to input files. The output may be a file, a directory, or part
//! of an archive.

use muster_proto::TaskId;
use muster_proto::outcome::{Failure, ReturnedFile};
use muster_proto::task::{Dependency, InputFile, MadeInput};

use crate::DurableState;
use crate::durable::undelivered::outputs_of;

impl DurableState {
    /// Returns the input that a dependency gets from a task that has succeeded: a part for each archive
    /// that may hold some of it.
    ///
    /// # Errors
    /// Fails if the task did not return the output, or the output no longer exists.
    pub(crate) fn made_input(&self, dependency: &Dependency) -> Result<Vec<MadeInput>, Failure> {
        let Some(output) = dependency.output() else {
            return Ok(Vec::new());
        };
        let producer = self.newest(dependency.last);
        let gone = || Failure::OutputGone(producer, output.clone());
        let outputs = self.outputs_of(producer).ok_or_else(gone)?;
        let mut parts = MadeInput::from_outputs(producer, outputs, dependency)?;
        let Some(made) = parts.last_mut() else {
            return Ok(parts);
        };
        if let Some(updated) = self.recomputed.update(made) {
            *made = updated;
        }
        let is_at_site = outputs.iter().any(|returned| {
            returned.location.is_at_site() && returned.name.below(&made.output).is_some()
        });
        let exists = |input: &InputFile| {
            let digest = input.file.digest;
            self.site_outputs.contains_key(&digest)
                || self.maker_of(digest).is_some()
                || self.lineage.is_pending(digest)
                || self.reference_count(digest) > 0
        };
        if is_at_site && !made.files.iter().all(exists) {
            return Err(gone());
        }
        Ok(parts)
    }

    /// Returns the outputs of a task that has run, while they are undelivered, held by its key, or cached.
    pub(crate) fn outputs_of(&self, task: TaskId) -> Option<&[ReturnedFile]> {
        let held = || self.keys.get(task)?.held.as_ref();
        let outputs = match self.undelivered.by_task().get(&task) {
            Some(waiting) => waiting.outputs(),
            None => held().and_then(outputs_of),
        };
        outputs.or_else(|| self.output_cache.get(task))
    }
}
