//! Decides whether an earlier task's outcome can be reused (U2, U3). The command line uses this to
//! resume a run, and masters use it for tasks with keys.
//!
//! The caller finds the last task with the same identity and describes it as an [`EarlierTask`].
//! The command line builds the description from its record and the master's reply, and a master
//! builds it from its key table. [`runs_again`] then applies the same rule to both. A task with a
//! key always uses [`Resumed::Unchanged`].

/// Which earlier outcomes a resumed run keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resumed {
    /// None: all tasks run.
    Nothing,
    /// The outcomes of all finished tasks.
    Ended,
    /// Successes.
    Succeeded,
    /// Successes whose inputs are unchanged and whose outputs still exist.
    Unchanged,
}

/// The state of the last task that had the same identity as a requested task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlierTask {
    /// There was no earlier task, or it was interrupted.
    Absent,
    /// The task is open at a master, exactly as it would be submitted now.
    Open,
    /// The task is open at a master, with different inputs or options.
    OpenOutdated,
    Failed,
    /// The task succeeded, and nothing has changed since.
    Succeeded,
    /// The task succeeded with a different version of its inputs.
    OlderInput,
    /// The task succeeded, but an output is now missing or replaced.
    LostOutput,
}

/// Returns whether a requested task must run and replace the earlier task. Otherwise the earlier
/// task is reused.
pub fn runs_again(earlier: EarlierTask, resumed: Resumed) -> bool {
    match earlier {
        // An outdated open task would return the result of a task that is no longer wanted.
        EarlierTask::Absent | EarlierTask::OpenOutdated => true,
        // `--resume` keeps failures, and only runs what has not ended.
        EarlierTask::Failed => resumed != Resumed::Ended,
        EarlierTask::Open | EarlierTask::Succeeded => resumed == Resumed::Nothing,
        // A recorded success runs again only if the user has asked for that (U2).
        EarlierTask::OlderInput | EarlierTask::LostOutput => {
            matches!(resumed, Resumed::Nothing | Resumed::Unchanged)
        }
    }
}
