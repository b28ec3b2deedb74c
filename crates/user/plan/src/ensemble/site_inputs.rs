//! Tracks the digests of inputs in a site's storage (`SITE:NAME/PATH`), so that a resumed run can
//! tell whether they have changed.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::MutexGuard;

use muster_proto::Digest;
use muster_proto::sync::Locked as _;
use muster_proto::wire::DataUnavailable;
use muster_store::FileError;

use super::{Ensemble, InputFiles};
use crate::arguments::Row;
use crate::site_storage::{SiteStorage, parse_site_path};

impl Ensemble {
    /// Returns whether the task at `position` has an input in site storage.
    pub fn has_site_inputs(&self, position: u64) -> bool {
        !self.site_inputs_of(position).is_empty()
    }

    /// Returns whether the tasks write to site storage.
    pub fn has_destinations(&self) -> bool {
        !self.destinations.is_empty()
    }

    /// Asks the sites for the current digests of all inputs, and blocks until they reply.
    ///
    /// An input that is not found or is being written counts as changed. Any other failed lookup is
    /// an error, and the first error is returned.
    pub fn find_site_inputs(&self, finder: impl SiteStorage + 'static) -> Option<FileError> {
        let mut files = InputFiles::default().with_site_data(finder);
        let mut first_error = None;
        for text in (0..self.task_count()).flat_map(|position| self.site_inputs_of(position)) {
            if let Some(Err(error)) = files.find_at_site(&text) {
                let reason = error.get_ref().and_then(|cause| cause.downcast_ref());
                if !matches!(reason, Some(DataUnavailable::NoFile | DataUnavailable::BeingWritten))
                {
                    first_error.get_or_insert_with(|| FileError::new(Path::new(&text), error));
                }
            }
        }
        self.note_site_inputs(&mut files);
        first_error
    }

    /// Records the digests of the site inputs that `files` has looked up.
    pub(super) fn note_site_inputs(&self, files: &mut InputFiles) {
        self.site_digests().extend(files.new_site_files.drain(..));
    }

    /// Returns the known digests, keyed by `SITE:NAME/PATH`.
    pub fn site_digests(&self) -> MutexGuard<'_, BTreeMap<String, Digest>> {
        self.site_inputs.locked()
    }

    fn site_inputs_of(&self, position: u64) -> Vec<String> {
        let row = self.sources.row(position).unwrap_or_else(Row::empty);
        let inputs = self.inputs.iter().flat_map(|option| option.plan(&row, &row));
        inputs
            .map(|input| input.source)
            .filter(|source| parse_site_path(source).is_some())
            .collect()
    }
}
