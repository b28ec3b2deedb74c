//! Describes failures of tasks in words.

use std::io;

use crate::os_text;
use crate::outcome::{ArchiveFault, Failure, Resource};
use crate::text::escape::escape_control;

/// Describes why a run failed, as the predicate of a sentence about its task.
pub fn describe_failure(failure: &Failure) -> String {
    match failure {
        Failure::Exit(code) => format!("ended with exit code {code}"),
        Failure::Signal(signal) => format!("was ended by signal {signal}{}", signal_name(*signal)),
        Failure::Cancelled => "was cancelled".to_owned(),
        Failure::TimeLimit => "ran longer than its --time-limit".to_owned(),
        Failure::NotFound => "could not start: command not found".to_owned(),
        Failure::NotExecutable => {
            "could not start: the program may not be executed; chmod +x it".to_owned()
        }
        Failure::CannotStart(errno) => {
            format!("could not start: {}", io::Error::from_raw_os_error(*errno))
        }
        Failure::InputMissing(name) => {
            let name = os_text::display(name.as_str());
            format!("could not have its input {}", escape_control(&name))
        }
        Failure::Dependency(task) => {
            format!("did not run, because {task} ended otherwise than it needs")
        }
        Failure::OutputGone(task, name) => format!(
            "did not run: the master does not have the output {} of {task} any more, or {task} has not returned it; \
             if you have the file, send it with --input",
            escape_control(&os_text::display(name.as_str()))
        ),
        Failure::NoCheckpoint(name) => format!(
            "ended with code 85 again and again without changing its checkpoint {}; --checkpoint must name the files that it saves",
            escape_control(&os_text::display(name.as_str()))
        ),
        Failure::OutputMissing(name) => {
            let name = os_text::display(name.as_str());
            format!("did not leave its output {}", escape_control(&name))
        }
        Failure::OutputUnchanged(name) => format!(
            "did not write its output {}, which was there before; --allow-unchanged accepts that",
            escape_control(&os_text::display(name.as_str()))
        ),
        Failure::NoInterpreter(line) if line.ends_with("\\r") => format!(
            "could not start: its first line names the interpreter {line}, for it has the line ends of Windows; dos2unix \
             changes them"
        ),
        Failure::NoInterpreter(line) => format!(
            "could not start: there is no interpreter {line} where it ran, which its first line names"
        ),
        Failure::TooMuchOutput => "wrote more than tasks may".to_owned(),
        Failure::Exhausted {
            resource,
            measured,
            limit,
        } => describe_limit(*resource, *measured, *limit),
        Failure::BadArchive { name, fault } => {
            let why = describe_archive(*fault);
            let name = escape_control(name.as_str());
            format!("could not start: {name} cannot be unpacked; {why}")
        }
        Failure::NoRoom(bytes) => format!(
            "needs at least {} of disk space, and no worker or site that it has tried has room \
             for that; MUSTER_SCRATCH or `pool add --scratch` names a larger disk",
            binary_bytes(*bytes)
        ),
        Failure::DirectoryFull => String::from(
            "ended while the disk or quota of its directory was full, so its files may be cut \
             short; free some space and run it again",
        ),
        Failure::LostTooOften => {
            "was lost with its worker too often and given up; it may need more --memory".to_owned()
        }
    }
}

fn describe_archive(fault: ArchiveFault) -> &'static str {
    match fault {
        ArchiveFault::Malformed => {
            "it is no tar archive, compressed by gzip or not, or is cut short, or has a file or link in the place of a directory of the inputs"
        }
        ArchiveFault::LeadsOut => "a name or link in it leads out of it",
        ArchiveFault::Irregular => "it holds something that is no file, directory or link",
    }
}

fn signal_name(signal: i32) -> &'static str {
    match signal {
        4 => " (illegal instruction)",
        6 => " (aborted)",
        7 => " (bus error)",
        8 => " (arithmetic)",
        9 => " (killed; often for want of memory)",
        11 => " (segmentation fault)",
        15 => " (terminated)",
        _ => "",
    }
}

/// Describes a limit that a task has exceeded.
fn describe_limit(resource: Resource, measured: u64, limit: u64) -> String {
    let (took, allowed) = (binary_bytes(measured), binary_bytes(limit));
    match resource {
        Resource::Disk => {
            format!("was ended: its files took {took}, more than the {allowed} of its --disk")
        }
        Resource::Memory => {
            format!(
                "was ended: it took {took} of memory, more than its {allowed}; --memory allows more"
            )
        }
        Resource::Files => format!("was ended: it had {measured} files, and may have {limit}"),
        Resource::Processes => {
            format!("was ended: it had {measured} processes at once, and may have {limit}")
        }
    }
}

/// Formats bytes in powers of 1024, in the largest unit that leaves two digits.
pub fn binary_bytes(bytes: u64) -> String {
    let unit = ["B", "KiB", "MiB", "GiB"].iter().enumerate();
    let fitting = unit.rev().find(|(power, _)| bytes >> (10 * power) >= 10);
    let (power, unit) = fitting.unwrap_or((0, &"B"));
    format!("{} {unit}", bytes >> (10 * power))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_bytes_have_at_least_two_digits() {
        for (bytes, text) in [
            (0, "0 B"),
            (9, "9 B"),
            (10_239, "10239 B"),
            (10_240, "10 KiB"),
            (50 << 30, "50 GiB"),
        ] {
            assert_eq!(binary_bytes(bytes), text);
        }
    }
}
