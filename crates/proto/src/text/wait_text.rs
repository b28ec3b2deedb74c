//! Formats the reasons why a task is waiting.
//!
//! Each message completes a line that starts with "t7 waits:" in `muster explain`, or with "3 tasks
//! such as t7:" in `muster status`.

use std::fmt::{self, Display, Formatter};

use super::failure_text::{binary_bytes, describe_used_job};
use super::note_text::{RAISE_RESOURCE, describe_project_resources};
use super::quantity::counted;
use crate::reason::{TasksAhead, Wait, WaitCause};

/// The end of the message about a function call that no connected worker accepts.
const SERVER_REFUSED: &str = "or none can run its server, for example for lack of the right Python";

impl Display for Wait {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.cause.fmt(f)?;
        (self.pool_notes.iter()).try_for_each(|note| write!(f, "; {note}"))
    }
}

impl Display for WaitCause {
    #[expect(clippy::too_many_lines, reason = "one arm for each reason")]
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            WaitCause::Unknown => f.write_str("the master knows no reason; ask again in a moment"),
            WaitCause::Predecessor { task } => write!(f, "its predecessor {task} has not ended"),
            WaitCause::InputRecomputed { input } => {
                write!(f, "its input {input} was lost and is computed again")
            }
            WaitCause::InputUnreachable { input } => {
                write!(f, "its input {input} is at a disconnected site")
            }
            WaitCause::Restart(restart) => write!(f, "the master has {restart}"),
            WaitCause::CheckpointUnchanged => f.write_str(
                "the task exited with code 85, and its checkpoint has not changed; it continues in a moment",
            ),
            WaitCause::HeldBack => f.write_str(
                "workers were lost while they ran the task, and such tasks run one at a time",
            ),
            WaitCause::NoChild => f.write_str(
                "no worker or foreman is connected; start a worker, or add a pool to a foreman",
            ),
            WaitCause::PoolStarting => f.write_str("no worker is running yet; a pool starts one as soon as it can"),
            WaitCause::NoSlots => f.write_str(
                "the connected sites offer no slots: they have no workers, or are stopped or draining, or have spent their budget",
            ),
            WaitCause::NothingFits {
                request,
                nearest: Some(nearest),
            } => write!(
                f,
                "no worker is large enough: the task asks for {request}, and the closest match has {nearest}; ask for less, or start a larger worker"
            ),
            WaitCause::NothingFits {
                request,
                nearest: None,
            } => write!(
                f,
                "no worker offers resources, and the task asks for {request}; start a worker"
            ),
            WaitCause::NoJobOfNodes { nodes, has_pool: true } => {
                write!(f, "it waits until a pool has a job of {nodes} nodes for it")
            }
            WaitCause::NoJobOfNodes { nodes, has_pool: false } => write!(
                f,
                "the task needs a batch job of {nodes} nodes: {}",
                crate::nodes::WAYS_TO_SPAN_NODES
            ),
            WaitCause::NoCountedResources { needed } => write!(
                f,
                "the task needs {needed}, which no large enough worker has; see --resource of `muster worker` and `muster master`"
            ),
            WaitCause::ProjectHasTooFew { needed, total } => write!(
                f,
                "the task needs {needed}, and the project has only {total}; {RAISE_RESOURCE}"
            ),
            WaitCause::ProjectResourcesInUse {
                needed,
                used,
                total,
            } => write!(
                f,
                "the task needs {needed} of the project; {}",
                describe_project_resources(used, total)
            ),
            WaitCause::Unconfinable(refusal) => refusal.fmt(f),
            WaitCause::NoDirectory => f.write_str(
                "no worker sees the directory of the task at the moment; it runs as soon as one does. If no pool will start such a worker, start one, or submit without --in-place",
            ),
            WaitCause::NoFeatures { features, is_call } => write!(
                f,
                "no large enough worker has all features that the task needs: {}; {}",
                features.join(" "),
                if *is_call {
                    SERVER_REFUSED
                } else {
                    "see --feature of `muster worker`"
                }
            ),
            WaitCause::NotServed { is_call } => write!(
                f,
                "all sites with large enough workers have refused the task: none runs tasks of its submitter, or a budget is spent, or their workers are drained, or reach their time limit before the task would finish; {}",
                if *is_call {
                    SERVER_REFUSED
                } else {
                    "see `muster workers` and `muster drain`"
                }
            ),
            WaitCause::Quarantined { wait } => write!(
                f,
                "all large enough workers have failed their last tasks; they are tried again in {wait}"
            ),
            WaitCause::Drained => f.write_str(
                "every host with a large enough worker is drained; `muster drain` lists the drains",
            ),
            WaitCause::NoTime => f.write_str(
                "all large enough workers reach their time limit before the task would finish; start a worker with more time, or lower the task's --time-limit",
            ),
            WaitCause::AtLimit { most } => write!(
                f,
                "its run has reached its limit of {} at once (--jobs)",
                counted(most, "task")
            ),
            WaitCause::Paced => {
                f.write_str("the tasks of its run start one after the other (--delay)")
            }
            WaitCause::Behind { tasks } => {
                write!(f, "it is queued behind {}", counted(tasks, "other task"))
            }
            WaitCause::BehindOthers { ahead } => write!(f, "{ahead}"),
            WaitCause::FasterSite => f.write_str("only a slow site has a free slot, and the other sites are expected to finish the task sooner"),
            WaitCause::Held => f.write_str("the task is held; `muster update TASKS --release` lets it run"),
            WaitCause::InputUnreadable { input } => write!(
                f,
                "the master cannot read its copy of the input {input}; `muster status` names the file"
            ),
            WaitCause::SiteLate { site } => write!(
                f,
                "{site} may have run the task while the master was away; `muster site forget {site}` stops waiting for it"
            ),
            WaitCause::Next => f.write_str("all suitable workers are busy"),
            WaitCause::NoDiskSpace { bytes } => write!(
                f,
                "the task needs at least {} of disk space, and a worker or site that it has not tried",
                binary_bytes(*bytes)
            ),
            WaitCause::Excluded { names } => write!(
                f,
                "the task excludes {} (--exclude), and no other worker takes it; start a worker elsewhere",
                names.join(", ")
            ),
            WaitCause::HostsFail { wait } => write!(
                f,
                "such tasks fail at once on all large enough workers, which are tried again in {wait}; `muster status` names the hosts and the failure"
            ),
            WaitCause::NoLargerJob { job } => write!(
                f,
                "the task has used up {}, and no worker has more yet; its pool asks for a larger job",
                describe_used_job(job)
            ),
        }
    }
}

impl fmt::Display for TasksAhead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut groups_ahead = Vec::new();
        if self.higher_priority > 0 {
            groups_ahead
                .push(format!("{} with a higher priority", counted(self.higher_priority, "task")));
        }
        if self.earlier > 0 {
            groups_ahead
                .push(format!("{} of the same person", counted(self.earlier, "earlier task")));
        }
        let mut parts = Vec::new();
        if !groups_ahead.is_empty() {
            parts.push(format!("is queued behind {}", groups_ahead.join(" and ")));
        }
        if self.of_other_people > 0 {
            parts.push(format!(
                "takes turns with {} of other people",
                counted(self.of_other_people, "queued task")
            ));
        }
        write!(f, "it {}", parts.join(", and "))
    }
}
