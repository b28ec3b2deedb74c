//! Simulates a hung disk. The host's process keeps its connections, but its fsyncs and downloads do
//! not complete until the stall ends.

use muster_proto::limits::DISK_SILENCE_MAX;
use muster_proto::machine::{Input, Output, StoreEvent};
use muster_proto::space::DiskStalls;
use muster_proto::wire::Frame;
use muster_proto::{Role, Span, Time};

use super::scheduled_event::ScheduledEvent;
use super::{Mutant, World};
use crate::actor::{ActorId, LocalEffect, Observation, Observer, RoleStateMachine};

#[derive(Debug, Default)]
pub(super) struct DiskStall {
    /// When the current stall ends, or `None` if the disk is healthy.
    until: Option<Time>,
    /// Whether the process has noticed the stall.
    is_noticed: bool,
    deferred_events: Vec<ScheduledEvent>,
}

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    /// Stalls a host's disk for `span`. The process notices after `DISK_SILENCE_MAX`.
    pub fn stall_disk(&mut self, actor: ActorId, span: Span) {
        self.actors[actor.0].details.stall.until = Some(self.now + span);
        for delay in [DISK_SILENCE_MAX, span] {
            self.event_queue.schedule(self.now + delay, ScheduledEvent::CheckDisk { actor });
        }
    }

    pub(super) fn end_stall(&mut self, actor: ActorId) {
        if let Some(until) = &mut self.actors[actor.0].details.stall.until {
            *until = self.now;
            self.event_queue.schedule(self.now, ScheduledEvent::CheckDisk { actor });
        }
    }

    /// Returns `event` if the event can be handled now. An event that needs a stalled disk is
    /// deferred instead, and the result is `None`.
    pub(super) fn defer_if_disk_stalled(
        &mut self,
        event: ScheduledEvent,
    ) -> Option<ScheduledEvent> {
        if let ScheduledEvent::FsyncDone { actor, .. }
        | ScheduledEvent::FetchDone { actor, .. }
        | ScheduledEvent::StoreAnswered { actor, .. } = event
            && self.actors[actor.0].details.stall.until.is_some()
        {
            self.actors[actor.0].details.stall.deferred_events.push(event);
            return None;
        }
        Some(event)
    }

    /// Ends an expired stall, and notifies the state machine when a stall begins or ends.
    pub(super) fn check_disk(&mut self, actor: ActorId) {
        let stall = &mut self.actors[actor.0].details.stall;
        if stall.until.take_if(|until| *until <= self.now).is_some() {
            for event in stall.deferred_events.drain(..) {
                self.event_queue.schedule(self.now, event);
            }
        }
        let is_stalled = stall.until.is_some();
        if std::mem::replace(&mut stall.is_noticed, is_stalled) != is_stalled
            && !self.has_mutant(Mutant::IgnoreStall)
        {
            if is_stalled {
                self.observe(&Observation::DiskStalled { actor });
            }
            self.handle_input(
                actor,
                Input::Store(StoreEvent::Stalls(DiskStalls {
                    disks: Vec::new(),
                    holds_work: is_stalled,
                })),
            );
        }
    }

    /// Checks that a master leases no tasks, and a worker starts none, after noticing that its disk
    /// has stalled.
    pub(super) fn check_stalled_output(
        &mut self,
        actor: ActorId,
        output: &Output<Vec<u8>, LocalEffect>,
    ) {
        let host = &self.actors[actor.0];
        let is_lease = host.role == Role::Master
            && matches!(output, Output::Send { frame: Frame::Assign(assign), .. } if !assign.tasks.is_empty());
        if (is_lease || matches!(output, Output::Local(LocalEffect::StartRun(_))))
            && host.details.stall.is_noticed
        {
            self.report_violation(
                "stalls",
                format!("actor {} begins work on a stalled disk", actor.0),
            );
        }
    }
}
