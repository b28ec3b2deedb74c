//! Finishes a run (one attempt at a task) that uses checkpoints: determines whether it was
//! interrupted, and whether it saved its state. Saved state goes into a snapshot, a copy of the
//! task's files and output streams from which the next attempt continues.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use muster_proto::Span;
use muster_proto::task::EXIT_CODE_RESTART;

use super::{LinkState, SlotSupervisor};
use crate::checkpoint::{CheckpointHashes, Layout, SavedFiles, checkpoint_outputs};
use crate::message::{ExitReason, RunSpec};
use crate::place_inputs::staging_failure;
use crate::running_program::RunningProgram;
use crate::sys;

/// What to do with a task's checkpoint snapshot when a run ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckpointAction {
    /// The run does not use checkpoints, or was not interrupted.
    NotDue,
    /// The run saved nothing new, so the previous snapshot is kept.
    Nothing,
    /// The run's saved state may be incomplete, so the previous snapshot is kept.
    CutShort,
    /// The run saved its state, so a new snapshot is taken.
    Snapshot,
}

impl SlotSupervisor<'_> {
    /// For a run with checkpoints, restores the previous attempt's output streams and records the
    /// initial state of the checkpoint files in `dir`.
    pub(super) fn begin_checkpointed_attempt(
        &self,
        run: &RunSpec,
        dir: BorrowedFd<'_>,
    ) -> Result<Option<CheckpointHashes>, ExitReason> {
        let Some(spec) = &run.checkpoint else {
            return Ok(None);
        };
        // Discard any SIGTERM that arrived before this run.
        sys::take_pending_sigterm();
        let result = self.streams.restore(&self.store, &spec.previous);
        result.map_err(|(name, error)| staging_failure(name, &error))?;
        Ok(Some(CheckpointHashes::read(dir, run)))
    }

    /// After the program has exited, waits briefly to see whether the supervisor gets SIGTERM too.
    /// A batch system signals a job's processes one by one, so a program may save its state and
    /// exit with status 0 before the supervisor learns of the interruption.
    pub(super) fn wait_for_late_sigterm(
        &mut self,
        run: &RunSpec,
        program: &mut RunningProgram,
    ) -> io::Result<LinkState> {
        let may_be_signalled_first =
            run.checkpoint.as_ref().is_some_and(|spec| spec.shares_signals);
        if !may_be_signalled_first || checkpoint_outputs(run).next().is_none() {
            return Ok(LinkState::Open);
        }
        let now = self.clock.now();
        let deadline = now + now.since(program.started).clamp(SIGNAL_WAIT_MIN, SIGNAL_WAIT_MAX);
        while program.stop_reason().is_none() && !program.requests_restart() {
            if program.has_external_sigterm || sys::take_pending_sigterm() {
                program.has_external_sigterm = true;
                program.stop(ExitReason::Stopped, Span::ZERO);
            } else if self.clock.now() >= deadline {
                break;
            } else if self.wait_ready(SIGNAL_POLL)?.has_message
                && let LinkState::Closed = self.read_messages(Some((run.run_id, program)))?
            {
                return Ok(LinkState::Closed);
            }
            sys::drain_signals(self.child_signals.as_fd());
        }
        Ok(LinkState::Open)
    }

    /// Decides whether to take a snapshot of a finished run. `hashes_at_start` is the state of its
    /// checkpoint files in `dir` when it started.
    pub(super) fn choose_checkpoint_action(
        &self,
        run: &RunSpec,
        program: &RunningProgram,
        hashes_at_start: Option<&CheckpointHashes>,
        dir: BorrowedFd<'_>,
    ) -> io::Result<CheckpointAction> {
        let is_stopped =
            matches!(program.stop_reason(), Some(ExitReason::Stopped | ExitReason::TimedOut));
        let requests_restart =
            program.requests_restart() && (is_stopped || program.stop_reason().is_none());
        let Some(hashes_at_start) = hashes_at_start.filter(|_| is_stopped || requests_restart)
        else {
            return Ok(CheckpointAction::NotDue);
        };
        // A SIGTERM from outside Muster, for example from the batch system, kills pipeline filters
        // such as `tee` before they finish writing.
        let has_lost_output =
            program.has_filters && (program.has_external_sigterm || sys::take_pending_sigterm());
        if has_lost_output && run.in_place.is_some() {
            // This reaches the user, because the supervisor shares the task's standard error.
            // Ignore errors, because a full disk is reported separately.
            let _ = io::Write::write_all(&mut io::stderr(), KILLED_PIPELINE_WARNING.as_bytes());
        }
        // If the task runs in the user's own directory (`in_place`), its state always counts as
        // complete. Files there cannot be rolled back, so the next attempt continues from them in
        // any case. A snapshot gives that attempt the matching standard output and error.
        //
        // In a sandbox, the state is incomplete after a crash, lost output or a full disk. It is
        // also incomplete if an input such as `../ref` has changed, because a snapshot covers only
        // the working directory.
        let is_complete = run.in_place.is_some()
            || !(program.was_killed_or_crashed()
                || has_lost_output
                || self.sandbox.staged.has_changed_above(dir)
                || self.was_disk_full_since(program.started)?);
        // A task that declares no checkpoint files has nothing to save. It gets an empty snapshot,
        // so its next attempt starts from the beginning.
        let has_saved = checkpoint_outputs(run).next().is_none()
            || is_complete
                && hashes_at_start.has_changed(
                    dir,
                    run,
                    program.exit_code() == Some(EXIT_CODE_RESTART),
                );
        Ok(if has_saved {
            CheckpointAction::Snapshot
        } else if is_complete {
            CheckpointAction::Nothing
        } else {
            CheckpointAction::CutShort
        })
    }

    /// Reads what a snapshot needs besides the declared outputs: the sandbox's layout, and the
    /// files that the task wrote without declaring them. Call this before the outputs are moved out
    /// of the sandbox.
    pub(super) fn prepare_snapshot(&self, run: &RunSpec) -> SavedFiles {
        if run.in_place.is_some() || checkpoint_outputs(run).next().is_none() {
            return SavedFiles::default();
        }
        let (layout, undeclared) =
            Layout::read(self.sandbox.dir(), &self.sandbox.path(), run, &self.sandbox.staged);
        SavedFiles { outputs: Vec::new(), layout, undeclared }
    }
}

/// `wait_for_late_sigterm` waits as long as the run took, clamped to these bounds.
const SIGNAL_WAIT_MIN: Span = Span::millis(100);
const SIGNAL_WAIT_MAX: Span = Span::secs(1);
const SIGNAL_POLL: Duration = Duration::from_millis(10);

const KILLED_PIPELINE_WARNING: &str = "muster: warning: the batch system's SIGTERM also reached this \
    task's pipeline, so output may be missing; use `>> FILE` instead of `| tee FILE`\n";
