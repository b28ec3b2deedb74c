//! An append-only file of results, from which a later run can resume.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_host::clock::wall_ms;
use muster_proto::text::escape::escape_control;
use muster_session::FileError;
use muster_study::result_sources::ResultSources;

use crate::engine::Reporter;

/// Appends results to a file or to standard output.
#[derive(Debug)]
pub struct ResultWriter {
    file: Option<File>,
    path: PathBuf,
    /// The file's modification time when it was opened.
    last_written: Option<SystemTime>,
}

impl ResultWriter {
    /// Opens the file, and also returns the results that an earlier run wrote to it. An incomplete
    /// last line is truncated. Without a path, results go to standard output.
    ///
    /// # Errors
    /// Fails if the file cannot be read or written.
    pub fn open(path: Option<&Path>) -> Result<(ResultWriter, Vec<u8>), FileError> {
        let Some(path) = path else {
            let path = PathBuf::from("standard output");
            return Ok((ResultWriter { file: None, path, last_written: None }, Vec::new()));
        };
        let to_error = |source| FileError::new(path, source);
        let mut options = File::options();
        let mut file = options.create(true).read(true).append(true).open(path).map_err(to_error)?;
        let last_written = file.metadata().and_then(|stat| stat.modified()).ok();
        let mut text = Vec::new();
        file.read_to_end(&mut text).map_err(to_error)?;
        let complete_len = text.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        if complete_len < text.len() {
            file.set_len(complete_len as u64).map_err(to_error)?;
            text.truncate(complete_len);
        }
        let path = path.to_owned();
        let file = Some(file);
        Ok((ResultWriter { file, path, last_written }, text))
    }

    /// If an input of `previous_results` has changed, copies the result file to `FILE.outdated`,
    /// and then empties both the file and `previous_results`.
    ///
    /// `used_inputs` lists the files from which the previous results were computed.
    /// `current_inputs` lists all files that this run reads; their fingerprints are recorded for
    /// the next run.
    ///
    /// # Errors
    /// Fails if the file cannot be copied or emptied.
    pub fn restart_if_outdated(
        &mut self,
        previous_results: &mut Vec<u8>,
        used_inputs: &[&Path],
        current_inputs: &[&Path],
        reporter: &dyn Reporter,
    ) -> Result<(), FileError> {
        let Some(last_written) = self.last_written else {
            return Ok(());
        };
        let fingerprints = ResultSources::read(&self.path, current_inputs).ok();
        // Ignore timestamps in the future, which would invalidate the results at every start.
        let now = UNIX_EPOCH + Duration::from_millis(wall_ms() + 1);
        let is_newer = |input: &Path| {
            let stat = fs::metadata(input).ok().filter(fs::Metadata::is_file);
            stat.and_then(|metadata| metadata.modified().ok())
                .is_some_and(|modified| last_written < modified && modified <= now)
        };
        // Compare recorded fingerprints where possible. Results from another computer have none,
        // so fall back to modification times.
        let has_changed = |input| {
            fingerprints
                .as_ref()
                .and_then(|fingerprints| fingerprints.has_changed(input))
                .unwrap_or_else(|| is_newer(input))
        };
        if let Some(changed) =
            used_inputs.iter().find(|input| !previous_results.is_empty() && has_changed(input))
        {
            self.restart(changed, reporter)?;
            previous_results.clear();
        }
        if let Some(Err(error)) = fingerprints.as_ref().map(ResultSources::save) {
            reporter
                .message(&format!("the fingerprints of the inputs cannot be recorded: {error}"));
        }
        Ok(())
    }

    fn restart(&mut self, changed: &Path, reporter: &dyn Reporter) -> Result<(), FileError> {
        let to_error = |source| FileError::new(&self.path, source);
        let mut backup_path = self.path.clone().into_os_string();
        backup_path.push(".outdated");
        fs::copy(&self.path, &backup_path).map_err(to_error)?;
        self.file.as_ref().map(|file| file.set_len(0)).transpose().map_err(to_error)?;
        reporter.message(&escape_control(&format!(
            "{} has changed, so all results are computed again; the earlier results are in {}",
            changed.display(),
            backup_path.display()
        )));
        Ok(())
    }

    /// Appends text to the results.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write(&mut self, text: &[u8]) -> Result<(), FileError> {
        let result = match &mut self.file {
            Some(file) => file.write_all(text),
            None => io::stdout().write_all(text).and_then(|()| io::stdout().flush()),
        };
        result.map_err(|source| FileError::new(&self.path, source))
    }
}
