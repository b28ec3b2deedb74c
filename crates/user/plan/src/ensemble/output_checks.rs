//! Refuses declared outputs that could not be delivered, before any task starts.

use std::collections::HashSet;
use std::path::Path;

use muster_proto::os_text::{self, local_path};
use muster_proto::task::{OutputLocation, ReturnWhen};
use muster_proto::text::script::Redirection;
use muster_store::glob::is_pattern;
use rustix::fs::Access;

use super::{CHECKED_ROWS_MAX, Ensemble, EnsembleError, escape_pattern};
use crate::arguments::{PlaceholderText, Row};

impl Ensemble {
    /// Refuses outputs that several tasks would write to the same path.
    ///
    /// # Errors
    /// Returns an error that names the first conflicting output.
    pub fn check_outputs(&self, output_dir: &PlaceholderText) -> Result<(), EnsembleError> {
        self.check_destinations()?;
        // The tasks of a map may return equal files. Otherwise their delivery fails.
        if self.map.is_some() { Ok(()) } else { self.check_distinct_outputs(output_dir) }
    }

    /// Fails if two tasks declare an output file with the same path. In-place tasks may share a file,
    /// except that the rows of a named step need their own where its name has a placeholder.
    fn check_distinct_outputs(&self, output_dir: &PlaceholderText) -> Result<(), EnsembleError> {
        let is_in_place = self.settings.in_place.is_some();
        if self.task_count() <= 1 || is_in_place && self.step.is_none() {
            return Ok(());
        }
        let downloaded_outputs = self.outputs.iter();
        let downloaded_outputs =
            downloaded_outputs.filter(|output| output.location == OutputLocation::Master);
        for output in downloaded_outputs
            .filter(|output| matches!(output.when, ReturnWhen::Always | ReturnWhen::Success))
        {
            let is_appended = || {
                let name = self.sandbox_row(0).map(|row| output.name.fill(&row));
                self.redirections(0).contains(&(name.unwrap_or_default(), Redirection::Append))
            };
            if is_in_place && (!output.name.has_placeholders() || is_appended()) {
                continue;
            }
            // Yields the output's directory and name, unless it is a pattern or a directory.
            let single_file_of = |row: &Row, dir: String| {
                let name = output.name.fill_with(row, escape_pattern);
                let is_file = !is_pattern(&name) && !self.is_directory(&name, row, &dir);
                is_file.then_some((dir, name))
            };
            let conflict_error = |number, name: &str| EnsembleError::SharedOutput {
                number,
                name: os_text::display(name).into_owned(),
            };
            // Without placeholders, all tasks use the same path. Only a directory can be shared.
            if !output.name.has_placeholders() && !output_dir.has_placeholders() {
                match single_file_of(&Row::empty(), self.fill(output_dir, 0)) {
                    Some((_, name)) => return Err(conflict_error(0, &name)),
                    None => continue,
                }
            }
            let mut seen = HashSet::new();
            for position in 0..self.task_count().min(CHECKED_ROWS_MAX) {
                let Some(row) = self.sandbox_row(position) else {
                    break;
                };
                if let Some((dir, name)) = single_file_of(&row, self.fill(output_dir, position))
                    && !seen.insert(blake3::hash(format!("{dir}/{name}").as_bytes()))
                {
                    return Err(conflict_error(row.number, &name));
                }
            }
        }
        Ok(())
    }

    /// Returns whether an output is known to be a directory, which several tasks may share. Any of
    /// three signs is enough: the name ends in a slash, a local directory has this name, or the
    /// command names a path below this name.
    pub(super) fn is_directory(&self, name: &str, row: &Row, output_dir: &str) -> bool {
        let local_dir = local_path(output_dir).join(local_path(name));
        let dir_prefix = format!("{}/", name.trim_end_matches('/'));
        let command = self.command_pattern.fill(row);
        name.ends_with('/')
            || command.iter().any(|word| word.contains(&dir_prefix))
            || self.file_finder.entries().is_directory(&local_dir)
    }

    /// Rejects outputs that cannot be written because another entry is in the way or the directory
    /// is not writable.
    ///
    /// # Errors
    /// Returns an error that names the first path that cannot be written.
    pub fn check_outputs_writable(
        &self,
        output_dir: &PlaceholderText,
    ) -> Result<(), EnsembleError> {
        let mut seen = HashSet::new();
        let downloaded_outputs = self.outputs.iter();
        let downloaded_outputs =
            downloaded_outputs.filter(|output| output.location == OutputLocation::Master);
        for output in downloaded_outputs.filter(|_| self.settings.in_place.is_none()) {
            for (position, row) in (0..CHECKED_OUTPUT_DIRS_MAX)
                .map_while(|position| Some((position, self.sandbox_row(position)?)))
            {
                let path = local_path(self.fill(output_dir, position))
                    .join(local_path(output.name.fill(&row)));
                if let Some(dir) = path.parent()
                    && seen.insert(dir.to_owned())
                {
                    check_directory(dir)?;
                }
            }
        }
        Ok(())
    }
}

/// Checks that `dir`, or else its nearest existing ancestor, is a writable directory.
fn check_directory(dir: &Path) -> Result<(), EnsembleError> {
    let existing = dir.ancestors().find(|path| path.symlink_metadata().is_ok());
    let existing = existing.unwrap_or(Path::new("."));
    let nearest_dir = if existing.as_os_str().is_empty() { Path::new(".") } else { existing };
    let access = Access::WRITE_OK | Access::EXEC_OK;
    let error = match nearest_dir.metadata() {
        Ok(metadata) if !metadata.is_dir() => Some(std::io::ErrorKind::NotADirectory.into()),
        Ok(_) => rustix::fs::access(nearest_dir, access).err().map(Into::into),
        Err(error) => Some(error),
    };
    let to_error = |source| EnsembleError::Place { path: nearest_dir.to_owned(), source };
    error.map_or(Ok(()), |source| Err(to_error(source)))
}

/// Maximum number of tasks whose output directories are checked before submission.
const CHECKED_OUTPUT_DIRS_MAX: u64 = 1_000;
