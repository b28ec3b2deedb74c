//! Compares earlier work with wanted work (U2, U3). Commands decide resumes by it, and masters
//! keys.
//!
//! The caller finds the last task with the same identity, and describes it as an [`EarlierTask`]: a
//! command from its record and the master's answer, a master from its table of keys. [`runs_again`]
//! then decides, by one rule for both. A key always counts as [`Resumed::Unchanged`].

/// The earlier outcomes that a run keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resumed {
    /// None: all tasks run.
    Nothing,
    /// Those of tasks that have ended.
    Ended,
    /// Successes.
    Succeeded,
    /// Successes whose inputs are the same, and whose outputs are there.
    Unchanged,
}

/// What has become of the last task with the identity of a wanted one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlierTask {
    /// There was none, or it was interrupted.
    Absent,
    /// A master has it, as it would be submitted now.
    Open,
    /// A master has it with other inputs or options.
    OpenOutdated,
    /// It has failed.
    Failed,
    /// It has succeeded, and nothing has changed.
    Succeeded,
    /// It has succeeded with another version of its inputs.
    OlderInput,
    /// It has succeeded, and an output is gone or replaced.
    LostOutput,
}

/// Returns whether a wanted task runs, and replaces the earlier one. Otherwise that one counts.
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
