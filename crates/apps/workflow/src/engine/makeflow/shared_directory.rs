//! Lets workers run Makeflow rules in place on a shared file system.

use muster_plan::in_place::{DirectoryMarker, MarkerLifetime};
use muster_proto::diagnostic::CommandError;
use muster_proto::task::InPlace;

use super::MakeflowOptions;
use super::engine::Engine;
use crate::engine::{Reporter, Workers};

/// The user's directory, with a marker by which workers check that they see the same directory.
#[derive(Debug)]
pub struct SharedDirectory {
    pub place: InPlace,
    /// Whether a worker could not find the directory. Rules then run in sandboxes.
    pub is_missing_on_worker: bool,
    _marker: DirectoryMarker,
}

impl SharedDirectory {
    /// Creates the marker if the options call for in-place execution. Otherwise returns `None`.
    pub fn open(
        options: &MakeflowOptions,
        has_workers: bool,
        reporter: &dyn Reporter,
    ) -> Option<SharedDirectory> {
        let has_shared_file_system =
            matches!(&options.place.workers, Workers::Batch { system, .. } if system != "condor");
        if !has_workers || options.sandbox {
            return None;
        }
        // Run in place on request. It is also the default when Muster is invoked under the original
        // tool's name, `makeflow`, on a batch system with a shared file system.
        if !(options.in_place || has_shared_file_system && options.has_original_name) {
            if has_shared_file_system {
                reporter.message(
                    "rules run in sandboxes with the files that they name; --in-place \
                     runs them in this directory",
                );
            }
            return None;
        }
        let lifetime =
            options.place.project().map_or(MarkerLifetime::Command, |_| MarkerLifetime::Queue);
        let marker_result = DirectoryMarker::create(lifetime).inspect_err(|error| {
            reporter.message(&format!(
                "warning: workers cannot recognise this directory ({error}), so {SANDBOX_FALLBACK_TEXT}"
            ));
        });
        marker_result.ok().map(|(_marker, place)| SharedDirectory {
            place,
            is_missing_on_worker: false,
            _marker,
        })
    }
}

impl Engine<'_> {
    /// Checks the workers, and fails if batch jobs can no longer be submitted.
    ///
    /// If a worker cannot see the user's directory, the waiting in-place rules are cancelled so
    /// that they run in sandboxes instead. This does not apply if the rules were submitted to a
    /// project, because its other workers may see the directory.
    pub fn check_workers(&mut self) -> Result<(), CommandError> {
        let has_project = self.has_project();
        let Some(master_queue) = &mut self.master_queue else {
            return Ok(());
        };
        master_queue.check_batch_workers()?;
        let Some(shared) = self.shared_directory.as_mut().filter(|_| !has_project) else {
            return Ok(());
        };
        if !shared.is_missing_on_worker && master_queue.has_worker_without_directory() {
            shared.is_missing_on_worker = true;
            self.reporter.message(&format!(
                "warning: a worker does not see this directory, so {SANDBOX_FALLBACK_TEXT}"
            ));
        }
        if shared.is_missing_on_worker {
            let in_place = self.running.iter().filter(|(_, rule)| rule.is_in_place);
            master_queue.cancel_waiting(in_place.map(|(number, _)| u64::from(*number)));
        }
        Ok(())
    }
}

const SANDBOX_FALLBACK_TEXT: &str = "rules run in sandboxes with the files that they name";
