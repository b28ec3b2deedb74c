//! Compares a task's inputs with an [`InputSummary`], for a task entry without fingerprints.

use muster_migrate::run_record::{Input, InputDigests, InputSummary};
use muster_plan::directory_entries::entries_below;
use muster_plan::ensemble::{Ensemble, Fingerprinter};
use muster_proto::os_text::local_path;

/// Keeps the digests of the inputs that all tasks share.
#[derive(Debug, Default)]
pub(crate) struct SummarisedInputs {
    shared: Option<InputDigests>,
}

impl SummarisedInputs {
    /// Returns whether the current inputs of the task at `position` match `summary`.
    pub fn are_current(
        &mut self,
        fingerprinter: &Fingerprinter,
        ensemble: &Ensemble,
        position: u64,
        summary: &InputSummary,
        delivered: &[(String, u64)],
    ) -> bool {
        // With `None`, returns the shared inputs.
        let files = |position| {
            let sources = fingerprinter.sources(ensemble, position).into_iter();
            sources.map(|(name, (path, _))| (name, describe(ensemble, path)))
        };
        let shared = self.shared.get_or_insert_with(|| {
            let variables = ensemble.exported_values().into_iter();
            let variables =
                variables.map(|(name, value)| (name, Input::Variable(value.into_encoded_bytes())));
            InputDigests::read(files(None).chain(variables))
        });
        summary.matches([shared, &InputDigests::read(files(Some(position)))], delivered)
    }
}

fn describe(ensemble: &Ensemble, source: String) -> Input {
    let path = local_path(&source);
    if path.is_dir() {
        let directory = source.trim_end_matches('/');
        let entries = entries_below(directory, |path| !ensemble.is_declared_output(path));
        let files = entries.iter().filter(|(_, metadata)| !metadata.is_dir());
        let files = files.map(|(path, _)| (path[directory.len()..].to_owned(), local_path(path)));
        Input::Directory(files.collect())
    } else if path.exists() {
        Input::File(path)
    } else {
        let at_site = ensemble.site_digests().get(&source).copied();
        at_site.map_or(Input::Missing(source), Input::SiteFile)
    }
}
