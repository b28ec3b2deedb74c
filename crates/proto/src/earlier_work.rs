//! Decides whether an earlier task's outcome can be reused. The command line uses this decision to
//! resume a `muster run`. Masters use it so that tasks submitted with the same idempotency key
//! share one result.
//!
//! The caller describes the previous submission of the same task as an [`EarlierTask`], and passes
//! that to [`runs_again`]. A second argument says which outcomes to keep. On the command line the
//! user chooses that, whereas a master always uses [`Resumed::Unchanged`].

/// Which earlier outcomes a resumed run keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resumed {
    /// Keep no outcome, so that all tasks run again.
    Nothing,
    /// Keep the outcome of every task that has ended, even a failure, as `--resume` does.
    Ended,
    /// Keep successes, and run failed tasks again.
    Succeeded,
    /// Keep only the successes whose inputs are unchanged and whose outputs still exist.
    Unchanged,
}

/// What happened the last time that the same task was submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlierTask {
    /// There was no earlier task, or it was interrupted.
    Absent,
    /// The task is still unfinished at a master, with the same inputs and options.
    Open,
    /// The task is still unfinished at a master, with different inputs or options.
    OpenOutdated,
    Failed,
    /// The task succeeded, and nothing has changed since.
    Succeeded,
    /// The task succeeded with an older version of its inputs.
    OlderInput,
    /// The task succeeded, but an output is now missing or replaced.
    LostOutput,
}

/// Returns whether a requested task must run and replace the earlier task. Otherwise the earlier
/// task is reused.
pub fn runs_again(earlier: EarlierTask, resumed: Resumed) -> bool {
    match earlier {
        // Replace an outdated unfinished task, because its result is no longer wanted.
        EarlierTask::Absent | EarlierTask::OpenOutdated => true,
        // `--resume` keeps failures, and only runs tasks that have not finished.
        EarlierTask::Failed => resumed != Resumed::Ended,
        EarlierTask::Open | EarlierTask::Succeeded => resumed == Resumed::Nothing,
        // Rerun a successful task only if the user asked to rerun all tasks or changed tasks.
        EarlierTask::OlderInput | EarlierTask::LostOutput => {
            matches!(resumed, Resumed::Nothing | Resumed::Unchanged)
        }
    }
}
