//! Classifies an attempt by what it reveals about the host that ran it.

use muster_proto::outcome::Failure;

/// What an attempt's result suggests about its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Symptom {
    /// The task succeeded, or ran for a long time.
    Works,
    /// The task's program, or software that the program needs, is missing or cannot be executed.
    CannotStart,
    /// Like `CannotStart`, but after the task had run for a long time.
    LacksProgramLate,
    /// The task failed at once, but not because software is missing.
    AtOnce,
    /// The failure says nothing about the host. For example, the task exceeded a limit, lacked an
    /// input or was stopped.
    Unrelated,
}

/// Classifies a failure, assuming that it happened immediately. A shell exits with status 126 or
/// 127 if it cannot execute or find a program.
pub(super) fn symptom_of_failure(failure: &Failure) -> Symptom {
    match failure {
        Failure::NotFound
        | Failure::NotExecutable
        | Failure::CannotStart(_)
        | Failure::NoInterpreter(_)
        | Failure::Exit(126 | 127) => Symptom::CannotStart,
        // Signal 4 (status 132 from a shell) is an illegal instruction. The master handles it
        // separately, by retrying the task on a newer CPU.
        Failure::Signal(4) | Failure::Exit(132) => Symptom::Unrelated,
        Failure::Exit(_) | Failure::Signal(_) | Failure::OutputMissing(_) => Symptom::AtOnce,
        Failure::TimeLimit
        | Failure::InputMissing(_)
        | Failure::TooMuchOutput
        | Failure::LostTooOften
        | Failure::Exhausted { .. }
        | Failure::BadArchive { .. }
        | Failure::OutputUnchanged(_)
        | Failure::Cancelled
        | Failure::Dependency(_)
        | Failure::NoCheckpoint(_)
        | Failure::OutputGone(..)
        | Failure::NoRoom(_)
        | Failure::DirectoryFull
        | Failure::Overlapped
        | Failure::WroteOutside(_)
        | Failure::Denied(_)
        | Failure::NotStored(..)
        | Failure::OutlastsJobs(_) => Symptom::Unrelated,
    }
}
