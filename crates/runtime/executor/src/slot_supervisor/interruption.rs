//! Finishes an execution that uses checkpoints: determines whether it was interrupted, and whether
//! it saved its state. Saved state goes into a snapshot.

use std::io;
use std::os::fd::BorrowedFd;

use muster_proto::outcome::Interruption;
use muster_proto::task::EXIT_CODE_RESTART;

use super::SlotSupervisor;
use crate::checkpoint::{CheckpointHashes, Layout, SavedFiles, build_snapshot, checkpoint_outputs};
use crate::collect_outputs::store_failure;
use crate::message::{ExecutionSpec, ExitReason, FinishedExecution};
use crate::place_inputs::staging_failure;
use crate::running_program::RunningProgram;
use crate::sys;

/// What to do with a task's checkpoint snapshot when an execution ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckpointAction {
    /// The execution does not use checkpoints, or has ended by itself without saving its state.
    NotDue,
    /// The execution saved nothing new, so the previous snapshot is kept.
    Nothing,
    /// The execution's saved state may be incomplete, so the previous snapshot is kept.
    CutShort,
    /// The execution saved its state, so a new snapshot is taken.
    Snapshot { has_lost_output: bool },
    /// The execution saved its state and ended by itself. The worker uses the snapshot only if
    /// SIGTERM follows, and a failure to take the snapshot does not affect the result.
    Provisional { has_lost_output: bool },
}

impl SlotSupervisor<'_> {
    /// For an execution with checkpoints, restores the previous attempt's output streams and
    /// records the initial state of the checkpoint files in `dir`.
    pub(super) fn begin_checkpointed_attempt(
        &self,
        execution: &ExecutionSpec,
        dir: BorrowedFd<'_>,
    ) -> Result<Option<CheckpointHashes>, ExitReason> {
        let Some(spec) = &execution.checkpoint else {
            return Ok(None);
        };
        // Discard any SIGTERM that arrived before this execution.
        sys::take_pending_sigterm();
        let result = self.streams.restore(&self.store, &spec.previous);
        result.map_err(|(name, error)| staging_failure(name, &error))?;
        Ok(Some(CheckpointHashes::read(dir, execution)))
    }

    /// Decides whether to take a snapshot of a finished execution. `hashes_at_start` is the state
    /// of its checkpoint files in `dir` when it started.
    pub(super) fn choose_checkpoint_action(
        &self,
        execution: &ExecutionSpec,
        program: &RunningProgram,
        hashes_at_start: Option<&CheckpointHashes>,
        dir: BorrowedFd<'_>,
    ) -> io::Result<CheckpointAction> {
        let is_stopped =
            matches!(program.stop_reason(), Some(ExitReason::Stopped | ExitReason::TimedOut));
        let requests_restart =
            program.requests_restart() && (is_stopped || program.stop_reason().is_none());
        let is_provisional = program.stop_reason().is_none() && !requests_restart;
        let is_due = is_stopped || requests_restart || is_provisional;
        let Some(hashes_at_start) = hashes_at_start.filter(|_| is_due) else {
            return Ok(CheckpointAction::NotDue);
        };
        // A SIGTERM from outside Muster, for example from the batch system, kills pipeline filters
        // such as `tee` before they finish writing.
        let has_lost_output = program.has_filters
            && (is_provisional || program.has_external_sigterm || sys::take_pending_sigterm());
        // If the task runs in the user's own directory (`in_place`), its state always counts as
        // complete. Files there cannot be rolled back, so the next attempt continues from them in
        // any case. A snapshot gives that attempt the matching standard output and error.
        //
        // In a sandbox, the state is incomplete after a crash, lost output or a full disk. It is
        // also incomplete if an input such as `../ref` has changed, because a snapshot covers only
        // the working directory.
        let is_complete = execution.in_place.is_some()
            || !(program.was_killed_or_crashed()
                || has_lost_output
                || self.sandbox.staged.has_changed_above(dir)
                || self.was_disk_full_since(program.started)?);
        // A task that declares no checkpoint files has nothing to save. It gets an empty snapshot,
        // so its next attempt starts from the beginning.
        let has_saved = if checkpoint_outputs(execution).next().is_none() {
            !is_provisional
        } else {
            let is_restart = program.exit_code() == Some(EXIT_CODE_RESTART);
            is_complete && hashes_at_start.has_changed(dir, execution, is_restart)
        };
        Ok(if has_saved && is_provisional {
            CheckpointAction::Provisional { has_lost_output }
        } else if has_saved {
            CheckpointAction::Snapshot { has_lost_output }
        } else if is_provisional {
            CheckpointAction::NotDue
        } else if is_complete {
            CheckpointAction::Nothing
        } else {
            CheckpointAction::CutShort
        })
    }

    /// Reads what a snapshot needs besides the declared outputs: the sandbox's layout, and the
    /// files that the task wrote without declaring them. Call this before the outputs are moved out
    /// of the sandbox.
    pub(super) fn prepare_snapshot(
        &self,
        execution: &ExecutionSpec,
        action: CheckpointAction,
    ) -> Option<SavedFiles> {
        let (is_provisional, has_lost_output) = match action {
            CheckpointAction::Snapshot { has_lost_output } => (false, has_lost_output),
            CheckpointAction::Provisional { has_lost_output } => (true, has_lost_output),
            CheckpointAction::NotDue | CheckpointAction::Nothing | CheckpointAction::CutShort => {
                return None;
            }
        };
        let mut saved = SavedFiles { is_provisional, has_lost_output, ..SavedFiles::default() };
        if execution.in_place.is_none() && checkpoint_outputs(execution).next().is_some() {
            (saved.layout, saved.undeclared) = Layout::read(
                self.sandbox.dir(),
                &self.sandbox.path(),
                execution,
                &self.sandbox.staged,
            );
        }
        Some(saved)
    }

    /// Marks an execution's result as interrupted, and adds a snapshot if `saved` is given.
    pub(super) fn add_interruption(
        &self,
        execution: &ExecutionSpec,
        finished: &mut FinishedExecution,
        saved: Option<&SavedFiles>,
    ) {
        let is_provisional = saved.is_some_and(|saved| saved.is_provisional);
        let can_continue = matches!(
            finished.reason,
            ExitReason::Exited(_) | ExitReason::Stopped | ExitReason::TimedOut
        ) || is_provisional
            && matches!(finished.reason, ExitReason::Signalled(_));
        if !can_continue {
            return;
        }
        match saved.map(|saved| build_snapshot(&self.store, execution, finished, saved)).transpose()
        {
            Ok(checkpoint) => finished.interruption = Some(Box::new(Interruption { checkpoint })),
            Err(_) if is_provisional => {}
            Err(error) => finished.reason = store_failure("checkpoint", &error),
        }
    }
}
