//! Finds and loads a simulator scenario, either a built-in one by name or a TOML file by path. Also
//! reads the traces (tables of measured data) that the scenario refers to.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use muster_host::output::print_warnings;
use muster_plan::arguments::{decode_text, plain_text, read_measurements};
use muster_proto::sync::Locked as _;
use muster_report::escape::escape_control;
use muster_sim::scenario::{self, Override, Scenario};

use super::error::SimError;
use super::makeflow_work::{is_makeflow, read_as_table};

/// The text of a scenario, and where it comes from.
#[derive(Clone, Debug)]
pub struct ScenarioSource {
    /// The name shown in reports.
    pub name: String,
    /// The scenario in TOML format.
    pub text: String,
    /// The path as given, or the name, for error messages.
    display_path: String,
    /// The directory against which trace paths are resolved.
    dir: PathBuf,
}

impl ScenarioSource {
    /// Creates a source from text instead of a file.
    pub fn of_text(name: &str, text: String) -> ScenarioSource {
        ScenarioSource {
            name: name.to_owned(),
            text,
            display_path: name.to_owned(),
            dir: PathBuf::from("."),
        }
    }

    /// Finds a scenario by name or path.
    ///
    /// # Errors
    /// Fails if the scenario does not exist or its file cannot be read.
    pub fn find(name_or_path: &str) -> Result<ScenarioSource, SimError> {
        if let Some(text) = scenario::shipped(name_or_path) {
            return Ok(ScenarioSource::of_text(name_or_path, text.to_owned()));
        }
        let path = Path::new(name_or_path);
        let is_path = name_or_path.contains('/') || path.extension().is_some() || path.exists();
        if !is_path {
            return Err(unknown_scenario_error(name_or_path));
        }
        let text = fs::read_to_string(path)
            .map_err(|source| SimError::File { path: path.to_owned(), source })?;
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        Ok(ScenarioSource {
            name: name.into_owned(),
            text,
            display_path: name_or_path.to_owned(),
            dir: path.parent().unwrap_or(Path::new(".")).to_owned(),
        })
    }

    /// Parses the scenario and applies `overrides`. Trace files are resolved relative to the
    /// scenario's directory.
    ///
    /// # Errors
    /// Fails if the scenario or an override is invalid.
    pub fn scenario(&self, overrides: &[Override]) -> Result<Scenario, SimError> {
        let mut read = |trace: &str| {
            let path = self.dir.join(trace);
            let bytes = fs::read(&path).map_err(|error| error.to_string())?;
            if is_makeflow(&path, &bytes) {
                return read_as_table(&path).map_err(|error| error.to_string());
            }
            trace_text(trace, bytes)
        };
        Scenario::load(&self.text, overrides, &mut read)
            .inspect(|scenario| {
                for line in scenario.describe_lists().iter().filter(|line| is_new(line)) {
                    eprintln!("muster: {}", escape_control(line));
                }
                warn_once(scenario.notes.clone());
            })
            .map_err(|bad| SimError::Scenario { path: self.display_path.clone(), bad })
    }

    /// Returns the scenario's variants, each with its overrides.
    ///
    /// # Errors
    /// Fails if a variant is invalid.
    pub fn variants(&self) -> Result<Vec<(String, Vec<Override>)>, SimError> {
        Scenario::variants(&self.text)
            .map_err(|bad| SimError::Scenario { path: self.display_path.clone(), bad })
    }
}

/// Normalises a trace saved by a spreadsheet to comma-separated text.
fn trace_text(name: &str, bytes: Vec<u8>) -> Result<String, String> {
    const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
    if bytes.starts_with(&GZIP_MAGIC) {
        return Err("it is compressed; unpack it with `gunzip`".to_owned());
    }
    // Logs contain commands and file names, which need not be valid UTF-8.
    let log = plain_text(&bytes) + "\n";
    if scenario::has_fixed_format(&log) || log.trim().is_empty() {
        return Ok(log);
    }
    let text = decode_text(&bytes).map_err(|error| error.to_string())?;
    read_measurements(name, &text).map_err(|error| error.to_string())
}

/// Prints each warning unless it has been printed before.
pub(super) fn warn_once(warnings: impl IntoIterator<Item = String>) {
    print_warnings(warnings.into_iter().filter(|warning| is_new(warning)));
}

/// Records a message and returns whether it is new. This suppresses duplicates in a parameter
/// sweep, which reads its scenario once per setting.
fn is_new(message: &str) -> bool {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut printed = PRINTED.locked();
    printed.insert(message.to_owned())
}

/// Returns the text of a scenario that ships with Muster.
///
/// # Errors
/// Fails if no built-in scenario has this name.
pub fn shipped_scenario(name: &str) -> Result<&'static str, SimError> {
    scenario::shipped(name).ok_or_else(|| unknown_scenario_error(name))
}

fn unknown_scenario_error(name: &str) -> SimError {
    let mut candidates: Vec<(f64, &str)> = scenario::SHIPPED
        .iter()
        .map(|(known, _)| (similarity(name, known), *known))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .collect();
    candidates.sort_by(|a, b| b.0.total_cmp(&a.0));
    SimError::Unknown {
        name: name.to_owned(),
        near: candidates.into_iter().take(3).map(|(_, known)| known.to_owned()).collect(),
    }
}

/// Returns the similarity of two words: the share of common letter pairs, from 0 to 1.
fn similarity(a: &str, b: &str) -> f64 {
    let pairs = |word: &str| -> Vec<[char; 2]> {
        let letters: Vec<char> = word.to_lowercase().chars().collect();
        letters.windows(2).map(|pair| [pair[0], pair[1]]).collect()
    };
    let a = pairs(a);
    let mut unmatched = pairs(b);
    let count = a.len() + unmatched.len();
    let mut common = 0;
    for pair in a {
        if let Some(index) = unmatched.iter().position(|other| *other == pair) {
            unmatched.swap_remove(index);
            common += 2;
        }
    }
    f64::from(common) / count.max(1) as f64
}

/// Minimum similarity for a name to be suggested.
const SIMILARITY_MIN: f64 = 0.35;

#[cfg(test)]
mod tests {
    use muster_proto::diagnostic::Diagnostic;

    use super::*;

    #[test]
    fn spreadsheet_exports_are_normalised_to_csv() {
        let csv = "run,seconds\n1,2.5\n2,3.5\n";
        let utf_16 = "run\tseconds\r\n1\t2.5\r\n2\t3.5\r\n".encode_utf16();
        let utf_16 = [0xfeff].into_iter().chain(utf_16).flat_map(u16::to_le_bytes);
        for bytes in [
            csv.as_bytes().to_vec(),
            b"run;seconds\r\n1;2,5\r\n2;3,5\r\n".to_vec(),
            utf_16.collect(),
        ] {
            assert_eq!(trace_text("runs.csv", bytes).as_deref(), Ok(csv));
        }
    }

    #[test]
    fn a_typing_error_is_most_similar_to_the_right_name() {
        let near = similarity("folding-at-wrok", "folding-at-work");
        assert!(near > similarity("folding-at-wrok", "folding-wide"));
        assert!(similarity("milion", "million") > SIMILARITY_MIN);
        assert!(similarity("", "million") < SIMILARITY_MIN);
        assert!(similarity("zzz", "campuses") < SIMILARITY_MIN);
    }

    #[test]
    fn unknown_scenario_error_suggests_similar_name() {
        let error = ScenarioSource::find("folding-at-wrok").expect_err("no such scenario");
        let message = error.to_string();
        assert!(message.contains("folding-at-work"), "{message}");
        assert_eq!(error.code(), "MU0601");
        let error = ScenarioSource::find("nowhere/x.toml").expect_err("no such file");
        assert!(error.to_string().starts_with("cannot read nowhere/x.toml: "));
        assert_eq!(error.code(), "MU0602");
    }

    #[test]
    fn invalid_scenario_error_includes_path() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("bad.toml");
        fs::write(&path, "about = \"x\"\nnonsense\n").expect("a file");
        let source =
            ScenarioSource::find(&path.to_string_lossy()).expect("the scenario file exists");
        let error = source.scenario(&[]).expect_err("the scenario is invalid");
        let start = format!("{}: line 2: ", path.display());
        assert!(error.to_string().starts_with(&start), "{error}");
        assert_eq!(error.code(), "MU0603");
    }
}
