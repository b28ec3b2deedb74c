//! The `--output`, `--csv` and `--svg` options, which write a simulation's report to files.

use std::fs::{self, File, OpenOptions};
use std::path::{Path, PathBuf};

use clap::Args;
use muster_report::charts::Figure;
use muster_session::FileError;

/// Where to write a report. Files with the same names are overwritten, and other files are kept.
#[derive(Args, Clone, Debug, Default)]
pub struct ReportFiles {
    /// Write an HTML report with charts and tables
    #[arg(short = 'o', long = "output", value_name = "report.html")]
    page: Option<PathBuf>,
    /// Write tables as .csv into this directory
    #[arg(long, value_name = "DIR")]
    csv: Option<PathBuf>,
    /// Write charts as .svg files into this directory
    #[arg(long, value_name = "DIR")]
    svg: Option<PathBuf>,
}

impl ReportFiles {
    /// Selects only the HTML report.
    pub fn page(page: Option<PathBuf>) -> ReportFiles {
        ReportFiles { page, csv: None, svg: None }
    }

    /// Returns whether `--csv` was given.
    pub fn has_tables(&self) -> bool {
        self.csv.is_some()
    }

    /// Creates the output directories and the HTML file, so that a bad path fails before a long
    /// simulation.
    ///
    /// # Errors
    /// Fails if a path is not writable.
    pub fn prepare(&self) -> Result<(), FileError> {
        for dir in self.csv.iter().chain(&self.svg) {
            fs::create_dir_all(dir).map_err(|error| FileError::new(dir, error))?;
        }
        if let Some(page) = &self.page {
            let opened = OpenOptions::new().append(true).create(true).open(page);
            opened.map_err(|error| FileError::new(page, error))?;
        }
        Ok(())
    }

    /// Creates an empty CSV file for the caller to append to. Returns `None` without `--csv`.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub fn create_table(&self, name: &str) -> Result<Option<(PathBuf, File)>, FileError> {
        let Some(path) = self.csv.as_ref().map(|dir| dir.join(name)) else {
            return Ok(None);
        };
        let file = File::create(&path).map_err(|error| FileError::new(&path, error))?;
        Ok(Some((path, file)))
    }

    /// Writes the requested files. Each closure is called only if its output was requested.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn write(
        &self,
        page: impl FnOnce() -> String,
        tables: impl FnOnce() -> Vec<(&'static str, String)>,
        figures: impl FnOnce() -> Vec<(&'static str, Figure)>,
    ) -> Result<(), FileError> {
        if let Some(path) = &self.page {
            write(path, &page())?;
            eprintln!("muster: report: {}", path.display());
        }
        if let Some(dir) = &self.csv {
            for (name, text) in tables() {
                write(&dir.join(name), &text)?;
            }
            eprintln!("muster: tables: {}", dir.display());
        }
        if let Some(dir) = &self.svg {
            for (name, figure) in figures() {
                write(&dir.join(format!("{name}.svg")), &figure.svg_file())?;
            }
            eprintln!("muster: figures: {}", dir.display());
        }
        Ok(())
    }
}

fn write(path: &Path, text: &str) -> Result<(), FileError> {
    fs::write(path, text).map_err(|error| FileError::new(path, error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_proto::diagnostic::{Diagnostic, ExitCode};

    #[test]
    fn only_report_files_are_overwritten() {
        let home = tempfile::tempdir().expect("a directory");
        let dir = home.path().join("new/csv");
        let files = ReportFiles { csv: Some(dir.clone()), ..ReportFiles::default() };
        files.prepare().expect("directories are made");
        fs::write(dir.join("mine.txt"), "mine").expect("the unrelated file is written");
        fs::write(dir.join("a.csv"), "a longer text of last week")
            .expect("the outdated report is written");
        let write = || vec![("a.csv", "x\r\n".to_owned())];
        files.write(String::new, write, Vec::new).expect("the report is written");
        let read = |name: &str| fs::read_to_string(dir.join(name)).expect("the file exists");
        assert_eq!((read("a.csv").as_str(), read("mine.txt").as_str()), ("x\r\n", "mine"));
    }

    #[test]
    fn unwritable_path_fails_early_with_a_one_line_error() {
        let home = tempfile::tempdir().expect("a directory");
        let file = home.path().join("file");
        fs::write(&file, "").expect("a file");
        let csv = ReportFiles { csv: Some(file.join("below")), ..ReportFiles::default() };
        for files in [csv, ReportFiles::page(Some(home.path().to_owned()))] {
            let error = files.prepare().expect_err("the unwritable path is rejected");
            assert_eq!((error.code(), error.exit_code()), ("MU0102", ExitCode::Failed));
            assert_eq!(error.to_string().lines().count(), 1, "{error}");
        }
    }
}
