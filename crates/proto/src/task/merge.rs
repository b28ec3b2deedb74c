//! Merges the outputs of a predecessor into this task's input directory.
//!
//! A merge names three directories: `output`, `staging` and `target`. The predecessor's file
//! `<output>/a.dat` arrives in the task's sandbox as `<staging>/a.dat`, and is then moved to
//! `<target>/a.dat`.

use serde::{Deserialize, Serialize};

use super::{InputFile, MadeInput};
use crate::outcome::{Failure, ReturnedFile};
use crate::path::HERE;
use crate::{RelPath, TaskId};

/// A dependency on whatever files a predecessor writes. Used when the file names are unknown at
/// submission, for example with `--output .`. The predecessor's files replace input files with the
/// same names, and all other inputs are kept.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Merge {
    /// The directory in the predecessor's sandbox, or `.` for all outputs. It need not exist.
    pub output: RelPath,
    /// A temporary directory that receives the files. It is unique among the task's inputs.
    pub staging: RelPath,
    /// The directory to which the worker then moves the files, or `.`.
    pub target: RelPath,
    /// Decides which file wins if several merges bring the same name. It is the predecessor's
    /// position in its chain: if B runs after A, B has the higher step, and B's file replaces A's.
    /// Different files with the same name and step are a conflict.
    pub step: u32,
}

impl Merge {
    /// Returns the merge that moves all outputs of `producer` to the directory `target`, which is
    /// empty for the task's own directory. Returns `None` if `target` is not a valid path.
    pub fn of_all_outputs(producer: TaskId, target: &str, step: u32) -> Option<Merge> {
        Some(Merge {
            output: RelPath::new(HERE).ok()?,
            staging: RelPath::new(&format!(".muster-step-{}", producer.0)).ok()?,
            target: RelPath::new(if target.is_empty() { HERE } else { target }).ok()?,
            step,
        })
    }

    /// Returns the name in the staging directory for an output, if the merge includes it.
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

    /// Converts the outputs of the predecessor `producer` to inputs of the dependent task.
    ///
    /// Small outputs come in archives, and a `MadeInput` holds at most one archive. The result
    /// therefore has one entry per archive, and a last entry with all the other files.
    pub(super) fn to_inputs(
        &self,
        producer: TaskId,
        outputs: &[ReturnedFile],
    ) -> Result<Vec<MadeInput>, Failure> {
        let make_input = |files, pack| MadeInput {
            producer,
            output: self.output.clone(),
            name: self.staging.clone(),
            files,
            pack,
            merge: Some(Box::new(self.clone())),
        };
        let mut inputs = Vec::new();
        let mut files = Vec::new();
        for output in outputs.iter().filter(|output| output.is_for_user()) {
            let is_included =
                self.output.as_str() == HERE || output.name.below(&self.output).is_some();
            if output.is_archive() {
                inputs.push(make_input(Vec::new(), Some(output.to_input())));
            } else if is_included && output.name.levels_up() == 0 {
                let too_long = || Failure::InputMissing(output.name.clone());
                let name = self.staged_name(&output.name).ok_or_else(too_long)?;
                files.push(InputFile { name, ..output.to_input() });
            }
        }
        inputs.push(make_input(files, None));
        Ok(inputs)
    }

    /// Returns an upper bound on the encoded size in bytes.
    pub(super) fn weight(&self) -> usize {
        self.output.as_str().len() + self.staging.as_str().len() + self.target.as_str().len() + 48
    }
}
