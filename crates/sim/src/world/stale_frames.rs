//! Injects stale frames: after a master restarts, delivers some of its old `Assign` frames again.
//!
//! Each start of a master has a higher epoch, so receivers must reject these frames. The
//! `IgnoreEpoch` mutant gives them the current epoch instead.

use std::collections::{BTreeMap, VecDeque};

use muster_proto::peer::Role;
use muster_proto::wire::{Assign, Frame};
use muster_proto::{AttemptNo, Epoch, TaskId};

use crate::actor::{ActorId, Observer, RoleStateMachine};
use crate::network::EndpointState;
use crate::world::{Mutant, World};
use muster_proto::rng::Rng;

/// Recently sent `Assign` frames, by sender and receiver.
#[derive(Debug, Default)]
pub(super) struct StaleFrames {
    by_link: BTreeMap<(ActorId, ActorId), AssignHistory>,
}

#[derive(Debug, Default)]
struct AssignHistory {
    /// The latest frames, oldest first.
    sent: VecDeque<Assign>,
    /// The greatest epoch that the receiver has seen.
    latest_epoch: Epoch,
}

impl StaleFrames {
    pub(super) fn frame_sent(&mut self, from: ActorId, to: ActorId, frame: &Frame) {
        if let Frame::Assign(assign) = frame
            && !assign.tasks.is_empty()
        {
            let history = self.by_link.entry((from, to)).or_default();
            if history.sent.len() == ASSIGNS_KEPT_MAX {
                history.sent.pop_front();
            }
            history.sent.push_back(assign.clone());
        }
    }

    /// Returns the latest attempt of `task` among the recent frames that `from` has sent.
    pub(super) fn latest_attempt(&self, from: ActorId, task: TaskId) -> Option<AttemptNo> {
        let sent = self.by_link.iter().filter(|((parent, _), _)| *parent == from);
        let tasks =
            sent.flat_map(|(_, history)| history.sent.iter().flat_map(|assign| &assign.tasks));
        let attempts = tasks.filter(|assigned| assigned.task == task);
        attempts.map(|assigned| assigned.attempt_no).max()
    }

    /// Stops sending stale frames to a restarted receiver until it has seen an epoch again. Before
    /// then, the receiver could not tell that a frame is stale. Real receivers never face this
    /// case, because a new link carries no stale frames.
    pub(super) fn receiver_started(&mut self, actor: ActorId) {
        for ((_, to), history) in &mut self.by_link {
            if *to == actor {
                history.latest_epoch = Epoch(0);
            }
        }
    }

    pub(super) fn frame_received(&mut self, from: ActorId, to: ActorId, frame: &Frame) {
        if let Frame::Assign(assign) = frame {
            let history = self.by_link.entry((from, to)).or_default();
            history.latest_epoch = history.latest_epoch.max(assign.epoch);
        }
    }
}

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    /// Resends a random frame from an earlier epoch over its master's current link.
    pub fn replay_stale_frame(&mut self, rng: &mut Rng) {
        let mut candidates = Vec::new();
        for ((from, to), history) in &self.stale_frames.by_link {
            let is_master = self.actors[from.0].role == Role::Master;
            let old = history
                .sent
                .iter()
                .filter(|assign| is_master && assign.epoch < history.latest_epoch);
            candidates.extend(old.map(|assign| (*from, *to, history.latest_epoch, assign.clone())));
        }
        if candidates.is_empty() {
            return;
        }
        let (from, to, current_epoch, mut stale) = rng.pick(&candidates).clone();
        if self.config.mutant == Some(Mutant::IgnoreEpoch) {
            stale.epoch = current_epoch;
        }
        for (conn, side) in self.network.connections_of(from) {
            let open = self.network.get(conn).filter(|connection| {
                let end = &connection.endpoints[side as usize];
                let other = &connection.endpoints[side.other() as usize];
                matches!(end.state, EndpointState::Open(_)) && other.actor == to
            });
            if open.is_some() {
                let frame = Frame::from(stale);
                let bytes = self.frame_bytes(&frame);
                let packet = self.encode_packet(frame, bytes);
                return self.send_packet(conn, side, packet);
            }
        }
    }
}

/// The maximum number of frames kept per sender and receiver.
const ASSIGNS_KEPT_MAX: usize = 16;
