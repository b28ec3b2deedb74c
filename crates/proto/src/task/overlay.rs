//! Outputs of an earlier step that are laid over a task's input directory.

use serde::{Deserialize, Serialize};

use super::{InputFile, MadeInput};
use crate::outcome::{Failure, ReturnedFile};
use crate::path::HERE;
use crate::{RelPath, TaskId};

/// Passes whatever a predecessor has written, if the names are unknown at submission, for example
/// with `--output .`. The files replace old copies, and the directory's other files stay.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Overlay {
    /// The directory in the predecessor's sandbox, or `.` for all outputs. It need not exist.
    pub output: RelPath,
    /// A temporary directory that receives the files. It is unique among the task's inputs.
    pub staging: RelPath,
    /// The directory to which the worker then moves the files, or `.`.
    pub target: RelPath,
    /// The predecessor's position in its chain. A later step's file replaces an earlier step's
    /// file, whereas different files of the same step are a conflict.
    pub step: u32,
}

impl Overlay {
    /// Returns the name in the staging directory for an output, if the overlay includes it.
    pub fn staged_name(&self, output: &RelPath) -> Option<RelPath> {
        if self.output.as_str() == HERE {
            RelPath::new(&format!("{}/{output}", self.staging)).ok()
        } else {
            output.moved(&self.output, &self.staging)
        }
    }

    /// Returns the final name of a file in the staging directory.
    pub fn target_name(&self, staged: &RelPath) -> Option<RelPath> {
        if self.target.as_str() == HERE {
            RelPath::new(staged.below(&self.staging)?.strip_prefix('/')?).ok()
        } else {
            staged.moved(&self.staging, &self.target)
        }
    }

    /// Returns one input for each archive of small outputs, and a last input with the other files.
    pub(super) fn to_inputs(
        &self,
        producer: TaskId,
        outputs: &[ReturnedFile],
    ) -> Result<Vec<MadeInput>, Failure> {
        let part = |files, pack| MadeInput {
            producer,
            output: self.output.clone(),
            name: self.staging.clone(),
            files,
            pack,
            overlay: Some(Box::new(self.clone())),
        };
        let (mut parts, mut files) = (Vec::new(), Vec::new());
        for output in outputs.iter().filter(|output| output.is_for_user()) {
            let is_included =
                self.output.as_str() == HERE || output.name.below(&self.output).is_some();
            if output.is_archive() {
                parts.push(part(Vec::new(), Some(output.to_input())));
            } else if is_included && output.name.levels_up() == 0 {
                let too_long = || Failure::InputMissing(output.name.clone());
                let name = self.staged_name(&output.name).ok_or_else(too_long)?;
                files.push(InputFile {
                    name,
                    ..output.to_input()
                });
            }
        }
        parts.push(part(files, None));
        Ok(parts)
    }

    /// Returns an upper bound of the bytes on the wire.
    pub(super) fn weight(&self) -> usize {
        self.output.as_str().len() + self.staging.as_str().len() + self.target.as_str().len() + 48
    }
}
