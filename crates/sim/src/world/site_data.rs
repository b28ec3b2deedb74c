//! Simulates a site's shared storage. The foreman reads input files from this storage into its own
//! content store, and writes task outputs to this storage.
//!
//! A `start_` method only schedules an event, and the matching `finish_` method does the work when
//! the event is due. The event is ignored if the foreman has restarted meanwhile, which changes its
//! `incarnation`.

use muster_foreman::{DataRequest, WriteRequest};
use muster_proto::Digest;
use muster_proto::Span;
use muster_proto::machine::Input;
use muster_proto::task::DataPlace;
use muster_proto::wire::{DataWritten, StorageKind, WriteData, WriteFailure};

use crate::actor::{ActorId, LocalInput, Observation, Observer, RoleStateMachine};
use crate::scripted_task::{BUCKET, site_data, storage_key};
use crate::world::{Mutant, ScheduledEvent, World};

/// Maximum time of a normal read or write in a site's storage, in microseconds.
const IO_US_MAX: u64 = 500_000;

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    pub(super) fn start_data_read(&mut self, actor: ActorId, request: DataRequest) {
        let incarnation = self.actors[actor.0].incarnation;
        let request = Box::new(request);
        let at = self.now + Span(self.rng.between(50, IO_US_MAX));
        self.event_queue.schedule(at, ScheduledEvent::DataRead { actor, incarnation, request });
    }

    /// Writes a file after a random delay. A simulated write is never abandoned, so it may finish
    /// after the write of a later attempt.
    pub(super) fn start_data_write(&mut self, actor: ActorId, request: Box<WriteRequest>) {
        let incarnation = self.actors[actor.0].incarnation;
        // One write in twenty can be very slow.
        let delay_max_us = if self.rng.permille(50) { 20 * IO_US_MAX } else { IO_US_MAX };
        let at = self.now + Span(self.rng.between(50, delay_max_us));
        self.event_queue.schedule(at, ScheduledEvent::DataWritten { actor, incarnation, request });
    }

    pub(super) fn finish_data_write(
        &mut self,
        actor: ActorId,
        incarnation: u32,
        request: &WriteData,
    ) {
        if self.process(actor, incarnation).is_some() {
            let kind = if request.place.storage() == BUCKET {
                StorageKind::Bucket(Digest([1; 32]))
            } else {
                StorageKind::Directory
            };
            let ask = request.ask;
            let result = self.write_file(actor, request).map(|()| kind);
            self.handle_input(
                actor,
                Input::Local(LocalInput::DataWritten(DataWritten { ask, result })),
            );
        }
    }

    /// Writes the file in `request`. A request without a file is only a permission check. Writes
    /// can finish out of order, so an existing file is only overwritten by a later version.
    fn write_file(&mut self, actor: ActorId, request: &WriteData) -> Result<(), WriteFailure> {
        let Some(write) = &request.write else {
            return Ok(());
        };
        let place = storage_key(&request.place);
        let file = write.version.file;
        if let Some(existing) = self.storage.get(&place)
            && !write.version.replaces(existing)?
        {
            return Ok(());
        }
        // Fail if the contents are missing. The injected bug `SkipRelay` reports success instead.
        if !write.sender_has_file
            || !self.actors[actor.0].details.contents.contains_key(&file.digest)
        {
            return self
                .has_mutant(Mutant::SkipRelay)
                .then_some(())
                .ok_or(WriteFailure::NoContents);
        }
        self.observe(&Observation::DataWritten { place: &place, file, writer: write.version.task });
        self.storage.insert(place, write.version);
        Ok(())
    }

    pub(super) fn finish_data_read(
        &mut self,
        actor: ActorId,
        incarnation: u32,
        request: DataRequest,
    ) {
        if self.process(actor, incarnation).is_some() {
            let site = self.actors[actor.0].details.spec.peer.site.clone();
            let path = request.path.clone();
            let written = self.storage.get(&storage_key(&DataPlace { site, path }));
            // A file that no task has written is generated from its path.
            let file = written.map_or_else(|| site_data(&request.path), |version| version.file);
            self.put_content(actor, file.digest, file.bytes);
            self.actors[actor.0].details.store.site_data.insert(file.digest);
            self.cancel_deletion(actor, file.digest);
            self.handle_input(actor, Input::Local(LocalInput::DataRead(request, file)));
        }
    }
}
