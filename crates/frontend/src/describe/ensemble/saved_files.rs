//! The files returned by a failed or cancelled task that has a checkpoint. A retry gets all of
//! these files or none, because a checkpoint without its outputs, or the reverse, gives a wrong
//! result.

use std::env;
use std::path::{Path, PathBuf};

use muster_proto::RelPath;
use muster_proto::diagnostic::CommandError;

use super::sandbox_files::SandboxFiles;
use super::{Ensemble, EnsembleError, InputFiles};
use crate::receive::notes::shown;
use crate::records::deliveries::{Deliveries, Delivery};
use crate::records::dirs;
use crate::records::run_record::short_contents;

impl Ensemble {
    /// Reads what earlier runs have delivered to this directory, if the tasks have checkpoints.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn find_saved_files(&mut self) -> Result<(), CommandError> {
        if self.settings.checkpoint && self.in_place().is_none() {
            let here = env::current_dir().unwrap_or_default();
            let deliveries = Deliveries::of_directory(&dirs::state()?, &here)?;
            self.deliveries = Some((here, deliveries));
        }
        Ok(())
    }

    /// If one saved file of an unsuccessful task is uploaded, adds that task's other saved files.
    ///
    /// If any of these files has changed or is missing, only files named by an option are uploaded.
    pub(super) fn complete_saved_files(
        &self,
        sandbox_files: &mut SandboxFiles,
        input_files: &mut InputFiles,
    ) -> Result<(), EnsembleError> {
        let Some((here, deliveries)) = &self.deliveries else {
            return Ok(());
        };
        let mut completed = Vec::new();
        for (name, path) in sandbox_files.local_files() {
            let path = PathBuf::from_iter(here.join(path).components());
            let last = deliveries
                .to(&path)
                .last()
                .filter(|delivery| delivery.together.len() > 1);
            let Some(saved) = last.filter(|delivery| !completed.contains(&delivery.source)) else {
                continue;
            };
            if !is_intact(input_files, &path, saved.digest) {
                continue;
            }
            let files = saved.together.iter().filter(|(_, digest)| *digest != 0);
            // A saved file gets its task id as an extension if an older, complete result has its
            // name.
            let is_renamed =
                |path: &Path| path.extension() == Some(saved.source.task.to_string().as_ref());
            if files
                .clone()
                .all(|(path, digest)| is_intact(input_files, path, *digest) && !is_renamed(path))
            {
                for (name, path) in names_beside(saved, &name, &path) {
                    sandbox_files.add_path(input_files, &name, path)?;
                }
                completed.push(saved.source);
            } else if !sandbox_files
                .explicit_names()
                .iter()
                .any(|explicit| name.below(explicit).is_some())
            {
                sandbox_files.remove(&name);
                self.files.warn(format!(
                    "{} is not sent: it comes from an unsuccessful task of run {}, whose other \
                     files have changed since. Add --input to send it anyway",
                    shown(name.as_str()),
                    saved.source.run
                ));
            }
        }
        Ok(())
    }
}

fn is_intact(input_files: &mut InputFiles, path: &Path, digest: u64) -> bool {
    input_files
        .add_file(path)
        .is_ok_and(|(file, _)| short_contents(file.digest) == digest)
}

/// Returns the files of a task with their names in a sandbox in which `path` has `name`.
fn names_beside<'a>(saved: &'a Delivery, name: &RelPath, path: &Path) -> Vec<(RelPath, &'a Path)> {
    let top = path.ancestors().nth(name.parts().count()).unwrap_or(path);
    let files = saved.together.iter().filter(|(_, digest)| *digest != 0);
    let named = files.filter_map(|(path, _)| {
        let name = path.strip_prefix(top).ok()?.as_os_str().as_encoded_bytes();
        Some((RelPath::of_bytes(name).ok()?, path.as_path()))
    });
    named.collect()
}
