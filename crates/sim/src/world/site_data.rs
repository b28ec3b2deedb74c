//! Reads files of a site's data directories into its foreman's store.

use muster_foreman::DataRequest;
use muster_proto::Span;
use muster_proto::machine::Input;

use crate::actor::{ActorId, LocalInput, Observer, RoleStateMachine};
use crate::chaos_task::site_data;
use crate::world::{ScheduledEvent, World};

/// The longest that it takes to read and hash such a file.
const READ_US_MAX: u64 = 500_000;

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    pub(super) fn read_data(&mut self, actor: ActorId, request: DataRequest) {
        let (incarnation, request) = (self.actors[actor.0].incarnation, Box::new(request));
        let at = self.now + Span(self.rng.between(50, READ_US_MAX));
        self.event_queue.schedule(
            at,
            ScheduledEvent::DataRead {
                actor,
                incarnation,
                request,
            },
        );
    }

    pub(super) fn data_read(&mut self, actor: ActorId, incarnation: u32, request: DataRequest) {
        if self.process(actor, incarnation).is_some() {
            let file = site_data(&request.path);
            self.put_content(actor, file.digest, file.bytes);
            self.actors[actor.0]
                .details
                .store
                .site_data
                .insert(file.digest);
            self.cancel_deletion(actor, file.digest);
            self.handle_input(actor, Input::Local(LocalInput::DataRead(request, file)));
        }
    }
}
