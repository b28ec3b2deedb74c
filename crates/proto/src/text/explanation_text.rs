//! Formats the lines that `muster explain` prints.

use std::fmt::{self, Display, Formatter};

use super::failure_text::{binary_bytes, describe_cause, describe_failure};
use super::quantity::counted;
use crate::features::PROCESSOR;
use crate::outcome::{Loss, MOVED, Resource};
use crate::reason::{
    CacheState, CurrentState, Explanation, FileInCache, FileKeeper, NoteKind, TaskEnd, TaskEvent,
    Wait, WaitCause,
};
use crate::wire::JobEndCause;
use crate::{Peer, TaskId};

impl Display for Explanation {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Explanation::State { task, state } => f.write_str(&describe_state(*task, state)),
            Explanation::Event { age, event } => write!(f, "{age} ago: {event}"),
            Explanation::EarlierEvents { count } => f.write_str(&counted(count, "earlier event")),
            Explanation::Submitter { name } => write!(f, "submitted by {name}"),
            Explanation::Submit { row, tasks, first, age } => write!(
                f,
                "is number {row} of a submit of {} from {first} on, made {age} ago",
                counted(tasks, "task")
            ),
            Explanation::Allocation { resources, is_raised: true } => {
                write!(f, "gets {resources}, because an earlier attempt needed more")
            }
            Explanation::Allocation { resources, .. } => {
                write!(f, "gets {resources}, as much as other tasks of its category have used")
            }
            Explanation::Checkpoint { run_time, files, empty_stops } => {
                let files = counted(files, "file");
                write!(f, "its checkpoint holds {run_time} of run time in {files}")?;
                if *empty_stops > 0 {
                    let stops = counted(empty_stops, "periodic stop");
                    write!(f, "; {stops} saved nothing, and each has doubled the interval")?;
                }
                Ok(())
            }
            Explanation::MixedInput(mixed) => mixed.fmt(f),
            Explanation::FileAtMaster { references, keeper } => {
                f.write_str(&describe_file_at_master(*references, keeper))
            }
            Explanation::FileAtForeman { foreman, cached } => {
                (foreman.iter()).try_for_each(|foreman| write!(f, "{foreman}: "))?;
                match cached {
                    Some(cached) => cached.fmt(f),
                    None => f.write_str("not in the cache"),
                }
            }
            Explanation::Note(note) => note.fmt(f),
        }
    }
}

fn describe_state(task: TaskId, state: &CurrentState) -> String {
    match state {
        CurrentState::Waiting(wait) => describe_wait(task, wait),
        CurrentState::LeasedAhead { wait, child } => format!(
            "{}; it is leased ahead to {}, which starts it without the master",
            describe_wait(task, wait),
            child_name(child)
        ),
        CurrentState::Leased { attempt_no, child } => format!(
            "{task} is assigned to {} as attempt {attempt_no}, and runs or waits for a slot there",
            child_name(child)
        ),
        CurrentState::Unconfirmed { child, predecessor } => format!(
            "{task} has run at {}; its result is accepted after the result of {predecessor}",
            child_name(child)
        ),
        CurrentState::Storing(destination, None) => {
            format!("{task} has run; its output is being written to {destination}")
        }
        CurrentState::Storing(destination, Some(error)) => {
            format!("{task} has run; its output waits to be written to {destination}: {error}")
        }
        CurrentState::Arriving { child, files, is_disk_full } => {
            let state = format!(
                "{task} has run at {}; the master is receiving {} of its result",
                child_name(child),
                counted(files, "file")
            );
            if *is_disk_full { format!("{state}; {}", NoteKind::MasterDiskFull) } else { state }
        }
        CurrentState::Undelivered(end) => {
            format!("{task} has ended, result not yet delivered: {end}")
        }
        CurrentState::Delivered => format!("{task} has ended, result delivered"),
        CurrentState::LostInRestore => {
            format!("{task} is unknown: the master was restored from a copy that did not have it")
        }
        CurrentState::NeverSubmitted => format!("{task} was never submitted"),
    }
}

fn describe_wait(task: TaskId, wait: &Wait) -> String {
    if let WaitCause::Predecessor { task: predecessor } = wait.cause {
        format!("{task} waits for {predecessor}")
    } else if wait.cause == WaitCause::Next {
        format!("{task} is next; {wait}")
    } else {
        format!("{task} waits: {wait}")
    }
}

impl Display for TaskEvent<Option<Peer>> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Submitted => f.write_str("submitted"),
            Self::SubmittedAgain(new) => write!(f, "runs again as {new}"),
            Self::Leased(attempt, child) => {
                write!(f, "attempt {attempt} assigned to {}", child_name(child))
            }
            Self::LeasedAhead(attempt, child) => {
                write!(f, "attempt {attempt} leased ahead to {}", child_name(child))
            }
            Self::Discarded(attempt) => write!(
                f,
                "attempt {attempt} discarded: it depended on a predecessor's attempt that was not accepted"
            ),
            Self::SpeculativeRun(attempt, child) => write!(
                f,
                "attempt {attempt} is slow, so a speculative copy runs at {}; the first result is accepted",
                child_name(child)
            ),
            Self::Adopted(attempt, child) => {
                write!(f, "attempt {attempt} continues at {}", child_name(child))
            }
            Self::Lost(attempt, loss) => {
                write!(f, "attempt {attempt} lost: {}", describe_loss(*loss))
            }
            Self::Returned(attempt) => write!(f, "attempt {attempt} returned before it began"),
            Self::Retried(attempt) => {
                write!(f, "attempt {attempt} failed; the task is tried again")
            }
            Self::NeedsMore(attempt, resource) => write!(
                f,
                "attempt {attempt} exceeded its limit of {}; the next attempt gets more",
                resource_name(*resource)
            ),
            Self::NeedsProcessor(attempt, level) => write!(
                f,
                "attempt {attempt} used a CPU instruction that {PROCESSOR}{level} lacks; the next attempt runs on a newer CPU"
            ),
            Self::Interrupted(attempt) => write!(
                f,
                "attempt {attempt} was interrupted; the next attempt continues from its checkpoint"
            ),
            Self::SavedNothing(attempt) => write!(
                f,
                "attempt {attempt} was interrupted without a new checkpoint; the next attempt repeats its work"
            ),
            Self::Overtaken(attempt) => write!(
                f,
                "attempt {attempt} has reconnected and has run longer than its replacement, which is cancelled"
            ),
            Self::Arriving(attempt) => write!(f, "attempt {attempt} ended; receiving its files"),
            Self::Succeeded(wall) => write!(f, "ended: done in {wall}"),
            Self::Ended(end) => write!(f, "ended: {end}"),
            Self::Moved(attempt, child, failure) => write!(
                f,
                "attempt {attempt} {} at {}, which may be at fault; the next attempt runs elsewhere",
                describe_cause(failure),
                child_name(child)
            ),
            Self::JobEnded(attempt, job) => write!(
                f,
                "attempt {attempt} was cut short: {} after {}",
                describe_job_end(job.cause),
                job.time
            ),
            Self::Cancelled => f.write_str("cancelled"),
            Self::CancelRefused(name) => {
                write!(f, "{name} may not cancel the task, because another person has submitted it")
            }
        }
    }
}

impl Display for TaskEnd {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            TaskEnd::Done { worker, wall } => write!(f, "done at {worker} in {wall}"),
            TaskEnd::Failed(failure) => write!(f, "failed: it {}", describe_failure(failure)),
            TaskEnd::Cancelled => f.write_str("cancelled"),
        }
    }
}

/// Returns a clause that says why an attempt was lost.
pub fn describe_loss(loss: Loss) -> &'static str {
    match loss {
        Loss::Evicted | Loss::Returned => "the worker left, or it or its site returned the task",
        Loss::LinkLost => "the link to the worker or site was down for too long",
        Loss::Forgotten => {
            "the worker or foreman no longer had the task, after a restart or a lost connection"
        }
        Loss::FastAbort => "the task ran much longer than others of its category (--fast-abort)",
        Loss::WorkerFault => {
            "a helper process of the worker died, or its host allowed no more processes (ulimit -u) or memory"
        }
        Loss::NoSpace | Loss::DiskFull => "the worker's disk was full",
        Loss::NotStaged => "an input file did not arrive at the worker",
        Loss::NotServed => "a worker or site could not run the task, and returned it",
        Loss::HostFault => {
            "the worker's host could not start any task, for example because of its process limit (ulimit -u)"
        }
    }
}

fn describe_job_end(cause: JobEndCause) -> &'static str {
    match cause {
        JobEndCause::TimeLimit => "the worker's job reached its time limit",
        JobEndCause::Memory => "the batch system ended the worker's job for lack of memory",
        JobEndCause::Disk => "the batch system ended the worker's job for lack of disk space",
        JobEndCause::Preempted => "the batch system preempted the worker's job",
        JobEndCause::NodeFailure => "the node of the worker's job failed",
    }
}

/// Describes why an attempt was lost, given the cause's name in a status or event log. An unknown
/// name is returned unchanged.
pub fn describe_named_loss(name: &str) -> &str {
    match name {
        "failed" => "the task failed and was retried (--retries)",
        "too_little" => "the task needed more memory or disk space, or a newer CPU",
        "interrupted" => "the task was interrupted and resumed from its checkpoint",
        MOVED => "the task failed at once on a host that may be at fault, and moved to another",
        _ => {
            let known = Loss::ALL.iter().find(|(_, known)| *known == name);
            let job_cause = JobEndCause::ALL.iter().find(|(_, known)| *known == name);
            (known.map(|(loss, _)| describe_loss(*loss)))
                .or(job_cause.map(|(cause, _)| describe_job_end(*cause)))
                .unwrap_or(name)
        }
    }
}

fn describe_file_at_master(references: u64, keeper: &FileKeeper) -> String {
    let usage_text = match references {
        0 => "no open task needs the file".to_owned(),
        1 => "1 task, submit or undelivered result needs the file".to_owned(),
        count => format!("{count} tasks, submits or undelivered results need the file"),
    };
    match keeper {
        FileKeeper::None => format!("this master: {usage_text}"),
        FileKeeper::Master => format!("this master: {usage_text}; it stays here"),
        FileKeeper::Child(child) => format!("this master: {usage_text}; it stays at {child}"),
    }
}

impl Display for FileInCache {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self.state {
            CacheState::Stored => "cached",
            CacheState::Streaming => "being fetched and passed on",
            CacheState::Fetching => "being fetched",
            CacheState::Missing => "missing at all connected processes",
        })?;
        if self.is_retained {
            f.write_str(", kept until its master frees it")?;
        }
        write!(
            f,
            ", {}; needed by {} now, wanted {}, fetched {}",
            binary_bytes(self.bytes),
            counted(self.pins, "task"),
            counted(self.wanted, "time"),
            counted(self.fetches, "time")
        )
    }
}

fn child_name(child: &Option<Peer>) -> String {
    let name = child.as_ref().map(ToString::to_string);
    name.unwrap_or_else(|| "a worker or foreman that has left".to_owned())
}

fn resource_name(resource: Resource) -> &'static str {
    match resource {
        Resource::Disk => "disk space",
        Resource::Memory => "memory",
        Resource::Files => "files",
        Resource::Processes => "processes",
    }
}
