//! Writes the HTML report of a project or run.

use std::fs;
use std::path::Path;

use muster_report::history::History;
use muster_report::history::page::report_page;
use muster_session::FileError;

/// Renders `history` as an HTML report, and writes it to `path`.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_page(path: &Path, name: &str, history: &History) -> Result<(), FileError> {
    let page = report_page(name, history, None);
    fs::write(path, page).map_err(|source| FileError::new(path, source))
}
