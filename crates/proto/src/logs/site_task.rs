//! One JSON line in a foreman's task log, which records who ran what at the site, and when.

use serde::{Deserialize, Serialize};

use crate::MasterId;
use crate::ids::TaskId;
use crate::tagged::is_default;
use crate::time::Span;
use crate::usage::Usage;

/// A line of the task log. It describes an attempt that has run at the site or, if `paid` is set,
/// the time used by the site's batch jobs. Readers skip fields that they do not know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteTask {
    /// When the attempt ended, in milliseconds since 1970.
    pub ended_ms: u64,
    /// The site; empty if the line lacks it.
    #[serde(default)]
    pub site: String,
    /// The name of the person who submitted the task, or the text `owner` for the project's owner.
    pub person: String,
    /// The task's project or, if that is unknown, the foreman that leased the task to this site.
    pub project: String,
    /// The task's number at its master.
    pub task: TaskId,
    /// The name of the worker that ran the task.
    pub host: String,
    /// The task's program and arguments, truncated to fit.
    pub command: Vec<String>,
    /// Whether the task is done, that is, has finished successfully.
    pub is_done: bool,
    /// Whether the attempt was interrupted: it was lost, or will be continued from a checkpoint.
    /// Its time then counts as usage, but it does not add to the number of tasks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_interrupted: bool,
    /// The wall-clock run time.
    pub wall: Span,
    pub cpu: Span,
    /// The requested cores, in thousandths.
    pub cores_milli: u32,
    /// The peak memory use.
    pub memory_bytes: u64,
    /// The occupied GPUs, in thousandths.
    #[serde(skip_serializing_if = "is_default")]
    pub gpus_milli: u32,
    /// Whether a user cancelled the task. A cancellation is not counted as a failure.
    #[serde(skip_serializing_if = "is_default")]
    pub is_cancelled: bool,
    /// The project's master, or `None` if no ledger has counted the task. The site imports such
    /// lines once into its usage ledger.
    #[serde(skip_serializing_if = "is_default")]
    pub master: Option<MasterId>,
    /// The batch job time that the site has paid for since the previous line of this kind. `None`
    /// on a line that describes an attempt.
    #[serde(skip_serializing_if = "is_default")]
    pub paid: Option<Usage>,
}

impl SiteTask {
    /// Returns this attempt's contribution to the usage ledger.
    pub fn usage(&self) -> Usage {
        Usage {
            cpu_time: self.cpu,
            tasks: (!self.is_interrupted).into(),
            failed: (!(self.is_done || self.is_interrupted || self.is_cancelled)).into(),
            ..Usage::of(self.wall, self.cores_milli, self.gpus_milli)
        }
    }
}
