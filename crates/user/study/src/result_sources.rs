//! Stores the fingerprints of the source files from which the All-Pairs or Wavefront workflow
//! computed a result file, so that a later run can detect changed sources.

use std::collections::BTreeMap;
use std::path::{self, Path, PathBuf};

use muster_proto::diagnostic::CommandError;
use muster_proto::os_text::text_of;

use crate::digest::short_digest;
use crate::{dirs, fingerprint, lines};

/// The recorded and the current fingerprints of one result file's sources.
#[derive(Debug)]
pub struct ResultSources {
    path: PathBuf,
    recorded: BTreeMap<String, u64>,
    current: BTreeMap<String, u64>,
}

impl ResultSources {
    /// Loads the recorded fingerprints for the file `results`, and computes the current ones for
    /// `sources`.
    ///
    /// # Errors
    /// Fails if the state directory cannot be read.
    pub fn read(results: &Path, sources: &[&Path]) -> Result<ResultSources, CommandError> {
        let name = short_digest(&text_of(path::absolute(results).unwrap_or_default()));
        let path = dirs::state()?.join(format!("sources/{name:016x}"));
        let mut recorded = BTreeMap::new();
        lines::read(&path, 0, lines::OnDamage::Skip, &mut |_, source: (String, u64)| {
            recorded.extend([source])
        })?;
        let current =
            sources.iter().map(|source| (text_of(source), fingerprint::of_path(source))).collect();
        Ok(ResultSources { path, recorded, current })
    }

    /// Returns whether a source has changed, or `None` if its fingerprint was not recorded.
    pub fn has_changed(&self, source: &Path) -> Option<bool> {
        let name = text_of(source);
        Some(self.recorded.get(&name)? != self.current.get(&name)?)
    }

    /// Records the current fingerprints.
    pub fn save(&self) -> Result<(), CommandError> {
        let changed =
            self.current.iter().filter(|(name, current)| self.recorded.get(*name) != Some(current));
        Ok(lines::append(
            &lines::open_for_append(&self.path)?,
            &self.path,
            &Vec::from_iter(changed),
        )?)
    }
}
