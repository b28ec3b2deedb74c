//! Runs rules on workers directly in the user's directory, provided that the workers can access it.

use muster_frontend::describe::in_place::{DirectoryMarker, MarkerLifetime};
use muster_proto::diagnostic::CommandError;
use muster_proto::task::InPlace;

use super::MakeflowOptions;
use super::engine::Engine;
use crate::{Reporter, Workers};

/// The user's directory, marked so that workers can recognise it.
#[derive(Debug)]
pub struct SharedDirectory {
    pub place: InPlace,
    /// Whether a worker could not find the directory. Rules then run in sandboxes.
    pub is_unseen: bool,
    _marker: DirectoryMarker,
}

impl SharedDirectory {
    /// Marks the directory if rules are to run in it.
    pub fn open(
        options: &MakeflowOptions,
        has_workers: bool,
        reporter: &dyn Reporter,
    ) -> Option<SharedDirectory> {
        let is_usual =
            matches!(&options.place.workers, Workers::Batch { system, .. } if system != "condor");
        if !has_workers || options.sandbox {
            return None;
        }
        if !(options.in_place || is_usual && options.has_original_name) {
            if is_usual {
                reporter.message(
                    "rules run in sandboxes with the files that they name; --in-place \
                     runs them in this directory",
                );
            }
            return None;
        }
        let lifetime = options
            .place
            .project()
            .map_or(MarkerLifetime::Command, |_| MarkerLifetime::Queue);
        let marked = DirectoryMarker::create(lifetime).inspect_err(|error| {
            reporter.message(&format!(
                "warning: workers cannot recognise this directory ({error}), so {SANDBOXES}"
            ));
        });
        marked.ok().map(|(_marker, place)| SharedDirectory {
            place,
            is_unseen: false,
            _marker,
        })
    }
}

impl Engine<'_> {
    /// Fails if a batch factory has exited. Cancels waiting in-place rules if a worker cannot see
    /// the directory, except at a separate master, whose other workers may see it.
    pub fn look_after_workers(&mut self) -> Result<(), CommandError> {
        let has_project = self.has_project();
        let Some(manager) = &mut self.manager else {
            return Ok(());
        };
        manager.check_batch_workers()?;
        let Some(shared) = self.shared.as_mut().filter(|_| !has_project) else {
            return Ok(());
        };
        if !shared.is_unseen && manager.has_missed_directory() {
            shared.is_unseen = true;
            self.reporter.message(&format!(
                "warning: a worker does not see this directory, so {SANDBOXES}"
            ));
        }
        if shared.is_unseen {
            let in_place = self.running.iter().filter(|(_, rule)| rule.is_in_place);
            manager.take_back_waiting(in_place.map(|(number, _)| u64::from(*number)));
        }
        Ok(())
    }
}

const SANDBOXES: &str = "rules run in sandboxes with the files that they name";
