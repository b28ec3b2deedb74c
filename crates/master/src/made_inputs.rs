//! Finds the files that a task gets for an output of another: a file, a directory, or a part of an
//! archive of many outputs.

use muster_proto::outcome::{Failure, OutcomeKind, ReturnedFile};
use muster_proto::task::{InputFile, MadeInput, OutputLocation};
use muster_proto::{RelPath, TaskId};

use crate::DurableState;

impl DurableState {
    /// Returns the output of a task that has succeeded as the input `name`: a part for each archive
    /// that may hold some of it.
    ///
    /// # Errors
    /// The task has not returned it, or it is gone.
    pub(crate) fn made_input(
        &self,
        producer: TaskId,
        output: &RelPath,
        name: &RelPath,
    ) -> Result<Vec<MadeInput>, Failure> {
        let producer = self.newest(producer);
        let gone = || Failure::OutputGone(producer, output.clone());
        let outputs = self.outputs_of(producer).ok_or_else(gone)?;
        // `--input-from 1:T=300` may name one output, as it did before inputs could be renamed.
        let whole = RelPath::new(&format!("{}={}", output.as_str(), name.as_str())).ok();
        let whole = whole.filter(|whole| {
            output != name && outputs.iter().any(|it| it.name.below(whole).is_some())
        });
        let (output, name) = whole
            .as_ref()
            .map_or((output, name), |whole| (whole, whole));
        let separate = outputs.iter().filter(|it| !it.location.is_pack());
        let separate: Vec<&ReturnedFile> = separate
            .filter(|it| it.name.below(output).is_some() && it.location.is_kept())
            .collect();
        let is_file = separate.iter().any(|it| it.name == *output);
        let mut packs = outputs
            .iter()
            .filter(|it| it.location.is_pack() && !is_file);
        let pack = packs.next();
        let renamed = |it: &&ReturnedFile| {
            Some(InputFile {
                name: it.name.moved(output, name)?,
                ..it.to_input()?
            })
        };
        let files = separate
            .iter()
            .map(renamed)
            .collect::<Option<Vec<InputFile>>>();
        let files = files.filter(|files| !files.is_empty() || pack.is_some());
        let made = MadeInput {
            producer,
            output: output.clone(),
            name: name.clone(),
            files: files.ok_or_else(|| Failure::InputMissing(name.clone()))?,
            pack: pack.and_then(ReturnedFile::to_input),
        };
        let made = self.recomputed.update(&made).unwrap_or(made);
        let is_at_site = separate
            .iter()
            .any(|it| it.location == OutputLocation::Site);
        let exists = |input: &InputFile| {
            let digest = input.file.digest;
            self.site_outputs.contains_key(&digest)
                || self.lineage.maker(digest).is_some()
                || self.lineage.is_pending(digest)
                || self.reference_count(digest) > 0
        };
        if is_at_site && !made.files.iter().all(exists) {
            return Err(gone());
        }
        let more = packs.map(|pack| MadeInput {
            files: Vec::new(),
            pack: pack.to_input(),
            ..made.clone()
        });
        let mut parts: Vec<MadeInput> = more.collect();
        parts.push(made);
        Ok(parts)
    }

    /// Returns the outputs of a task that has run, while they are undelivered or cached.
    pub(crate) fn outputs_of(&self, task: TaskId) -> Option<&[ReturnedFile]> {
        match self.undelivered.get(&task).map(|outcome| &outcome.kind) {
            Some(OutcomeKind::Ran { ran, .. }) => Some(&ran.outputs),
            Some(OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled) | None => {
                self.output_cache.get(task)
            }
        }
    }
}
