//! The spool: a foreman's durable state. It mainly holds results that the foreman has acknowledged
//! to its children but that their masters have not acknowledged yet.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use muster_proto::batch::cut;
use muster_proto::machine::RecordedState;
use muster_proto::outcome::RunResult;
use muster_proto::task::FileRef;
use muster_proto::usage::{UsageRow, UsageTable};
use muster_proto::wire::ProjectInfo;
use muster_proto::{AttemptId, Digest, Epoch, MasterId, Peer};

use crate::durable::event::{SpoolEvent, SpooledResult};

/// The maximum encoded size of a retained file's entry in a record.
const FILE_REF_BYTES: usize = 48;

/// The durable state of a foreman, built by applying the events of its journal in order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Spool {
    /// Results that no parent has acknowledged.
    pub results: BTreeMap<AttemptId, Arc<RunResult>>,
    /// The parent through which each master's tasks arrive.
    pub parent_by_master: BTreeMap<MasterId, Peer>,
    /// Identifies each master's latest process as `(epoch, process number)`. The epoch increases at
    /// each restart, and the process number is random.
    pub processes: BTreeMap<MasterId, (Epoch, u64)>,
    /// The project of each master, if known.
    pub projects: BTreeMap<MasterId, ProjectInfo>,
    /// Children that may hold leases.
    pub lessees: HashSet<Peer>,
    /// Files that stay at this site until their master frees them, with their sizes in bytes.
    pub retained: BTreeMap<(MasterId, Digest), u64>,
    /// The core time used at this site and its child sites.
    pub usage: UsageTable,
    /// The tasks that the site may start while their master is unreachable, and saved checkpoints.
    pub(crate) reserves: super::reserves::StoredReserves,
}

impl Spool {
    /// Returns the files for which the foreman may hold the only copy.
    pub fn files(&self) -> BTreeSet<Digest> {
        let result_files = self
            .results
            .values()
            .flat_map(|run_result| run_result.files())
            .chain(self.reserves.saved_files())
            .map(|file| file.digest);
        result_files.chain(self.retained.keys().map(|(_, digest)| *digest)).collect()
    }

    /// Returns the inputs of the reserves, which cannot be fetched while their masters are away.
    pub fn reserved_inputs(&self) -> impl Iterator<Item = Digest> {
        let entries = self.reserves.by_master.values().flat_map(|reserve| reserve.entries.values());
        let inputs =
            entries.flat_map(|entry| entry.template.files().chain(entry.assigned.body.files()));
        inputs.map(|input| input.file.digest)
    }

    /// Returns the names of the projects that have results or files here. Leftovers of an old
    /// project do not count if its owner has since created a new project with the same name.
    pub fn projects_with_files(&self) -> BTreeSet<&str> {
        let masters = self
            .results
            .keys()
            .chain(self.reserves.saved.keys())
            .map(|attempt| attempt.key.master)
            .chain(self.retained.keys().map(|(master, _)| *master));
        let current = masters
            .filter(|master| self.projects.get(master).is_none_or(|project| !project.is_replaced));
        current
            .map(|master| crate::links::projects::project_of(self, master).unwrap_or("unknown"))
            .collect()
    }

    /// Returns the number of tasks in `reserves`.
    pub fn reserved_count(&self) -> usize {
        self.reserves.by_master.values().map(|reserve| reserve.entries.len()).sum()
    }

    /// Applies an event. This is deterministic, so replaying the journal rebuilds the same spool.
    pub fn apply(&mut self, event: &SpoolEvent) {
        match event {
            SpoolEvent::Met(master, parent) => {
                self.parent_by_master.insert(*master, parent.clone());
            }
            SpoolEvent::Process(master, epoch, process) => {
                self.processes.insert(*master, (*epoch, *process));
            }
            SpoolEvent::Used(rows) => self.usage.apply(rows),
            SpoolEvent::Project(project) => {
                self.projects.insert(project.master, project.clone());
            }
            SpoolEvent::Reserve(master, event) => self.reserves.apply(*master, event),
            SpoolEvent::Spooled(results) => {
                for result in results {
                    // The result supersedes any checkpoint of the attempt.
                    self.reserves.saved.remove(&result.attempt);
                    self.results.insert(result.attempt, result.ran.clone());
                }
            }
            SpoolEvent::Released(attempts) => {
                for attempt in attempts {
                    self.results.remove(attempt);
                }
            }
            SpoolEvent::Leased(peer) => {
                self.lessees.insert(peer.clone());
            }
            SpoolEvent::Cleared(peer) => {
                self.lessees.remove(peer);
            }
            SpoolEvent::Kept(master, files) => {
                let files = files.iter().map(|file| ((*master, file.digest), file.bytes));
                self.retained.extend(files);
            }
            SpoolEvent::Freed(master, files) => {
                for digest in files {
                    self.retained.remove(&(*master, *digest));
                }
            }
        }
    }
}

impl RecordedState for Spool {
    type Record = SpoolEvent;

    fn to_records(&self) -> Vec<SpoolEvent> {
        let masters = self.parent_by_master.iter();
        let master_records =
            masters.map(|(master, parent)| SpoolEvent::Met(*master, parent.clone()));
        let results = self.results.iter().map(|(attempt, run_result)| SpooledResult {
            attempt: *attempt,
            ran: Arc::clone(run_result),
        });
        let results = cut(results, SpooledResult::weight).into_iter();
        let lessees: BTreeSet<&Peer> = self.lessees.iter().collect();
        let mut retained: BTreeMap<MasterId, Vec<FileRef>> = BTreeMap::new();
        for ((master, digest), bytes) in &self.retained {
            let digest = *digest;
            let bytes = *bytes;
            let files = retained.entry(*master).or_default();
            files.push(FileRef { digest, bytes });
        }
        let retention_records = retained.into_iter().flat_map(|(master, files)| {
            let batches = cut(files, |_| FILE_REF_BYTES).into_iter();
            batches.map(move |files| SpoolEvent::Kept(master, files))
        });
        let processes = self.processes.iter();
        let processes = processes
            .map(|(master, (epoch, process))| SpoolEvent::Process(*master, *epoch, *process));
        master_records
            .chain(processes)
            .chain(self.projects.values().cloned().map(SpoolEvent::Project))
            .chain(results.map(SpoolEvent::Spooled))
            .chain(lessees.into_iter().cloned().map(SpoolEvent::Leased))
            .chain(retention_records)
            .chain(UsageRow::cut(self.usage.rows()).into_iter().map(SpoolEvent::Used))
            .chain(self.reserves.to_records())
            .collect()
    }

    fn apply(&mut self, event: &SpoolEvent) {
        Spool::apply(self, event);
    }
}
