//! Remembers the names of recently submitted inputs, because caches know files only by digest.

use std::collections::{BTreeSet, VecDeque};

use muster_proto::task::InputFile;
use muster_proto::wire::{SiteStatus, Submit};
use muster_proto::{Digest, RelPath};

use crate::DurableState;

/// The latest inputs, oldest first. Inputs that all tasks of a submit share have their own list, so
/// that the many inputs of single tasks do not displace them.
#[derive(Debug, Default)]
pub(crate) struct FileNames {
    shared: VecDeque<(Digest, RelPath)>,
    of_single_tasks: VecDeque<(Digest, RelPath)>,
}

impl FileNames {
    pub fn add(&mut self, submit: &Submit) {
        for (template, tasks) in submit.templates() {
            remember(&mut self.shared, template.files());
            remember(&mut self.of_single_tasks, tasks.iter().flat_map(|task| &task.inputs));
        }
    }

    /// Returns the known names of the busiest files at `sites`. After a restart, only the templates
    /// in `state` have names.
    pub fn of_busiest(&self, state: &DurableState, sites: &[SiteStatus]) -> Vec<(Digest, RelPath)> {
        let busiest = sites.iter().flat_map(|site| &site.cache.busiest);
        let mut unnamed = BTreeSet::from_iter(busiest.map(|file| file.digest));
        if unnamed.is_empty() {
            return Vec::new();
        }
        let recent = self.shared.iter().rev().chain(self.of_single_tasks.iter().rev());
        let in_templates = state.templates.values().flat_map(|shared| shared.template.files());
        let in_templates =
            in_templates.take(NAMES_MAX).map(|input| (input.file.digest, &input.name));
        let names = recent.map(|(digest, name)| (*digest, name)).chain(in_templates);
        let wanted = names.filter(|(digest, _)| unnamed.remove(digest));
        wanted.map(|(digest, name)| (digest, name.clone())).collect()
    }
}

fn remember<'a>(
    list: &mut VecDeque<(Digest, RelPath)>,
    inputs: impl Iterator<Item = &'a InputFile>,
) {
    for input in inputs.take(NAMES_MAX) {
        if list.len() == NAMES_MAX {
            list.pop_front();
        }
        list.push_back((input.file.digest, input.name.clone()));
    }
}

/// The maximum number of names in each list.
const NAMES_MAX: usize = 4_096;
