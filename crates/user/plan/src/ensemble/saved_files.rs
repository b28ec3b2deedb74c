//! Keeps a task's *saved files* together: the checkpoint and partial outputs that it returned when
//! it failed or was cancelled.
//!
//! A retry gets all of the saved files or none, because a checkpoint that does not match the
//! outputs gives a wrong result.
//!
//! A `Delivery` records the download of one file. Its `sibling_files` field lists the path and
//! digest of each saved file of the same task. Directories are listed with the digest 0.

use std::env;
use std::path::{Path, PathBuf};

use muster_proto::RelPath;
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text::{local_path, printable};
use muster_proto::task::ReturnWhen;
use muster_study::digest::truncate_digest;
use muster_study::dirs;
use muster_study::records::deliveries::{Deliveries, Delivery};

use super::sandbox_files::SandboxFiles;
use super::{Ensemble, EnsembleError, InputFiles, escape_pattern};
use crate::arguments::Row;

impl Ensemble {
    /// Loads the list of files that earlier runs downloaded to this directory, if the tasks use
    /// checkpoints.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn find_saved_files(&mut self) -> Result<(), CommandError> {
        if self.settings.checkpoint && self.in_place().is_none() {
            let current_dir = env::current_dir().unwrap_or_default();
            let deliveries = Deliveries::of_directory(&dirs::state()?, &current_dir)?;
            self.deliveries = Some((current_dir, deliveries));
        }
        Ok(())
    }

    /// Gives the task `number` the files from which it continues, each with its name in the sandbox.
    /// An in-place task needs none.
    pub fn continue_from(&mut self, number: u64, files: Vec<(RelPath, PathBuf)>) {
        self.continued_files.insert(number, files);
    }

    /// Returns the names and patterns of the checkpoint files of the task at `position`.
    pub fn checkpoint_names(&self, position: u64) -> Vec<String> {
        let row = self.sandbox_row(position).unwrap_or_else(Row::empty);
        let outputs = self.outputs.iter().filter(|output| output.when == ReturnWhen::Checkpoint);
        outputs.map(|output| output.name.fill_with(&row, escape_pattern)).collect()
    }

    /// Stops sending files that have been moved away since the tasks were planned.
    pub fn forget_moved_files(&mut self) {
        self.command_files.retain(|file| local_path(&file.path).exists());
        self.file_finder.forget_listings();
    }

    /// If the inputs include one saved file of an unsuccessful task, adds that task's other saved
    /// files too.
    ///
    /// If one of the other files has changed or is missing, the set is unusable. Nothing is added
    /// then, and the saved file among the inputs is removed, unless an option such as `--input`
    /// names it.
    pub(super) fn complete_saved_files(
        &self,
        sandbox_files: &mut SandboxFiles,
        input_files: &mut InputFiles,
    ) -> Result<(), EnsembleError> {
        let Some((current_dir, deliveries)) = &self.deliveries else {
            return Ok(());
        };
        let mut handled_tasks = Vec::new();
        for (name, path) in sandbox_files.local_files() {
            let path = PathBuf::from_iter(current_dir.join(path).components());
            let last_delivery =
                deliveries.to(&path).last().filter(|delivery| delivery.sibling_files.len() > 1);
            let Some(delivery) =
                last_delivery.filter(|delivery| !handled_tasks.contains(&&delivery.source))
            else {
                continue;
            };
            // A file that has changed since its download no longer counts as a saved file.
            if !is_intact(input_files, &path, delivery.digest) {
                continue;
            }
            let siblings = delivery.sibling_files.iter().filter(|(_, digest)| *digest != 0);
            // If a complete result `out` already exists, the partial `out` of task 7 is downloaded
            // as `out.t7`. The local `out` then does not match the checkpoint, so the set is
            // unusable.
            let is_renamed =
                |path: &Path| path.extension() == Some(delivery.source.task.to_string().as_ref());
            if siblings.clone().all(|(sibling, digest)| {
                is_intact(input_files, sibling, *digest) && !is_renamed(sibling)
            }) {
                for (sibling_name, sibling) in sandbox_names_of(delivery, &name, &path) {
                    sandbox_files.add_path(input_files, &sibling_name, sibling)?;
                }
                handled_tasks.push(&delivery.source);
            } else if !sandbox_files
                .explicit_names()
                .iter()
                .any(|explicit| name.below(explicit).is_some())
            {
                sandbox_files.remove(&name);
                self.file_finder.warn(format!(
                    "{} is not sent: it comes from an unsuccessful task of run {}, whose other \
                     files have changed since. Add --input to send it anyway",
                    printable(name.as_str()),
                    delivery.source.run()
                ));
            }
        }
        Ok(())
    }
}

/// Returns whether the file at `path` still has the recorded `digest`.
fn is_intact(input_files: &mut InputFiles, path: &Path, digest: u64) -> bool {
    input_files.add_file(path).is_ok_and(|(file, _)| truncate_digest(file.digest) == digest)
}

/// Returns the sandbox name and local path of each saved file, skipping directories. The names
/// follow from one known pair: if `known_path` is `/run/a/x` and `known_name` is `a/x`, then
/// `/run/y` gets the name `y`.
fn sandbox_names_of<'a>(
    delivery: &'a Delivery,
    known_name: &RelPath,
    known_path: &Path,
) -> Vec<(RelPath, &'a Path)> {
    let output_root = known_path.ancestors().nth(known_name.parts().count()).unwrap_or(known_path);
    let files = delivery.sibling_files.iter().filter(|(_, digest)| *digest != 0);
    let entries = files.filter_map(|(path, _)| {
        let name = path.strip_prefix(output_root).ok()?.as_os_str().as_encoded_bytes();
        Some((RelPath::of_bytes(name).ok()?, path.as_path()))
    });
    entries.collect()
}
