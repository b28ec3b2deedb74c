//! A file of results to which lines are added as they come, and which a later run goes on with.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use muster_client::FileError;

/// A file of results, or standard output.
#[derive(Debug)]
pub struct ResultFile {
    file: Option<File>,
    path: PathBuf,
}

impl ResultFile {
    /// Opens a file, and returns what an earlier run has written. A last line that is not whole is cut off. Without a path, results
    /// go to standard output.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub fn open(path: Option<&Path>) -> Result<(ResultFile, Vec<u8>), FileError> {
        let Some(path) = path else {
            let path = PathBuf::from("standard output");
            return Ok((ResultFile { file: None, path }, Vec::new()));
        };
        let failed = |source| FileError::new(path, source);
        let mut options = File::options();
        let mut file = options
            .create(true)
            .read(true)
            .append(true)
            .open(path)
            .map_err(failed)?;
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
        Ok((ResultFile { file, path }, text))
    }

    /// Adds text at the end.
    ///
    /// # Errors
    /// The file cannot be written.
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
