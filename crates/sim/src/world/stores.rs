//! Simulated content stores: their capacity, and which files survive a power cut.
//!
//! Muster promises to make progress on any disk that can hold the files of one task (X11 in
//! `docs/reference/guarantees.md`). The simulator tests the tightest case: if a task is too large
//! for the configured disk, the disk grows just enough to fit that task.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_proto::machine::{Input, StoreEvent, StoreRequest};
use muster_proto::outcome::{AttemptEnd, RunResult};
use muster_proto::peer::Role;
use muster_proto::rng::mix;
use muster_proto::task::FileRef;
use muster_proto::task::Template;
use muster_proto::wire::Frame;
use muster_proto::{Digest, MasterId, Span, TemplateId, Time};

use super::{HostDetails, Mutant, ScheduledEvent, World};
use crate::actor::{ActorId, Observation, Observer, RoleStateMachine, SimulatedRun};
use crate::scripted_task::digest_from_seed;

/// The state of a host's content store, other than its list of files.
#[derive(Debug, Default)]
pub(super) struct StoreState {
    /// The files that would be lost in a power cut.
    pub unsynced: BTreeSet<Digest>,
    /// No transfer starts before this time. Like the real driver, a store pauses its transfers
    /// after a disk-full error.
    pub paused_until: Time,
    /// The total file size of the largest task so far.
    task_bytes_max: u64,
    /// The files read from the site's data directories. They use no space in the store.
    pub site_data: BTreeSet<Digest>,
    /// The templates received so far. Their files count towards the size of each task.
    templates: BTreeMap<(MasterId, TemplateId), Arc<Template>>,
    /// The contents of the files that the state machine has saved.
    saved_contents: BTreeMap<Digest, Vec<u8>>,
    /// Every read fails until this time.
    pub reads_fail_until: Time,
    /// The files that peers have requested while reads fail.
    unreadable: BTreeSet<Digest>,
    /// Files that look present until they are read.
    damaged: BTreeSet<Digest>,
    /// The answers to `StoreRequest::FindLost`, which follow the input that caused the request.
    pub immediate_answers: Vec<StoreEvent>,
}

/// How long transfers pause after one fails because the disk is full.
pub(super) const FULL_DISK_PAUSE: Span = Span::secs(1);

impl<B: RoleStateMachine> HostDetails<B> {
    /// Syncs the files that a journal record references, as the real driver does before writing the
    /// record.
    pub(super) fn sync_files_of(&mut self, record: &[u8]) {
        if !self.store.unsynced.is_empty() {
            for digest in B::files_of(&self.spec.config, record) {
                self.store.unsynced.remove(&digest);
            }
        }
    }
}

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    /// Adds a file to an actor's store. A new file is not yet synced.
    pub fn put_content(&mut self, actor: ActorId, digest: Digest, bytes: u64) {
        let host = &mut self.actors[actor.0].details;
        if host.contents.insert(digest, bytes).is_none() && self.config.has_power_cuts {
            host.store.unsynced.insert(digest);
        }
    }

    /// Makes every read from the store of a master or foreman fail for `span`.
    pub fn fail_reads(&mut self, actor: ActorId, span: Span) {
        if self.actors[actor.0].role != Role::Worker {
            self.actors[actor.0].details.store.reads_fail_until = self.now + span;
        }
    }

    /// Deletes or damages the only copies of files, without notifying the host's process.
    pub fn destroy_contents(&mut self, actor: ActorId, digests: &[Digest], is_deleted: bool) {
        self.observe(&Observation::FilesDestroyed { actor, digests });
        if is_deleted {
            self.lose_contents(actor, digests);
        } else {
            self.actors[actor.0].details.store.damaged.extend(digests);
        }
    }

    /// Reads a file for a peer, and removes it if it is damaged. Returns false on a read error.
    pub(super) fn read_content(&mut self, actor: ActorId, digest: Digest) -> bool {
        let incarnation = self.actors[actor.0].incarnation;
        let host = &mut self.actors[actor.0].details;
        let at = host.store.reads_fail_until;
        if self.now >= at || !host.contents.contains_key(&digest) {
            if host.store.damaged.remove(&digest) {
                host.contents.remove(&digest);
            }
            return true;
        }
        if host.store.unreadable.insert(digest) {
            let digests = host.store.unreadable.iter().copied().collect();
            self.handle_input(actor, Input::Store(StoreEvent::Unreadable(digests)));
            let event = Box::new(StoreEvent::Unreadable(Vec::new()));
            self.event_queue
                .schedule(at, ScheduledEvent::StoreAnswered { actor, incarnation, event });
        }
        false
    }

    /// Decides whether an actor's crash was a power cut, as three in four are. If so, the store
    /// loses its unsynced files.
    pub(super) fn cut_power(&mut self, actor: ActorId) {
        if !self.config.has_power_cuts {
            return;
        }
        // Files are synced before the journal record that references them is written. So if a
        // record survives the crash, its files do too, except with the injected bug `SkipFileSync`.
        let syncs_files = !self.has_mutant(Mutant::SkipFileSync);
        let host = &mut self.actors[actor.0];
        for record in host.journal.unsynced_survivors().iter().filter(|_| syncs_files) {
            host.details.sync_files_of(record);
        }
        if self.rng.below(4) > 0 {
            for digest in std::mem::take(&mut host.details.store.unsynced) {
                host.details.contents.remove(&digest);
            }
        }
    }

    /// Returns whether an actor's disk has at least `bytes` of free space.
    pub(super) fn has_free_space(&self, actor: ActorId, bytes: u64) -> bool {
        let host = &self.actors[actor.0].details;
        let role = self.actors[actor.0].role;
        self.config
            .cache_disk_bytes
            .filter(|_| matches!(role, Role::Foreman | Role::Worker))
            .is_none_or(|disk_bytes| {
                let counted = host
                    .contents
                    .iter()
                    .filter(|(digest, _)| !host.store.site_data.contains(digest));
                counted.map(|(_, bytes)| bytes).sum::<u64>() + bytes
                    <= disk_bytes.max(host.store.task_bytes_max)
            })
    }

    /// Stores the files of a finished attempt. Returns whether they fit on the disk.
    pub(super) fn store_outputs(
        &mut self,
        actor: ActorId,
        run: &SimulatedRun,
        result: &RunResult,
    ) -> bool {
        if self.config.cache_disk_bytes.is_some() {
            let host = &mut self.actors[actor.0].details;
            // Count all of the template's inputs. The worker fetches a template input even if the
            // task overrides it with an input of the same name.
            let inputs = run.template.files().chain(run.files()).map(|input| input.file);
            host.store
                .grow_for(distinct_bytes(inputs.chain(result.files())) + REPLACED_INPUT_BYTES);
            let new_bytes = distinct_bytes(
                result.files().filter(|file| !host.contents.contains_key(&file.digest)),
            );
            if !self.has_free_space(actor, new_bytes) {
                return false;
            }
        }
        self.actors[actor.0]
            .details
            .contents
            .extend(result.files().map(|file| (file.digest, file.bytes)));
        true
    }

    /// Enlarges a size-limited disk to fit the tasks or results in a received frame.
    pub(super) fn grow_disk(&mut self, actor: ActorId, frame: &Frame) {
        let store = &mut self.actors[actor.0].details.store;
        if let Frame::Assign(assign) = frame {
            store.templates.extend(
                assign
                    .templates
                    .iter()
                    .map(|(id, template)| ((assign.master, *id), Arc::clone(template))),
            );
            for task in &assign.tasks {
                let template_files = store
                    .templates
                    .get(&(assign.master, task.template))
                    .into_iter()
                    .flat_map(|template| template.files());
                store.grow_for(distinct_bytes(
                    template_files.chain(task.body.files()).map(|input| input.file),
                ));
            }
        } else if let Frame::Reports(frame) = frame {
            for report in &frame.reports {
                if let AttemptEnd::Ran(result) = &report.end {
                    store.grow_for(distinct_bytes(result.files()));
                }
            }
        } else if let Frame::WriteData(frame) = frame
            && let Some(write) = &frame.write
        {
            store.grow_for(write.version.file.bytes);
        } else if let Frame::FoundData(found) = frame
            && let Ok(file) = found.found
        {
            store.site_data.insert(file.digest);
            store.grow_for(file.bytes);
        }
    }

    /// Saves or loads a file for a state machine, and schedules the reply.
    pub(super) fn handle_store_request(&mut self, actor: ActorId, request: StoreRequest) {
        let event = match request {
            StoreRequest::FindLost(_) if self.has_mutant(Mutant::HideLoss) => return,
            StoreRequest::FindLost(mut digests) => {
                let host = &mut self.actors[actor.0].details;
                digests.retain(|digest| !host.contents.contains_key(digest));
                return host.store.immediate_answers.push(StoreEvent::Lost(digests));
            }
            StoreRequest::Save(_) if self.rng.permille(self.config.disk_full_permille) => {
                StoreEvent::Saved(None)
            }
            StoreRequest::Save(contents) => {
                let digest = digest_from_seed(
                    contents.iter().fold(0, |sum, byte| mix(sum ^ u64::from(*byte))),
                );
                let bytes = contents.len() as u64;
                self.put_content(actor, digest, bytes);
                self.actors[actor.0].details.store.saved_contents.insert(digest, contents);
                StoreEvent::Saved(Some(FileRef { digest, bytes }))
            }
            StoreRequest::Load(digest) => {
                let host = &self.actors[actor.0].details;
                StoreEvent::Loaded(
                    digest,
                    host.contents.get(&digest).and(host.store.saved_contents.get(&digest)).cloned(),
                )
            }
        };
        let at = self.now + Span(self.rng.between(50, 20_000));
        let incarnation = self.actors[actor.0].incarnation;
        self.event_queue.schedule(
            at,
            ScheduledEvent::StoreAnswered { actor, incarnation, event: Box::new(event) },
        );
    }

    pub(super) fn store_answered(&mut self, actor: ActorId, incarnation: u32, event: StoreEvent) {
        if matches!(event, StoreEvent::Unreadable(_)) {
            self.actors[actor.0].details.store.unreadable.clear();
        }
        if self.process(actor, incarnation).is_some() {
            self.handle_input(actor, Input::Store(event));
        }
    }
}

impl StoreState {
    fn grow_for(&mut self, bytes: u64) {
        self.task_bytes_max = self.task_bytes_max.max(bytes);
    }
}

fn distinct_bytes(files: impl Iterator<Item = FileRef>) -> u64 {
    BTreeSet::from_iter(files).iter().map(|file| file.bytes).sum()
}

/// Extra space for submitted inputs that are fetched but then replaced by outputs of other tasks.
const REPLACED_INPUT_BYTES: u64 = 120_000;
