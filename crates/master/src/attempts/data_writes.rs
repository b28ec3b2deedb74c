//! Ensures that a result's outputs are written to site storage before the outcome is recorded.
//!
//! The master does not acknowledge the result meanwhile, so the child that reported it keeps the
//! files. After a lost link or a restart, the child reports the result again. The writes are then
//! repeated, which is safe because they are idempotent.
//!
//! Each output file goes through these steps:
//!
//! - `Locate` asks the destination site whether its storage is a directory or an object storage
//!   bucket. For a directory, the next step is `Write`.
//! - `WriteAtSource` asks the site that ran the task to write to the bucket directly. `Write`
//!   follows whether or not that succeeds.
//! - `Write` asks the destination site to store the file, unless it is already in the bucket.
//! - `Relay` is needed only if the destination site lacks the file's contents. The master downloads
//!   the file in order to pass it on, and repeats `Write`.
//!
//! A file begins at `Write` if its task ran at the destination site, or on a worker without a
//! foreman.

use std::collections::{BTreeMap, BTreeSet};

use muster_bookkeeping::{ArrivingResult, ChildRegistry, send_after};
use muster_proto::limits::{WRITE_TRIES_MAX, WRITING_TASKS_MAX};
use muster_proto::machine::{Deadline, Urgency};
use muster_proto::outcome::{Failure, ReturnedFile, RunResult};
use muster_proto::task::{DataPlace, FileRef, SiteDestination};
use muster_proto::wire::{
    DataWritten, FileVersion, FileWrite, StorageKind, WriteData, WriteFailure,
};
use muster_proto::{Digest, LinkId, Span, TaskId, Time};

use crate::attempts::checkpoints::is_interruption;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::TaskStage;
use crate::files::site_data::FIRST_WRITE_REQUEST;
use crate::files::site_outputs::foreman_peer;
use crate::journal::MasterJournal;
use crate::{DurableState, Effect};

/// The results that are waiting for their outputs to be written.
#[derive(Debug, Default)]
pub(crate) struct DataWrites {
    /// The tasks, grouped by the site of their first destination.
    sites: BTreeMap<String, SiteWrites>,
    /// The task and the file index of each unanswered request, by request id (`ask` on the wire).
    pending_requests: BTreeMap<u64, (TaskId, usize)>,
    /// A counter that numbers both the requests and the results (see `plan_writes`).
    last_sequence: u64,
    /// When `advance_writes` must run next. `Time(0)` means at once.
    next_request_at: Option<Time>,
}

#[derive(Debug, Default)]
struct SiteWrites {
    /// The tasks whose writes have not begun. At most `WRITING_TASKS_MAX` tasks are active at once.
    waiting: BTreeSet<TaskId>,
    active: BTreeMap<TaskId, Vec<OutputWrite>>,
}

/// The progress of writing one output file to its destination.
#[derive(Debug)]
struct OutputWrite {
    destination: DataPlace,
    write: FileWrite,
    step: Step,
    /// The link on which a request is pending.
    pending_link: Option<LinkId>,
    not_before: Time,
    tries: u32,
    last_failure: Option<WriteFailure>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Locate,
    WriteAtSource(Digest),
    Relay,
    Write,
    Ended(Result<(), WriteFailure>),
}

/// Returns the destinations to which the outputs of a result have yet to be written.
pub(crate) fn unwritten_destinations<'a>(
    state: &'a DurableState,
    task: TaskId,
    run_result: &RunResult,
) -> &'a [SiteDestination] {
    let needs_writing = !state.destinations.is_empty()
        && run_result.result.is_ok()
        && run_result.stored_at.is_empty();
    let open_task = needs_writing.then(|| state.open.get(&task)).flatten();
    open_task
        .filter(|_| !is_interruption(state, task, run_result))
        .map_or(&[], |open_task| &open_task.body.destinations)
}

impl DataWrites {
    /// Queues a task, unless its writes have begun.
    pub(super) fn add(&mut self, task: TaskId, first_destination: &SiteDestination) {
        let site = self.sites.entry(first_destination.place.site.clone()).or_default();
        if !site.active.contains_key(&task) {
            site.waiting.insert(task);
            self.next_request_at = Some(Time(0));
        }
    }

    /// Stops tracking a task whose result has been accepted or dropped.
    pub(super) fn remove(&mut self, task: TaskId) {
        for site in self.sites.values_mut() {
            site.waiting.remove(&task);
            if site.active.remove(&task).is_some() {
                self.pending_requests.retain(|_, (owner, _)| *owner != task);
                self.next_request_at = Some(Time(0));
            }
        }
    }

    /// Handles a site's answer. Returns the file and its destination if the file is now stored.
    pub fn accept_answer(
        &mut self,
        now: Time,
        link: LinkId,
        answer: DataWritten,
    ) -> Option<(FileRef, DataPlace)> {
        let (task, index) = *self.pending_requests.get(&answer.ask)?;
        let files = self.sites.values_mut().find_map(|site| site.active.get_mut(&task))?;
        let file = files.get_mut(index).filter(|file| file.pending_link == Some(link))?;
        self.pending_requests.remove(&answer.ask);
        file.accept_answer(now, answer.result);
        (file.step == Step::Ended(Ok(())))
            .then(|| (file.write.version.file, file.destination.clone()))
    }

    /// Fails the pending requests of a lost link. They are retried when the site reconnects.
    pub fn disconnect(&mut self, now: Time, link: LinkId) {
        for request_id in Vec::from_iter(self.pending_requests.keys().copied()) {
            self.accept_answer(
                now,
                link,
                DataWritten { ask: request_id, result: Err(WriteFailure::NoSite) },
            );
        }
    }

    /// Returns why the task's writes to `site` are delayed, which is their last failure. For a task
    /// that is still queued, returns the last failure of the first active task instead.
    pub fn blocking_failure(&self, task: TaskId, site: &str) -> Option<WriteFailure> {
        let active = &self.sites.get(site)?.active;
        let files = active.get(&task).or_else(|| active.values().next())?;
        files.iter().find_map(|file| file.last_failure)
    }

    pub fn deadline(&self) -> Option<Deadline> {
        self.next_request_at
            .map(|at| Deadline { at, why: "an output is to be written to a site's storage" })
    }
}

impl Leases {
    /// Sends the requests that are due. Returns the tasks whose writes have all ended.
    pub fn advance_writes(
        &mut self,
        now: Time,
        journal: &MasterJournal,
        out: &mut Vec<Effect>,
    ) -> Vec<TaskId> {
        let state = journal.state();
        let mut ended = Vec::new();
        let DataWrites { sites, pending_requests, last_sequence, next_request_at: due } =
            &mut self.writes;
        *due = None;
        sites.retain(|_, site| !site.active.is_empty() || !site.waiting.is_empty());
        for site in sites.values_mut() {
            while site.active.len() < WRITING_TASKS_MAX
                && let Some(task) = site.waiting.pop_first()
            {
                if let Some(TaskStage::Arriving { result, .. }) = self.tasks.stage_of(task) {
                    *last_sequence += 1;
                    site.active.insert(
                        task,
                        plan_writes(state, &self.children, task, result, *last_sequence),
                    );
                }
            }
            for (task, files) in &mut site.active {
                let Some(TaskStage::Arriving { result, .. }) =
                    self.tasks.get_mut(*task).map(|live| &mut live.stage)
                else {
                    continue;
                };
                // Skip the task if its child has disconnected. The result is reported again after
                // the reconnect.
                if self.children.link_of(result.child) != Some(result.link) {
                    continue;
                }
                for (index, file) in files.iter_mut().enumerate() {
                    let contents = file.write.version.file;
                    if file.begin_relay() && result.missing.insert(contents.digest) {
                        self.arrivals.fetches.start(
                            result.link,
                            contents,
                            Urgency::default(),
                            Some(*task),
                            out,
                        );
                    }
                    if file.not_before > now {
                        *due = Some(due.map_or(file.not_before, |due| due.min(file.not_before)));
                    } else if let Some((link, request)) =
                        file.next_request(state, &self.children, result)
                    {
                        *last_sequence += 1;
                        let request_id = FIRST_WRITE_REQUEST + *last_sequence;
                        pending_requests.insert(request_id, (*task, index));
                        // Send only after the journal syncs, because the outcomes of the task's
                        // predecessors must be durable first.
                        out.push(send_after(
                            journal.last(),
                            link,
                            WriteData { ask: request_id, ..request },
                        ));
                    }
                }
                if files.iter().all(|file| matches!(file.step, Step::Ended(_))) {
                    let run_result = std::sync::Arc::make_mut(&mut result.ran);
                    complete_result(state, *task, files, run_result);
                    ended.push(*task);
                }
            }
        }
        ended.iter().for_each(|task| self.writes.remove(*task));
        ended
    }
}

/// Plans the writes of a result. `sequence` is the result's number since the master started. With
/// the master's epoch, it tells a site which version of a file is newer.
fn plan_writes(
    state: &DurableState,
    children: &ChildRegistry,
    task: TaskId,
    result: &ArrivingResult,
    sequence: u64,
) -> Vec<OutputWrite> {
    let ran_under_foreman = foreman_peer(children, result.child).is_some();
    let template = state.open.get(&task).and_then(|open| state.templates.get(&open.template));
    let umask = template.and_then(|shared| shared.template.umask).unwrap_or(0o022);
    let mut writes = Vec::new();
    for destination in unwritten_destinations(state, task, &result.ran) {
        let is_other_site = children.link_to_site(&destination.place.site) != Some(result.link);
        let first_step =
            if ran_under_foreman && is_other_site { Step::Locate } else { Step::Write };
        for (output, place) in destination.files_of(&result.ran) {
            let version = FileVersion {
                file: output.file,
                master: state.master,
                task,
                last_task: state.numbering.last_used,
                order: (state.epoch, sequence),
            };
            let new_mode = if output.executable { 0o777 } else { 0o666 } & !umask;
            let mode = output.attributes.map(|attributes| attributes.mode);
            let mode = mode.filter(|mode| !result.ran.output_modes.is_default(*mode, umask));
            writes.push(OutputWrite {
                step: place
                    .as_ref()
                    .map_or(Step::Ended(Err(WriteFailure::BadPath)), |_| first_step),
                destination: place.unwrap_or_else(|| destination.place.clone()),
                write: FileWrite {
                    version,
                    mode: mode.unwrap_or(new_mode),
                    directory_mode: 0o777 & !umask,
                    sender_has_file: !ran_under_foreman,
                    bucket: None,
                },
                pending_link: None,
                not_before: Time(0),
                tries: 0,
                last_failure: None,
            });
        }
    }
    writes
}

/// Records in a result where its outputs are stored. If a write failed or an output is missing, the
/// result becomes a failure and its outputs stay where they were produced.
fn complete_result(
    state: &DurableState,
    task: TaskId,
    files: &[OutputWrite],
    run_result: &mut RunResult,
) {
    let destinations = unwritten_destinations(state, task, run_result);
    let failed = files.iter().find_map(|file| {
        let Step::Ended(Err(cause)) = file.step else {
            return None;
        };
        Some(Failure::NotStored(Box::new(file.destination.clone()), cause))
    });
    // A destination with no files is not an error if the result has an archive, because empty
    // directories and symbolic links are transferred in one.
    let has_archive = run_result.outputs.iter().any(ReturnedFile::is_archive);
    let missing = destinations
        .iter()
        .find(|destination| !has_archive && destination.files_of(run_result).next().is_none());
    match failed
        .or_else(|| missing.map(|destination| Failure::OutputMissing(destination.name.clone())))
    {
        Some(failure) => run_result.result = Err(failure),
        None => run_result.stored_at = destinations.into(),
    }
}

impl OutputWrite {
    /// Moves from `Relay` to `Write`. Returns `true` if it did, in which case the caller must fetch
    /// the file.
    fn begin_relay(&mut self) -> bool {
        let is_relay = self.step == Step::Relay;
        if is_relay {
            (self.step, self.write.sender_has_file) = (Step::Write, true);
        }
        is_relay
    }

    /// Returns the request for the current step, if it can be sent. The caller numbers the request.
    fn next_request(
        &mut self,
        state: &DurableState,
        children: &ChildRegistry,
        result: &ArrivingResult,
    ) -> Option<(LinkId, WriteData)> {
        let version = self.write.version;
        if self.pending_link.is_some() || result.missing.contains(&version.file.digest) {
            return None;
        }
        let (site, write) = match self.step {
            Step::Relay | Step::Ended(_) => return None,
            Step::Locate => (&self.destination.site, None),
            Step::Write => (&self.destination.site, Some(self.write.clone())),
            Step::WriteAtSource(bucket) => (
                &children.peer_of(result.child)?.site,
                Some(FileWrite { bucket: Some(bucket), ..self.write.clone() }),
            ),
        };
        self.pending_link = children.link_to_site(site);
        let Some(link) = self.pending_link else {
            self.last_failure = Some(WriteFailure::NoSite);
            return None;
        };
        self.last_failure.take_if(|failure| *failure == WriteFailure::NoSite);
        let request = WriteData {
            ask: 0,
            master: state.master,
            person: state
                .task_with_template(version.task)
                .and_then(|(template, _)| template.submitter.clone()),
            place: DataPlace { site: site.clone(), path: self.destination.path.clone() },
            write: write.map(Box::new),
            check: None,
        };
        Some((link, request))
    }

    fn accept_answer(&mut self, now: Time, result: Result<StorageKind, WriteFailure>) {
        use WriteFailure::{CacheFull, NoContents, NoRoom, NoSite, Storage};
        (self.pending_link, self.last_failure) = (None, None);
        let is_at_source = matches!(self.step, Step::WriteAtSource(_));
        self.step = match (self.step, result) {
            (Step::Locate, Ok(StorageKind::Bucket(bucket))) => Step::WriteAtSource(bucket),
            (Step::Locate, Ok(StorageKind::Directory)) => Step::Write,
            // Whether or not the direct write succeeded, the destination site does the last step.
            _ if is_at_source => Step::Write,
            (_, Err(NoContents)) if !self.write.sender_has_file => Step::Relay,
            // Retry without limit: either the site or the file becomes available, or the attempt
            // ends.
            (step, Err(cause @ (NoSite | NoContents))) => {
                (self.not_before, self.last_failure) = (now + RESEND_DELAY, Some(cause));
                if cause == NoContents { Step::Relay } else { step }
            }
            (step, Err(cause @ (NoRoom | Storage | CacheFull)))
                if self.tries + 1 < WRITE_TRIES_MAX =>
            {
                self.tries += 1;
                (self.not_before, self.last_failure) =
                    (now + Span::secs(1 << self.tries), Some(cause));
                step
            }
            (_, result) => Step::Ended(result.map(drop)),
        };
    }
}

/// The delay before resending a request that a site could not accept.
const RESEND_DELAY: Span = Span::secs(5);
