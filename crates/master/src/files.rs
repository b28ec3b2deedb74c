//! Decides how long files are kept, both in the master's store and at sites.
//!
//! The life of a file:
//!
//! 1. A user uploads an input. `file_collector` protects it until submitted tasks refer to it.
//! 2. A task's output is downloaded to the store, or stays at its site (`site_outputs`).
//! 3. After the user has the task's outcome, `output_cache` and `intermediate_outputs` keep the
//!    output for a while, in case later tasks read it.
//! 4. `deletion` removes the file once nothing refers to it.
//!
//! `full_disk` deletes files sooner when the master runs out of space. `full_sites` moves outputs
//! to the master when a site runs out of space.
//!
//! `DurableState` counts the file references that are journaled, and this module tracks the rest.
//! It does no IO itself, but asks the master's driver and the foremen to fetch or delete files.

pub(crate) mod deletion;
pub(crate) mod file_collector;
pub(crate) mod file_timers;
pub(crate) mod full_disk;
pub(crate) mod full_sites;
pub(crate) mod intermediate_outputs;
pub(crate) mod output_cache;
pub(crate) mod site_data;
pub(crate) mod site_outputs;

use std::collections::BTreeSet;

use muster_bookkeeping::{ChildRegistry, Outbox};
use muster_proto::Digest;
use muster_proto::Time;
use muster_proto::machine::Deadline;
use muster_sched::Scheduler;

use crate::attempts::arrivals::Arrivals;
use crate::files::file_collector::FileCollector;
use crate::files::full_disk::OwnDisk;
use crate::files::full_sites::FullSites;
use crate::files::intermediate_outputs::IntermediateOutputs;
use crate::files::output_cache::CacheEviction;
use crate::files::site_data::DataRequests;
use crate::files::site_outputs::UnrecordedOutputs;
use crate::journal::MasterJournal;
use crate::{DurableState, Effect};

/// The in-memory state that decides how long files are kept.
#[derive(Debug)]
pub(crate) struct Files {
    pub collector: FileCollector,
    pub disk: OwnDisk,
    pub eviction: CacheEviction,
    pub intermediate_outputs: IntermediateOutputs,
    pub full_sites: FullSites,
    /// The site outputs of accepted results, until they are journaled.
    pub unrecorded: UnrecordedOutputs,
    /// Unanswered requests to foremen for files in their site's own storage.
    pub data_requests: DataRequests,
}

/// The state that this module borrows from the `attempts` module, to retain files at sites and to
/// fetch them. It is kept narrow so that file handling cannot start or end a task.
pub(crate) struct Sites<'a> {
    pub children: &'a ChildRegistry,
    /// The scheduler tracks which child has which files.
    pub sched: &'a mut Scheduler,
    pub outbox: &'a mut Outbox,
    /// The fetches from children that are in progress.
    pub arrivals: &'a mut Arrivals,
}

impl Files {
    /// Creates the initial state for a store that contains the files `stored`.
    pub fn new(now: Time, state: &DurableState, stored: &BTreeSet<Digest>) -> Files {
        Files {
            collector: FileCollector::new(stored.iter().copied().collect()),
            disk: OwnDisk::default(),
            eviction: CacheEviction::of(now, state, |digest| stored.contains(&digest)),
            intermediate_outputs: IntermediateOutputs::default(),
            full_sites: FullSites::default(),
            unrecorded: UnrecordedOutputs::default(),
            data_requests: DataRequests::default(),
        }
    }

    /// Drops delivered outputs beyond the limits of the cache and of the disk.
    pub fn evict_outputs(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        arrivals: &Arrivals,
        out: &mut Vec<Effect>,
    ) {
        self.eviction.evict(now, journal, &self.disk, arrivals, out);
    }

    /// Fetches a batch of outputs from each site that reports a full disk.
    ///
    /// Returns whether this also queued a message that lets a site delete files. The master then
    /// needs another tick to send the message.
    pub fn move_outputs_to_master(
        &mut self,
        now: Time,
        state: &DurableState,
        sites: &mut Sites<'_>,
        out: &mut Vec<Effect>,
    ) -> bool {
        if self.disk.is_full(now, sites.arrivals) || !self.full_sites.take_check_request() {
            return false;
        }
        let mut has_freed = false;
        for site in self.intermediate_outputs.full_sites() {
            has_freed |= self.full_sites.free_space_at(state, sites, site, self.disk.space(), out);
        }
        has_freed
    }

    pub fn deadline(&self) -> Option<Deadline> {
        let deadlines = [self.collector.deadline(), self.eviction.deadline()];
        deadlines.into_iter().flatten().min()
    }
}
