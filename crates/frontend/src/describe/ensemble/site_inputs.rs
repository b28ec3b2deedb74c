//! The digests of an ensemble's inputs in site storage. They are part of each task's version.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{MutexGuard, PoisonError};

use muster_proto::Digest;
use muster_proto::task::DataPlace;
use muster_proto::wire::DataUnavailable;

use super::{Ensemble, InputFiles};
use crate::FileError;
use crate::connect::client::DataFinder;
use crate::describe::arguments::Row;

/// Returns the place that a text names, unless this host has such a file.
pub(super) fn place_of(text: &str) -> Option<DataPlace> {
    DataPlace::parse_input(text).filter(|_| !Path::new(text).exists())
}

impl Ensemble {
    /// Whether the task at `at` reads data of a site.
    pub fn has_site_inputs(&self, at: u64) -> bool {
        !self.site_inputs_of(at).is_empty()
    }

    /// Whether the ensemble's tasks write to the storage of a site.
    pub fn has_destinations(&self) -> bool {
        !self.destinations.is_empty()
    }

    /// Asks the sites for the current digests of all inputs, and blocks until they reply.
    ///
    /// An input that is not found counts as changed. Returns the first input whose existence its
    /// site cannot determine.
    pub fn find_site_inputs(&self, finder: DataFinder) -> Option<FileError> {
        let mut files = InputFiles::default().with_site_data(finder);
        let mut unknown = None;
        for text in (0..self.task_count()).flat_map(|at| self.site_inputs_of(at)) {
            if let Some(Err(error)) = files.site_data(&text) {
                let why = error.get_ref().and_then(|cause| cause.downcast_ref());
                if !matches!(
                    why,
                    Some(DataUnavailable::NoFile | DataUnavailable::BeingWritten)
                ) {
                    unknown.get_or_insert_with(|| FileError::new(Path::new(&text), error));
                }
            }
        }
        self.note_site_inputs(&mut files);
        unknown
    }

    /// Notes the inputs that `files` has found.
    pub(super) fn note_site_inputs(&self, files: &mut InputFiles) {
        self.site_digests().extend(files.new_at_sites.drain(..));
    }

    /// Returns the digests by the texts that name them.
    pub(crate) fn site_digests(&self) -> MutexGuard<'_, BTreeMap<String, Digest>> {
        self.site_inputs
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn site_inputs_of(&self, at: u64) -> Vec<String> {
        let row = self.sources.row(at).unwrap_or_else(Row::empty);
        let inputs = self
            .inputs
            .iter()
            .flat_map(|option| option.plan(&row, &row));
        inputs
            .map(|input| input.source)
            .filter(|source| place_of(source).is_some())
            .collect()
    }
}
