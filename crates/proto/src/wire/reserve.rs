//! Frames for reserves, which keep a site working (guarantee F8).
//!
//! The site's foreman offers to hold a reserve with `ReserveOffer`. The master then adds and
//! withdraws tasks with `Reserve` frames.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Assigned;
use super::bounds::Bounded;
use crate::fit::Request;
use crate::limits::{BATCH_MAX, BODY_BYTES_MAX, POOLS_MAX, RESERVE_LIFETIME};
use crate::served_people::ServedPeople;
use crate::task::FailureLimit;
use crate::task::Template;
use crate::text::quantity::counted;
use crate::{Epoch, MasterId, Resources, Span, TaskId, TemplateId};

/// A foreman's offer to hold a reserve. The same offer applies to each of its masters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReserveOffer {
    /// How long the reserve should keep the site busy.
    pub span: Span,
    /// The cache space for the reserve's inputs.
    pub input_bytes_max: u64,
    /// The site's limit on cores, in thousandths.
    pub cores_milli_max: Option<u64>,
    /// The people whose tasks the site runs.
    pub people: ServedPeople,
    /// The size that each of the site's worker pools may reach.
    pub pools: Vec<PoolLimit>,
}

/// The maximum size of a pool. A resource is `None` if the pool does not specify it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolLimit {
    /// The number of workers, including connected workers.
    pub workers: u32,
    /// The cores of each worker, in thousandths.
    pub cores_milli: Option<u32>,
    /// The memory of each worker.
    pub memory_bytes: Option<u64>,
    /// The GPUs of each worker.
    pub gpus: Option<u32>,
}

/// Changes a site's reserve. A master sends this frame only to a foreman that has sent a
/// `ReserveOffer`.
///
/// The site also takes this frame as confirmation that the master has received its reports of lost
/// attempts. A master may therefore send a frame that changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reserve {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// The master's epoch. The site rejects the frame if it has seen a higher epoch.
    pub epoch: Epoch,
    /// If false, the site drops the whole reserve and does not restart lost tasks on its own.
    pub is_enabled: bool,
    /// Tasks to remove from the reserve.
    pub withdrawn: Vec<TaskId>,
    /// Tasks to add to the reserve.
    pub added: ReserveBatch,
    /// For each command that was run with `--max-fails`: its limit, which includes the command's
    /// id, and how many of its tasks have failed. `None` if unchanged.
    pub failures: Option<Vec<(FailureLimit, u64)>>,
}

/// Tasks for a reserve, with all their templates. Also a part of the foreman's journal format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReserveBatch {
    /// The templates that the tasks refer to.
    pub templates: BTreeMap<TemplateId, Arc<Template>>,
    /// The tasks, in scheduling order.
    pub tasks: Vec<Assigned>,
}

/// Tells a master that is about to be stopped to withdraw all reserves. The frame has no reply; the
/// next status shows the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithdrawReserves {}

/// How long a site could continue without its master.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReserveStatus {
    /// The name of the site.
    pub site: String,
    /// Whether the site has a reserve, or why not.
    pub state: ReserveState,
    /// The number of tasks in the reserve.
    pub tasks: u64,
    /// How many of these tasks have all their inputs at the site.
    pub ready_tasks: u64,
    /// How long the ready tasks would keep the site busy, if their run times are known.
    pub span: Option<Span>,
}

/// Whether a site has a reserve, or why not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReserveState {
    /// The site holds a reserve, and is connected.
    Held,
    /// The site is disconnected, and may be running its reserve.
    Disconnected,
    /// The site's rules allow no reserve.
    #[default]
    NoRule,
    /// The project's owner has switched reserves off, or is stopping the project.
    SwitchedOff,
    /// The master has no durable state, or ends with the command that started it.
    NotDurable,
    /// A user has closed the site to the project's tasks with `muster drain`.
    Drained,
    /// The site has no workers. If its reserve has tasks, they wait for the jobs of its pools.
    NoWorkers,
    /// The inputs of the waiting tasks exceed the site's cache.
    NoSpace,
    /// No waiting task is eligible for this site's reserve.
    NoTasks,
    /// The site is below another foreman, which holds the reserve for both sites.
    Nested,
    /// No task is waiting for a slot.
    EmptyQueue,
    /// The master is about to distribute new tasks to the reserves.
    Planning,
}

impl PoolLimit {
    /// Returns how many tasks with this request the pool can run at full size. If the pool does not
    /// specify its workers' cores or GPUs, each worker is assumed to have enough for
    /// `default_slots` tasks.
    pub fn slots(&self, request: &Request, default_slots: u32) -> u64 {
        // Only its workers show that a site can run a task of several nodes.
        if crate::nodes::JobLayout::of(&request.counted).is_some() {
            return 0;
        }
        let task = request.resources;
        let shape = Resources {
            cores_milli: self.cores_milli.unwrap_or(task.cores_milli.saturating_mul(default_slots)),
            memory_bytes: self.memory_bytes.unwrap_or(u64::MAX),
            gpus: self.gpus.unwrap_or(task.gpus.saturating_mul(default_slots)),
            disk_bytes: u64::MAX,
        };
        u64::from(request.times_in(&shape, &request.counted)) * u64::from(self.workers)
    }
}

impl ReserveBatch {
    /// Splits tasks into batches that each fit a frame or a journal record.
    pub fn cut(tasks: impl IntoIterator<Item = (Assigned, Arc<Template>)>) -> Vec<ReserveBatch> {
        let mut batches = Vec::new();
        let mut batch = ReserveBatch::default();
        let mut bytes = 0;
        for (task, template) in tasks {
            batch.templates.entry(task.template).or_insert_with(|| {
                bytes += template.weight();
                template
            });
            bytes += task.body.weight() + ENTRY_OVERHEAD_BYTES;
            batch.tasks.push(task);
            // Close a batch at half the limit, because the last task that was added can take up to
            // the other half.
            if bytes > BODY_BYTES_MAX / 2 || batch.tasks.len() == BATCH_MAX {
                batches.push(std::mem::take(&mut batch));
                bytes = 0;
            }
        }
        batches.extend((!batch.tasks.is_empty()).then_some(batch));
        batches
    }
}

impl fmt::Display for ReserveStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.state {
            ReserveState::Held => return self.describe_held(f),
            ReserveState::Disconnected => {
                return write!(
                    f,
                    "not connected to the master; it may be running its reserve of {}",
                    counted(self.tasks, "task")
                );
            }
            ReserveState::NoWorkers if self.tasks > 0 => {
                let tasks = counted(self.tasks, "task");
                return write!(f, "holds {tasks}, but can run them only once its batch jobs start");
            }
            ReserveState::Nested => return f.write_str("shares the reserve of the site above it"),
            ReserveState::EmptyQueue => {
                return f.write_str("empty, because no task is waiting for a slot");
            }
            ReserveState::Planning => return f.write_str("being chosen; check again in a moment"),
            ReserveState::NoRule => "the site has no rule reserve_hours or is stopped",
            ReserveState::SwitchedOff => "the project's owner has switched reserves off",
            ReserveState::NotDurable => "a temporary master gives no reserves",
            ReserveState::Drained => "the site is drained",
            ReserveState::NoWorkers => {
                "the site offers this project no workers and no running pool"
            }
            ReserveState::NoSpace => "the inputs of the waiting tasks do not fit the site's cache",
            ReserveState::NoTasks => {
                "the waiting tasks are in other reserves, cannot run there, have no budget there, or may not be in a reserve (in place, side effects, -j, --delay, a project's resource)"
            }
        };
        write!(f, "needs the master, because {reason}")
    }
}

impl ReserveStatus {
    /// Returns whether the site and its master are set up for reserves.
    pub fn is_configured(&self) -> bool {
        !matches!(
            self.state,
            ReserveState::NoRule | ReserveState::NotDurable | ReserveState::Nested
        )
    }

    fn describe_held(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "can run {} without the master", counted(self.ready_tasks, "more task"))?;
        match self.span.map(Span::as_secs_f64) {
            None => f.write_str(", of unknown run time")?,
            Some(seconds @ ..120.0) => write!(f, ", about {seconds:.0} s")?,
            Some(seconds @ ..7_200.0) => write!(f, ", about {:.0} min", seconds / 60.0)?,
            Some(seconds) => write!(f, ", about {:.1} h", seconds / 3_600.0)?,
        }
        match self.tasks.saturating_sub(self.ready_tasks) {
            0 => Ok(()),
            not_ready => write!(f, "; the inputs of {not_ready} more have not arrived yet"),
        }
    }
}

impl Bounded for ReserveOffer {
    fn within(&self) -> bool {
        self.span <= RESERVE_LIFETIME && self.pools.len() <= POOLS_MAX
    }
}

impl Bounded for Reserve {
    fn within(&self) -> bool {
        let ReserveBatch { templates, tasks } = &self.added;
        self.withdrawn.len().max(tasks.len()).max(templates.len()) <= BATCH_MAX
            && templates.values().all(|template| template.within())
            && tasks.iter().all(|task| task.body.within() && templates.contains_key(&task.template))
    }
}

/// Maximum encoding overhead per task, excluding its body and its template.
const ENTRY_OVERHEAD_BYTES: usize = 50;
