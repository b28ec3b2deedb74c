//! Performs the effects that simulated state machines output, such as writing a record or sending a
//! frame, in order.
//!
//! An effect can have a gate: a journal position (`Lsn`) that must be durable before the effect is
//! performed. For example, a master acknowledges a submit only after the submit's record is on
//! disk.

use muster_proto::machine::{Gate, Output};
use muster_proto::wire::Frame;
use muster_proto::{Digest, LinkId, Lsn, Span, Time};

use crate::actor::{ActorId, LocalEffect, Observation, Observer, RoleStateMachine};
use crate::world::links::CloseMode;
use crate::world::{Codec, GatedEffect, JournalDetail, ScheduledEvent, World};

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    pub(super) fn perform(&mut self, actor: ActorId, out: &mut Vec<Output<Vec<u8>, LocalEffect>>) {
        let mut has_written = false;
        for output in out.drain(..) {
            self.check_stalled_output(actor, &output);
            match output {
                Output::Record(record) => {
                    self.append_record(actor, record);
                    has_written = true;
                }
                Output::Send { link, frame, gate } => self.send_frame(actor, link, frame, gate),
                Output::Fetch {
                    link,
                    digest,
                    bytes,
                    // Ignore the urgency, because simulated transfers share bandwidth equally.
                    urgency: _,
                } => self.start_fetch(actor, link, digest, bytes),
                Output::Hurry { .. } => {}
                Output::Store(request) => self.handle_store_request(actor, request),
                Output::Forget { digest, gate } => self.delete_content(actor, digest, gate),
                Output::Close { link, .. } => self.close_link(actor, link),
                Output::Local(LocalEffect::StartRun(run_spec)) => self.start_run(actor, *run_spec),
                Output::Local(LocalEffect::ExtendRun(run, limit)) => {
                    self.extend_run(actor, run, limit)
                }
                Output::Local(LocalEffect::StopRun(run)) => self.stop_run(actor, run),
                Output::Local(LocalEffect::WriteData(request)) => {
                    self.start_data_write(actor, request)
                }
                Output::Local(LocalEffect::ReadData(request)) => {
                    self.start_data_read(actor, request)
                }
                Output::Local(LocalEffect::RecallRun(run)) => self.recall_run(actor, run),
                Output::Local(LocalEffect::KillRun(run)) => self.kill_run(actor, run),
                Output::Local(LocalEffect::FreeCaches) => {}
                Output::Local(LocalEffect::LogRepeat(task, cause)) => {
                    self.observe(&Observation::TaskRepeated { actor, task, cause })
                }
                Output::Local(LocalEffect::ReadOutput(read_request)) => {
                    self.read_output(actor, read_request)
                }
            }
        }
        if has_written {
            self.start_fsync(actor);
        }
    }

    fn append_record(&mut self, actor: ActorId, record: Vec<u8>) {
        // There is one copy, unless an injected bug drops or duplicates the record.
        let copies = self.record_copies(actor);
        let journal = &mut self.actors[actor.0].journal;
        for _ in 1..copies {
            journal.append(record.clone());
        }
        if copies > 0 {
            journal.append(record);
        }
    }

    fn start_fsync(&mut self, actor: ActorId) {
        let host = &mut self.actors[actor.0];
        let incarnation = host.incarnation;
        if host.journal.begin_fsync() {
            let (low, high) = self.config.fsync_us;
            let fsync = match &self.config.fsync {
                Some(fsync) => fsync.draw(&mut self.rng),
                None => Span(self.rng.between(low, high)),
            };
            let at = self.now + fsync;
            self.event_queue.schedule(at, ScheduledEvent::FsyncDone { actor, incarnation });
        }
    }

    /// Completes an fsync, starts the next one, and performs the effects whose records are now
    /// durable. Does nothing if the process that began the fsync (`incarnation`) has since been
    /// killed.
    pub(super) fn fsync_done(&mut self, actor: ActorId, incarnation: u32) {
        if self.process(actor, incarnation).is_none() {
            return;
        }
        let syncs_files = !self.has_mutant(super::Mutant::SkipFileSync);
        let host = &mut self.actors[actor.0];
        for record in host.journal.end_fsync() {
            if syncs_files {
                host.details.sync_files_of(record);
            }
            self.observer.observe(self.now, &Observation::RecordDurable { actor, record });
        }
        if self.config.journal_detail == JournalDetail::CountOnly {
            self.actors[actor.0].journal.discard_durable();
        }
        self.start_fsync(actor);
        let durable = self.actors[actor.0].journal.durable();
        loop {
            let Some(process) = self.process(actor, incarnation) else {
                return;
            };
            if process.gated_effects.front().is_none_or(|(lsn, _)| *lsn > durable) {
                return;
            }
            match process.gated_effects.pop_front() {
                Some((_, GatedEffect::Frame { link, frame, queued_at })) => {
                    self.transmit_frame(actor, link, queued_at, frame)
                }
                Some((_, GatedEffect::DeleteContent(digest))) => self.remove_content(actor, digest),
                None => return,
            }
        }
    }

    fn send_frame(&mut self, actor: ActorId, link: LinkId, frame: Frame, gate: Gate) {
        match self.gate_to_wait_for(actor, gate) {
            Some(lsn) => self.hold_effect(
                actor,
                lsn,
                GatedEffect::Frame { link, frame, queued_at: self.now },
            ),
            None => self.transmit_frame(actor, link, self.now, frame),
        }
    }

    fn delete_content(&mut self, actor: ActorId, digest: Digest, gate: Gate) {
        match self.gate_to_wait_for(actor, gate) {
            Some(lsn) => self.hold_effect(actor, lsn, GatedEffect::DeleteContent(digest)),
            None => self.remove_content(actor, digest),
        }
    }

    /// Returns the journal position that `gate` must wait for, or `None` if the effect can proceed
    /// now.
    fn gate_to_wait_for(&mut self, actor: ActorId, gate: Gate) -> Option<Lsn> {
        let Gate::Durable(lsn) = gate else {
            return None;
        };
        if lsn == Lsn(0) {
            return None;
        }
        let host = &self.actors[actor.0];
        if lsn > host.journal.appended() {
            let name = host.details.spec.peer.to_string();
            self.report_violation(
                "gate",
                format!("{name} waits for {lsn}, which it has not written"),
            );
            return None;
        }
        (!self.skips_journal_wait(actor) && lsn > host.journal.durable()).then_some(lsn)
    }

    fn hold_effect(&mut self, actor: ActorId, lsn: Lsn, effect: GatedEffect) {
        if let Some(process) = &mut self.actors[actor.0].process {
            let index = process.gated_effects.partition_point(|(queued_lsn, _)| *queued_lsn <= lsn);
            process.gated_effects.insert(index, (lsn, effect));
        }
    }

    pub(super) fn remove_content(&mut self, actor: ActorId, digest: Digest) {
        if self.actors[actor.0].details.contents.remove(&digest).is_some() {
            self.observe(&Observation::ContentDeleted { actor, digest });
        }
    }

    /// Sends a frame, or drops it if the link is closed.
    fn transmit_frame(&mut self, actor: ActorId, link: LinkId, queued_at: Time, frame: Frame) {
        let Some(process) = &mut self.actors[actor.0].process else {
            return;
        };
        let Some(link_state) = process.links.get_mut(link) else {
            return;
        };
        let conn = link_state.conn;
        let side = link_state.side;
        let to = link_state.peer;
        // After connecting, a process first lists what it still runs and holds (its inventory). An
        // injected bug in `loses_frame` needs to know whether that list is still being sent.
        let is_sending_inventory = link_state.is_sending_inventory;
        if let Frame::Inventory(inventory) = &frame {
            link_state.is_sending_inventory &= !inventory.last;
        }
        if self.loses_frame(actor, &frame, is_sending_inventory) {
            return;
        }
        let bytes = self.frame_bytes(&frame);
        let observation =
            Observation::FrameSent { from: actor, to, frame: &frame, queued_at, bytes };
        self.observer.observe(self.now, &observation);
        if self.config.codec == Codec::On {
            self.stale_frames.frame_sent(actor, to, &frame);
        }
        let packet = self.encode_packet(frame, bytes);
        self.send_packet(conn, side, packet);
    }

    fn close_link(&mut self, actor: ActorId, link: LinkId) {
        let Some(process) = &self.actors[actor.0].process else {
            return;
        };
        if let Some(link_state) = process.links.get(link) {
            let conn = link_state.conn;
            let side = link_state.side;
            self.close_endpoint(conn, side, CloseMode::Notify);
        }
    }
}
