//! Sample task failures for the tests of the wire format.

use muster_proto::outcome::{ArchiveFault, Failure, Resource};

use crate::samples::path;

fn bad_archive(fault: ArchiveFault) -> Failure {
    Failure::BadArchive { name: path("data"), fault }
}

pub fn exhausted(resource: Resource) -> Failure {
    Failure::Exhausted { resource, measured: 1 << 30, limit: 1 << 20 }
}

/// Returns a sample of each of the basic failures.
///
/// The list is written as a `match` that maps each failure to the next. Unlike an array, this stops
/// compiling when someone adds a variant and forgets this file.
pub fn failures() -> Vec<Failure> {
    let next = |failure: &Failure| match failure {
        Failure::Exit(_) => Some(Failure::Signal(9)),
        Failure::Signal(_) => Some(Failure::TimeLimit),
        Failure::TimeLimit => Some(Failure::NotFound),
        Failure::NotFound => Some(Failure::NotExecutable),
        Failure::NotExecutable => Some(Failure::CannotStart(13)),
        Failure::CannotStart(_) => Some(Failure::InputMissing(path("seed"))),
        Failure::InputMissing(_) => Some(Failure::OutputMissing(path("trajectory"))),
        Failure::OutputMissing(_) => Some(Failure::TooMuchOutput),
        Failure::TooMuchOutput => Some(Failure::LostTooOften),
        Failure::LostTooOften => Some(exhausted(Resource::Disk)),
        Failure::Exhausted { resource: Resource::Disk, .. } => Some(exhausted(Resource::Files)),
        Failure::Exhausted { resource: Resource::Files, .. } => {
            Some(bad_archive(ArchiveFault::Malformed))
        }
        Failure::BadArchive { fault, .. } => match fault {
            ArchiveFault::Malformed => Some(bad_archive(ArchiveFault::LeadsOut)),
            ArchiveFault::LeadsOut => Some(bad_archive(ArchiveFault::Irregular)),
            ArchiveFault::Irregular => None,
        },
        // Other samples have these failures.
        Failure::Exhausted { resource: Resource::Memory | Resource::Processes, .. }
        | Failure::OutputUnchanged(_)
        | Failure::NoInterpreter(_)
        | Failure::Cancelled
        | Failure::NoCheckpoint(_)
        | Failure::OutputGone(..)
        | Failure::NoRoom(_)
        | Failure::DirectoryFull
        | Failure::NotStored(..)
        | Failure::Overlapped
        | Failure::WroteOutside(_)
        | Failure::Denied(_)
        | Failure::OutlastsJobs(_)
        | Failure::Dependency(_) => None,
    };
    std::iter::successors(Some(Failure::Exit(-1)), next).collect()
}
