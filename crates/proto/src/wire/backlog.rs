//! Reports of the tasks that wait at a site, which let the parent move them to free slots elsewhere
//! (S1).

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::ids::{MasterId, TaskId, TemplateId};
use crate::limits::{FREE_SHAPES_MAX, RECALLED_MAX};

/// The tasks of one master that wait for a slot below a foreman, at any depth. Replaces the
/// previous frame about that master.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// The free cores, for parents that do not read `startable`.
    pub free_cores: u32,
    /// The tasks; at most `limits::RECALLED_MAX`.
    pub tasks: Vec<TaskId>,
    /// What the site can start immediately. Since version 12, as a tagged field after the payload.
    #[serde(skip)]
    pub startable: Option<Startable>,
}

/// The tasks that would start at a site without waiting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Startable {
    /// The largest free resources of workers that are not reserved for a waiting task.
    pub shapes: Vec<FreeShape>,
    /// The templates whose tasks fit a shape but could not start there, for example because the
    /// worker lacks a feature or has too little time left.
    pub unfit: Vec<TemplateId>,
}

/// A group of workers that each have the same free resources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FreeShape {
    /// Cores, in thousandths.
    pub cores_milli: u64,
    /// GPUs, in thousandths.
    pub gpus_milli: u64,
    /// The free memory of each worker.
    pub memory_bytes: u64,
    /// The free disk space of each worker.
    pub disk_bytes: u64,
    /// The number of workers in the group.
    pub workers: u32,
}

impl Backlog {
    /// Returns the free shapes. The free cores of an earlier release stand for one worker whose
    /// other resources are unlimited.
    pub fn free_shapes(&self) -> Cow<'_, [FreeShape]> {
        match &self.startable {
            Some(startable) => Cow::Borrowed(&startable.shapes),
            None => Cow::Owned(vec![FreeShape {
                cores_milli: u64::from(self.free_cores) * 1_000,
                gpus_milli: u64::MAX,
                memory_bytes: u64::MAX,
                disk_bytes: u64::MAX,
                workers: 1,
            }]),
        }
    }

    /// Returns the templates whose tasks cannot use the free shapes.
    pub fn unfit_templates(&self) -> impl Iterator<Item = TemplateId> {
        self.startable
            .iter()
            .flat_map(|startable| startable.unfit.iter().copied())
    }

    pub(super) fn is_within(&self) -> bool {
        self.tasks.len().max(self.unfit_templates().count()) <= RECALLED_MAX
            && self.free_shapes().len() <= FREE_SHAPES_MAX
    }
}
