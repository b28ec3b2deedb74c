//! Faults on worker hosts: a host temporarily cannot run tasks, or two workers have the same name.

use muster_proto::limits::NAME_BYTES_MAX;
use muster_proto::machine::Input;
use muster_proto::outcome::Loss;
use muster_proto::{AttemptId, Peer, Span};

use crate::actor::{
    ActorId, LocalInput, Observation, Observer, OperatorAction, RoleStateMachine, SimulatedRun,
};
use crate::network::{ConnId, ConnectionSide, EndpointState};
use crate::world::links::CloseMode;
use crate::world::{Mutant, ScheduledEvent, World};

/// Maximum delay until a worker detects that an attempt cannot start, in microseconds.
const REFUSAL_US_MAX: u64 = 20_000;
/// How long a worker takes to start again under another name.
const RENAME_TIME: Span = Span::millis(50);

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    /// Makes every attempt that a host starts during the next `span` fail with `loss`.
    pub fn break_host(&mut self, actor: ActorId, loss: Loss, span: Span) {
        self.actors[actor.0].details.fault = Some((loss, self.now + span));
    }

    /// If the host is faulty, refuses to start a run and returns `true`. The worker learns of the
    /// refusal through a `RunLost` event shortly afterwards.
    pub(super) fn refuse_run(&mut self, actor: ActorId, run_spec: &SimulatedRun) -> bool {
        let host = &self.actors[actor.0];
        let fault = host.details.fault.filter(|(_, until)| self.now < *until);
        let Some((loss, _)) = fault else {
            return false;
        };
        let incarnation = host.incarnation;
        let run = run_spec.run;
        let at = self.now + Span(self.rng.between(500, REFUSAL_US_MAX));
        self.event_queue.schedule(
            at,
            ScheduledEvent::RunLost { actor, incarnation, run, attempt: run_spec.attempt, loss },
        );
        true
    }

    pub(super) fn run_lost(&mut self, actor: ActorId, run: u64, attempt: AttemptId, loss: Loss) {
        self.observe(&Observation::RunKilled { actor, attempt, loss: Some(loss) });
        self.start_next_queued(actor, run);
        self.handle_input(actor, Input::Local(LocalInput::RunLost(run, loss)));
    }

    /// Restarts a worker under another worker's name, as if it had been started from a copy of that
    /// worker's state directory.
    pub fn share_name(&mut self, actor: ActorId, other: ActorId) {
        let name = self.actors[other.0].details.spec.peer.name.clone();
        self.has_shared_names = true;
        self.rename(actor, name);
    }

    fn rename(&mut self, actor: ActorId, name: String) {
        self.report_operator_action(actor, &OperatorAction::Rename);
        self.kill_process(actor, Some(RENAME_TIME));
        let spec = &mut self.actors[actor.0].details.spec;
        B::rename(&mut spec.config, &name);
        spec.peer.name = name;
    }

    /// Returns whether `listener` accepts the new connection from `dialler`.
    ///
    /// Another process may already be connected under the dialler's name. If that older connection
    /// is alive, the dialler is rejected and renamed. Otherwise the older connection is closed.
    pub(super) fn admit_name(&mut self, conn: ConnId, dialler: ActorId, listener: ActorId) -> bool {
        if !self.has_shared_names {
            return true;
        }
        let identity = self.actors[dialler.0].details.spec.peer.clone();
        for older in self.connections_with_same_name(&identity, dialler, listener) {
            let connection = self.network.get(older);
            // Endpoint 1 is the listener's end. It is silent while it receives no packets.
            let is_alive = connection.is_some_and(|older| !older.endpoints[1].is_silent);
            // The mutant closes the older connection even if it is alive.
            if is_alive && !self.has_mutant(Mutant::PushOffNamesake) {
                self.close_endpoint(conn, ConnectionSide::Listener, CloseMode::Notify);
                // Truncate the name so that the suffix fits, as the real worker does.
                let prefix: String = identity.name.chars().take(NAME_BYTES_MAX - 5).collect();
                let new_name = format!("{prefix}-{:04x}", self.rng.below(1 << 16));
                self.rename(dialler, new_name);
                return false;
            }
            self.close_endpoint(older, ConnectionSide::Listener, CloseMode::Notify);
        }
        true
    }

    fn connections_with_same_name(
        &mut self,
        name: &Peer,
        dialler: ActorId,
        listener: ActorId,
    ) -> Vec<ConnId> {
        let accepted = self.network.connections_of(listener).into_iter();
        let accepted = accepted.filter(|(_, side)| *side == ConnectionSide::Listener);
        let accepted: Vec<ConnId> = accepted.map(|(conn, _)| conn).collect();
        let network = &mut self.network;
        let actors = &self.actors;
        let has_same_name = |conn: &ConnId| {
            network.get(*conn).is_some_and(|connection| {
                // Endpoint 0 is the dialler's end, and endpoint 1 is the listener's end.
                let other = connection.endpoints[0].actor;
                let is_open = matches!(connection.endpoints[1].state, EndpointState::Open(_));
                is_open && other != dialler && actors[other.0].details.spec.peer == *name
            })
        };
        accepted.into_iter().filter(has_same_name).collect()
    }
}
