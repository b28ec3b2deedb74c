//! An append-only file of results, from which a later run can resume.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_frontend::FileError;
use muster_frontend::records::result_sources::ResultSources;
use muster_proto::text::escape::escape_control;
use muster_transport::clock::wall_ms;

use crate::Reporter;

/// A file of results, or standard output.
#[derive(Debug)]
pub struct ResultWriter {
    file: Option<File>,
    path: PathBuf,
    /// The file's modification time when it was opened.
    written: Option<SystemTime>,
}

impl ResultWriter {
    /// Opens a file, and returns what an earlier run has written. A last line that is not whole is cut off. Without a path, results
    /// go to standard output.
    ///
    /// # Errors
    /// Fails if the file cannot be read or written.
    pub fn open(path: Option<&Path>) -> Result<(ResultWriter, Vec<u8>), FileError> {
        let Some(path) = path else {
            let path = PathBuf::from("standard output");
            return Ok((
                ResultWriter {
                    file: None,
                    path,
                    written: None,
                },
                Vec::new(),
            ));
        };
        let failed = |source| FileError::new(path, source);
        let mut options = File::options();
        let mut file = options
            .create(true)
            .read(true)
            .append(true)
            .open(path)
            .map_err(failed)?;
        let written = file.metadata().and_then(|found| found.modified()).ok();
        let mut text = Vec::new();
        file.read_to_end(&mut text).map_err(failed)?;
        let whole = text
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |end| end + 1);
        if whole < text.len() {
            file.set_len(whole as u64).map_err(failed)?;
            text.truncate(whole);
        }
        let path = path.to_owned();
        let file = Some(file);
        Ok((
            ResultWriter {
                file,
                path,
                written,
            },
            text,
        ))
    }

    /// Discards the `known` results if any of the files in `used` has changed, saving them as
    /// `FILE.outdated`. `sources` are all files that this run reads.
    ///
    /// # Errors
    /// Fails if the file cannot be copied or emptied.
    pub fn restart_if_outdated(
        &mut self,
        known: &mut Vec<u8>,
        used: &[&Path],
        sources: &[&Path],
        reporter: &dyn Reporter,
    ) -> Result<(), FileError> {
        let Some(written) = self.written else {
            return Ok(());
        };
        let versions = ResultSources::read(&self.path, sources).ok();
        // Ignore timestamps in the future, which would invalidate the results at every start.
        let now = UNIX_EPOCH + Duration::from_millis(wall_ms() + 1);
        let is_newer = |source: &Path| {
            let found = fs::metadata(source).ok().filter(fs::Metadata::is_file);
            found
                .and_then(|metadata| metadata.modified().ok())
                .is_some_and(|at| written < at && at <= now)
        };
        // Results of an earlier release or of another computer have no fingerprints, so times decide.
        let has_changed = |source| {
            versions
                .as_ref()
                .and_then(|versions| versions.has_changed(source))
                .unwrap_or_else(|| is_newer(source))
        };
        if let Some(changed) = used
            .iter()
            .find(|source| !known.is_empty() && has_changed(source))
        {
            self.restart(changed, reporter)?;
            known.clear();
        }
        if let Some(Err(error)) = versions.as_ref().map(ResultSources::save) {
            reporter.message(&format!(
                "the fingerprints of the inputs cannot be recorded: {error}"
            ));
        }
        Ok(())
    }

    fn restart(&mut self, changed: &Path, reporter: &dyn Reporter) -> Result<(), FileError> {
        let failed = |source| FileError::new(&self.path, source);
        let mut kept = self.path.clone().into_os_string();
        kept.push(".outdated");
        fs::copy(&self.path, &kept).map_err(failed)?;
        self.file
            .as_ref()
            .map(|file| file.set_len(0))
            .transpose()
            .map_err(failed)?;
        reporter.message(&escape_control(&format!(
            "{} has changed, so all results are computed again; the earlier results are in {}",
            changed.display(),
            kept.display()
        )));
        Ok(())
    }

    /// Appends text to the results.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write(&mut self, text: &[u8]) -> Result<(), FileError> {
        let written = match &mut self.file {
            Some(file) => file.write_all(text),
            None => io::stdout()
                .write_all(text)
                .and_then(|()| io::stdout().flush()),
        };
        written.map_err(|source| FileError::new(&self.path, source))
    }
}
